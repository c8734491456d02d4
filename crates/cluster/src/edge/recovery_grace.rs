//! A recovered catalog may be as old as a backup. So lookups stay on the last one, while the other
//! agents reconnect, claim their names and register again.

use std::time::Duration;

use remora_replica::Replica;
use remora_state::Topic;

const GRACE: Duration = Duration::from_secs(15);

/// Ends each grace period that the replication stream begins.
pub async fn run(replica: Replica) {
    let mut watch = replica.watch([Topic::Members]);
    loop {
        replica.thaw_lookups(tokio::time::sleep(GRACE)).await;
        watch.changed().await;
    }
}
