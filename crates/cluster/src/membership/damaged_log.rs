//! Waits until a server may discard a log that is damaged, or missing in whole or in part.
//!
//! The log may be one of the last copies of its entries. So the server discards it only once the
//! other servers have a quorum without it. The server then joins as a new member.

use std::time::Duration;

use remora_lifecycle::{Backoff, Level, Repeats, StatusBoard, subject};
use remora_raft::OpenError;
use remora_rpc::ConnectionPool;

use super::credentials::AgentCredentials;
use crate::peer::calls;
use crate::peer::messages::Forwarding;

/// Timeout for one server to have a quorum confirm the leader.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns once one of `others` reports that a quorum has confirmed a leader, or has removed this
/// server. A removed server gets no other response.
pub async fn wait_for_quorum(
    pool: &ConnectionPool,
    credentials: &AgentCredentials,
    others: &[String],
    status_board: &StatusBoard,
    damage: &OpenError,
) {
    let mut pauses = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
    let mut repeats = Repeats::default();
    while !has_quorum(pool, others).await {
        if !credentials.reported_removed_by().borrow().is_empty() {
            return;
        }
        let why = format!(
            "{damage}; this server rejoins as a new member once the others have a leader. If \
             they cannot elect one, put the file back and restart, run `remora recover` on an \
             intact server, or restore a backup into an empty data_dir"
        );
        if repeats.is_new(&why) {
            tracing::error!("{why}");
        }
        status_board.set(subject::CLUSTER, Level::Failed, why);
        tokio::time::sleep(pauses.next_delay()).await;
    }
}

/// Returns true if one of `others` reports that a quorum has confirmed a leader.
pub async fn has_quorum(pool: &ConnectionPool, others: &[String]) -> bool {
    for name in others {
        for addr in pool.resolve(name).await.unwrap_or_default() {
            let call = calls::read_index(Vec::new(), Forwarding::Cluster);
            if matches!(call.send(pool, addr, READ_INDEX_TIMEOUT).await, Ok(Ok(_))) {
                return true;
            }
        }
    }
    false
}
