//! Waits until a server may discard its damaged log.
//!
//! The log may be one of the last copies of its entries. So the server discards it only once the
//! other servers have a quorum without it. The server then joins as a new member.

use std::time::Duration;

use remora_lifecycle::{Backoff, Level, Repeats, StatusBoard};
use remora_raft::OpenError;
use remora_rpc::ConnectionPool;

use crate::peer::calls;
use crate::peer::messages::Forwarding;

/// Timeout for one server to have a quorum confirm the leader.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns once one of `others` reports that a quorum has confirmed a leader.
pub async fn wait_for_quorum(
    pool: &ConnectionPool,
    others: &[String],
    status_board: &StatusBoard,
    damage: &OpenError,
) {
    let mut pauses = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
    let mut repeats = Repeats::default();
    while !has_quorum(pool, others).await {
        let why = format!(
            "{damage}; this server rejoins as a new member once the others have a leader. Where \
             they are gone permanently, restore a backup into an empty data_dir"
        );
        if repeats.is_new(&why) {
            tracing::error!(%damage, "the other servers have no leader: keeping the damaged log");
        }
        status_board.set("cluster", Level::Failed, why);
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
