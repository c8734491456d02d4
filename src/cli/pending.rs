//! Waits for a change that only the agent has so far, because it reaches no leader.

use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep, timeout};

use remora_admin_api::AgentStatus;
use remora_client::{Client, Delivery};

use super::polling::POLL_INTERVAL;

/// How long a command waits for a pending change. That outlasts an election, which must not fail a script.
const DELIVERY_WAIT: Duration = Duration::from_secs(5);

/// Returns whether the cluster has a change, or gets it soon. Fails if it may never get it.
pub(super) async fn is_delivered(api: &Client, delivery: Delivery) -> anyhow::Result<bool> {
    if delivery == Delivery::Done {
        return Ok(true);
    }
    let began = Instant::now();
    let Ok(Some(status)) = timeout(DELIVERY_WAIT, until_none_is_pending(api)).await else {
        return Ok(false);
    };
    // A change that was discarded is no longer pending either.
    ensure!(
        status.discarded_ago_s.is_none_or(|ago| ago > began.elapsed().as_secs()),
        "the agent has just discarded changes whose token has lost the right, possibly this one: \
         repeat the command"
    );
    Ok(true)
}

async fn until_none_is_pending(api: &Client) -> Option<AgentStatus> {
    loop {
        let status = api.status().await.ok()?.value;
        // An agent without a disk that has restarted in the outage has nothing pending either.
        if !status.changes_pending && status.leader.is_some() {
            return Some(status);
        }
        sleep(POLL_INTERVAL).await;
    }
}
