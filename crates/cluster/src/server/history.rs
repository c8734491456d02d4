//! Reads past revisions for an agent that keeps no history.

use std::time::Duration;

use tokio::time::timeout;

use remora_replica::Replica;
use remora_state::{HistoryPage, HistoryQuery};

/// Time for a server to apply as much of the log as the caller has. The request is retried.
const CATCH_UP: Duration = Duration::from_secs(1);

/// Reads past revisions from a server's history. Returns `None` if the server does not reach the
/// log index `seen` in time.
pub async fn read_history(
    replica: &Replica,
    query: &HistoryQuery,
    seen: u64,
) -> Option<HistoryPage> {
    timeout(CATCH_UP, replica.wait_for(seen)).await.ok()?;
    Some(replica.snapshot().read_history(query))
}
