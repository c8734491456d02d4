//! Keeps out the agents that an operator has removed. Their supervisor restarts them, with a join
//! token that other agents still need.
//!
//! An exclusion concerns one name. Whoever has a token that admits further agents can join under
//! another, so the queries for such tokens are here too.

use remora_access::MANAGEMENT;
use remora_model::{Feature, Folded, Member, NodeId, NodeName, Role, TokenId, limits};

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
    put(
        change_set,
        member.name.folded(),
        is_server.then_some(id),
        base.token_for_other_names(member),
    );
    if !is_server {
        join_tokens::mark_left_behind(
            change_set,
            &member.name.folded(),
            base.tokens_on_host(member),
        );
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
    // Repeating an exclusion needs no room, and must not evict another one.
    let token = change_set.base().token_of_excluded(&name.folded());
    readmit(change_set, &name.folded());
    put(change_set, name.folded(), None, token);
    Ok(Outcome::Done)
}

/// `token` admits the agent's host under another name.
fn put(
    change_set: &mut ChangeSet<'_>,
    name: Folded,
    server: Option<NodeId>,
    token: Option<TokenId>,
) {
    let exclusions = &change_set.state().names.exclusions;
    if exclusions.len() >= limits::EXCLUDED_NAMES {
        let oldest = exclusions.iter().min_by_key(|(_, row)| row.index);
        let oldest = oldest.map(|(name, _)| name.clone());
        if let Some(oldest) = oldest {
            readmit(change_set, &oldest);
        }
    }
    let row = Exclusion { index: change_set.index(), server };
    change_set.push(Change::Name(NameChange::Exclusion(name.clone(), Some(row))));
    if let Some(token) = token.filter(|_| change_set.base().supports(Feature::ServerTokens)) {
        change_set.push(Change::Name(NameChange::ExcludedToken(name, token)));
    }
}

pub(super) fn readmit(change_set: &mut ChangeSet<'_>, name: &Folded) -> Outcome {
    let Some(row) = change_set.state().names.exclusions.get(name).copied() else {
        return Outcome::Done;
    };
    change_set.push(Change::Name(NameChange::Exclusion(name.clone(), None)));
    // The row may be the only trace of a removal below `Feature::ServerTokens`.
    let base = change_set.base();
    if row.server.is_some_and(|id| base.member(id).is_none()) {
        join_tokens::mark_left_behind(change_set, name, base.shared_token());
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

    /// Returns a join token with which an agent's host could join under another name: a new one, or
    /// that of another agent with this token, while that agent is down.
    pub fn token_for_other_names(&self, agent: &Member) -> Option<TokenId> {
        self.tokens_on_host(agent).find(|token| self.admits_other_names(*token, Some(agent.id)))
    }

    /// Like [`Self::token_for_other_names`], after the agent was removed.
    pub fn token_of_excluded(&self, name: &Folded) -> Option<TokenId> {
        let left_behind = self.names.tokens_left_behind.iter().filter(|(_, agent)| *agent == name);
        let own = self.names.excluded_tokens.get(name).into_iter();
        let mut tokens = own.chain(left_behind.map(|(token, _)| token)).copied();
        tokens.find(|token| self.admits_other_names(*token, None))
    }

    fn admits_other_names(&self, token: TokenId, agent: Option<NodeId>) -> bool {
        let mut members = self.names.member_tokens.iter();
        let has_other_agents = members.any(|(id, own)| *own == token && Some(*id) != agent);
        !self.names.token_servers.contains_key(&token)
            && self.token(token).is_some_and(|row| has_other_agents || !row.is_spent(self.stamp))
    }

    /// Returns a removed agent whose host may hold a join token that admits servers under any name,
    /// and that token. Only servers know this.
    pub fn server_token_left_behind(&self) -> Option<(&Folded, TokenId)> {
        let marked = self.names.tokens_left_behind.iter().map(|(token, name)| (name, *token));
        // Removals below `Feature::ServerTokens` have left no mark, but may have left these rows.
        let former = self.names.former_servers.iter().map(|(name, (_, token))| (name, *token));
        let excluded = self.names.exclusions.iter().filter(|(_, row)| row.server.is_some());
        let excluded = excluded.filter_map(|(name, _)| Some((name, self.shared_token()?)));
        marked
            .chain(former)
            .chain(excluded)
            .find(|(_, token)| self.token(*token).is_some_and(|row| self.admits_any_server(row)))
    }

    /// Returns the join tokens that an agent's host may hold. A server may have any that admits servers:
    /// a member never presents the token in its config, so the cluster cannot know which that is.
    pub(super) fn tokens_on_host(&self, agent: &Member) -> impl Iterator<Item = TokenId> {
        let is_server = agent.role == Role::Server;
        let unbound = self.tokens().filter(move |row| is_server && self.admits_any_server(row));
        self.token_of(agent.id).into_iter().chain(unbound.map(|row| row.def.id))
    }

    /// Returns the server token of `remora join-token --offline`, unless that is retired.
    fn shared_token(&self) -> Option<TokenId> {
        self.identity.founding.filter(|id| self.token(*id).is_some_and(TokenRow::is_shared_offline))
    }

    pub(super) fn admits_any_server(&self, token: &TokenRow) -> bool {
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
            let limits_rights =
                self.token_policies(id).is_some_and(|ids| !ids.contains(&MANAGEMENT));
            let is_limited = limits_rights && limits_services;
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
