//! Keeps a server alive whose memory is too small for the data.
//!
//! The quota follows the majority, or an operator's setting, so any server may be sent more than it
//! can hold. Were it killed, it would replay the same log and be killed again. Instead it *stalls*:
//!
//! * Its state machine skips entries. The replica keeps its last catalog as a view, and frees the keys:
//!   forwarding its clients' requests takes memory too. If it stalls at its start, the replica is empty,
//!   because a part of the log would revive revoked tokens and old instances.
//! * It refuses further entries, starts no election and takes no snapshot. It still votes, and its
//!   log keeps all that it has acknowledged, so nothing is lost.
//! * Its own apps stay in discovery, through a view that `cluster` replicates from the leader.
//! * A snapshot that fits ends the stall. So does a start with more memory, which replays the log.
//!
//! `apply` refuses data well before most voters would stall, so servers of one size do not. One whose
//! clients have taken the room for a restore only *waits*: it keeps storing entries, and applies them
//! once the clients have left.

use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use remora_lifecycle::memory::{self, Pressure, ServerMemory};
use remora_model::NodeId;
use remora_state::{Command, Decoder, KEY_DELETION, SnapshotScope, State};

use crate::network::messages::SnapshotId;
use crate::status::Role;
use crate::status_watch::StatusWatch;

/// How long a snapshot that did not fit is not received again. Clients may have held the memory.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(30);
/// How often a server that waits measures its memory.
const ROOM_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct MemoryGuard {
    memory: ServerMemory,
    stalled_since: Mutex<Option<Instant>>,
    refused_snapshot: Mutex<Option<(SnapshotId, Instant)>>,
    waiting_since: Mutex<Option<Instant>>,
    /// Set once the log has been replayed.
    status: OnceLock<StatusWatch>,
}

impl MemoryGuard {
    pub(crate) fn new(memory: ServerMemory) -> MemoryGuard {
        MemoryGuard {
            memory,
            stalled_since: Mutex::default(),
            refused_snapshot: Mutex::default(),
            waiting_since: Mutex::default(),
            status: OnceLock::new(),
        }
    }

    pub(crate) fn follow_status(&self, status: StatusWatch) {
        self.status.get_or_init(|| status);
    }

    /// Returns this server's id, if it has started and neither leads nor is about to.
    pub(crate) fn follower(&self) -> Option<NodeId> {
        let status = self.status.get()?.get();
        matches!(status.role, Role::Follower | Role::Learner).then_some(status.id)
    }

    /// Returns since when the server has stalled, or waits.
    pub(crate) fn stopped_since(&self) -> Option<Instant> {
        let stalled_since = *self.stalled_since.lock();
        stalled_since.or(*self.waiting_since.lock())
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled_since.lock().is_some()
    }

    pub(crate) fn stall(&self) {
        self.stalled_since.lock().get_or_insert_with(Instant::now);
    }

    /// Records that a snapshot was installed.
    pub(crate) fn resume(&self) {
        *self.stalled_since.lock() = None;
        self.forget_refusal();
    }

    /// Returns whether the server can no longer follow the leader.
    pub(crate) fn is_behind(&self) -> bool {
        self.stopped_since().is_some() || self.refused_snapshot.lock().is_some()
    }

    /// Returns whether the server should neither lead nor be relied on.
    pub(crate) fn is_full(&self) -> bool {
        self.is_behind() || memory::budget().pressure() >= Pressure::Full
    }

    /// Returns whether a larger server should lead, well before this one stalls.
    pub(crate) fn needs_larger_leader(&self, state: &State) -> bool {
        let room = self.memory.two_states();
        state.is_below_majority(room)
            && (state.usage().total() > self.memory.quota() || deletion_peak(state) > room / 4 * 3)
    }

    /// Returns whether there is memory to apply a command.
    pub(crate) fn can_apply(&self, state: &State, command: &Command) -> bool {
        let usage = state.usage();
        let room = self.memory.two_states();
        let is_smaller = state.is_below_majority(room);
        // Only its evaluation tells how many keys a command deletes, and that takes the memory
        // already. So a smaller server keeps room to delete them all. On the others, the quota does.
        if is_smaller && deletion_peak(state) > room {
            return false;
        }
        // A smaller server keeps room for a later snapshot, as soon as the data exceeds what it is
        // meant for. Any other is needed for the quorum, and the automatic quota never gets it this far.
        let (safe_size, max_pressure) = if is_smaller {
            (self.memory.quota(), Pressure::High)
        } else {
            (self.memory.safe_state(), Pressure::Critical)
        };
        // Below that size the cause is clients or a restore. They pass, and a stall lasts. The
        // memory is sampled now, because a replay outruns the periodic samples.
        if usage.total() - usage.staged > safe_size && memory::budget().sample() >= max_pressure {
            return false;
        }
        usage.live() <= room && state.can_hold_staged(room, command.reads_staged())
    }

    /// Returns whether this server must wait before the next entry, because the rest of a restore takes
    /// `bytes`, for which its clients have left no room.
    ///
    /// A restore is refused unless the servers have room, but one that is smaller, paused or unreachable
    /// is not asked. A leader does not wait, or nobody would serve, and a starting server has no clients.
    pub(crate) fn must_wait_for(&self, bytes: u64) -> bool {
        let is_led = |it: &StatusWatch| !matches!(it.get().role, Role::Leader | Role::Stopped);
        self.status.get().is_some_and(is_led)
            && !memory::budget().stays_below(Pressure::Critical, bytes as usize)
    }

    /// The clients leave, because a server that waits is not ready, and ends its watches.
    pub(crate) async fn until_room_for(&self, bytes: u64) {
        while self.must_wait_for(bytes) {
            if self.stopped_since().is_none() {
                tracing::warn!("this server applies a restore only once it has fewer clients");
                *self.waiting_since.lock() = Some(Instant::now());
            }
            sleep(ROOM_INTERVAL).await;
        }
        *self.waiting_since.lock() = None;
    }

    /// Returns whether a starting server must stall before it replays the next batch of its log.
    pub(crate) fn must_stall_replay(&self) -> bool {
        // The buffers with which the log was opened take tens of MiB, so on a very small server
        // even a state that is safe later may not fit now.
        !self.is_stalled() && memory::budget().sample() >= Pressure::Critical
    }

    /// Returns a decoder for a snapshot, which stops at what fits beside this state.
    pub(crate) fn decoder(&self, state: &State) -> Decoder {
        let left = self.memory.two_states().saturating_sub(state.usage().total());
        // By that estimate a stalled server has no room left, so its resident memory has to decide.
        let room = left.max(self.memory.reserve());
        Decoder::new(SnapshotScope::Server).sharing_rows_with(state).with_memory_limit(room)
    }

    /// Returns whether a snapshot is not worth its transfer.
    pub(crate) fn refuses(&self, id: SnapshotId) -> bool {
        // A state is larger than its file, except during a restore. A smaller snapshot follows that.
        if id.total > self.memory.two_states() {
            self.refuse(id);
        }
        self.refused_snapshot
            .lock()
            .is_some_and(|(last, at)| last == id && at.elapsed() < SNAPSHOT_RETRY)
    }

    pub(crate) fn refuse(&self, id: SnapshotId) {
        *self.refused_snapshot.lock() = Some((id, Instant::now()));
    }

    /// Records that the log has caught up by entries, so that no snapshot is needed any more.
    pub(crate) fn forget_refusal(&self) {
        *self.refused_snapshot.lock() = None;
    }
}

/// Returns the memory that the state takes while all of its keys are being deleted.
fn deletion_peak(state: &State) -> u64 {
    state.usage().total() + state.key_count() as u64 * KEY_DELETION
}
