//! Reads past revisions through the source, because only servers keep a history.

use std::time::Duration;

use futures::future::BoxFuture;

use remora_state::{HistoryPage, HistoryQuery};

use super::Edge;
use crate::peer::calls;
use crate::peer::error::ReadError;

/// Timeout of the response, which may come through relays.
pub const TIMEOUT: Duration = Duration::from_secs(4);

/// Retries for up to `limits::LEADER_TIMEOUT`.
pub fn read<'a>(
    edge: &'a Edge,
    query: &'a HistoryQuery,
) -> BoxFuture<'a, Result<HistoryPage, ReadError>> {
    Box::pin(async move {
        let call = calls::read_history(query.clone(), edge.replica.snapshot().applied().index);
        edge.call_with_retry(&call, TIMEOUT).await.ok_or(ReadError::NoLeader)
    })
}
