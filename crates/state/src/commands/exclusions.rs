//! Keeps out the agents that an operator has removed. Their supervisor restarts them, with a join
//! token that other agents still need.
//!
//! This guards against accidents. Whoever has a valid token can join under another name.

use remora_model::{Folded, NodeId, NodeName, Role, TokenId, limits};

use super::change_set::ChangeSet;
use super::members;
use crate::State;
use crate::change::Change;
use crate::claims::{Exclusion, NameChange};
use crate::command::{Admission, CommandRejected, Outcome};

type Decision = Result<Outcome, CommandRejected>;

pub(super) fn exclude(change_set: &mut ChangeSet<'_>, id: NodeId) -> Decision {
    let base = change_set.base();
    let member = base.agent(id).ok_or(CommandRejected::NoMember(id))?;
    let is_server = member.role == Role::Server;
    put(change_set, member.name.folded(), is_server.then_some(id));
    // A server has to leave Raft first.
    if is_server { Ok(Outcome::Done) } else { members::remove(change_set, id) }
}

pub(super) fn exclude_name(change_set: &mut ChangeSet<'_>, name: &NodeName) -> Decision {
    // An agent has joined since the proposal. It would stay a member.
    if change_set.base().agent_named(&name.folded()).is_some() {
        return Err(CommandRejected::NameTaken(name.clone()));
    }
    // Repeating an exclusion needs no room, and must not evict another one.
    readmit(change_set, &name.folded());
    put(change_set, name.folded(), None);
    Ok(Outcome::Done)
}

fn put(change_set: &mut ChangeSet<'_>, name: Folded, server: Option<NodeId>) {
    let exclusions = &change_set.state().names.exclusions;
    if exclusions.len() >= limits::EXCLUDED_NAMES {
        let oldest = exclusions.iter().min_by_key(|(_, row)| row.index);
        let oldest = oldest.map(|(name, _)| name.clone());
        if let Some(oldest) = oldest {
            readmit(change_set, &oldest);
        }
    }
    let row = Exclusion { index: change_set.index(), server };
    change_set.push(Change::Name(NameChange::Exclusion(name, Some(row))));
}

pub(super) fn readmit(change_set: &mut ChangeSet<'_>, name: &Folded) -> Outcome {
    if change_set.state().is_excluded(name) {
        change_set.push(Change::Name(NameChange::Exclusion(name.clone(), None)));
    }
    Outcome::Done
}

impl State {
    /// Returns the token with which a member that has not left could join again, if that is known.
    pub fn reusable_token(&self, id: NodeId) -> Option<TokenId> {
        let member = self.member(id).filter(|member| !self.has_left(member))?;
        // The first server has not joined.
        let founding = self.identity.founding.filter(|_| member.role == Role::Server);
        let token = self.token_of(id).or(founding)?;
        self.token(token).filter(|row| !row.is_spent(self.stamp)).map(|_| token)
    }

    /// Fails if the name is excluded, unless an operator has evidently prepared this join: with a
    /// token that is newer than the removal, or by giving a server an empty data directory.
    /// `former` is the server whose data directory the agent has.
    pub fn check_exclusion(
        &self,
        admission: &Admission,
        former: Option<NodeId>,
    ) -> Result<(), CommandRejected> {
        let Some(row) = self.names.exclusions.get(&admission.name.folded()) else { return Ok(()) };
        let created = admission.token.and_then(|token| self.names.token_indexes.get(&token));
        let is_new_server = admission.role == Role::Server
            && row.server.is_some()
            && (former.is_none() || former > row.server);
        if is_new_server || created > Some(&row.index) {
            return Ok(());
        }
        Err(CommandRejected::Excluded(admission.name.clone()))
    }
}
