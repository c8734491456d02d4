//! Waits for a change that only the agent has so far, because it reaches no leader.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use remora_client::{Client, Delivery};
use remora_lifecycle::subject;
use remora_text::printable;

use super::polling::POLL_INTERVAL;

/// How long a command waits for a pending change. That outlasts an election, which must not fail a script.
const DELIVERY_WAIT: Duration = Duration::from_secs(5);

/// Returns whether the cluster has a change, or gets it soon.
pub(super) async fn is_delivered(api: &Client, delivery: Delivery) -> bool {
    let until_none_is_pending = async {
        loop {
            let status = api.status().await.ok()?;
            // An agent without a disk that has restarted in the outage has nothing pending either.
            if !status.changes_pending && status.leader.is_some() {
                // A change that was discarded is no longer pending either.
                let mut board = status.board.iter().flatten();
                let Some(entry) = board.find(|entry| entry.subject == subject::DISCARDED) else {
                    return Some(());
                };
                note!("remora: warning: {}", printable(&entry.text));
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    delivery == Delivery::Done
        || timeout(DELIVERY_WAIT, until_none_is_pending).await == Ok(Some(()))
}
