//! Commands on join tokens.

use std::sync::Arc;

use remora_model::{AclId, Member, NodeId, Role, TokenId, limits};

use super::change_identity;
use super::change_set::ChangeSet;
use crate::change::Change;
use crate::command::{Admission, CommandRejected, Outcome, TokenPut, Trust};
use crate::names::NameChange;
use crate::rows::TokenRow;

/// The feature level from which on join tokens can have policies.
const TOKEN_POLICIES_LEVEL: u32 = 3;

/// Returns the bootstrap join token: the one whose key the cluster was created with, if any.
pub(super) fn founding(trust: &Trust) -> Option<TokenId> {
    trust.offline.iter().find(|token| token.role == Role::Server).map(|token| token.id)
}

pub(super) fn add_offline(change_set: &mut ChangeSet<'_>, trust: &Trust) {
    for def in &trust.offline {
        let row = TokenRow { def: def.clone(), ends: None, left: None, offline: true };
        change_set.push(Change::Token(def.id, Some(row)));
    }
}

pub(super) fn put(
    change_set: &mut ChangeSet<'_>,
    put: &TokenPut,
) -> Result<Outcome, CommandRejected> {
    let tokens = &change_set.state().tokens;
    let (id, known) = (put.def.id, tokens.len());
    if tokens.contains_key(&id) {
        return Err(CommandRejected::TokenExists(id));
    }
    if known >= limits::JOIN_TOKENS {
        return Err(CommandRejected::TooManyTokens(known));
    }
    let ends = put.ttl.map(|ttl| change_set.stamp().plus(ttl));
    let row = TokenRow { def: put.def.clone(), ends, left: put.uses, offline: false };
    change_set.push(Change::Token(id, Some(row)));
    Ok(Outcome::Done)
}

/// Creates a join token for edges or relays with policies.
pub(super) fn put_for(
    change_set: &mut ChangeSet<'_>,
    token: &TokenPut,
    policies: &Arc<[AclId]>,
) -> Result<Outcome, CommandRejected> {
    let current = change_set.base().identity.level;
    if current < TOKEN_POLICIES_LEVEL {
        return Err(CommandRejected::Level { asked: TOKEN_POLICIES_LEVEL, current });
    }
    // A server has all keys.
    if !token.def.role.follows() {
        let (token, asked) = (Role::Edge, token.def.role);
        return Err(CommandRejected::TokenRole { token, asked });
    }
    let outcome = put(change_set, token)?;
    change_set.push(Change::TokenPolicies(token.def.id, Some(policies.clone())));
    Ok(outcome)
}

/// Gives a member the policies of the join token that it presents. A member that presents no token
/// keeps its policies.
pub(super) fn give_policies(change_set: &mut ChangeSet<'_>, id: NodeId, admission: &Admission) {
    let Some(token) = admission.token else { return };
    let state = change_set.state();
    let policies = state.token_policies.get(&token).cloned();
    if state.member_policies.get(&id) != policies.as_ref() {
        change_set.push(Change::MemberPolicies(id, policies));
    }
}

pub(super) fn retire(
    change_set: &mut ChangeSet<'_>,
    id: TokenId,
) -> Result<Outcome, CommandRejected> {
    let state = change_set.state();
    if !state.tokens.contains_key(&id) {
        return Err(CommandRejected::NoToken(id));
    }
    if state.identity.founding != Some(id) {
        let has_policies = state.token_policies.contains_key(&id);
        let has_services = state.token_services(id).is_some();
        change_set.push(Change::Token(id, None));
        if has_services {
            change_set.push(Change::Name(NameChange::TokenServices(id, None)));
        }
        if has_policies {
            change_set.push(Change::TokenPolicies(id, None));
        }
        return Ok(Outcome::Done);
    }
    // Agents with the other offline tokens verify the cluster by the bootstrap key, so these tokens
    // are useless without it.
    let offline: Vec<TokenId> =
        state.tokens.values().filter(|row| row.offline).map(|row| row.def.id).collect();
    for id in offline {
        change_set.push(Change::Token(id, None));
    }
    change_identity(change_set, |identity| identity.founding = None)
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
    // Edges have no persistent state: one that rejoins under its name isn't a new agent.
    let (state, name) = (change_set.state(), admission.name.as_str());
    let is_back = admission.role.follows()
        && row.def.role.follows()
        && state.member_named(name).or_else(|| state.lost_member_named(name)).is_some();
    if known.is_some() || is_back {
        return Ok(());
    }
    if row.ends.is_some_and(|ends| ends <= change_set.stamp()) {
        return Err(CommandRejected::TokenExpired(id));
    }
    match row.left {
        None => {}
        Some(0) => return Err(CommandRejected::TokenUsedUp(id)),
        Some(left) => {
            let row = TokenRow { left: Some(left - 1), ..row };
            change_set.push(Change::Token(id, Some(row)));
        }
    }
    Ok(())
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
