//! Applies the frames of a replication stream to the state of an edge or a relay. This module does
//! no I/O: `edge/receiver.rs` reads the frames, and `sender.rs` and `view_sender.rs` produce them.
//!
//! # The problem
//!
//! An edge has no log, and changes its source whenever a stream breaks. The next source may lag
//! behind, may have missed a restore, or may run another release. The edge must still never show
//! its clients an older state than before, or one that it does not understand. So it validates each
//! frame, and answers a bad one with a [`StreamError`], which ends the stream.
//!
//! A stream carries either the whole shared state (`Snapshot`, then `Changes`), or a *view*: the
//! part that the agent's policies and memory allow (`View`, then `ViewChanges`). Both kinds of
//! snapshot announce their length, and arrive in `Chunk` frames.
//!
//! If there are many keys, an edge's first stream is a view too (`CatalogFirst`). The whole state
//! arrives on a second stream meanwhile (`edge/key_transfer.rs`), and only that counts as the sync.
//! Until then, requests are served as on any edge with a view.
//!
//! # Invariants
//!
//! * The state never goes back, neither within its lineage nor to the history before a restore.
//! * `Changes` are applied in the order of the log. An entry that is already applied is skipped,
//!   and a gap is an error, except on a bypass (`catalog_sender.rs`).
//! * A snapshot replaces the state only when it is complete. Until then, readers see the old state.
//!   If the memory does not suffice for the keys of both, a view comes in between.
//! * Nothing of a higher feature level than this agent supports is applied.
//! * After an error that casts doubt on the state or on its size, every request asks for a snapshot
//!   until one is installed.
//!
//! # Example
//!
//! The state is at index 41.
//!
//! ```text
//! Changes [41, 42, 43]   41 is skipped; 42 and 43 are applied and published together
//! Changes [45]           StreamError::Gap; the stream ends, and readers keep index 43
//! (the next stream, whose request asks for a snapshot)
//! Snapshot(n), Chunk...  after n bytes, the state at index 50 replaces the old one
//! Changes [51]           applied
//! ```

use std::time::Duration;

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;

use remora_lifecycle::{memory, wipe_freed_memory};
use remora_model::limits;
use remora_replica::{Replica, Writer};
use remora_state::{
    Change, Changes, CommandRejected, Decoder, Extent, KeyDiff, SnapshotError, SnapshotScope,
    State, ViewChanges,
};

use super::checksum::ChecksumComparison;
use super::heartbeat_interval;
use super::messages::{
    BadFrame, Extents, FollowedHistory, ReplicationFrame, ReplicationRequest, STATE_TOO_LARGE,
    SourceStatus, ViewStart,
};

/// Why a replication stream cannot continue.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    #[error(transparent)]
    Garbled(#[from] BadFrame),
    #[error("the source's snapshot cannot be read: {0}")]
    Snapshot(SnapshotError),
    #[error("{STATE_TOO_LARGE}")]
    TooLarge,
    /// The changes were applied, but the state now exceeds this agent's memory limit. The next
    /// stream may carry less of the data: only the catalog, or only this agent's own node (see
    /// [`Extent`]).
    #[error("the data has outgrown this agent's memory")]
    Outgrown,
    /// The next stream replaces the state by a view, and ends with [`StreamError::KeysDropped`].
    #[error(
        "a snapshot does not fit into this agent's memory beside its keys: it drops those first"
    )]
    NoRoomForBoth,
    #[error("this agent has dropped its keys, and asks for the current ones")]
    KeysDropped,
    #[error("the source jumped from entry {from} to {to}")]
    Gap { from: u64, to: u64 },
    #[error("the source is at entry {0}, behind this agent")]
    Behind(u64),
    #[error("the source rejected this agent: {0}")]
    Declined(String),
    /// This agent's checksum differs from that of the servers.
    #[error("this agent's state differs from that of the servers")]
    ChecksumMismatch,
    /// The new view was installed. The stream must still end, because the buffers of its connection
    /// may contain rows that this agent is no longer allowed to read.
    #[error("this agent's rights have changed: it drops what it may no longer read")]
    RightsChanged,
    /// The cluster's feature level (`current`) is higher than this agent supports (`spoken`). The
    /// snapshot or the change was not applied.
    #[error("{}", CommandRejected::Outdated { spoken: *spoken, current: *current })]
    Outdated { spoken: u32, current: u32 },
}

impl From<SnapshotError> for StreamError {
    fn from(error: SnapshotError) -> StreamError {
        match error {
            SnapshotError::TooLarge(_) => StreamError::TooLarge,
            error => StreamError::Snapshot(error),
        }
    }
}

impl StreamError {
    fn from_decline_reason(why: String) -> StreamError {
        if why == STATE_TOO_LARGE { StreamError::TooLarge } else { StreamError::Declined(why) }
    }
}

/// Decodes the first frame of a stream, with which its source accepts or rejects the receiver.
pub fn decode_first_frame(frame: Bytes) -> Result<SourceStatus, StreamError> {
    match ReplicationFrame::decode(frame)? {
        ReplicationFrame::Heartbeat(status) => Ok(status),
        ReplicationFrame::Declined(why) => Err(StreamError::from_decline_reason(why)),
        ReplicationFrame::Behind(applied) => Err(StreamError::Behind(applied.index)),
        _ => Err(BadFrame("a stream that does not begin with a heartbeat").into()),
    }
}

/// The parameters of the request for a stream that do not come from the receiver's state.
#[derive(Debug, Clone, Copy)]
pub struct RequestOptions {
    /// The history that this agent followed before it restarted. Until the agent has a state again,
    /// this keeps it from accepting one that a restore has superseded.
    pub earlier_history: Option<FollowedHistory>,
    /// True if this agent is a relay, which forwards the changes to other agents.
    pub relay: bool,
    pub max_extent: Extent,
    /// The maximum size of the replicated state in memory, in bytes.
    pub max_state: u64,
    /// True if the next stream must begin with a snapshot, because the state cannot be continued.
    anew: bool,
    /// True until an edge has its first state with all that it is to hold.
    is_starting: bool,
    is_bypass: bool,
    /// True if the next snapshot must be one without keys, which frees the current ones.
    must_drop_keys: bool,
}

impl RequestOptions {
    pub fn new(earlier_history: Option<FollowedHistory>, relay: bool, max_extent: Extent) -> Self {
        let max_state = memory::budget().edge_state();
        // The edges of a relay would drop their keys while it has only the catalog.
        let is_starting = !relay;
        RequestOptions {
            earlier_history,
            relay,
            max_extent,
            max_state,
            anew: false,
            is_starting,
            is_bypass: false,
            must_drop_keys: false,
        }
    }

    /// Returns whether a stream may bring the catalog first, and leave the keys to another one.
    pub fn is_starting(&self) -> bool {
        self.is_starting
    }

    /// Returns the request for a stream that continues from `state`.
    pub fn request_after(&self, state: &State) -> ReplicationRequest {
        let history = self.history(state);
        let max = if self.must_drop_keys { Extent::Catalog } else { self.max_extent };
        ReplicationRequest {
            cluster: history.map_or(0, |history| history.cluster),
            lineage: state.identity().lineage,
            applied: state.applied(),
            // A view lacks rows, so changes of the whole state cannot be applied on top of it.
            anew: self.anew || state.view().is_some(),
            relay: self.relay,
            history: history.map_or(state.identity().history_mark(), |history| history.mark),
            max_state: Some(self.max_state),
            extents: Some(Extents { max, held: state.extent() }),
            is_starting: self.is_starting,
            is_bypass: self.is_bypass,
        }
    }

    fn history(&self, state: &State) -> Option<FollowedHistory> {
        FollowedHistory::of(state).or(self.earlier_history)
    }
}

/// A snapshot whose chunks are still arriving.
struct PartialSnapshot {
    decoder: Decoder,
    missing_bytes: u64,
    /// `None` for a snapshot of the whole shared state.
    view: Option<ViewStart>,
}

/// Applies the frames of replication streams to this agent's state. It outlives each stream.
pub struct StreamApplier {
    writer: Writer,
    pub options: RequestOptions,
    arriving: Option<PartialSnapshot>,
    /// Highest feature level that this agent supports.
    level: u32,
    comparison: ChecksumComparison,
    /// How long the source may send nothing before the stream counts as failed.
    silence: Duration,
    /// The source of this stream has sent `CatalogFirst`.
    is_catalog_first: bool,
}

impl StreamApplier {
    pub fn new(
        writer: Writer,
        options: RequestOptions,
        level: u32,
        comparison: ChecksumComparison,
    ) -> StreamApplier {
        let silence = heartbeat_interval::silence(heartbeat_interval::SHORTEST);
        let is_catalog_first = false;
        StreamApplier {
            writer,
            options,
            arriving: None,
            level,
            comparison,
            silence,
            is_catalog_first,
        }
    }

    /// Creates the applier of a state beside the agent's main one, which nobody verifies.
    pub fn secondary(mut writer: Writer, options: RequestOptions, level: u32) -> StreamApplier {
        // A relay continues the catalogs of its own edges from the feed of its bypass.
        if !options.relay {
            writer.disable_feed();
        }
        writer.exclude_from_budget();
        StreamApplier::new(writer, options, level, ChecksumComparison::new(Counter::default()))
    }

    pub fn silence(&self) -> Duration {
        self.silence
    }

    pub fn replica(&self) -> Replica {
        self.writer.replica()
    }

    pub fn comparison(&self) -> &ChecksumComparison {
        &self.comparison
    }

    /// Corrupts a row of this agent's state.
    #[cfg(test)]
    pub fn corrupt(&mut self, key: &[u8]) {
        self.writer.corrupt(key);
    }

    pub fn state(&self) -> &State {
        self.writer.state()
    }

    /// Updates the keys that this agent holds, unless it holds all of them.
    pub fn apply_key_diff(&mut self, diff: &KeyDiff) {
        // Keys are fetched separately from the stream. A snapshot with all keys may have replaced
        // the view while this response was on its way.
        if !self.writer.state().holds_all_keys() {
            self.writer.apply_key_diff(diff);
        }
    }

    /// Returns whether replication can continue only with a snapshot. Readers keep using the
    /// current state until then.
    pub fn awaits_snapshot(&self) -> bool {
        self.options.anew
    }

    /// Returns whether this stream has delivered the catalog, and leaves the keys to another one.
    pub fn has_catalog_first(&self) -> bool {
        self.is_catalog_first && self.state().is_bootstrapped()
    }

    /// Returns an applier for the stream with the keys. No reader sees its state, so that may begin
    /// behind this one, with a snapshot that the source shares among its receivers.
    pub fn for_keys(&self) -> StreamApplier {
        let (writer, _) = remora_replica::new(SnapshotScope::Shared);
        let earlier_history = self.options.history(self.state());
        let options = RequestOptions { earlier_history, is_starting: false, ..self.options };
        StreamApplier::secondary(writer, options, self.level)
    }

    /// Returns an applier for a second stream of the catalog (`edge/catalog_bypass.rs`).
    pub fn for_bypass(&self, writer: Writer) -> StreamApplier {
        let options = RequestOptions {
            max_extent: Extent::Catalog,
            is_starting: false,
            is_bypass: true,
            ..self.options
        };
        StreamApplier::secondary(writer, options, self.level)
    }

    /// Begins with the catalog of the agent's main state, so that a bypass needs no snapshot.
    pub fn share_catalog(&mut self, main: &State) {
        self.options.anew = false;
        self.writer.install(main.without_keys());
    }

    /// Frees the state.
    pub fn clear(&mut self) {
        self.begin();
        self.writer.install(State::new(SnapshotScope::Shared));
    }

    /// Installs the state of an applier from [`StreamApplier::for_keys`], whose stream comes next.
    pub fn take_over(&mut self, state: State) -> Result<(), StreamError> {
        self.is_catalog_first = false;
        self.install(state)
    }

    /// Returns the size in bytes of what the stream has replicated. The keys of a view are
    /// excluded, because they are fetched separately and have their own limit.
    fn size(&self) -> u64 {
        let usage = self.state().usage();
        if self.state().view().is_some() { usage.without_keys() } else { usage.shared() }
    }

    /// Returns whether this agent has no state yet, and will reject one that is older than the
    /// history that it followed before its restart.
    pub fn awaits_earlier_history(&self) -> bool {
        self.options.earlier_history.is_some() && !self.state().is_bootstrapped()
    }

    /// Begins a new stream. A partial snapshot of the last one is discarded.
    pub fn begin(&mut self) {
        self.arriving = None;
        self.is_catalog_first = false;
        self.silence = heartbeat_interval::silence(heartbeat_interval::SHORTEST);
    }

    /// Applies one frame, and returns its status if it is a heartbeat. An error ends the stream.
    pub fn take(&mut self, frame: Bytes) -> Result<Option<SourceStatus>, StreamError> {
        let mut result = self.take_frame(frame);
        if result.is_ok() && self.comparison.differs() {
            result = Err(StreamError::ChecksumMismatch);
        }
        // After these errors, resuming from the current position could fail in the same way or keep
        // a wrong state.
        self.options.anew |= matches!(
            result,
            Err(StreamError::Gap { .. }
                | StreamError::Garbled(_)
                | StreamError::ChecksumMismatch
                | StreamError::TooLarge
                | StreamError::Outgrown
                | StreamError::NoRoomForBoth)
        );
        result
    }

    fn take_frame(&mut self, frame: Bytes) -> Result<Option<SourceStatus>, StreamError> {
        match ReplicationFrame::decode(frame)? {
            ReplicationFrame::Heartbeat(status) => return Ok(Some(status)),
            ReplicationFrame::HeartbeatInterval(interval) => {
                self.silence = heartbeat_interval::silence(interval);
            }
            ReplicationFrame::CatalogFirst => {
                self.is_catalog_first = true;
                self.writer.replica().begin_awaiting_keys();
            }
            ReplicationFrame::Declined(why) => return Err(StreamError::from_decline_reason(why)),
            ReplicationFrame::Agreed(checksum) => {
                self.comparison.set_expected(checksum);
                // An agent with the whole state computes its checksum when it applies a checkpoint
                // entry of the log. A view receives no entries, so its source sends the checksum
                // for the current position, and this agent computes its own now.
                if self.writer.state().view().is_some() {
                    self.writer.checkpoint();
                }
                // A relay passes the checksum on to the agents that replicate from it.
                self.writer.replica().agree(checksum);
            }
            ReplicationFrame::Behind(applied) => return Err(StreamError::Behind(applied.index)),
            ReplicationFrame::Snapshot(length) => self.expect_snapshot(length, None)?,
            ReplicationFrame::View(view) => self.expect_snapshot(view.length, Some(view))?,
            ReplicationFrame::ViewChanges(changes) => self.take_view_changes(*changes)?,
            ReplicationFrame::Chunk(chunk) => self.take_chunk(&chunk)?,
            ReplicationFrame::Changes(all) => {
                for encoded in all {
                    self.take_changes(encoded)?;
                }
                self.writer.publish();
                self.check_size()?;
            }
        }
        Ok(None)
    }

    fn check_size(&self) -> Result<(), StreamError> {
        if self.size() > self.options.max_state { Err(StreamError::Outgrown) } else { Ok(()) }
    }

    fn expect_snapshot(&mut self, length: u64, view: Option<ViewStart>) -> Result<(), StreamError> {
        if length > limits::SNAPSHOT as u64 {
            return Err(BadFrame("a snapshot that is too large").into());
        }
        // The sessions in a view count against `limits::HELD_KEYS`, not against `max_state`. The
        // decoder has only one limit, so it gets the sum of both. `take_chunk` then checks the view
        // without its sessions against `max_state`.
        let max = self.options.max_state + view.map_or(0, |_| limits::HELD_KEYS);
        let decoder = Decoder::new(SnapshotScope::Shared).with_memory_limit(max);
        let decoder = decoder.sharing_rows_with(self.state());
        self.arriving = Some(PartialSnapshot { decoder, missing_bytes: length, view });
        Ok(())
    }

    fn take_chunk(&mut self, chunk: &[u8]) -> Result<(), StreamError> {
        let PartialSnapshot { mut decoder, missing_bytes, view } =
            self.arriving.take().ok_or(BadFrame("a chunk outside of a snapshot"))?;
        let missing_bytes = missing_bytes
            .checked_sub(chunk.len() as u64)
            .ok_or(BadFrame("more snapshot than announced"))?;
        let old = self.state();
        let holds_keys_twice = view.is_none() && old.holds_all_keys() && old.key_count() > 0;
        if holds_keys_twice && !memory::budget().has_room_for(chunk.len()) {
            self.options.must_drop_keys = true;
            return Err(StreamError::NoRoomForBoth);
        }
        // The main stream may have used the room that a bypass has found at its start.
        if self.options.is_bypass && !memory::budget().has_room_for(chunk.len()) {
            return Err(StreamError::TooLarge);
        }
        decoder.push(chunk)?;
        if missing_bytes > 0 {
            self.arriving = Some(PartialSnapshot { decoder, missing_bytes, view });
            return Ok(());
        }
        let state = decoder.finish()?;
        let Some(ViewStart { agent, extent, .. }) = view else { return self.install(state) };
        let state = state.into_view(agent, extent).ok_or(BadFrame("a view without its agent"))?;
        if state.usage().without_keys() > self.options.max_state {
            return Err(StreamError::TooLarge);
        }
        if state.policies_of(agent).is_none() {
            return self.install(state);
        }
        // Policies restrict this agent, and may later withdraw what it holds. From now on, freed
        // memory is overwritten, so that withdrawn secrets do not remain in the process.
        wipe_freed_memory();
        let rights_changed = self.state().is_bootstrapped() && self.state().view() != state.view();
        self.install(state)?;
        if rights_changed { Err(StreamError::RightsChanged) } else { Ok(()) }
    }

    /// Replaces the state with a snapshot, unless that would move it back within its lineage or to
    /// the history before a restore.
    fn install(&mut self, mut state: State) -> Result<(), StreamError> {
        self.check_level(state.identity().level)?;
        let (old, new) = (self.writer.state(), &state);
        let is_same_lineage = (old.identity().cluster, old.identity().lineage)
            == (new.identity().cluster, new.identity().lineage);
        let is_superseded =
            self.options.history(old).is_some_and(|history| history.supersedes(new));
        // A source normally rejects a receiver that is ahead of it. A source of an older release
        // may not, so the receiver checks too.
        if is_superseded || (is_same_lineage && new.applied() < old.applied()) {
            return Err(StreamError::Behind(new.applied().index));
        }
        // The snapshot of a view has no keys. Carry over those that were already fetched, unless a
        // restore has made them obsolete.
        let held = self
            .writer
            .state()
            .held_keys_as_diff()
            .filter(|_| is_same_lineage && !state.holds_all_keys());
        if let Some(held) = held {
            state.apply_key_diff(&held);
        }
        // Keep DNS and upstreams working across the replacement. If the new state has no catalog,
        // they continue with the old one, whose age is zero because it was current until now.
        //
        // After `remora recover`, the new catalog may be out of date until the agents have
        // registered again. If both states fit into memory, lookups stay on the old one until
        // `edge/recovery_grace.rs` releases them, 15 seconds later.
        if old.has_catalog() && !state.has_catalog() {
            self.writer.replica().keep_last_catalog(old.lookup_tables(), Duration::ZERO);
        } else if state.is_recovery_of(old) && old.usage().shared() <= self.options.max_state / 2 {
            self.writer.replica().freeze_lookups();
        }
        self.writer.install(state);
        if !self.is_catalog_first {
            self.options.is_starting = false;
            self.writer.replica().end_awaiting_keys();
        }
        self.comparison.begin();
        self.options.anew = false;
        if std::mem::take(&mut self.options.must_drop_keys) {
            return Err(StreamError::KeysDropped);
        }
        Ok(())
    }

    fn take_view_changes(&mut self, changes: ViewChanges) -> Result<(), StreamError> {
        if self.state().view().is_none() || changes.applied() < self.state().applied() {
            return Err(BadFrame("changes of a view that this agent does not have").into());
        }
        self.check_level(changes.level())?;
        self.writer.apply_view_changes(changes);
        self.check_size()
    }

    fn take_changes(&mut self, encoded: Bytes) -> Result<(), StreamError> {
        let changes: Changes =
            postcard::from_bytes(&encoded).map_err(|_| BadFrame("changes that cannot be read"))?;
        let at = self.writer.state().applied().index;
        if changes.applied.index <= at {
            return Ok(());
        }
        // A bypass does not get the entries that have changed only keys.
        if changes.applied.index != at + 1 && !self.options.is_bypass {
            // The entries before the gap are valid, so readers get them before the stream ends.
            self.writer.publish();
            return Err(StreamError::Gap { from: at, to: changes.applied.index });
        }
        for change in &changes.rows {
            if let Change::Identity(identity) = change {
                self.check_level(identity.level)?;
            }
        }
        // A relay keeps the encoded form, so that it can forward the entry without encoding it
        // again.
        if self.options.relay {
            self.writer.apply_encoded(changes, &encoded);
        } else {
            self.writer.apply_changes(changes);
        }
        Ok(())
    }

    /// Checks a feature level. Rows of a higher level may have a meaning that this agent does not
    /// know.
    fn check_level(&self, current: u32) -> Result<(), StreamError> {
        let spoken = self.level;
        if current > spoken { Err(StreamError::Outdated { spoken, current }) } else { Ok(()) }
    }
}
