//! Reports a configured join token whose restrictions differ from those of this member.
//!
//! A member with a data directory does not present its token again, and only servers know the
//! restrictions of a token. The agent therefore asks a server to compare them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use remora_lifecycle::{Backoff, Level, StatusBoard};
use remora_model::{NodeId, TokenId, limits};
use remora_state::Topic;
use remora_state::names::NAMES_LEVEL;

use crate::edge::Edge;
use crate::requests::retry;
use crate::rpc::messages::{PeerRequest, PeerResponse, TokenComparison};
use crate::server::Server;

const SUBJECT: &str = "cluster/token";

/// Keeps a warning on the status board while the restrictions of `token` do not apply.
pub async fn report(edge: &Edge, token: Option<TokenId>, name: &str, status_board: &StatusBoard) {
    let Some(token) = token else { return };
    let mut watch = edge.replica.watch([Topic::Members]);
    // Servers of older releases do not know the request.
    while edge.replica.snapshot().identity().level < NAMES_LEVEL {
        watch.changed().await;
    }
    let id = edge.id();
    match ask(edge, token).await {
        TokenComparison::Equal => {}
        TokenComparison::Unknown => tracing::info!(
            %token,
            "the configured join token was retired, or is another cluster's: this agent keeps its \
             policies and services"
        ),
        TokenComparison::Different => {
            let text = format!(
                "the policies and services of the configured join token ({token}) do not apply: \
                 this agent keeps those of the token that it joined with. To apply them, stop the \
                 agent, run `remora revoke {name}`, and start it again"
            );
            tracing::warn!("{text}");
            status_board.set(SUBJECT, Level::Warning, text);
            // A new id means that the agent has joined again, with the configured token.
            while edge.id() == id {
                watch.changed().await;
            }
            status_board.clear(SUBJECT);
        }
    }
}

/// Asks servers until one answers.
async fn ask(edge: &Edge, token: TokenId) -> TokenComparison {
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
    let request = PeerRequest::CompareToken(token);
    loop {
        match edge.ask_server(&request, limits::JOIN_TIMEOUT).await {
            Some(PeerResponse::TokenComparison(comparison)) => return comparison,
            _ => sleep(backoff.next_delay()).await,
        }
    }
}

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
