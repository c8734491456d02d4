//! Keeps this server's capacity in the state up to date.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use remora_lifecycle::memory;
use remora_raft::DiskUsage;
use remora_state::{CAPACITY_LEVEL, Capacity, Command, Outcome};

use super::Server;
use crate::peer::retry;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// It does not wait until this server has the state: a small server may be able to receive that only
/// once the others have compacted their history for it.
pub async fn run(server: Arc<Server>) {
    let mut logged = None;
    loop {
        let current = measure(server.raft.disk_usage());
        let state = server.replica.snapshot();
        let known = logged.or(state.capacity(server.id()));
        let is_supported = !state.is_bootstrapped() || state.identity().level >= CAPACITY_LEVEL;
        drop(state);
        if is_supported && known.is_none_or(|known| has_changed(known, current)) {
            let proposed = retry::propose(&*server, &Command::Capacity(server.id(), current)).await;
            logged = proposed
                .is_ok_and(|(effect, _)| effect.outcome == Outcome::Done)
                .then_some(current);
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn measure(disk: Option<DiskUsage>) -> Capacity {
    let memory = memory::budget().server_state();
    Capacity {
        memory,
        volume: disk.map_or(u64::MAX, DiskUsage::volume_capacity),
        available: disk.map_or(memory, DiskUsage::available_capacity).min(memory),
    }
}

/// Free space changes all the time, and on ZFS so does the size of a volume. Only a change by an
/// eighth is worth an entry in the log.
fn has_changed(old: Capacity, new: Capacity) -> bool {
    let sizes = [(old.volume, new.volume), (old.available, new.available)];
    old.memory != new.memory || sizes.iter().any(|(old, new)| old.abs_diff(*new) > old / 8)
}
