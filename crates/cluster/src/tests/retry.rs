//! Retries: which requests are repeated, for how long, and which never are.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use remora_lifecycle::TaskContext;
use remora_model::{CallError, LeaseId, NodeId, limits};
use remora_state::{Command, Effect, Outcome, SnapshotScope};

use crate::peer::calls;
use crate::peer::messages::{
    Forwarding, Heartbeat, PeerResponse, ReadIndex, ReadIndexUnavailable, TtlVerdict, encode,
};
use crate::peer::read_index_batch::{MERGE_INTERVAL, Overlap, ReadIndexBatcher, Urgency};
use crate::peer::retry::{self, LeaderClient, ProposeAttempt};
use crate::{ProposeError, ReadError, TtlStatus};

/// A leader with scripted answers. The last one is repeated.
struct ScriptedLeader {
    attempts: Mutex<Vec<fn() -> ProposeAttempt>>,
    verdicts: Mutex<Vec<Option<TtlVerdict>>>,
    tries: AtomicUsize,
    /// Changes with every new leader.
    leader: watch::Sender<u64>,
}

impl ScriptedLeader {
    fn new(attempts: &[fn() -> ProposeAttempt], verdicts: &[Option<TtlVerdict>]) -> ScriptedLeader {
        ScriptedLeader {
            attempts: Mutex::new(attempts.iter().rev().copied().collect()),
            verdicts: Mutex::new(verdicts.iter().rev().copied().collect()),
            tries: AtomicUsize::new(0),
            leader: watch::Sender::new(0),
        }
    }

    fn tries(&self) -> usize {
        self.tries.load(Ordering::Relaxed)
    }
}

fn next<T: Copy>(left: &Mutex<Vec<T>>) -> T {
    let mut left = left.lock();
    if left.len() > 1 { left.pop().unwrap() } else { left[0] }
}

impl LeaderClient for ScriptedLeader {
    async fn propose(&self, _: &Command) -> ProposeAttempt {
        self.tries.fetch_add(1, Ordering::Relaxed);
        next(&self.attempts)()
    }

    async fn confirm(&self, _: Vec<Heartbeat>) -> Result<ReadIndex, ReadIndexUnavailable> {
        self.tries.fetch_add(1, Ordering::Relaxed);
        let verdict = next(&self.verdicts).ok_or(ReadIndexUnavailable::NotYet)?;
        Ok(ReadIndex { index: 0, verdicts: vec![verdict] })
    }

    fn leader_changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut leader = self.leader.subscribe();
        let before = *leader.borrow();
        async move {
            let _ = leader.wait_for(|now| *now != before).await;
        }
    }
}

const COMMAND: Command = Command::RemoveMember(NodeId(9));

fn leader_addr() -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], 8300))
}

/// Returns what an answer to a forwarded proposal means.
fn forwarded(answer: Result<Bytes, CallError>) -> ProposeAttempt {
    let decode = calls::propose(COMMAND, Forwarding::Leader).decoder(leader_addr());
    decode(answer).unwrap_or_else(ProposeAttempt::from)
}

/// Returns what an answer to a read-index request means.
fn confirmed(answer: Result<Bytes, CallError>) -> Result<ReadIndex, ReadIndexUnavailable> {
    let decode = calls::read_index(Vec::new(), Forwarding::Leader).decoder(leader_addr());
    decode(answer).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_proposal_that_was_not_appended_is_retried() {
    let done: fn() -> ProposeAttempt = || ProposeAttempt::Done(Outcome::Done.into(), 5);
    let script =
        ScriptedLeader::new(&[|| ProposeAttempt::NotYet, || ProposeAttempt::NotYet, done], &[]);
    assert_eq!(retry::propose(&script, &COMMAND).await, Ok((Outcome::Done.into(), 5)));
    assert_eq!(script.tries(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_is_asked_at_once() {
    let done: fn() -> ProposeAttempt = || ProposeAttempt::Done(Outcome::Done.into(), 5);
    let script =
        ScriptedLeader::new(&[|| ProposeAttempt::NotYet, done], &[None, Some(TtlVerdict::Gone)]);
    let elected = async { script.leader.send_modify(|leader| *leader += 1) };
    let begun = Instant::now();
    let (proposed, ()) = tokio::join!(retry::propose(&script, &COMMAND), elected);
    assert_eq!(proposed, Ok((Outcome::Done.into(), 5)));
    let heartbeat = Heartbeat::Lease(LeaseId(1));
    let elected = async { script.leader.send_modify(|leader| *leader += 1) };
    let (alive, ()) = tokio::join!(retry::keep_alive(&script, heartbeat), elected);
    assert_eq!(alive, Ok(TtlStatus::Gone));
    assert_eq!(begun.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_requests_fail_after_seven_seconds() {
    let script = ScriptedLeader::new(&[|| ProposeAttempt::NotYet], &[None]);
    let begun = Instant::now();
    assert_eq!(retry::propose(&script, &COMMAND).await, Err(ProposeError::NoLeader));
    assert!(begun.elapsed() >= limits::LEADER_TIMEOUT);
    assert!(begun.elapsed() < limits::LEADER_TIMEOUT + Duration::from_secs(1));
    let begun = Instant::now();
    let (_writer, replica) = remora_replica::new(SnapshotScope::Shared);
    let read = retry::read(&script, &replica).await;
    assert_eq!(read.err(), Some(ReadError::NoLeader));
    assert_eq!(begun.elapsed(), limits::LEADER_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_outcome_is_reported_and_never_retried() {
    let lost: fn() -> ProposeAttempt =
        || ProposeAttempt::Failed(ProposeError::Unknown("lost".to_owned()));
    let script = ScriptedLeader::new(&[lost], &[]);
    let unknown = retry::propose(&script, &COMMAND).await;
    assert_eq!(unknown, Err(ProposeError::Unknown("lost".to_owned())));
    assert_eq!(script.tries(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_command_that_is_never_replicated_here_has_an_unknown_outcome() {
    let script = ScriptedLeader::new(&[|| ProposeAttempt::Done(Outcome::Done.into(), 5)], &[]);
    let (_writer, replica) = remora_replica::new(SnapshotScope::Shared);
    let unseen = retry::propose_and_wait(&script, &replica, &COMMAND).await;
    assert!(matches!(unseen, Err(ProposeError::Unknown(_))), "{unseen:?}");
    assert_eq!(script.tries(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_waits_for_a_pending_expiry() {
    let ttl = Duration::from_secs(3);
    let heartbeat = Heartbeat::Lease(LeaseId(1));
    let undecided = Some(TtlVerdict::Undecided);
    let script =
        ScriptedLeader::new(&[], &[None, undecided, undecided, Some(TtlVerdict::For(ttl))]);
    assert_eq!(retry::keep_alive(&script, heartbeat).await, Ok(TtlStatus::For(ttl)));
    assert_eq!(script.tries(), 4);
    let script = ScriptedLeader::new(&[], &[undecided, Some(TtlVerdict::Gone)]);
    assert_eq!(retry::keep_alive(&script, heartbeat).await, Ok(TtlStatus::Gone));
    let script = ScriptedLeader::new(&[], &[undecided]);
    assert_eq!(retry::keep_alive(&script, heartbeat).await, Err(ReadError::NoLeader));
}

#[test]
fn only_a_proposal_that_was_certainly_not_handled_is_forwarded_again() {
    let not_sent = forwarded(Err(CallError::NotSent("refused".to_owned())));
    assert!(matches!(not_sent, ProposeAttempt::NotYet));
    let elsewhere = forwarded(Ok(encode(&PeerResponse::NotLeader)));
    assert!(matches!(elsewhere, ProposeAttempt::NotYet));
    let effect = Effect { outcome: Outcome::Done, revision: Some(7) };
    let done = forwarded(Ok(encode(&PeerResponse::proposed(effect.clone(), 3))));
    assert!(matches!(done, ProposeAttempt::Done(told, 3) if told == effect));
    let unexpected = encode(&PeerResponse::Reachable(true));
    for answer in [Err(CallError::Lost("cut".to_owned())), Ok(Bytes::new()), Ok(unexpected)] {
        let unknown = forwarded(answer);
        assert!(matches!(unknown, ProposeAttempt::Failed(ProposeError::Unknown(_))), "{unknown:?}");
    }
}

#[test]
fn responses_with_and_without_a_revision_are_compatible() {
    let told =
        encode(&PeerResponse::proposed(Effect { outcome: Outcome::Done, revision: Some(7) }, 3));
    // The variant's number and the fields of its first release.
    let (older, rest): ((u32, Outcome, u64), _) = postcard::take_from_bytes(&told).unwrap();
    assert_eq!((&older.1, older.2, rest), (&Outcome::Done, 3, &[1, 14][..]));
    let older = postcard::to_vec(&older).unwrap();
    let done = forwarded(Ok(older.into()));
    assert!(matches!(done, ProposeAttempt::Done(Effect { revision: None, .. }, 3)), "{done:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lost_quorum_is_waited_for_and_then_reported() {
    let lost = || ProposeAttempt::Failed(ProposeError::NoQuorum);
    let script =
        ScriptedLeader::new(&[lost, lost, || ProposeAttempt::Done(Outcome::Done.into(), 3)], &[]);
    assert_eq!(retry::propose(&script, &COMMAND).await, Ok((Outcome::Done.into(), 3)));
    assert_eq!(script.tries(), 3);
    let refused = retry::propose(&ScriptedLeader::new(&[lost], &[]), &COMMAND).await;
    assert_eq!(refused.err(), Some(ProposeError::NoQuorum));
    let answer = confirmed(Ok(encode(&PeerResponse::NoQuorum)));
    assert_eq!(answer, Err(ReadIndexUnavailable::NoQuorum));
    assert_eq!(confirmed(Ok(encode(&PeerResponse::NotLeader))), Err(ReadIndexUnavailable::NotYet));
    struct LeaderWithoutQuorum;
    impl LeaderClient for LeaderWithoutQuorum {
        async fn propose(&self, _: &Command) -> ProposeAttempt {
            ProposeAttempt::NotYet
        }
        async fn confirm(&self, _: Vec<Heartbeat>) -> Result<ReadIndex, ReadIndexUnavailable> {
            Err(ReadIndexUnavailable::NoQuorum)
        }
        fn leader_changed(&self) -> impl Future<Output = ()> + Send + use<> {
            std::future::pending()
        }
    }
    let (_writer, replica) = remora_replica::new(SnapshotScope::Shared);
    assert_eq!(retry::read(&LeaderWithoutQuorum, &replica).await.err(), Some(ReadError::NoQuorum));
    let heartbeat = Heartbeat::Lease(LeaseId(1));
    let before = Instant::now();
    assert_eq!(retry::keep_alive(&LeaderWithoutQuorum, heartbeat).await, Err(ReadError::NoQuorum));
    let waited = before.elapsed();
    assert!(waited < limits::LEADER_TIMEOUT && waited > limits::LEADER_TIMEOUT / 2, "{waited:?}");
}

/// Number of heartbeats in each message, and when it was sent.
type Sent = Arc<Mutex<Vec<(usize, Instant)>>>;

/// Returns a batcher whose messages are confirmed one at a time, when the gate is notified.
fn gated_batcher(gate: &Arc<Notify>, overlap: Overlap) -> (ReadIndexBatcher, Sent) {
    let sent = Sent::default();
    let (gate, noted) = (gate.clone(), sent.clone());
    let route = move |heartbeats: Vec<Heartbeat>| {
        noted.lock().push((heartbeats.len(), Instant::now()));
        let gate = gate.clone();
        async move {
            gate.notified().await;
            let verdict = |heartbeat: &Heartbeat| match heartbeat {
                Heartbeat::Lease(id) => TtlVerdict::For(Duration::from_secs(id.0.unsigned_abs())),
                Heartbeat::Presence(_) | Heartbeat::LeaseLeft(_) | Heartbeat::Session(_) => {
                    TtlVerdict::Gone
                }
            };
            let verdicts = heartbeats.iter().map(verdict).collect();
            Ok(ReadIndex { index: 8, verdicts })
        }
        .boxed()
    };
    (ReadIndexBatcher::start(&TaskContext::default(), Arc::new(route), overlap), sent)
}

#[tokio::test(start_paused = true)]
async fn requests_during_a_message_in_flight_share_the_next_one() {
    let gate = Arc::new(Notify::new());
    let (read_index_batcher, sent) = gated_batcher(&gate, Overlap::Never);
    let first = tokio::spawn(read_index_batcher.ask(vec![], Urgency::Now));
    while sent.lock().is_empty() {
        tokio::task::yield_now().await;
    }
    let rest: Vec<_> = (0..5)
        .map(|n| {
            read_index_batcher.ask(vec![Heartbeat::Lease(LeaseId(n)); n as usize], Urgency::Now)
        })
        .map(tokio::spawn)
        .collect();
    // All requests are queued before the first one is answered.
    tokio::task::yield_now().await;
    gate.notify_one();
    assert_eq!(first.await.unwrap().unwrap().verdicts, []);
    gate.notify_one();
    for (n, answer) in rest.into_iter().enumerate() {
        let verdicts = answer.await.unwrap().unwrap().verdicts;
        assert_eq!(verdicts, vec![TtlVerdict::For(Duration::from_secs(n as u64)); n]);
    }
    let lengths: Vec<usize> = sent.lock().iter().map(|(len, _)| *len).collect();
    assert_eq!(lengths, [0, 10]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_message_holds_up_the_next_one_only_without_overlap() {
    for (overlap, expected) in [(Overlap::Never, 1), (Overlap::IfSlow, 2)] {
        let gate = Arc::new(Notify::new());
        let (read_index_batcher, sent) = gated_batcher(&gate, overlap);
        let mut answers = Vec::new();
        for _ in 0..2 {
            answers.push(tokio::spawn(read_index_batcher.ask(vec![], Urgency::Now)));
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        assert_eq!(sent.lock().len(), expected, "{overlap:?}");
        for answer in answers {
            gate.notify_one();
            answer.await.unwrap().unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_are_batched_and_go_along_with_urgent_requests() {
    let gate = Arc::new(Notify::new());
    let (read_index_batcher, sent) = gated_batcher(&gate, Overlap::Never);
    let begun = Instant::now();
    let beats = (0..100).map(|n| {
        let (read_index_batcher, gate) = (read_index_batcher.clone(), gate.clone());
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(n)).await;
            let answer =
                read_index_batcher.ask(vec![Heartbeat::Lease(LeaseId(1))], Urgency::Merged);
            // Confirms a message that is in flight at once.
            gate.notify_one();
            answer.await.unwrap()
        })
    });
    for beat in beats.collect::<Vec<_>>() {
        gate.notify_one();
        beat.await.unwrap();
    }
    let messages = sent.lock().clone();
    assert_eq!(messages.iter().map(|(len, _)| len).sum::<usize>(), 100);
    let most = begun.elapsed().as_millis() / MERGE_INTERVAL.as_millis() + 1;
    assert!(messages.len() as u128 <= most, "{} messages", messages.len());
    assert!(messages.windows(2).all(|two| two[1].1 - two[0].1 >= MERGE_INTERVAL));

    let waits =
        tokio::spawn(read_index_batcher.ask(vec![Heartbeat::Lease(LeaseId(1))], Urgency::Merged));
    tokio::task::yield_now().await;
    let urgent_at = Instant::now();
    let read = tokio::spawn(read_index_batcher.ask(vec![], Urgency::Now));
    gate.notify_one();
    assert_eq!(read.await.unwrap().unwrap().index, 8);
    assert_eq!(waits.await.unwrap().unwrap().verdicts.len(), 1);
    assert!(urgent_at.elapsed() < MERGE_INTERVAL);
}
