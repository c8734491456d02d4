//! Waits for a change that only the agent has so far, because it reaches no leader.

use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep, timeout};

use remora_admin_api::AgentStatus;
use remora_client::{Client, Delivery};

use super::polling::POLL_INTERVAL;

/// How long a command waits for a pending change. That outlasts an election, which must not fail a script.
const DELIVERY_WAIT: Duration = Duration::from_secs(5);

/// Returns whether the cluster has a change that outlasts its token, or gets it soon.
pub(super) async fn is_delivered(api: &Client, delivery: Delivery) -> bool {
    delivery == Delivery::Done || wait_for_delivery(api).await.is_some()
}

/// Like [`is_delivered`], for a change that the leader judges again. Fails if it may have been discarded.
pub(super) async fn is_accepted(api: &Client, delivery: Delivery) -> anyhow::Result<bool> {
    if delivery == Delivery::Done {
        return Ok(true);
    }
    let began = Instant::now();
    let Some(status) = wait_for_delivery(api).await else { return Ok(false) };
    // A change that was discarded is no longer pending either.
    ensure!(
        status.discarded_ago_s.is_none_or(|ago| ago > began.elapsed().as_secs()),
        "the agent has just discarded changes whose token has lost the right, possibly this one: \
         repeat the command"
    );
    Ok(true)
}

async fn wait_for_delivery(api: &Client) -> Option<AgentStatus> {
    timeout(DELIVERY_WAIT, until_none_is_pending(api)).await.ok().flatten()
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
