//! Applies the frames of a replication stream, in order. No I/O.

use std::time::Duration;

use bytes::Bytes;

use remora_lifecycle::{memory, wipe_freed_memory};
use remora_model::{Applied, limits};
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
    /// The changes were applied. The next stream may have a smaller extent.
    #[error("the data has outgrown this agent's memory")]
    Outgrown,
    #[error("the source jumped from entry {from} to {to}")]
    Gap { from: u64, to: u64 },
    #[error("the source is at entry {0}, behind this agent")]
    Behind(u64),
    #[error("the source rejected this agent: {0}")]
    Declined(String),
    /// This agent's checksum differs from that of the servers.
    #[error("this agent's state differs from that of the servers")]
    Differs,
    /// The new view was applied. The buffers of the connection still have rows of the old one.
    #[error("this agent's rights have changed: it drops what it may no longer read")]
    RightsChanged,
    /// The snapshot or the change was not applied.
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
    fn of_decline(why: String) -> StreamError {
        if why == STATE_TOO_LARGE { StreamError::TooLarge } else { StreamError::Declined(why) }
    }
}

/// Decodes the first frame of a stream, with which its source accepts or rejects the receiver.
pub fn decode_first_frame(frame: Bytes) -> Result<SourceStatus, StreamError> {
    match ReplicationFrame::decode(frame)? {
        ReplicationFrame::Heartbeat(status) => Ok(status),
        ReplicationFrame::Declined(why) => Err(StreamError::of_decline(why)),
        ReplicationFrame::Behind(applied) => Err(StreamError::Behind(applied.index)),
        _ => Err(BadFrame("a stream that does not begin with a heartbeat").into()),
    }
}

/// What the request for a stream states apart from the receiver's position.
#[derive(Debug, Clone, Copy)]
pub struct RequestOptions {
    /// The history that this agent followed before its start. It counts until there is a state.
    pub earlier_history: Option<FollowedHistory>,
    /// True if this agent is a relay, which forwards the changes to other agents.
    pub relay: bool,
    pub max_extent: Extent,
    /// The memory that the state may take.
    pub max_state: u64,
    /// The last stream did not fit this agent's state: the next one must begin with a snapshot.
    anew: bool,
}

impl RequestOptions {
    pub fn new(earlier_history: Option<FollowedHistory>, relay: bool, max_extent: Extent) -> Self {
        let max_state = memory::budget().edge_state();
        RequestOptions { earlier_history, relay, max_extent, max_state, anew: false }
    }

    /// Returns the request for what follows a state.
    pub fn request_after(&self, state: &State) -> ReplicationRequest {
        let history = self.history(state);
        ReplicationRequest {
            cluster: history.map_or(0, |history| history.cluster),
            lineage: state.identity().lineage,
            applied: state.applied(),
            anew: self.anew || state.view().is_some(),
            relay: self.relay,
            history: history.map_or(state.identity().history_mark(), |history| history.mark),
            max_state: Some(self.max_state),
            extents: Some(Extents { max: self.max_extent, held: state.extent() }),
        }
    }

    fn history(&self, state: &State) -> Option<FollowedHistory> {
        FollowedHistory::of(state).or(self.earlier_history)
    }
}

/// Applies the frames of replication streams to this agent's state.
pub struct StreamApplier {
    writer: Writer,
    pub options: RequestOptions,
    /// A partly received snapshot, the number of missing bytes, and whose view it is.
    arriving: Option<(Decoder, u64, Option<ViewStart>)>,
    /// Highest feature level that this agent supports.
    level: u32,
    comparison: ChecksumComparison,
    /// How long the upstream of this stream may send nothing.
    silence: Duration,
}

impl StreamApplier {
    pub fn new(
        writer: Writer,
        options: RequestOptions,
        level: u32,
        comparison: ChecksumComparison,
    ) -> StreamApplier {
        let silence = heartbeat_interval::silence(heartbeat_interval::SHORTEST);
        StreamApplier { writer, options, arriving: None, level, comparison, silence }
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
    pub fn hold_keys(&mut self, diff: &KeyDiff) {
        // The answer may be older than a snapshot of another kind.
        if !self.writer.state().holds_all_keys() {
            self.writer.hold_keys(diff);
        }
    }

    /// Returns whether the state is of no use until a snapshot replaces it.
    pub fn awaits_snapshot(&self) -> bool {
        self.options.anew
    }

    /// Returns the memory of what the stream has replicated.
    fn size(&self) -> u64 {
        let usage = self.state().usage();
        if self.state().view().is_some() { usage.without_keys() } else { usage.shared() }
    }

    /// Returns whether this agent has no state yet, and accepts none from before a certain restore.
    pub fn awaits_earlier_history(&self) -> bool {
        self.options.earlier_history.is_some() && !self.state().is_bootstrapped()
    }

    /// Begins a new stream. A partial snapshot of the last one is discarded.
    pub fn begin(&mut self) {
        self.arriving = None;
        self.silence = heartbeat_interval::silence(heartbeat_interval::SHORTEST);
    }

    /// Applies one frame, and returns its status if it is a heartbeat. An error ends the stream.
    pub fn take(&mut self, frame: Bytes) -> Result<Option<SourceStatus>, StreamError> {
        let mut taken = self.take_frame(frame);
        if taken.is_ok() && self.comparison.differs() {
            taken = Err(StreamError::Differs);
        }
        self.options.anew |= matches!(
            taken,
            Err(StreamError::Gap { .. }
                | StreamError::Garbled(_)
                | StreamError::Differs
                | StreamError::TooLarge
                | StreamError::Outgrown)
        );
        taken
    }

    fn take_frame(&mut self, frame: Bytes) -> Result<Option<SourceStatus>, StreamError> {
        match ReplicationFrame::decode(frame)? {
            ReplicationFrame::Heartbeat(status) => return Ok(Some(status)),
            ReplicationFrame::HeartbeatInterval(interval) => {
                self.silence = heartbeat_interval::silence(interval);
            }
            ReplicationFrame::Declined(why) => return Err(StreamError::of_decline(why)),
            ReplicationFrame::Agreed(checksum) => {
                self.comparison.set_expected(checksum);
                if self.writer.state().view().is_some() {
                    self.writer.checkpoint();
                }
                // For the agents that replicate from this one.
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
        // The decoder also counts the sessions in a view, which belong to its room for keys.
        let max = self.options.max_state + view.map_or(0, |_| limits::HELD_KEYS);
        let decoder = Decoder::new(SnapshotScope::Shared).within(max);
        self.arriving = Some((decoder, length, view));
        Ok(())
    }

    fn take_chunk(&mut self, chunk: &[u8]) -> Result<(), StreamError> {
        let (mut decoder, missing, view) =
            self.arriving.take().ok_or(BadFrame("a chunk outside of a snapshot"))?;
        let missing = missing
            .checked_sub(chunk.len() as u64)
            .ok_or(BadFrame("more snapshot than announced"))?;
        decoder.push(chunk)?;
        if missing > 0 {
            self.arriving = Some((decoder, missing, view));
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
        wipe_freed_memory();
        let has_changed = self.state().is_bootstrapped() && self.state().view() != state.view();
        self.install(state)?;
        if has_changed { Err(StreamError::RightsChanged) } else { Ok(()) }
    }

    /// Replaces the state with a snapshot. The state never goes back: neither within its
    /// lineage, nor to the one before a restore.
    fn install(&mut self, mut state: State) -> Result<(), StreamError> {
        self.check_level(state.identity().level)?;
        let (old, new) = (self.writer.state(), &state);
        let same = (old.identity().cluster, old.identity().lineage)
            == (new.identity().cluster, new.identity().lineage);
        let is_superseded =
            self.options.history(old).is_some_and(|history| history.supersedes(new));
        // A source of an older release does not check that itself.
        if is_superseded || same && new.applied() < old.applied() {
            return Err(StreamError::Behind(new.applied().index));
        }
        let held =
            self.writer.state().held_keys_as_diff().filter(|_| same && !state.holds_all_keys());
        if let Some(held) = held {
            state.hold_keys(&held);
        }
        if old.has_catalog() && !state.has_catalog() {
            self.writer.replica().keep_last_catalog(old.lookup_tables(), Duration::ZERO);
        } else if state.is_recovery_of(old) && old.usage().shared() <= self.options.max_state / 2 {
            self.writer.replica().freeze_lookups();
        }
        self.writer.install(state);
        self.comparison.begin();
        self.options.anew = false;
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
        let Applied { index: at, .. } = self.writer.state().applied();
        if changes.applied.index <= at {
            return Ok(());
        }
        if changes.applied.index != at + 1 {
            self.writer.publish();
            return Err(StreamError::Gap { from: at, to: changes.applied.index });
        }
        for change in &changes.rows {
            if let Change::Identity(identity) = change {
                self.check_level(identity.level)?;
            }
        }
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
