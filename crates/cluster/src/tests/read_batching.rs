//! Concurrent linearizable reads that share one round.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, sleep};

use remora_lifecycle::TaskContext;
use remora_model::limits;
use remora_replica::Writer;
use remora_state::{Command, SnapshotScope};

use crate::ReadError;
use crate::peer::messages::{Heartbeat, ReadIndex, ReadIndexUnavailable};
use crate::peer::read_batch::ReadBatcher;
use crate::peer::retry::{LeaderClient, ProposeAttempt};

/// A leader that answers whenever `gate` is notified, and counts the requests.
#[derive(Default)]
struct GatedLeader {
    gate: Notify,
    asked: AtomicUsize,
    gone: AtomicBool,
}

impl LeaderClient for GatedLeader {
    async fn propose(&self, _: &Command) -> ProposeAttempt {
        ProposeAttempt::NotYet
    }

    async fn confirm(&self, _: Vec<Heartbeat>) -> Result<ReadIndex, ReadIndexUnavailable> {
        if self.gone.load(Ordering::Relaxed) {
            return Err(ReadIndexUnavailable::NotYet);
        }
        self.asked.fetch_add(1, Ordering::Relaxed);
        self.gate.notified().await;
        Ok(ReadIndex { index: 0, verdicts: Vec::new() })
    }

    fn leader_changed(&self) -> impl Future<Output = ()> + Send + use<> {
        std::future::pending()
    }
}

fn batcher() -> (Arc<GatedLeader>, ReadBatcher, Writer) {
    let (writer, replica) = remora_replica::new(SnapshotScope::Shared);
    let client = Arc::new(GatedLeader::default());
    let reads = ReadBatcher::start(&TaskContext::default(), Arc::downgrade(&client), replica);
    (client, reads, writer)
}

#[tokio::test(start_paused = true)]
async fn runnable_readers_join_a_batch_before_it_is_sent() {
    let (client, reads, _writer) = batcher();
    let clients = (0..10).map(|n| {
        let reads = reads.clone();
        tokio::spawn(async move {
            for _ in 0..10 {
                // The clients take differently long between two reads.
                for _ in 0..n / 2 {
                    yield_now().await;
                }
                reads.read().await.unwrap();
            }
        })
    });
    let clients: Vec<_> = clients.collect();
    while !clients.iter().all(JoinHandle::is_finished) {
        client.gate.notify_one();
        yield_now().await;
    }
    assert_eq!(client.asked.load(Ordering::Relaxed), 10);
}

#[tokio::test(start_paused = true)]
async fn a_read_never_uses_an_earlier_read_index() {
    let (client, reads, _writer) = batcher();
    let earlier = reads.clone();
    let first = tokio::spawn(async move { earlier.read().await });
    while client.asked.load(Ordering::Relaxed) == 0 {
        yield_now().await;
    }
    let second = tokio::spawn(async move { reads.read().await });
    yield_now().await;
    client.gate.notify_one();
    first.await.unwrap().unwrap();
    while client.asked.load(Ordering::Relaxed) == 1 {
        yield_now().await;
    }
    assert!(!second.is_finished());
    client.gate.notify_one();
    second.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_read_has_its_own_deadline_for_a_leader() {
    let (client, reads, _writer) = batcher();
    client.gone.store(true, Ordering::Relaxed);
    let begun = Instant::now();
    let later = Duration::from_secs(3);
    let read = async |after| {
        sleep(after).await;
        let read = reads.read().await.map(|_| ());
        (read, begun.elapsed())
    };
    let elected = async {
        sleep(limits::LEADER_TIMEOUT + Duration::from_secs(1)).await;
        client.gone.store(false, Ordering::Relaxed);
        client.gate.notify_one();
    };
    let (first, second, ()) = tokio::join!(read(Duration::ZERO), read(later), elected);
    assert_eq!(first, (Err(ReadError::NoLeader), limits::LEADER_TIMEOUT));
    assert_eq!(second.0, Ok(()));
    client.gone.store(true, Ordering::Relaxed);
    let begun = Instant::now();
    assert_eq!(reads.read().await.err(), Some(ReadError::NoLeader));
    assert_eq!(begun.elapsed(), limits::LEADER_TIMEOUT);
}
