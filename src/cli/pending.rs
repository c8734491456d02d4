//! Waits for a change that only the agent has so far, because it reaches no leader.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use remora_client::{Client, Delivery};

use super::polling::POLL_INTERVAL;

/// How long a command waits for a pending change. That outlasts an election, which must not fail a script.
const DELIVERY_WAIT: Duration = Duration::from_secs(5);

/// Returns whether the cluster has a change, or gets it soon.
pub(super) async fn is_delivered(api: &Client, delivery: Delivery) -> bool {
    let began = Instant::now();
    let until_none_is_pending = async {
        loop {
            let status = api.status().await.ok()?;
            // An agent without a disk that has restarted in the outage has nothing pending either.
            if !status.changes_pending && status.leader.is_some() {
                // A change that was discarded is no longer pending either.
                if status.discarded_ago_s.is_some_and(|ago| ago <= began.elapsed().as_secs()) {
                    note!(
                        "remora: warning: the agent has just discarded changes whose token has lost the right"
                    );
                    return None;
                }
                return Some(());
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    delivery == Delivery::Done
        || timeout(DELIVERY_WAIT, until_none_is_pending).await == Ok(Some(()))
}
