//! Commands on join tokens.

use std::collections::BTreeSet;
use std::sync::Arc;

use remora_model::{AclId, ClusterTime, Feature, Folded, Member, NodeId, Role, TokenId, limits};

use super::change_set::{ChangeSet, change_identity};
use super::service_limit;
use crate::State;
use crate::change::Change;
use crate::claims::NameChange;
use crate::command::{Admission, ClusterBootstrap, CommandRejected, Outcome, TokenPut, Trust};
use crate::names::NamedTokenPut;
use crate::rows::TokenRow;

/// Returns the bootstrap join token: the one whose key the cluster was created with, if any.
pub(super) fn founding(trust: &Trust) -> Option<TokenId> {
    trust.offline.iter().find(|token| token.role == Role::Server).map(|token| token.id)
}

/// Adds the tokens that were created before the cluster. If the founder names one as its own, each
/// is that of one server. Otherwise any number of agents share them.
pub(super) fn add_offline(
    change_set: &mut ChangeSet<'_>,
    bootstrap: &ClusterBootstrap,
    founder_id: NodeId,
) {
    let ClusterBootstrap { founder, trust, .. } = bootstrap;
    let own = founder.token.filter(|_| founder.level >= Feature::ServerTokens.level());
    for def in &trust.offline {
        let left = own.map(|own| u64::from(def.id != own));
        let row = TokenRow { def: def.clone(), ends: None, left, offline: true };
        change_set.push(Change::Token(def.id, Some(row)));
    }
    if own.is_some() {
        change_set.push(Change::Name(NameChange::MemberToken(founder_id, own)));
    }
}

pub(super) fn put(
    change_set: &mut ChangeSet<'_>,
    put: &TokenPut,
) -> Result<Outcome, CommandRejected> {
    let id = put.def.id;
    if change_set.state().tokens.contains_key(&id) {
        return Err(CommandRejected::TokenExists(id));
    }
    let base = change_set.base();
    if base.supports(Feature::RetireSpent) && base.tokens.len() >= limits::JOIN_TOKENS {
        retire_spent(change_set)?;
    }
    let known = change_set.state().tokens.len();
    if known >= limits::JOIN_TOKENS {
        return Err(CommandRejected::TooManyTokens(known));
    }
    let ends = put.ttl.map(|ttl| change_set.stamp().plus(ttl));
    let row = TokenRow { def: put.def.clone(), ends, left: put.uses, offline: false };
    change_set.push(Change::Token(id, Some(row)));
    if change_set.base().supports(Feature::MemberTokens) {
        change_set.push(Change::Name(NameChange::TokenTracked(id, true)));
    }
    if !base.names.exclusions.is_empty() {
        let index = change_set.index();
        change_set.push(Change::Name(NameChange::TokenCreated(id, index)));
    }
    Ok(Outcome::Done)
}

impl TokenRow {
    /// Returns true if the token has expired or is used up.
    pub fn is_spent(&self, now: ClusterTime) -> bool {
        self.left == Some(0) || self.ends.is_some_and(|ends| ends <= now)
    }

    /// Returns true for a token of `remora join-token --offline`, which is never spent.
    pub fn is_shared_offline(&self) -> bool {
        self.offline && self.left.is_none()
    }
}

/// Retires the expired and used-up tokens that no member can return with. That is known only of
/// tracked tokens.
fn retire_spent(change_set: &mut ChangeSet<'_>) -> Result<(), CommandRejected> {
    let base = change_set.base();
    let now = change_set.stamp();
    let of_former_servers = base.names.former_servers.values().map(|(_, token)| token);
    let in_use: BTreeSet<&TokenId> =
        base.names.member_tokens.values().chain(of_former_servers).collect();
    for (id, row) in &base.tokens {
        if row.is_spent(now) && base.names.tracked_tokens.contains(id) && !in_use.contains(id) {
            retire(change_set, *id)?;
        }
    }
    Ok(())
}

/// Creates a join token for edges or relays with policies.
pub(super) fn put_for(
    change_set: &mut ChangeSet<'_>,
    token: &TokenPut,
    policies: &Arc<[AclId]>,
) -> Result<Outcome, CommandRejected> {
    change_set.base().require_level(Feature::TokenPolicies.level())?;
    // A server has all keys.
    if !token.def.role.follows() {
        let (token, asked) = (Role::Edge, token.def.role);
        return Err(CommandRejected::TokenRole { token, asked });
    }
    let outcome = put(change_set, token)?;
    change_set.push(Change::TokenPolicies(token.def.id, Some(policies.clone())));
    Ok(outcome)
}

pub(super) fn put_named(
    change_set: &mut ChangeSet<'_>,
    named: &NamedTokenPut,
) -> Result<Outcome, CommandRejected> {
    let NamedTokenPut { token, policies, services, name, server } = named;
    let outcome = match (policies, services) {
        (_, Some(services)) => {
            service_limit::put_token(change_set, token, policies.as_ref(), services)?
        }
        (Some(policies), None) => put_for(change_set, token, policies)?,
        (None, None) => put(change_set, token)?,
    };
    if let Some(name) = name {
        change_set.push(Change::Name(NameChange::TokenName(token.def.id, name.clone())));
    }
    let base = change_set.base();
    if policies.is_some() && base.supports(Feature::RegistrationByPolicy) {
        change_set.push(Change::Name(NameChange::TokenRegistersByPolicy(token.def.id)));
    }
    if let Some(server) = server.clone().filter(|_| base.supports(Feature::ServerTokens)) {
        change_set.push(Change::Name(NameChange::TokenServer(token.def.id, server)));
    }
    let member = server.as_ref().and_then(|name| base.member_named(name.as_str()));
    if let Some(member) = member.filter(|member| member.role == Role::Server) {
        if token.def.role != Role::Server {
            return Err(CommandRejected::TokenRole { token: token.def.role, asked: Role::Server });
        }
        give(change_set, member.id, token.def.id);
    }
    Ok(outcome)
}

/// Remembers the token of a server that is being removed. A server that has lost its log is removed
/// before it joins again, and any time can pass in between.
pub(super) fn remember_server(change_set: &mut ChangeSet<'_>, id: NodeId) {
    let base = change_set.base();
    let Some(server) = base.member(id).filter(|member| member.role == Role::Server) else { return };
    mark_left_behind(change_set, &server.name.folded(), base.tokens_on_host(server));
    // A shared offline token is never spent, so a return with it needs no row.
    let token = base.token_of(id).and_then(|token| base.token(token));
    let Some(token) = token.filter(|row| !row.is_shared_offline()) else { return };
    if !base.supports(Feature::ReturningServers) {
        return;
    }
    let former = &base.names.former_servers;
    if former.len() >= limits::JOIN_TOKENS
        && let Some((oldest, _)) = former.iter().min_by_key(|(_, (id, _))| *id)
    {
        change_set.push(Change::Name(NameChange::FormerServer(oldest.clone(), None)));
    }
    let row = Some((id, token.def.id));
    change_set.push(Change::Name(NameChange::FormerServer(server.name.folded(), row)));
}

/// Marks the tokens with which the host of a removed agent could join as a server. The mark is on the
/// token, because nothing that happens to the agent's name takes the token from its host.
pub(super) fn mark_left_behind(
    change_set: &mut ChangeSet<'_>,
    agent: &Folded,
    tokens: impl IntoIterator<Item = TokenId>,
) {
    let base = change_set.base();
    for id in tokens.into_iter().filter(|_| base.supports(Feature::ServerTokens)) {
        if base.token(id).is_some_and(|row| base.admits_any_server(row)) {
            change_set.push(Change::Name(NameChange::TokenLeftBehind(id, agent.clone())));
        }
    }
}

/// Ends the right of all former servers to return with their own tokens, however they were removed.
/// One that returned after a rotation of the CA would get the new key.
pub(super) fn forget_former_servers(change_set: &mut ChangeSet<'_>) {
    let base = change_set.base();
    if !base.supports(Feature::ServerTokens) {
        return;
    }
    for (name, (_, token)) in &base.names.former_servers {
        if base.names.token_servers.get(token) == Some(name) {
            // It has a use left if the server was a member when it got it.
            delete(change_set, *token);
        } else {
            change_set.push(Change::Name(NameChange::FormerServer(name.clone(), None)));
        }
    }
}

/// Forgets the token of the removed server whose name another server gets.
pub(super) fn forget_former_server(change_set: &mut ChangeSet<'_>, admission: &Admission) {
    let name = admission.name.folded();
    let former = change_set.base().names.former_servers.get(&name);
    if let Some((_, token)) = former.filter(|_| admission.role == Role::Server) {
        // The row may be the only trace of a removal below `Feature::ServerTokens`.
        mark_left_behind(change_set, &name, [*token]);
        change_set.push(Change::Name(NameChange::FormerServer(name, None)));
    }
}

/// Spends the single-use token of a server that an operator removes. The server has not used it up
/// if it was a member when it got it, and below `Feature::ServerTokens` it was not bound to its name.
pub(super) fn spend_own(change_set: &mut ChangeSet<'_>, id: NodeId) {
    let base = change_set.base();
    let own = base.token_of(id).and_then(|token| base.token(token));
    if let Some(row) = own.filter(|row| row.left == Some(1))
        && base.supports(Feature::ServerTokens)
    {
        let spent = TokenRow { left: Some(0), ..row.clone() };
        change_set.push(Change::Token(row.def.id, Some(spent)));
    }
}

/// Records the join token that a member presents, and gives the member its policies.
pub(super) fn give(change_set: &mut ChangeSet<'_>, id: NodeId, token: TokenId) {
    let base = change_set.base();
    let policies = base.token_policies.get(&token);
    if base.member_policies.get(&id) != policies {
        change_set.push(Change::MemberPolicies(id, policies.cloned()));
    }
    let by_policy = base.token_registers_by_policy(token);
    if base.registers_by_policy(id) != by_policy {
        change_set.push(Change::Name(NameChange::MemberRegistersByPolicy(id, by_policy)));
    }
    let is_recorded = base.token_of(id) == Some(token);
    if base.supports(Feature::MemberTokens) && !is_recorded {
        change_set.push(Change::Name(NameChange::MemberToken(id, Some(token))));
    }
}

/// Removes the policies and the token of an agent that is no longer known.
pub(super) fn forget(change_set: &mut ChangeSet<'_>, id: NodeId) {
    if change_set.state().member_policies.contains_key(&id) {
        change_set.push(Change::MemberPolicies(id, None));
    }
    if change_set.state().registers_by_policy(id) {
        change_set.push(Change::Name(NameChange::MemberRegistersByPolicy(id, false)));
    }
    if change_set.state().token_of(id).is_some() {
        change_set.push(Change::Name(NameChange::MemberToken(id, None)));
    }
}

pub(super) fn retire(
    change_set: &mut ChangeSet<'_>,
    id: TokenId,
) -> Result<Outcome, CommandRejected> {
    let state = change_set.state();
    let row = state.tokens.get(&id).ok_or(CommandRejected::NoToken(id))?;
    if state.identity.founding != Some(id) {
        delete(change_set, id);
        return Ok(Outcome::Done);
    }
    let is_shared = row.is_shared_offline();
    let offline: Vec<TokenId> =
        state.tokens.values().filter(|row| row.offline).map(|row| row.def.id).collect();
    // Agents with offline tokens verify the cluster by the bootstrap key.
    let successor = if is_shared {
        // The other tokens are derived from this one, and end with it and its key.
        change_set.extend(offline.into_iter().map(|id| Change::Token(id, None)));
        None
    } else {
        // The other first servers have their own tokens, and need the key as long as those last.
        delete(change_set, id);
        offline.into_iter().find(|other| *other != id)
    };
    change_identity(change_set, |identity| identity.founding = successor)
}

/// Deletes a token with all its rows.
fn delete(change_set: &mut ChangeSet<'_>, id: TokenId) {
    let state = change_set.state();
    let has_policies = state.token_policies.contains_key(&id);
    let has_services = state.token_services(id).is_some();
    let is_tracked = state.names.tracked_tokens.contains(&id);
    change_set.push(Change::Token(id, None));
    if is_tracked {
        change_set.push(Change::Name(NameChange::TokenTracked(id, false)));
    }
    if has_services {
        change_set.push(Change::Name(NameChange::TokenServices(id, None)));
    }
    if has_policies {
        change_set.push(Change::TokenPolicies(id, None));
    }
    for (name, (_, token)) in &change_set.base().names.former_servers {
        if *token == id {
            change_set.push(Change::Name(NameChange::FormerServer(name.clone(), None)));
        }
    }
}

/// Checks that the agent may join with its token, and counts the use. `known` is the member with
/// the agent's nonce, if the agent is joining again.
pub(super) fn check(
    change_set: &mut ChangeSet<'_>,
    admission: &Admission,
    known: Option<&Member>,
) -> Result<(), CommandRejected> {
    let Some(id) = admission.token else {
        let needed = known.is_none() && change_set.state().identity.root.is_some();
        return if needed { Err(CommandRejected::TokenNeeded) } else { Ok(()) };
    };
    let row = change_set.state().tokens.get(&id).cloned().ok_or(CommandRejected::NoToken(id))?;
    if !admits(row.def.role, admission.role) {
        return Err(CommandRejected::TokenRole { token: row.def.role, asked: admission.role });
    }
    if let Some(server) = change_set.base().names.token_servers.get(&id)
        && (admission.role != Role::Server || admission.name.folded() != *server)
    {
        return Err(CommandRejected::TokenOfServer { token: id, server: server.clone() });
    }
    if is_returning(change_set.state(), admission, &row, known) {
        return Ok(());
    }
    if row.ends.is_some_and(|ends| ends <= change_set.stamp()) {
        return Err(CommandRejected::TokenExpired(id));
    }
    match row.left {
        None => {}
        // A removed server is refused for its removal, not for the one use of its token.
        Some(0) if row.offline && change_set.base().is_excluded(&admission.name.folded()) => {
            return Err(CommandRejected::Excluded(admission.name.clone()));
        }
        Some(0) => return Err(CommandRejected::TokenUsedUp(id)),
        Some(left) => {
            let row = TokenRow { left: Some(left - 1), ..row };
            change_set.push(Change::Token(id, Some(row)));
        }
    }
    Ok(())
}

/// Returns true if the agent is a member that returns with its own token. That is no new use, so
/// the token may be expired or used up.
fn is_returning(
    state: &State,
    admission: &Admission,
    token: &TokenRow,
    known: Option<&Member>,
) -> bool {
    if known.is_none() && admission.role == Role::Server {
        return is_returning_server(state, &admission.name.folded(), token.def.id);
    }
    let name = admission.name.as_str();
    let namesake = state.member_named(name).or_else(|| state.lost_member_named(name));
    let namesake = namesake.map(|member| &**member);
    // Edges have no persistent state: one that rejoins under its name isn't a new agent.
    let is_back = admission.role.follows() && token.def.role.follows() && namesake.is_some();
    if known.is_none() && !is_back {
        return false;
    }
    // The admission changes the member with the nonce, and replaces the one with the name.
    let mut affected = known.into_iter().chain(namesake);
    !state.supports(Feature::MemberTokens)
        || affected.all(|member| joined_with(state, member, token.def.id, admission.role))
}

/// Returns true if the last server of this name joined with this token, and no operator has removed
/// it. The answer is the same before and after its successor has had it removed.
fn is_returning_server(state: &State, name: &Folded, token: TokenId) -> bool {
    let last = match state.member_named(name.as_str()) {
        Some(member) if member.role == Role::Server => {
            state.token_of(member.id).map(|own| (member.id, own))
        }
        Some(_) => None,
        None => state.names.former_servers.get(name).copied(),
    };
    let excluded = state.names.exclusions.get(name).and_then(|row| row.server);
    state.supports(Feature::ReturningServers)
        && last.is_some_and(|(id, own)| own == token && excluded != Some(id))
}

/// Returns true if the member joined with this token. That is unknown if both are older than
/// `Feature::MemberTokens`. The token then counts as the member's if it changes none of its rights,
/// given that the agent asks for `role`.
fn joined_with(state: &State, member: &Member, token: TokenId, role: Role) -> bool {
    if let Some(recorded) = state.token_of(member.id) {
        return recorded == token;
    }
    !state.names.tracked_tokens.contains(&token)
        && member.role == role
        && state.member_policies.get(&member.id) == state.token_policies.get(&token)
        && state.member_services(member.id) == state.token_services(token)
}

/// Returns true if a token of role `token` admits an agent of role `asked`. A server token also
/// admits edges, because an agent may choose that role itself (`role: auto`). A relay token also
/// admits edges. An edge token admits only edges.
fn admits(token: Role, asked: Role) -> bool {
    match token {
        Role::Server => asked != Role::Relay,
        Role::Edge => asked == Role::Edge,
        Role::Relay => asked != Role::Server,
    }
}
