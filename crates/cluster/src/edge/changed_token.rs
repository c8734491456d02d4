//! Applies a configured join token that is not the one with which this member has joined.
//!
//! A member with a data directory starts without presenting its token, and only servers know the
//! restrictions of a token. The agent therefore asks a server to compare the tokens, and joins again
//! if they differ. It keeps its id, and replication follows the new policies.

use std::time::Duration;

use tokio::time::sleep;

use remora_lifecycle::{Backoff, Level, Repeats};
use remora_model::{TokenId, limits};
use remora_state::{State, Topic};

use super::Edge;
use super::rejoin::Rejoin;
use crate::membership::join_client::{JoinRejection, ask_servers, request_join};
use crate::peer::calls;
use crate::peer::messages::TokenComparison;
use crate::peer::messages::denial::Denial;

const SUBJECT: &str = "cluster/token";

/// Gives this member the restrictions of `token`. Keeps a warning on the status board while they do
/// not apply.
pub async fn apply(rejoin: &Rejoin, token: Option<TokenId>) {
    let Some(token) = token else { return };
    let edge = &*rejoin.edge;
    let mut watch = edge.replica.watch([Topic::Members, Topic::Claims]);
    // Servers of older releases do not know the request. And a copy of the data directory must not
    // change the rights of the agent that holds the name.
    let may_ask = |state: &State| state.has_claims() && edge.holds_name(state);
    while !may_ask(&edge.replica.snapshot()) {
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
            match join(rejoin, token).await {
                Ok(()) => tracing::info!(
                    "applied the policies and services of the configured join token ({token})"
                ),
                Err(denial) => {
                    warn(rejoin, token, &denial.to_string());
                    // A new id means that the agent has joined again, with the configured token.
                    while edge.id() == id {
                        watch.changed().await;
                    }
                }
            }
            rejoin.status_board.clear(SUBJECT);
        }
    }
}

/// Presents the token until a server decides. A rejection is not retried, because it counts against
/// all agents at this address.
async fn join(rejoin: &Rejoin, token: TokenId) -> Result<(), Denial> {
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
    let mut repeats = Repeats::default();
    let Edge { pool, replica, .. } = &*rejoin.edge;
    let present = |addr| async move {
        match request_join(&rejoin.agent_credentials, pool, addr, &rejoin.admission).await {
            Err(JoinRejection::Refused(denial)) if denial != Denial::TooManyAttempts => {
                Ok(Err(denial))
            }
            other => other.map(Ok),
        }
    };
    loop {
        match ask_servers(pool, replica, &rejoin.join, present).await {
            Ok(decision) => return decision.map(|admitted| rejoin.edge.set_id(admitted.node)),
            Err(rejection) => {
                let why = rejection.to_string();
                if repeats.is_new(&why) {
                    warn(rejoin, token, &why);
                }
                sleep(backoff.next_delay()).await;
            }
        }
    }
}

fn warn(rejoin: &Rejoin, token: TokenId, why: &str) {
    let text = format!(
        "the configured join token ({token}) is not in effect, and this agent keeps the policies and \
         services of its former token: {why}"
    );
    tracing::warn!("{text}");
    rejoin.status_board.set(SUBJECT, Level::Warning, text);
}

/// Asks servers until one answers.
async fn ask(edge: &Edge, token: TokenId) -> TokenComparison {
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
    let call = calls::compare_token(token);
    loop {
        match edge.call(&call, limits::JOIN_TIMEOUT).await {
            Some(comparison) => return comparison,
            None => sleep(backoff.next_delay()).await,
        }
    }
}
