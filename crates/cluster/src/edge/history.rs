//! Reads past revisions through the upstream, because only servers keep a history.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use remora_model::limits;
use remora_state::{HistoryPage, HistoryQuery};

use super::Edge;
use crate::peer::error::ReadError;
use crate::peer::retry::{LeaderClient, pause, pauses};

/// Timeout of the response, which may come through relays.
pub const TIMEOUT: Duration = Duration::from_secs(4);

/// Reads past revisions through the upstream. Retries for up to `limits::LEADER_TIMEOUT`.
pub async fn read_via_upstream(
    edge: &Edge,
    query: &HistoryQuery,
) -> Result<HistoryPage, ReadError> {
    let seen = edge.replica.snapshot().applied().index;
    let asked = async {
        let mut pauses = pauses();
        loop {
            let leader_changed = edge.leader_changed();
            if let Some(answer) = edge.read_history(query, seen).await {
                return answer;
            }
            pause(&mut pauses, leader_changed).await;
        }
    };
    let deadline = Instant::now() + limits::LEADER_TIMEOUT;
    timeout_at(deadline, asked).await.map_err(|_| ReadError::NoLeader)
}
