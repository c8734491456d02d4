//! Batches read-index requests and heartbeats: one message to the leader is in flight at a time,
//! unless an [`Overlap`] is allowed.
//!
//! Heartbeats, and requests that are forwarded for edges and relays, make at most one message per
//! `MERGE_INTERVAL`. A read of this agent's own clients is sent at once, together with everything
//! that waits.
//!
//! So the leader's load grows with the number of agents, not with that of instances.

use std::future::Future;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use remora_lifecycle::{TaskContext, grow_batch};
use remora_model::limits;
use remora_telemetry::Scope;

use super::messages::{Heartbeat, ReadIndex, ReadIndexUnavailable};

/// Minimum time between two messages that are not urgent.
pub const MERGE_INTERVAL: Duration = Duration::from_millis(20);
/// Far longer than a message takes within a region.
const MAX_WAIT: Duration = Duration::from_millis(100);

/// The urgency of a request: sent at once, or delayed to be batched with others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    Now,
    Merged,
}

impl Urgency {
    /// Returns the urgency of a request. Heartbeats can wait. A query is urgent, because its caller
    /// waits for the answer.
    pub fn of(heartbeats: &[Heartbeat]) -> Urgency {
        let only_queries =
            heartbeats.iter().all(|heartbeat| matches!(heartbeat, Heartbeat::LeaseLeft(_)));
        if only_queries { Urgency::Now } else { Urgency::Merged }
    }
}

/// Whether a message may be sent before the last one has its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overlap {
    Never,
    /// After [`MAX_WAIT`]. At a distant relay, a wait for a whole round trip would use up what the
    /// TTL of its edges leaves for a change of the source. The route's timeout bounds the number of
    /// messages in flight.
    IfSlow,
}

type Answer = Result<ReadIndex, ReadIndexUnavailable>;

struct PendingRequest {
    heartbeats: Vec<Heartbeat>,
    urgency: Urgency,
    scope: Scope,
    reply: oneshot::Sender<Answer>,
}

/// Batches the reads and heartbeats of one agent on their way to the leader.
#[derive(Clone)]
pub struct ReadIndexBatcher {
    queue: mpsc::Sender<PendingRequest>,
}

/// One attempt to have the leader confirmed. Idempotent.
pub type Route = Arc<dyn Fn(Vec<Heartbeat>) -> BoxFuture<'static, Answer> + Send + Sync>;

/// Returns the route through a backend. The reference is weak because the backend owns the batcher.
pub fn route_through<B, F>(backend: Weak<B>, confirm: fn(Arc<B>, Vec<Heartbeat>) -> F) -> Route
where
    B: Send + Sync + 'static,
    F: Future<Output = Answer> + Send + 'static,
{
    Arc::new(move |heartbeats| match backend.upgrade() {
        Some(backend) => confirm(backend, heartbeats).boxed(),
        None => ready(Err(ReadIndexUnavailable::NotYet)).boxed(),
    })
}

impl ReadIndexBatcher {
    pub fn start(context: &TaskContext, route: Route, overlap: Overlap) -> ReadIndexBatcher {
        let (queue, waiting) = mpsc::channel(limits::READ_INDEX_REQUESTS);
        context.spawn_until_shutdown("confirms", gather(waiting, route, overlap, context.clone()));
        ReadIndexBatcher { queue }
    }

    /// Returns a confirmation that began after this call.
    pub fn ask(
        &self,
        heartbeats: Vec<Heartbeat>,
        urgency: Urgency,
    ) -> impl Future<Output = Answer> + use<> {
        let queue = self.queue.clone();
        async move {
            let (reply, answer) = oneshot::channel();
            let waiting = PendingRequest { heartbeats, urgency, scope: Scope::current(), reply };
            queue.send(waiting).await.map_err(|_| ReadIndexUnavailable::NotYet)?;
            answer.await.unwrap_or(Err(ReadIndexUnavailable::NotYet))
        }
    }
}

async fn gather(
    mut queue: mpsc::Receiver<PendingRequest>,
    route: Route,
    overlap: Overlap,
    context: TaskContext,
) {
    let mut batch = Vec::new();
    let mut next = Instant::now();
    while queue.recv_many(&mut batch, limits::READ_INDEX_REQUESTS).await > 0 {
        fill(&mut queue, &mut batch, next).await;
        // On a busy agent, the requests that have arrived on other connections join this round.
        grow_batch(&mut batch, &mut queue, limits::READ_INDEX_REQUESTS).await;
        next = Instant::now() + MERGE_INTERVAL;
        let mut message = send(route.clone(), std::mem::take(&mut batch)).boxed();
        if overlap == Overlap::Never {
            message.await;
        } else if timeout(MAX_WAIT, &mut message).await.is_err() {
            context.spawn_until_shutdown("slow confirm", message);
        }
    }
}

/// Sends one message for a batch, and answers its requests.
async fn send(route: Route, batch: Vec<PendingRequest>) {
    let heartbeats: Vec<Heartbeat> =
        batch.iter().flat_map(|w| w.heartbeats.iter().copied()).collect();
    let wanted = heartbeats.len();
    // The message belongs to the first request that is traced.
    let scope = Scope::first(batch.iter().map(|waiting| &waiting.scope));
    let confirmed = scope.run(route(heartbeats)).await;
    let confirmed = confirmed.and_then(|confirmed| {
        let complete = confirmed.verdicts.len() == wanted;
        if complete { Ok(confirmed) } else { Err(ReadIndexUnavailable::NotYet) }
    });
    let mut verdicts = confirmed.iter().flat_map(|c| c.verdicts.iter().copied());
    for waiting in batch {
        let verdicts = verdicts.by_ref().take(waiting.heartbeats.len()).collect();
        let answer = match &confirmed {
            Ok(confirmed) => Ok(ReadIndex { index: confirmed.index, verdicts }),
            Err(unconfirmed) => Err(*unconfirmed),
        };
        // The caller may have been cancelled.
        let _ = waiting.reply.send(answer);
    }
}

/// Adds requests to the batch until `ready`, while none of them is urgent and there is room.
async fn fill(
    queue: &mut mpsc::Receiver<PendingRequest>,
    batch: &mut Vec<PendingRequest>,
    ready: Instant,
) {
    while batch.len() < limits::READ_INDEX_REQUESTS
        && batch.iter().all(|w| w.urgency == Urgency::Merged)
    {
        let room = limits::READ_INDEX_REQUESTS - batch.len();
        match timeout_at(ready, queue.recv_many(batch, room)).await {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
    }
}
