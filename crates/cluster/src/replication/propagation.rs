//! Waits until this agent has sent a change to the agents that replicate from it.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use remora_replica::Replica;

/// How long an agent waits until its receivers have been sent an entry.
const WAIT: Duration = Duration::from_secs(2);
/// Polling interval. Replicating a change takes milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns whether this agent has applied the entry at `index` in time, and has sent it to all
/// agents that replicate from it.
pub async fn is_sent(replica: &Replica, index: u64) -> bool {
    let sent = async {
        replica.wait_for(index).await;
        while !(replica.feed().is_sent(index) && replica.views().is_sent(index)) {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(WAIT, sent).await.is_ok()
}
