//! Members and join tokens, compared with the model.

use remora_model::{ClusterTime, Member, NodeId, Role, TokenId};

use super::model::{Decision, Model};
use crate::{Admission, CommandRejected, Outcome, TokenPut, TokenRow};

impl Model {
    pub fn member(&self, id: NodeId) -> Result<Member, CommandRejected> {
        self.members.get(&id).map(|version| version.value).ok_or(CommandRejected::NoMember(id))
    }

    pub fn remove_member(&mut self, id: NodeId) {
        let table = if self.lost.has(&id) { &mut self.lost } else { &mut self.members };
        table.remove(self.index + 1, &id);
    }

    pub fn put_member(&mut self, member: Member) {
        if self.lost.has(&member.id) {
            self.remove_member(member.id);
        }
        if self.member(member.id).as_ref() != Ok(&member) {
            self.members.put(self.index + 1, &member.id.clone(), member);
        }
    }

    pub fn supports_level(&self, spoken: u32) -> Result<(), CommandRejected> {
        let current = self.level;
        if spoken >= current { Ok(()) } else { Err(CommandRejected::Outdated { spoken, current }) }
    }

    pub fn raise(&mut self, level: u32) -> Decision {
        let servers = self.members.all().into_iter().map(|(_, found)| found.value);
        let least = servers.filter(|m| m.role == Role::Server).map(|m| m.level).min();
        if level < self.level || least.is_some_and(|least| least < level) {
            return Err(CommandRejected::Level { asked: level, current: self.level });
        }
        self.changed = self.level != level;
        self.level = level;
        Ok(Outcome::Done)
    }

    pub fn admit(&mut self, admission: &Admission) -> Decision {
        self.supports_level(admission.level)?;
        let lost = self.lost.all().into_iter().map(|(_, found)| found.value);
        let members = self.members.all().into_iter().map(|(_, found)| found.value);
        let members: Vec<Member> = members.chain(lost).collect();
        let serves = |role| role == Role::Server;
        let known = members.iter().find(|member| {
            (member.nonce, serves(member.role)) == (admission.nonce, serves(admission.role))
        });
        let same_name = |member: &&Member| member.name.folded() == admission.name.folded();
        let is_new = known.is_none() && !members.iter().any(|member| same_name(&member));
        self.check_token(admission, known.is_none(), is_new)?;
        for other in members.iter().filter(same_name) {
            if Some(other.id) == known.map(|known| known.id) {
                continue;
            }
            if other.role == Role::Server {
                return Err(CommandRejected::NameTaken(admission.name.clone()));
            }
            self.remove_member(other.id);
        }
        let id = match known {
            Some(known) => {
                if !same_name(&known) {
                    self.remove_nodes_of(known.id);
                }
                known.id
            }
            None => {
                self.next_node += 1;
                NodeId(self.next_node - 1)
            }
        };
        self.put_member(member(id, admission));
        Ok(Outcome::Admitted { id, cluster: 1 })
    }

    pub fn check_token(
        &mut self,
        admission: &Admission,
        asks_first: bool,
        is_new: bool,
    ) -> Result<(), CommandRejected> {
        let Some(id) = admission.token else {
            return if asks_first { Err(CommandRejected::TokenNeeded) } else { Ok(()) };
        };
        let Some(mut row) = self.tokens.get(&id).map(|found| found.value) else {
            return Err(CommandRejected::NoToken(id));
        };
        let (token, asked) = (row.def.role, admission.role);
        let fits = [
            (Role::Server, Role::Server),
            (Role::Server, Role::Edge),
            (Role::Edge, Role::Edge),
            (Role::Relay, Role::Relay),
            (Role::Relay, Role::Edge),
        ];
        if !fits.contains(&(token, asked)) {
            return Err(CommandRejected::TokenRole { token, asked });
        }
        let binds = if token == Role::Server { asks_first } else { is_new };
        if binds && row.ends.is_some_and(|ends| self.stamp >= ends) {
            return Err(CommandRejected::TokenExpired(id));
        }
        if binds && row.left == Some(0) {
            return Err(CommandRejected::TokenUsedUp(id));
        }
        if let (true, Some(left)) = (binds, &mut row.left) {
            *left -= 1;
            self.tokens.put(self.index + 1, &id, row);
        }
        Ok(())
    }

    pub fn put_token(&mut self, put: &TokenPut) -> Decision {
        if self.tokens.has(&put.def.id) {
            return Err(CommandRejected::TokenExists(put.def.id));
        }
        let ends = put.ttl.map(|ttl| ClusterTime(self.stamp.0 + ttl.as_millis() as u64));
        let row = TokenRow { def: put.def.clone(), ends, left: put.uses, offline: false };
        self.tokens.put(self.index + 1, &put.def.id, row);
        Ok(Outcome::Done)
    }

    pub fn retire_token(&mut self, id: TokenId) -> Decision {
        if !self.tokens.has(&id) {
            return Err(CommandRejected::NoToken(id));
        }
        let ends_founding = self.founding == Some(id);
        for (other, found) in self.tokens.all() {
            if other == id || (ends_founding && found.value.offline) {
                self.tokens.remove(self.index + 1, &other);
            }
        }
        if ends_founding {
            self.founding = None;
        }
        Ok(Outcome::Done)
    }
}

pub fn member(id: NodeId, admission: &Admission) -> Member {
    Member {
        id,
        name: admission.name.clone(),
        role: admission.role,
        peer_addr: admission.peer_addr,
        client_urls: admission.client_urls.as_slice().into(),
        nonce: admission.nonce,
        version: admission.version.as_str().into(),
        level: admission.level,
    }
}

#[test]
fn the_reference_states_the_current_feature_level() {
    let page = include_str!("../../../../docs/reference/cluster.md");
    assert!(page.contains(&format!("The current level is {}.", crate::LEVEL)));
}
