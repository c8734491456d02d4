//! Keeps out the agents that an operator has removed. Their supervisor restarts them, with a join
//! token that other agents still need.
//!
//! An exclusion concerns one name. Whoever has a token that admits further agents can join under
//! another, so the queries for such tokens are here too.

use remora_model::{Feature, Folded, NodeId, NodeName, Role, TokenId, limits};

use super::change_set::ChangeSet;
use super::{join_tokens, members};
use crate::State;
use crate::change::Change;
use crate::claims::{Exclusion, NameChange};
use crate::command::{Admission, CommandRejected, Outcome};
use crate::rows::TokenRow;

type Decision = Result<Outcome, CommandRejected>;

pub(super) fn exclude(change_set: &mut ChangeSet<'_>, id: NodeId) -> Decision {
    let base = change_set.base();
    let member = base.agent(id).ok_or(CommandRejected::NoMember(id))?;
    let is_server = member.role == Role::Server;
    put(change_set, member.name.folded(), is_server.then_some(id));
    if !is_server {
        return members::remove(change_set, id);
    }
    // A server has to leave Raft before it is removed.
    join_tokens::spend_own(change_set, id);
    Ok(Outcome::Done)
}

pub(super) fn exclude_name(change_set: &mut ChangeSet<'_>, name: &NodeName) -> Decision {
    // An agent has joined since the proposal. It would stay a member.
    if change_set.base().agent_named(&name.folded()).is_some() {
        return Err(CommandRejected::NameTaken(name.clone()));
    }
    let (base, name) = (change_set.base(), name.folded());
    // The new row does not say that this was a server, which a rotation of the CA has to know.
    if base.supports(Feature::ServerTokens)
        && let Some(id) = base.names.exclusions.get(&name).and_then(|row| row.server)
        && let Some(token) = base.token_of_former_server(&name)
    {
        join_tokens::put_former_server(change_set, name.clone(), id, token);
    }
    // Repeating an exclusion needs no room, and must not evict another one.
    lift(change_set, &name);
    put(change_set, name, None);
    Ok(Outcome::Done)
}

fn put(change_set: &mut ChangeSet<'_>, name: Folded, server: Option<NodeId>) {
    let exclusions = &change_set.state().names.exclusions;
    if exclusions.len() >= limits::EXCLUDED_NAMES {
        let oldest = exclusions.iter().min_by_key(|(_, row)| row.index);
        let oldest = oldest.map(|(name, _)| name.clone());
        if let Some(oldest) = oldest {
            lift(change_set, &oldest);
        }
    }
    let row = Exclusion { index: change_set.index(), server };
    change_set.push(Change::Name(NameChange::Exclusion(name, Some(row))));
}

fn lift(change_set: &mut ChangeSet<'_>, name: &Folded) {
    if change_set.state().is_excluded(name) {
        change_set.push(Change::Name(NameChange::Exclusion(name.clone(), None)));
    }
}

/// Admits a name again. The operator thereby trusts its host, so that stops no rotation any more.
pub(super) fn readmit(change_set: &mut ChangeSet<'_>, name: &Folded) -> Outcome {
    lift(change_set, name);
    let base = change_set.base();
    let Some(&(_, token)) = base.names.former_servers.get(name) else { return Outcome::Done };
    // A server with a token of its own needs the row for the return that the end of its exclusion
    // allows. Without an exclusion, the operator can only mean the rotation.
    let is_usable = base.token(token).is_some_and(|row| !row.is_spent(change_set.stamp()));
    let stops_rotation = base
        .any_server_token_of(Some(token))
        .is_some_and(|held| held == token && is_usable || !base.is_excluded(name));
    if stops_rotation && base.supports(Feature::ServerTokens) {
        change_set.push(Change::Name(NameChange::FormerServer(name.clone(), None)));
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

    /// Returns a removed server that may hold a join token which admits servers under any name, and
    /// that token. Only servers know this.
    pub fn token_of_removed_server(&self) -> Option<(&Folded, TokenId)> {
        let recorded = self.names.former_servers.iter().map(|(name, row)| (name, Some(row.1)));
        let excluded = self.names.exclusions.iter().filter(|(_, row)| row.server.is_some());
        recorded
            .chain(excluded.map(|(name, _)| (name, None)))
            .find_map(|(name, token)| Some((name, self.any_server_token_of(token)?)))
    }

    /// Returns a token that admits any server, and that a server with this recorded token may hold.
    /// Any server may have the shared token: its own may never have been installed.
    pub(super) fn any_server_token_of(&self, recorded: Option<TokenId>) -> Option<TokenId> {
        let mut tokens = recorded.into_iter().chain(self.shared_token());
        tokens.find(|id| self.token(*id).is_some_and(|row| self.admits_any_server(row)))
    }

    /// Returns the token that a former server of this name has. Any of them may have the shared one.
    fn token_of_former_server(&self, name: &Folded) -> Option<TokenId> {
        self.names.former_servers.get(name).map(|(_, token)| *token).or(self.shared_token())
    }

    /// Returns the server token of `remora join-token --offline`, unless that is retired.
    pub(super) fn shared_token(&self) -> Option<TokenId> {
        self.identity.founding.filter(|id| self.token(*id).is_some_and(TokenRow::is_shared_offline))
    }

    fn admits_any_server(&self, token: &TokenRow) -> bool {
        token.def.role == Role::Server
            && !token.is_spent(self.stamp)
            && !self.names.token_servers.contains_key(&token.def.id)
    }

    /// Returns the join tokens that admit several servers, or edges or relays that may read or
    /// register anything. Only servers know them.
    pub fn unlimited_tokens(&self) -> impl Iterator<Item = &TokenRow> {
        self.tokens().filter(|row| {
            let id = row.def.id;
            if row.def.role == Role::Server {
                return self.admits_any_server(row) && row.left != Some(1);
            }
            let limits_services =
                self.token_services(id).is_some() || self.token_registers_by_policy(id);
            let is_limited = self.token_policies(id).is_some() && limits_services;
            !is_limited && !row.is_spent(self.stamp)
        })
    }

    /// Fails if the name is excluded, unless an operator has evidently prepared this join: with a
    /// token that is newer than the removal, or by giving a server an empty data directory. The latter
    /// does not count with a token that was made for the removed server, which its host still has.
    /// `former` is the server whose data directory the agent has.
    pub fn check_exclusion(
        &self,
        admission: &Admission,
        former: Option<NodeId>,
    ) -> Result<(), CommandRejected> {
        let Some(row) = self.names.exclusions.get(&admission.name.folded()) else { return Ok(()) };
        let created = admission.token.and_then(|token| self.names.token_indexes.get(&token));
        let is_bound = admission.token.is_some_and(|id| self.names.token_servers.contains_key(&id));
        let is_new_server = admission.role == Role::Server
            && !is_bound
            && row.server.is_some()
            && (former.is_none() || former > row.server);
        if is_new_server || created > Some(&row.index) {
            return Ok(());
        }
        Err(CommandRejected::Excluded(admission.name.clone()))
    }
}
