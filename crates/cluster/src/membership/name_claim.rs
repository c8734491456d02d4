//! Asks for a name, and waits until the challenge of its holder is decided.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use remora_model::NodeId;
use remora_replica::Replica;
use remora_state::{Command, Outcome, Topic};

use crate::peer::error::ProposeError;
use crate::peer::messages::Heartbeat;
use crate::peer::retry::{self, LeaderClient};

/// Interval of the heartbeats for a challenged holder: a third of the shortest TTL.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(330);
/// Added to the wait for a challenge, because the leader's clock decides when it expires.
const EXPIRY_MARGIN: Duration = Duration::from_millis(20);

/// Proposes a command that asks for a name, and repeats it until the holder's challenge is decided.
pub async fn acquire(
    client: &impl LeaderClient,
    replica: &Replica,
    command: &Command,
) -> Result<Outcome, ProposeError> {
    loop {
        let (outcome, _) = retry::propose_and_wait(client, replica, command).await?;
        let Outcome::Challenged(holder) = outcome else { return Ok(outcome) };
        tokio::select! {
            () = until_decided(replica, holder) => {}
            () = keep_node_alive(client, holder) => {}
        }
    }
}

/// Returns once the holder's challenge is answered, or has expired.
async fn until_decided(replica: &Replica, holder: NodeId) {
    let mut watch = replica.watch([Topic::Claims]);
    let challenge = || replica.snapshot().claim(holder).and_then(|claim| claim.challenge.clone());
    let Some(open) = challenge() else { return };
    let rest = open.expires.since(replica.snapshot().stamp()) + EXPIRY_MARGIN;
    let answered = async {
        while challenge().as_ref() == Some(&open) {
            watch.changed().await;
        }
    };
    let _ = timeout(rest, answered).await;
}

/// Sends the holder's heartbeats. If the holder has crashed, its node would otherwise fail while
/// the successor waits, and the sessions on it would end.
async fn keep_node_alive(client: &impl LeaderClient, holder: NodeId) {
    loop {
        let _ = client.confirm(vec![Heartbeat::Presence(holder)]).await;
        sleep(HEARTBEAT_INTERVAL).await;
    }
}
