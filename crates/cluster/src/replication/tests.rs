//! Replication streams: records arrive in any order, twice, or not at all.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tokio::io::{AsyncReadExt, DuplexStream, duplex};
use tokio::time::{Instant, timeout};

use remora_model::{AclId, Applied, ClusterTime, Member, NodeId, NodeName, Role};
use remora_replica::{Checksum, Writer};
use remora_rpc::{Peer, PeerCaller, StreamSender};
use remora_state::{
    Admission, CatalogOp, Change, Changes, ClusterBootstrap, Command, Extent, Identity, KvCommand,
    LEVEL, Outcome, Proposal, Settings, SnapshotScope,
};

use super::apply_stream::{RequestOptions, StreamApplier, StreamError};
use super::checksum::ChecksumComparison;
use super::downstream::{SourceState, replication_service};
use super::extent;
use super::messages::{
    Extents, FollowedHistory, ReplicationFrame, ReplicationRequest, SourceStatus,
};
use super::source_selection::{Rank, SourceCandidate, Standing, fitness, order, rank, unsuitable};
use crate::tests::extents::external_node;

#[test]
fn frames_round_trip_and_garbage_is_an_error() {
    let changes = vec![Bytes::from_static(b"one"), Bytes::new(), Bytes::from_static(b"three")];
    let status =
        SourceStatus { id: NodeId(3), term: 4, voters: vec![NodeId(1)], ..SourceStatus::default() };
    let frames = [
        ReplicationFrame::Snapshot(17),
        ReplicationFrame::Chunk(Bytes::from_static(b"chunk")),
        ReplicationFrame::Changes(changes),
        ReplicationFrame::Heartbeat(status),
        ReplicationFrame::Behind(Applied { term: 1, index: 9 }),
        ReplicationFrame::Declined("full".to_owned()),
        ReplicationFrame::HeartbeatInterval(Duration::from_millis(400)),
        ReplicationFrame::Agreed(Checksum { at: Applied { term: 1, index: 9 }, sum: 7 }),
    ];
    for frame in frames {
        let bytes = frame.encode();
        assert_eq!(ReplicationFrame::decode(bytes.clone()), Ok(frame.clone()));
        for end in 0..bytes.len() {
            // No truncated frame may cause a panic. A truncated chunk is a shorter chunk.
            let _ = ReplicationFrame::decode(bytes.slice(..end));
        }
    }
    assert!(ReplicationFrame::decode(Bytes::new()).is_err());
    assert!(ReplicationFrame::decode(Bytes::from_static(&[99, 1])).is_err());
    assert!(
        ReplicationFrame::decode(Bytes::from_static(&[3, 255, 255, 255, 255, 0, 0, 0, 0, 1]))
            .is_err()
    );
}

#[test]
fn a_source_with_a_slow_disk_is_worse_than_the_leader_but_better_than_none() {
    let follower = SourceStatus { leader: Some(NodeId(1)), ..SourceStatus::default() };
    let worst_first = [
        SourceStatus { last_contact: Duration::from_secs(60), ..follower.clone() },
        SourceStatus { is_slow: true, ..follower.clone() },
        SourceStatus { id: NodeId(1), ..follower.clone() },
        follower,
    ];
    assert!(worst_first.is_sorted_by(|a, b| fitness(a) < fitness(b)));
}

#[test]
fn receivers_spread_over_the_best_upstreams_and_failed_and_departed_ones_come_last() {
    let addr = |port| SocketAddr::from(([127, 0, 0, 1], port));
    let candidate = |port, rank, standing| SourceCandidate { addr: addr(port), rank, standing };
    let all = vec![
        candidate(1, Rank::Third, Standing::Unremarkable),
        candidate(2, Rank::First, Standing::Unremarkable),
        candidate(3, Rank::First, Standing::Failed),
        candidate(4, Rank::First, Standing::Unremarkable),
        candidate(4, Rank::Third, Standing::Unremarkable),
        candidate(5, Rank::Second, Standing::Unremarkable),
        candidate(6, Rank::First, Standing::Departed),
        candidate(7, Rank::Third, Standing::LastSource),
    ];
    let mut firsts = std::collections::BTreeSet::new();
    for random in 0..20 {
        let ports: Vec<u16> = order(all.clone(), random).iter().map(SocketAddr::port).collect();
        assert_eq!((ports[0], &ports[3..]), (7, &[5, 1, 3, 6][..]));
        firsts.insert(ports[1]);
    }
    assert_eq!(firsts, [2, 4].into(), "followers spread");
    assert_eq!(order(vec![], 7), vec![]);
}

#[test]
fn edges_prefer_relays_and_relays_prefer_servers() {
    use Role::{Edge, Relay, Server};
    let rising = |mine, all: [(Role, bool); 3]| {
        let ranks = all.map(|(theirs, leads)| rank(mine, theirs, leads));
        assert!(ranks.is_sorted_by(|a, b| a < b), "{mine:?}: {ranks:?}");
    };
    rising(Edge, [(Relay, false), (Server, false), (Server, true)]);
    rising(Relay, [(Server, false), (Server, true), (Relay, false)]);
}

#[test]
fn changes_pass_three_relays_at_most_and_never_run_in_a_circle() {
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    let me = NodeId(9);
    for (path, edge, relay) in [
        (ids(&[]), true, true),
        (ids(&[1, 2]), true, true),
        (ids(&[1, 2, 3]), true, false),
        (ids(&[1, 2, 3, 4]), false, false),
        (ids(&[9]), false, false),
        (ids(&[1, 9]), false, false),
    ] {
        assert_eq!(unsuitable(me, Role::Edge, &path).is_none(), edge, "{path:?}");
        assert_eq!(unsuitable(me, Role::Relay, &path).is_none(), relay, "{path:?}");
    }
}

#[test]
fn an_unsupported_feature_level_is_not_applied() {
    let (mut source, mut edge) = (Source::new(9, 1), edge());
    for frame in source.snapshot() {
        edge.take(frame).unwrap();
    }
    let raised = source.changed(Change::Identity(Identity {
        level: LEVEL + 1,
        ..source.writer.state().identity().clone()
    }));
    let outdated = StreamError::Outdated { spoken: LEVEL, current: LEVEL + 1 };
    assert_eq!(edge.take(tail(&[raised])), Err(outdated));
    assert_eq!(edge.state().identity().level, LEVEL);
    let [begin, half, rest] = source.snapshot();
    edge.take(begin).unwrap();
    edge.take(half).unwrap();
    assert!(matches!(edge.take(rest), Err(StreamError::Outdated { .. })));
    assert_eq!(edge.state().identity().level, LEVEL, "snapshots carry it");
}

#[test]
fn a_state_that_outgrows_the_memory_ends_the_stream_and_the_old_one_stays() {
    let (mut source, mut edge) = (Source::new(9, 1), edge());
    let take_all = |edge: &mut StreamApplier, frames: [Bytes; 3]| {
        frames.into_iter().try_for_each(|frame| edge.take(frame).map(drop))
    };
    edge.options.max_state = 500;
    take_all(&mut edge, source.snapshot()).unwrap();
    assert_eq!(edge.take(tail(&[source.put("a")])), Ok(None));
    assert_eq!(edge.take(tail(&[source.put("b")])), Err(StreamError::Outgrown));
    assert!(position(&edge).anew, "the same changes would overflow it again");
    source.put("c");
    assert_eq!(take_all(&mut edge, source.snapshot()), Err(StreamError::TooLarge));
    assert_eq!(edge.state().key_count(), 2);
    edge.options.max_state = 5000;
    assert_eq!(take_all(&mut edge, source.snapshot()), Ok(()));
}

#[test]
fn a_receiver_gets_the_most_that_fits_and_all_keys_again_only_with_a_margin() {
    use Extent::{All, Catalog, OwnNode};
    let mut source = Source::new(9, 1);
    source.apply(Command::Catalog(vec![CatalogOp::PutNode(external_node("n1"))]));
    let (key, value) = (Bytes::from_static(b"large"), vec![0; 100_000].into());
    source.apply(Command::Kv(KvCommand::Set { key, value, flags: 0, cas: None }));
    let state = source.writer.state();
    let (all, catalog) = (state.usage().shared(), state.usage().without_keys());
    for (max, held, memory, expected) in [
        (All, All, all, All),
        (All, All, all - 1, Catalog),
        (All, All, catalog - 1, OwnNode),
        (All, Catalog, all, Catalog),
        (All, Catalog, 2 * all, All),
        (All, Catalog, catalog, Catalog),
        (All, OwnNode, catalog - 1, OwnNode),
        (All, OwnNode, catalog, Catalog),
        (Catalog, Catalog, 2 * all, Catalog),
    ] {
        let (max_state, extents) = (Some(memory), Some(Extents { max, held }));
        let request = ReplicationRequest { max_state, extents, ..ReplicationRequest::default() };
        assert_eq!(extent::choose(state, NodeId(1), &request), expected, "{request:?}");
    }
    // An older release cannot work with less.
    let request = ReplicationRequest { max_state: Some(1), ..ReplicationRequest::default() };
    assert_eq!(extent::choose(state, NodeId(1), &request), All);
}

#[test]
fn a_snapshot_of_a_superseded_history_is_rejected() {
    let history = |lineage, restored, next_node, entries| {
        let mut source = Source::new(9, lineage);
        let identity = Identity { restored, next_node, ..source.writer.state().identity().clone() };
        source.changed(Change::Identity(identity));
        (0..entries).for_each(|_| drop(source.put("key")));
        source.snapshot()
    };
    for (case, offered, is_accepted) in [
        ("the same, later", history(2, 500, 10, 6), true),
        ("the same, earlier", history(2, 500, 10, 4), false),
        ("the first one", history(1, 0, 10, 1), false),
        ("the first one, with a longer log", history(1, 0, 10, 9), false),
        ("an earlier restore", history(3, 400, 9, 1), false),
        ("a later restore", history(3, 600, 10, 6), true),
        ("a recovery of a server that lagged", history(3, 600, 9, 1), true),
        ("a recovery with a clock that is behind", history(3, 400, 1033, 1), true),
    ] {
        let mut edge = edge();
        for frame in history(2, 500, 10, 5) {
            edge.take(frame).unwrap();
        }
        // After a restart, only the history is known, and not the position in it.
        let restarted = restarted_edge(FollowedHistory::of(edge.state()));
        assert_eq!(position(&restarted).history, position(&edge).history);
        for (mut edge, is_accepted) in
            [(edge, is_accepted), (restarted, is_accepted || case == "the same, earlier")]
        {
            let before = position(&edge);
            let taken = offered.iter().try_for_each(|frame| edge.take(frame.clone()).map(drop));
            assert_eq!(
                !matches!(taken, Err(StreamError::Behind(_))),
                is_accepted,
                "{case}: {taken:?}"
            );
            assert_eq!(position(&edge) != before, is_accepted, "{case}");
        }
    }
}

/// The sending side: its state, and the frames that it sends.
struct Source {
    writer: Writer,
}

impl Source {
    fn new(cluster: u128, lineage: u64) -> Source {
        let (writer, _) = remora_replica::new(SnapshotScope::Server);
        let mut source = Source { writer };
        let founder = Admission {
            name: NodeName::new("s1").unwrap(),
            nonce: 1,
            role: Role::Server,
            peer_addr: ([127, 0, 0, 1], 1).into(),
            client_urls: vec![],
            version: String::new(),
            level: LEVEL,
            token: None,
        };
        let settings = Settings::default();
        source.apply(Command::Bootstrap(ClusterBootstrap {
            cluster,
            lineage,
            settings,
            founder,
            trust: Default::default(),
            acl: None,
        }));
        source
    }

    fn apply(&mut self, command: Command) -> Bytes {
        let at = Applied { term: 1, index: self.writer.state().applied().index + 1 };
        let before = self.writer.state().clone();
        let proposal = Proposal { stamp: ClusterTime(at.index), command };
        let changes: Changes = before.apply(at, &proposal).1;
        assert!(!matches!(self.writer.apply(at, &proposal), Outcome::Refused(_)));
        postcard::to_vec(&changes).unwrap().into()
    }

    /// Applies a change that another release might compute.
    fn changed(&mut self, change: Change) -> Bytes {
        let at = Applied { term: 1, index: self.writer.state().applied().index + 1 };
        let changes = Changes { rows: vec![change], ..self.writer.state().blank(at) };
        self.writer.apply_changes(changes.clone());
        postcard::to_vec(&changes).unwrap().into()
    }

    fn put(&mut self, key: &'static str) -> Bytes {
        let key = Bytes::from_static(key.as_bytes());
        self.apply(Command::Kv(KvCommand::Set { key, value: Bytes::new(), flags: 0, cas: None }))
    }

    fn snapshot(&self) -> [Bytes; 3] {
        let bytes = Bytes::from(self.writer.state().encode(SnapshotScope::Shared));
        let half = bytes.len() / 2;
        [
            ReplicationFrame::Snapshot(bytes.len() as u64).encode(),
            ReplicationFrame::Chunk(bytes.slice(..half)).encode(),
            ReplicationFrame::Chunk(bytes.slice(half..)).encode(),
        ]
    }
}

fn follow(cluster: u128, lineage: u64, applied: Applied) -> ReplicationRequest {
    let (max_state, extents) = (Some(edge().options.max_state), Some(Extents::default()));
    ReplicationRequest {
        cluster,
        lineage,
        applied,
        max_state,
        extents,
        is_starting: applied == Applied::default(),
        ..ReplicationRequest::default()
    }
}

fn position(edge: &StreamApplier) -> ReplicationRequest {
    edge.options.request_after(edge.state())
}

fn edge() -> StreamApplier {
    restarted_edge(None)
}

fn restarted_edge(history: Option<FollowedHistory>) -> StreamApplier {
    let comparison = ChecksumComparison::new(Counter::default());
    let writer = remora_replica::new(SnapshotScope::Shared).0;
    StreamApplier::new(writer, RequestOptions::new(history, false, Extent::All), LEVEL, comparison)
}

fn tail(changes: &[Bytes]) -> Bytes {
    ReplicationFrame::Changes(changes.to_vec()).encode()
}

#[test]
fn a_snapshot_and_the_tail_behind_it_give_the_servers_state() {
    let (mut source, mut edge) = (Source::new(9, 1), edge());
    assert_eq!(position(&edge), follow(0, 0, Applied::default()));
    let early = source.put("early");
    for frame in source.snapshot() {
        edge.take(frame).unwrap();
    }
    let (late, later) = (source.put("late"), source.put("later"));
    // Changes that the snapshot already contained are skipped.
    edge.take(tail(&[early, late.clone()])).unwrap();
    edge.take(tail(&[late, later])).unwrap();
    assert_eq!(
        edge.state().checksum(SnapshotScope::Shared),
        source.writer.state().checksum(SnapshotScope::Shared)
    );
    let (applied, history) =
        (source.writer.state().applied(), source.writer.state().identity().history_mark());
    assert_eq!(position(&edge), ReplicationRequest { history, ..follow(9, 1, applied) });
}

#[test]
fn a_partial_snapshot_is_discarded_and_a_gap_is_an_error() {
    let (mut source, mut edge) = (Source::new(9, 1), edge());
    let [begin, half, rest] = source.snapshot();
    edge.take(begin).unwrap();
    edge.take(half).unwrap();
    edge.begin();
    assert!(edge.take(rest).is_err(), "a new stream begins with nothing");
    for frame in source.snapshot() {
        edge.take(frame).unwrap();
    }
    let _lost = source.put("lost");
    let next = source.put("next");
    assert_eq!(edge.take(tail(&[next])), Err(StreamError::Gap { from: 1, to: 3 }));
    assert!(position(&edge).anew, "a snapshot is asked for");
    for frame in source.snapshot() {
        edge.take(frame).unwrap();
    }
    assert_eq!(
        edge.state().checksum(SnapshotScope::Shared),
        source.writer.state().checksum(SnapshotScope::Shared)
    );
    assert_eq!(position(&edge).applied, source.writer.state().applied());
}

#[test]
fn the_state_goes_back_only_in_another_lineage() {
    let (mut source, mut edge) = (Source::new(9, 1), edge());
    let old = source.snapshot();
    source.put("a");
    for frame in source.snapshot() {
        edge.take(frame).unwrap();
    }
    let [begin, half, rest] = old;
    edge.take(begin).unwrap();
    edge.take(half).unwrap();
    assert_eq!(edge.take(rest), Err(StreamError::Behind(1)));
    assert!(edge.state().key(b"a").is_some());
    let behind = ReplicationFrame::Behind(Applied { term: 1, index: 1 }).encode();
    assert_eq!(edge.take(behind), Err(StreamError::Behind(1)));
    for frame in Source::new(9, 2).snapshot() {
        edge.take(frame).unwrap();
    }
    assert!(edge.state().key(b"a").is_none(), "a restore begins anew");
}

/// Returns the next frame that a sender has written.
pub(super) async fn read_frame(stream: &mut DuplexStream) -> Bytes {
    let mut bytes = vec![0; stream.read_u32_le().await.unwrap() as usize];
    stream.read_exact(&mut bytes).await.unwrap();
    // Skip the kind and the number of the outer frame.
    Bytes::from(bytes).slice(9..)
}

/// Returns the stream to an agent with policies, from an upstream with these receivers.
fn view_stream(role: Role, receivers: &Gauge) -> (Source, DuplexStream) {
    let (mut source, id) = (Source::new(9, 1), NodeId(2));
    let state = source.writer.state().clone();
    let founder = Member::clone(state.member(NodeId(1)).unwrap());
    let member = Member { id, role, name: NodeName::new("e1").unwrap(), ..founder };
    source.changed(Change::Identity(Identity { next_node: 3, ..state.identity().clone() }));
    source.changed(Change::Member(id, Some(member)));
    source.changed(Change::MemberPolicies(id, Some([AclId(9)].into())));
    source.writer.publish();
    let source_state =
        || Some(SourceState { status: SourceStatus::default(), closed: None, bypass: None });
    let serve = replication_service(
        source.writer.replica(),
        receivers.clone(),
        Default::default(),
        source_state,
    );
    let (peer, addr) = (Some(Peer { id, role }), ([127, 0, 0, 1], 1).into());
    let (request, (stream, theirs)) = (follow(0, 0, Applied::default()).encode(), duplex(1 << 10));
    let caller = PeerCaller { peer, addr, binding: [0; 32] };
    tokio::spawn(serve(caller, request, StreamSender::over(Box::new(theirs))));
    (source, stream)
}

#[tokio::test(start_paused = true)]
async fn an_edge_of_a_busy_upstream_gets_fewer_heartbeats_and_waits_for_them() {
    for (role, expected) in [(Role::Edge, [200, 1000, 200]), (Role::Relay, [200; 3])] {
        let (receivers, mut applier) = (Gauge::default(), edge());
        let (_source, mut stream) = view_stream(role, &receivers);
        for (count, expected) in [1, 1000, 1].into_iter().zip(expected) {
            receivers.set(count);
            let mut heard = Vec::new();
            while heard.len() < 5 {
                let frame = read_frame(&mut stream);
                let frame = timeout(applier.silence(), frame).await.expect("it is in time");
                heard.extend(applier.take(frame).unwrap().map(|_| Instant::now()));
            }
            assert_eq!((heard[4] - heard[3]).as_millis(), expected, "{role:?}, {count}");
            assert_eq!(applier.silence().as_millis(), expected + 800, "{role:?}, {count}");
        }
    }
}
