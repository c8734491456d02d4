//! Reads past revisions through the source, because only servers keep a history.

use std::time::Duration;

use remora_state::{HistoryPage, HistoryQuery};

use super::Edge;
use crate::peer::calls;
use crate::peer::error::ReadError;

/// Timeout of the response, which may come through relays.
pub const TIMEOUT: Duration = Duration::from_secs(4);

/// Retries for up to `limits::LEADER_TIMEOUT`.
pub async fn read(edge: &Edge, query: &HistoryQuery) -> Result<HistoryPage, ReadError> {
    let call = calls::read_history(query.clone(), edge.replica.snapshot().applied().index);
    edge.call_with_retry(&call, TIMEOUT).await.ok_or(ReadError::NoLeader)
}
