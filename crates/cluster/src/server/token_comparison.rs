//! Tells a member whether it has to join again with the token in its config.

use std::collections::BTreeSet;
use std::sync::Arc;

use remora_model::{Feature, NodeId, TokenId};

use super::Server;
use crate::peer::messages::{PeerResponse, TokenComparison};
use crate::peer::retry;

/// Compares a join token with the one that a member has joined with.
pub async fn compare(server: &Server, member: NodeId, token: TokenId) -> PeerResponse {
    let mut state = server.replica.snapshot();
    // The token or the member may be newer than this server's state.
    if state.token(token).is_none() || state.agent(member).is_none() {
        let Ok(newest) = retry::read(server, &server.replica).await else {
            return PeerResponse::NotYet;
        };
        state = newest;
    }
    if state.agent(member).is_none() {
        return PeerResponse::NotYet;
    }
    let is_equal = as_set(state.token_policies(token)) == as_set(state.policies_of(member))
        && as_set(state.token_services(token)) == as_set(state.member_services(member))
        && state.token_registers_by_policy(token) == state.registers_by_policy(member);
    // The tables of `join-token list` and `agent-ca status` show who holds which token.
    let is_unrecorded =
        state.supports(Feature::NamedTokens) && state.token_of(member) != Some(token);
    PeerResponse::TokenComparison(match state.token(token) {
        None => TokenComparison::Unknown,
        Some(row) if is_unrecorded && !row.is_spent(server.raft.now()) => {
            TokenComparison::Different
        }
        Some(_) if is_equal => TokenComparison::Equal,
        Some(_) => TokenComparison::Different,
    })
}

fn as_set<T: Ord>(list: Option<&Arc<[T]>>) -> Option<BTreeSet<&T>> {
    list.map(|list| list.iter().collect())
}
