//! Tells a member whether a join token has the member's policies and services.

use std::collections::BTreeSet;
use std::sync::Arc;

use remora_model::{NodeId, TokenId};

use super::Server;
use crate::peer::messages::{PeerResponse, TokenComparison};
use crate::peer::retry;

/// Compares the restrictions of a join token with those of a member.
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
        && as_set(state.token_services(token)) == as_set(state.member_services(member));
    PeerResponse::TokenComparison(match state.token(token) {
        None => TokenComparison::Unknown,
        Some(_) if is_equal => TokenComparison::Equal,
        Some(_) => TokenComparison::Different,
    })
}

fn as_set<T: Ord>(list: Option<&Arc<[T]>>) -> Option<BTreeSet<&T>> {
    list.map(|list| list.iter().collect())
}
