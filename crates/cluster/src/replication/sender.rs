//! Replicates the shared state to an agent without a view: a snapshot where needed, then each
//! change.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, timeout};

use remora_model::{Applied, NodeId};
use remora_replica::{Backlog, Fetch, Published};

use super::downstream::{Downstream, Source, policies_changed, unless_stalled};
use super::messages::{ReplicationFrame, ReplicationRequest, before_changes};
use super::pace::Pace;

/// Maximum number of entries taken from the feed at once.
const MAX_ENTRIES: usize = 512;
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

    /// Sends what follows the receiver's position.
    pub async fn run(
        mut self,
        mut position: Applied,
        request: ReplicationRequest,
    ) -> io::Result<()> {
        let replica = &self.downstream.source.replica;
        // Subscribe before anything is read, so that no change is missed.
        let (mut tick, mut agreed) = (replica.feed().tick(), replica.agreed());
        if request.anew || position == Applied::default() {
            position = self.push_snapshot(position).await?;
        }
        let sent = replica.feed().add_receiver(self.receiver, position);
        let mut pace = Pace::new(Instant::now());
        loop {
            let mut pause = Duration::ZERO;
            sent.set(position);
            let end = *tick.borrow_and_update();
            if replica.snapshot().identity().lineage != self.lineage {
                position = self.push_snapshot(Applied::default()).await?;
                continue;
            }
            // A state is published shortly before its entries reach the feed. In that case, wait
            // for the entries.
            if position <= end {
                position = match replica.feed().after(position, MAX_ENTRIES) {
                    Fetch::Snapshot => self.push_snapshot(position).await?,
                    Fetch::Tail(tail) if tail.is_empty() => position,
                    Fetch::Tail(tail) => {
                        // The edges behind a relay are paced there. A full frame gains nothing by
                        // waiting, and large entries soon leave the feed.
                        if !request.relay && is_small(&tail) {
                            pause = pace.after_frame(Instant::now(), self.downstream.receivers());
                        }
                        self.push_tail(&tail).await?
                    }
                };
                sent.set(position);
                if position < end {
                    continue;
                }
            }
            let next_change = async {
                if !pause.is_zero() {
                    _ = timeout(pause, sent.is_awaited()).await;
                }
                tick.changed().await
            };
            tokio::select! {
                changed = next_change => if changed.is_err() {
                    return Ok(());
                },
                // An error means that the agent is stopping. Its last checksum is not needed.
                Ok(()) = agreed.changed() => {
                    let checksum = *agreed.borrow_and_update();
                    if let Some(checksum) = checksum {
                        self.downstream.send(ReplicationFrame::Agreed(checksum)).await?;
                    }
                }
                _ = self.downstream.heartbeat_timer.tick() => {
                    self.downstream.source.receiver_memory.check(&replica.snapshot(), self.receiver, &request);
                    self.downstream.send_heartbeat().await?;
                }
            }
        }
    }

    /// Ends the stream if the receiver has policies by now, or if this agent has. To be called
    /// after the rows were read that are sent next: they may be newer than the policies.
    fn check_policies(&self) -> io::Result<()> {
        let state = self.downstream.source.replica.snapshot();
        let is_permitted = self.receiver.is_none_or(|receiver| state.may_hold_all(receiver));
        if is_permitted && state.view().is_none() { Ok(()) } else { Err(policies_changed()) }
    }

    async fn push_tail(&mut self, tail: &[Arc<Published>]) -> io::Result<Applied> {
        self.check_policies()?;
        let mut rest = tail;
        while let Some((first, _)) = rest.split_first() {
            let (now, later) = rest.split_at(fitting(rest));
            match now {
                [_] => {
                    let changes = first.encoded();
                    let head = before_changes(changes);
                    unless_stalled(self.downstream.stream.push_prefixed(&head, changes.clone()))
                        .await?;
                }
                few => {
                    let few = few.iter().map(|entry| entry.encoded().clone()).collect();
                    self.downstream.send(ReplicationFrame::Changes(few)).await?;
                }
            }
            rest = later;
        }
        Ok(tail.last().map(|last| last.changes.applied).unwrap_or_default())
    }

    /// Sends a snapshot that is not older than `least`, and the later changes that the feed has
    /// already evicted. Returns the position reached.
    async fn push_snapshot(&mut self, least: Applied) -> io::Result<Applied> {
        let Source { replica, snapshots, .. } = self.downstream.source;
        let snapshot = self.downstream.wait_for(snapshots.take(replica, least)).await??;
        let (feed, size) = (replica.feed(), snapshot.size());
        for frame in &snapshot.frames {
            self.check_policies()?;
            snapshot.memory.check_revoked()?;
            let pushing = self.downstream.send_all([frame.clone()]);
            Backlog::gather_shared_during(&snapshot.backlog, feed, size, pushing).await?;
        }
        let mut backlog = snapshot.backlog.lock().clone();
        self.lineage = snapshot.lineage;
        let mut applied = snapshot.applied;
        snapshot.keep();
        self.downstream.send_heartbeat().await?;
        while matches!(feed.after(applied, 0), Fetch::Snapshot) {
            let tail = backlog.take(MAX_ENTRIES);
            if tail.is_empty() {
                break;
            }
            applied = backlog.gather_during(feed, size, self.push_tail(&tail)).await?;
            if self.downstream.heartbeat_timer.tick().now_or_never().is_some() {
                self.downstream.send_heartbeat().await?;
            }
        }
        Ok(applied)
    }
}

fn is_small(tail: &[Arc<Published>]) -> bool {
    tail.iter().map(|entry| entry.encoded().len()).sum::<usize>() < MAX_COPIED_BYTES
}

/// Returns how many of the next entries go into one frame: those that are small enough to be copied
/// together, or one.
fn fitting(tail: &[Arc<Published>]) -> usize {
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
        let source_state = || Some(SourceState { status: SourceStatus::default(), closed: None });
        let others = Gauge::default();
        others.set(receivers - 1);
        let serve =
            replication_service(cluster.replica.clone(), others, Default::default(), source_state);
        let (stream, theirs) = duplex(1 << 10);
        let request = ReplicationRequest { relay, ..ReplicationRequest::default() };
        let ask = postcard::to_stdvec(&request).unwrap().into();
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
            let count = fitting(rest);
            frames.push(count);
            rest = &rest[count..];
        }
        assert_eq!(frames, [4, 1, 1, 1, 1, 1]);
        let (mut alone, changes) = (before_changes(tail[5].encoded()).to_vec(), tail[5].encoded());
        alone.extend_from_slice(changes);
        assert_eq!(
            ReplicationFrame::decode(alone.into()),
            Ok(ReplicationFrame::Changes(vec![changes.clone()]))
        );
    }
}
