//! Replicates the whole shared state to one edge or relay. `view_sender.rs` serves the agents that
//! hold only a part of it, and `apply_stream.rs` is the receiving side.
//!
//! # The problem
//!
//! A source serves many receivers, and a slow one must neither delay the others nor make the source
//! buffer without limit. So a stream has no queue in its normal operation. All senders read the
//! replica's *feed*, a bounded ring of the changes of recent log entries, and each remembers only
//! its receiver's position. A receiver whose position is not in the feed gets a snapshot.
//!
//! On a busy cluster, the feed can move past a snapshot while it is being sent, which would call
//! for another snapshot, and so on. To prevent that, the changes that are published during the
//! transfer are collected in a bounded `Backlog`, and sent after the snapshot.
//!
//! # Invariants
//!
//! * Between two snapshots, changes are sent in the order of the log. The receiver rejects a gap.
//! * A restore changes the *lineage* of the state. Positions of different lineages cannot be
//!   compared, so the receiver then gets a snapshot.
//! * Policies are checked after rows are read and before they are sent. The stream ends as soon as
//!   the receiver or this agent may no longer hold the whole state.
//!
//! # Example
//!
//! An edge reconnects at index 100, and the feed holds the entries from 500 to 900.
//!
//! ```text
//! Snapshot, Chunk...   the state at 900; meanwhile the feed moves on to 950..1350
//! Heartbeat
//! Changes 901..        from the backlog, until the position is in the feed again
//! Changes ..1350       from the feed
//! Changes, Heartbeat   as new entries are published, and on a timer
//! ```

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, timeout};

use remora_model::{Applied, NodeId};
use remora_replica::{Backlog, Fetch, Published};

use super::downstream::{Downstream, policies_changed, unless_stalled};
use super::messages::{ReplicationFrame, ReplicationRequest, changes_frame_header};
use super::pace::Pace;

/// Maximum number of entries taken from the feed at once.
pub(super) const MAX_ENTRIES: usize = 512;
/// Maximum size of encoded changes that are copied into one frame. Each receiver gets its own copy.
const MAX_COPIED_BYTES: usize = 64 << 10;

/// The sending side of one replication stream.
pub(super) struct ReplicationSender<'a> {
    downstream: Downstream<'a>,
    /// None in a cluster without certificates.
    receiver: Option<NodeId>,
    /// Lineage of the receiver's state.
    lineage: u64,
}

impl<'a> ReplicationSender<'a> {
    pub fn new(downstream: Downstream<'a>, receiver: Option<NodeId>, lineage: u64) -> Self {
        ReplicationSender { downstream, receiver, lineage }
    }

    /// Sends everything after the receiver's `position`, until the stream fails or the agent stops.
    pub async fn run(
        mut self,
        mut position: Applied,
        request: ReplicationRequest,
    ) -> io::Result<()> {
        let replica = self.downstream.replica;
        // Subscribe before anything is read, so that no change is missed.
        let (mut feed_end, mut agreed) =
            (replica.feed().subscribe_to_end(), replica.agreed_checksum());
        // The receiver has no state of this lineage, or one that it cannot continue from.
        if request.anew || position == Applied::default() {
            position = self.push_snapshot(position).await?;
        }
        // Publish how far this receiver has been served, for callers that wait until a write has
        // been sent to every agent.
        let sent = replica.feed().add_receiver(self.receiver, position);
        let mut pace = Pace::new(Instant::now());
        loop {
            let mut pause = Duration::ZERO;
            sent.set(position);
            let end = *feed_end.borrow_and_update();
            // A backup was restored, so any snapshot of the new lineage will do.
            if replica.snapshot().identity().lineage != self.lineage {
                position = self.push_snapshot(Applied::default()).await?;
                continue;
            }
            // A state is published shortly before its entries reach the feed, so a fresh snapshot
            // can be ahead of the feed. The feed would answer that position with `Fetch::Snapshot`.
            // Wait for the entries instead.
            if position <= end {
                position = match replica.feed().after(position, MAX_ENTRIES) {
                    Fetch::Snapshot => self.push_snapshot(position).await?,
                    Fetch::Tail(tail) if tail.is_empty() => position,
                    Fetch::Tail(tail) => {
                        debug_assert!(
                            is_contiguous(&tail),
                            "the feed has a gap after {position:?}"
                        );
                        // Under load, pause after a frame so that the next one carries more
                        // entries. A relay is not paced, because it paces its own edges and the
                        // delays would add up. There is no pause after a full frame either, because
                        // the next one cannot be larger, and large entries are soon evicted from
                        // the feed.
                        if !request.relay && is_partial_frame(&tail) {
                            pause = pace.after_frame(Instant::now(), self.downstream.receivers());
                        }
                        self.push_tail(position, &tail).await?
                    }
                };
                sent.set(position);
                if position < end {
                    continue;
                }
            }
            let next_change = async {
                // The pause ends early if this agent has answered a write or a read index of the
                // receiver with an index that was not sent yet: the receiver's client waits for
                // that entry.
                if !pause.is_zero() {
                    _ = timeout(pause, sent.is_awaited()).await;
                }
                feed_end.changed().await
            };
            tokio::select! {
                changed = next_change => if changed.is_err() {
                    return Ok(());
                },
                // Pass on the checksum that the servers have agreed on, so that the receiver can
                // verify its state. The channel fails only when this agent stops.
                Ok(()) = agreed.changed() => {
                    let checksum = *agreed.borrow_and_update();
                    if let Some(checksum) = checksum {
                        self.downstream.send(ReplicationFrame::Agreed(checksum)).await?;
                    }
                }
                _ = self.downstream.heartbeat_timer.tick() => {
                    // Called only for its warning about a receiver that is short of memory.
                    self.downstream.source.receiver_memory.check(&replica.snapshot(), self.receiver, &request);
                    self.downstream.send_heartbeat().await?;
                }
            }
        }
    }

    /// Fails if policies now restrict the receiver or this agent. The receiver then reconnects, and
    /// gets only what it may hold.
    ///
    /// Call this after reading the rows to send. In the opposite order, a row that was written
    /// after a new policy could be sent under the old one.
    fn check_policies(&self) -> io::Result<()> {
        let state = self.downstream.replica.snapshot();
        // A receiver has no id only in a cluster without certificates, so it has no policies.
        let is_permitted = self.receiver.is_none_or(|receiver| state.may_hold_all(receiver));
        if is_permitted && state.view().is_none() { Ok(()) } else { Err(policies_changed()) }
    }

    /// Sends the entries that follow `position`, and returns the position of the last one.
    async fn push_tail(
        &mut self,
        position: Applied,
        tail: &[Arc<Published>],
    ) -> io::Result<Applied> {
        debug_assert!(
            tail.first().is_some_and(|first| first.changes.applied > position),
            "the entries to send do not advance the receiver from {position:?}"
        );
        self.check_policies()?;
        let mut rest = tail;
        while !rest.is_empty() {
            let (batch, later) = rest.split_at(entries_in_next_frame(rest));
            match batch {
                [entry] => {
                    // A single entry may be large. Write the frame header separately, so that all
                    // receivers share the encoded entry instead of copying it.
                    let changes = entry.encoded();
                    let head = changes_frame_header(changes);
                    unless_stalled(self.downstream.stream.push_prefixed(&head, changes.clone()))
                        .await?;
                }
                entries => {
                    let changes = entries.iter().map(|entry| entry.encoded().clone()).collect();
                    self.downstream.send(ReplicationFrame::Changes(changes)).await?;
                }
            }
            rest = later;
        }
        Ok(tail.last().map_or(position, |last| last.changes.applied))
    }

    /// Sends a snapshot that is not older than `min_position`, and then the later changes that the
    /// feed has already evicted. Returns the position that the receiver has reached.
    async fn push_snapshot(&mut self, min_position: Applied) -> io::Result<Applied> {
        let (replica, snapshots) = (self.downstream.replica, &self.downstream.source.snapshots);
        let snapshot = self.downstream.wait_for(snapshots.take(replica, min_position)).await??;
        let (feed, size) = (replica.feed(), snapshot.size());
        for frame in &snapshot.frames {
            self.check_policies()?;
            snapshot.memory.check_revoked()?;
            let pushing = self.downstream.send_all([frame.clone()]);
            Backlog::gather_shared_during(&snapshot.backlog, feed, size, pushing).await?;
        }
        // Other receivers share the snapshot and its backlog, so this one consumes a copy.
        let mut backlog = snapshot.backlog.lock().clone();
        self.lineage = snapshot.lineage;
        let mut applied = snapshot.applied;
        // Leave the snapshot available to later receivers for a while.
        snapshot.keep();
        self.downstream.send_heartbeat().await?;
        // Send from the backlog until the feed can take over.
        while matches!(feed.after(applied, 0), Fetch::Snapshot) {
            let tail = backlog.take(MAX_ENTRIES);
            if tail.is_empty() {
                // Either the backlog has overflowed, or the snapshot is ahead of the feed. The
                // caller sends another snapshot in the first case, and waits in the second.
                break;
            }
            let pushing = self.push_tail(applied, &tail);
            applied = backlog.gather_during(feed, size, pushing).await?;
            // A long backlog must not keep the receiver without heartbeats.
            if self.downstream.heartbeat_timer.tick().now_or_never().is_some() {
                self.downstream.send_heartbeat().await?;
            }
        }
        Ok(applied)
    }
}

fn is_contiguous(tail: &[Arc<Published>]) -> bool {
    tail.is_sorted_by(|a, b| a.changes.applied.index + 1 == b.changes.applied.index)
}

/// Returns whether the entries together leave room in a frame.
fn is_partial_frame(tail: &[Arc<Published>]) -> bool {
    tail.iter().map(|entry| entry.encoded().len()).sum::<usize>() < MAX_COPIED_BYTES
}

/// Returns how many entries from the start of `tail` go into one frame: as many as fit into
/// `MAX_COPIED_BYTES`, and at least one.
fn entries_in_next_frame(tail: &[Arc<Published>]) -> usize {
    let mut bytes = 0;
    let gathered = tail.iter().take_while(|entry| {
        bytes += entry.encoded().len();
        bytes <= MAX_COPIED_BYTES
    });
    gathered.count().max(1)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prometheus_client::metrics::gauge::Gauge;
    use tokio::io::{DuplexStream, duplex};

    use remora_model::{NodeName, limits};
    use remora_rpc::{PeerCaller, StreamSender};
    use remora_state::{Changes, Command, KvCommand};

    use super::*;
    use crate::Cluster;
    use crate::replication::downstream::{SourceState, replication_service};
    use crate::replication::messages::SourceStatus;
    use crate::replication::tests::read_frame;

    fn put(value: Vec<u8>) -> Command {
        let (key, value) = (Bytes::from_static(b"k"), value.into());
        Command::Kv(KvCommand::Set { key, value, flags: 0, cas: None })
    }

    /// Returns the next frame that is not a heartbeat.
    async fn next(stream: &mut DuplexStream) -> ReplicationFrame {
        loop {
            match ReplicationFrame::decode(read_frame(stream).await).unwrap() {
                ReplicationFrame::Heartbeat(_) => {}
                frame => return frame,
            }
        }
    }

    /// Opens a stream, as the last of `receivers`.
    fn connect(cluster: &Cluster, receivers: i64, relay: bool) -> DuplexStream {
        let source_state =
            || Some(SourceState { status: SourceStatus::default(), closed: None, bypass: None });
        let others = Gauge::default();
        others.set(receivers - 1);
        let serve =
            replication_service(cluster.replica.clone(), others, Default::default(), source_state);
        let (stream, theirs) = duplex(1 << 10);
        let request = ReplicationRequest { relay, ..ReplicationRequest::default() };
        let ask = postcard::to_vec(&request).unwrap().into();
        let caller = PeerCaller { peer: None, addr: ([127, 0, 0, 1], 1).into(), binding: [0; 32] };
        tokio::spawn(serve(caller, ask, StreamSender::over(Box::new(theirs))));
        stream
    }

    #[tokio::test(start_paused = true)]
    async fn frames_are_paced_under_load_unless_the_receiver_waits_or_is_a_relay() {
        for (relay, is_awaited, length, is_paced) in [
            (false, false, 1, true),
            (false, true, 1, false),
            (true, false, 1, false),
            (false, false, MAX_COPIED_BYTES, false),
        ] {
            let cluster = Cluster::solo(NodeName::new("n1").unwrap());
            let mut stream = connect(&cluster, 200, relay);
            while !matches!(next(&mut stream).await, ReplicationFrame::Chunk(_)) {}
            let mut delays = Vec::new();
            for byte in 0..10 {
                let start = Instant::now();
                cluster.overtake(put(vec![byte; length]));
                if is_awaited {
                    let index = cluster.replica.snapshot().applied().index;
                    cluster.replica.feed().set_awaited(None, index);
                }
                assert!(matches!(next(&mut stream).await, ReplicationFrame::Changes(_)));
                delays.push(start.elapsed().as_millis());
            }
            assert_eq!(delays[..4], [0; 4]);
            assert_eq!(delays.iter().max(), Some(if is_paced { &50 } else { &0 }), "{delays:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_snapshot_is_enough_however_much_is_written_while_it_is_sent() {
        let cluster = Cluster::solo(NodeName::new("n1").unwrap());
        // More than the connection buffers before the receiver reads.
        cluster.overtake(put(vec![1; 1 << 20]));
        let mut at = cluster.replica.snapshot().applied().index;
        let mut stream = connect(&cluster, 1, false);
        assert!(matches!(next(&mut stream).await, ReplicationFrame::Snapshot(_)));
        for number in 0..limits::RING_ENTRIES + 1000 {
            cluster.overtake(put(vec![2]));
            if number % 100 == 0 {
                tokio::task::yield_now().await;
            }
        }
        let end = cluster.replica.snapshot().applied().index;
        while at < end {
            match next(&mut stream).await {
                ReplicationFrame::Chunk(_) => {}
                ReplicationFrame::Changes(all) => {
                    for changes in all {
                        let changes: Changes = postcard::from_bytes(&changes).unwrap();
                        at += 1;
                        assert_eq!(changes.applied.index, at);
                    }
                }
                other => panic!("{other:?}"),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn small_entries_travel_together_and_a_large_one_alone() {
        let cluster = Cluster::solo(NodeName::new("n1").unwrap());
        let begin = cluster.replica.snapshot().applied();
        let large = MAX_COPIED_BYTES * 8;
        let lengths = [1, 2, 3, MAX_COPIED_BYTES / 2, MAX_COPIED_BYTES / 2, large, 4, large, large];
        for (n, length) in (0..).zip(lengths) {
            let (key, value) = (Bytes::from_static(b"k"), Bytes::from(vec![n; length]));
            let command = KvCommand::Set { key, value, flags: 0, cas: None };
            cluster.propose(Command::Kv(command)).await.unwrap();
        }
        let Fetch::Tail(tail) = cluster.replica.feed().after(begin, MAX_ENTRIES) else {
            panic!("a gap")
        };
        let (mut rest, mut frames) = (&tail[..], Vec::new());
        while !rest.is_empty() {
            let count = entries_in_next_frame(rest);
            frames.push(count);
            rest = &rest[count..];
        }
        assert_eq!(frames, [4, 1, 1, 1, 1, 1]);
        let (mut alone, changes) =
            (changes_frame_header(tail[5].encoded()).to_vec(), tail[5].encoded());
        alone.extend_from_slice(changes);
        assert_eq!(
            ReplicationFrame::decode(alone.into()),
            Ok(ReplicationFrame::Changes(vec![changes.clone()]))
        );
    }
}
