//! Batches reads of this agent's clients: they share one read index and one state.

use std::sync::{Arc, Weak};

use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use remora_lifecycle::{TaskContext, grow_batch};
use remora_model::limits;
use remora_replica::Replica;
use remora_state::State;
use remora_telemetry::Scope;

use super::error::ReadError;
use super::retry::{self, LeaderClient};

type Answer = Result<Arc<State>, ReadError>;

struct PendingRead {
    /// When the read fails because there is no leader.
    until: Instant,
    scope: Scope,
    reply: oneshot::Sender<Answer>,
}

/// Batches reads. One batch is in flight; later reads go into the next one.
#[derive(Clone)]
pub struct ReadBatcher {
    queue: mpsc::Sender<PendingRead>,
}

impl ReadBatcher {
    /// Spawns the batching task, which holds only a weak reference to `client`.
    pub fn start(
        context: &TaskContext,
        client: Weak<impl LeaderClient + Send + Sync + 'static>,
        replica: Replica,
    ) -> ReadBatcher {
        let (queue, waiting) = mpsc::channel(limits::READS);
        context.spawn_until_shutdown("reads", gather(waiting, client, replica));
        ReadBatcher { queue }
    }

    /// Returns a state with everything that was acknowledged before the call.
    pub async fn read(&self) -> Answer {
        let until = Instant::now() + limits::LEADER_TIMEOUT;
        let (reply, answer) = oneshot::channel();
        match self.queue.try_send(PendingRead { until, scope: Scope::current(), reply }) {
            Ok(()) => {}
            Err(TrySendError::Full(waiting)) => {
                // Boxed, because it is rare and would enlarge the future of every read.
                let queued = Box::pin(timeout_at(until, self.queue.send(waiting))).await;
                queued.map_err(|_| ReadError::NoLeader)?.map_err(|_| stopped())?;
            }
            Err(TrySendError::Closed(_)) => return Err(stopped()),
        }
        answer.await.unwrap_or_else(|_| Err(stopped()))
    }
}

fn stopped() -> ReadError {
    ReadError::Stopped("the read queue is closed".to_owned())
}

async fn gather(
    mut queue: mpsc::Receiver<PendingRead>,
    client: Weak<impl LeaderClient>,
    replica: Replica,
) {
    let mut batch = Vec::new();
    while !batch.is_empty() || queue.recv_many(&mut batch, limits::READS).await > 0 {
        grow_batch(&mut batch, &mut queue, limits::READS).await;
        let (Some(client), Some(first)) = (client.upgrade(), batch.first()) else { return };
        // The requests to the leader belong to the first read that is traced.
        let scope = Scope::first(batch.iter().map(|waiting| &waiting.scope));
        let answer = scope.run(retry::read_until(&*client, &replica, first.until)).await;
        // Reads with a later deadline may still find a leader.
        let kept = match answer {
            Err(ReadError::NoLeader | ReadError::NoQuorum) => {
                let last = Instant::now() + retry::LAST_TRY;
                batch.iter().take_while(|waiting| waiting.until <= last).count()
            }
            _ => batch.len(),
        };
        for waiting in batch.drain(..kept) {
            // The caller may have been cancelled.
            let _ = waiting.reply.send(answer.clone());
        }
    }
}
