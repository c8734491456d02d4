//! Members and join tokens, compared with the model.

use remora_model::{ClusterTime, Member, NodeId, Role, TokenId};

use super::model::{Decision, Model};
use crate::{Admission, CommandRejected, Outcome, TokenDef, TokenPut, TokenRow};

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
        self.check_token(admission, known, members.iter().find(same_name))?;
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
        if admission.role == Role::Server {
            self.former_servers.remove(&admission.name.folded());
        }
        if let Some(token) = admission.token {
            self.changed |= self.member_tokens.insert(id, token) != Some(token);
        }
        Ok(Outcome::Admitted { id, cluster: 1 })
    }

    /// Notes the token of a server that is being removed, unless that is retired.
    pub fn remember_server(&mut self, id: NodeId) {
        if let Ok(member) = self.member(id)
            && member.role == Role::Server
            && let Some(token) = self.member_tokens.get(&id)
            && self.tokens.get(token).is_some_and(|found| !found.value.offline)
        {
            self.former_servers.insert(member.name.folded(), *token);
        }
    }

    /// Returns true if the agent comes back with the token that it has joined with. `known` is the
    /// agent with its nonce, and `namesake` the one with its name.
    fn is_returning(
        &self,
        admission: &Admission,
        token: &TokenDef,
        known: Option<&Member>,
        namesake: Option<&Member>,
    ) -> bool {
        let has_token = |member: &Member| self.member_tokens.get(&member.id) == Some(&token.id);
        if let Some(known) = known {
            return has_token(known) && namesake.is_none_or(has_token);
        }
        if admission.role != Role::Server {
            return token.role != Role::Server && namesake.is_some_and(has_token);
        }
        match namesake.filter(|member| self.members.has(&member.id)) {
            Some(member) => member.role == Role::Server && has_token(member),
            None => self.former_servers.get(&admission.name.folded()) == Some(&token.id),
        }
    }

    fn check_token(
        &mut self,
        admission: &Admission,
        known: Option<&Member>,
        namesake: Option<&Member>,
    ) -> Result<(), CommandRejected> {
        let Some(id) = admission.token else {
            return if known.is_none() { Err(CommandRejected::TokenNeeded) } else { Ok(()) };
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
        let binds = !self.is_returning(admission, &row.def, known, namesake);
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
        self.former_servers.retain(|_, token| *token != id);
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
