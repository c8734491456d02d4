//! Waits for a change that only the agent has so far, because it reaches no leader.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use remora_client::{Client, Delivery};
use remora_lifecycle::subject::PENDING;

/// How long a command waits for a pending change. That outlasts an election, which must not fail a script.
const DELIVERY_WAIT: Duration = Duration::from_secs(5);
const DELIVERY_POLL: Duration = Duration::from_millis(200);

/// Returns whether the cluster has a change, or gets it soon.
pub(super) async fn is_delivered(api: &Client, delivery: Delivery) -> bool {
    let until_none_is_pending = async {
        loop {
            let status = api.status().await.ok()?;
            let is_pending = status.board.as_ref()?.iter().any(|entry| entry.subject == PENDING);
            // An agent without a disk that has restarted in the outage has nothing pending either.
            if !is_pending && status.leader.is_some() {
                return Some(());
            }
            sleep(DELIVERY_POLL).await;
        }
    };
    delivery == Delivery::Done
        || timeout(DELIVERY_WAIT, until_none_is_pending).await == Ok(Some(()))
}
