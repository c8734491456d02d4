//! Keeps this server's capacity in the state up to date, and on the leader that of the majority.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use remora_lifecycle::memory::Pressure;
use remora_lifecycle::{Level, StatusBoard, memory};
use remora_model::limits::WARNING_PERCENT;
use remora_model::{Feature, NodeId};
use remora_raft::DiskUsage;
use remora_state::{Capacity, Command, Outcome};

use super::Server;
use super::leader::majority_capacity;
use crate::peer::retry;

const SUBJECT: &str = "cluster/capacity";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// It does not wait until this server has the state, which a small server may never receive.
pub async fn run(server: Arc<Server>, board: StatusBoard) {
    let mut logged = None;
    loop {
        let current = measure(server.raft.disk_usage());
        let state = server.replica.snapshot();
        let known = logged.or(state.capacity(server.id()));
        let is_supported = !state.is_bootstrapped() || state.supports(Feature::Capacity);
        drop(state);
        if !is_supported {
            keep_within(&server, current, &board).await;
            sleep(CHECK_INTERVAL / 10).await;
            continue;
        }
        board.clear(SUBJECT);
        if known.is_none_or(|known| has_changed(known, current)) {
            let proposed = retry::propose(&*server, &Command::Capacity(server.id(), current)).await;
            logged = proposed
                .is_ok_and(|(effect, _)| effect.outcome == Outcome::Done)
                .then_some(current);
        }
        let is_settled = log_majority(&server).await;
        // The data has no bounds until the first capacity of the majority is logged.
        sleep(if is_settled { CHECK_INTERVAL } else { CHECK_INTERVAL / 10 }).await;
    }
}

/// Logs what a majority of the voters can hold, if this server leads. Returns false if the cluster
/// has no such record yet.
async fn log_majority(server: &Server) -> bool {
    let (status, state) = (server.raft.status(), server.replica.snapshot());
    if !state.supports(Feature::MajorityQuota) {
        return state.is_bootstrapped();
    }
    let voters: Vec<_> =
        status.settled_voters.iter().map(|id| (*id, state.capacity(*id))).collect();
    let logged = state.majority_capacity();
    let is_smaller = state.is_below_majority(memory::budget().server().two_states());
    drop(state);
    // After an upgrade, the first record decides whether the quota becomes automatic.
    let will_log = |(id, capacity): &(NodeId, Option<Capacity>)| {
        capacity.is_none() && server.probes.lock().answers(*id)
    };
    let is_due = status.leads() && (logged.is_some() || !voters.iter().any(will_log));
    let Some(mut majority) = majority_capacity::of(&voters).filter(|_| is_due) else {
        return logged.is_some();
    };
    // All servers apply the same writes, so the leader's shortage stands for the others', unless it
    // is smaller than they are.
    if memory::budget().pressure() >= Pressure::High && !is_smaller {
        majority.available = 0;
    }
    if logged != Some(majority)
        && let Err(error) = server.raft.propose(Command::MajorityCapacity(majority)).await
    {
        tracing::debug!(%error, "cannot log the capacity of the voters");
    }
    logged.is_some()
}

/// While an older agent remains, the state machine enforces no bounds. Every release knows
/// compactions, so history can still shrink.
async fn keep_within(server: &Server, capacity: Capacity, board: &StatusBoard) {
    let state = server.replica.snapshot();
    let Some((bounds, compaction)) = state.preview_bounds(server.id(), capacity) else { return };
    if state.usage().live() >= bounds.live() / 100 * WARNING_PERCENT {
        let text = format!(
            "live data is near or above what this server's {} can hold, and is not refused until all \
             agents are upgraded",
            bounds.resource
        );
        board.set(SUBJECT, Level::Warning, text);
    } else {
        board.clear(SUBJECT);
    }
    drop(state);
    if let Some(revision) = compaction
        && let Err(error) = retry::propose(server, &Command::Compact(revision)).await
    {
        tracing::debug!(%error, "cannot compact the history");
    }
}

fn measure(disk: Option<DiskUsage>) -> Capacity {
    let memory = memory::budget().server().state();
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
