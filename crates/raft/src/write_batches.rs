//! Hands proposals to openraft in batches.
//!
//! Each round of replication costs system calls, TLS records and an fsync on every server, however
//! few entries it carries. So proposals that arrive during a round wait for the next one.

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use openraft::errors::Fatal;
use openraft::raft::{WriteOption, WriteResult};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use remora_model::limits;

use super::handle::Core;
use super::types::{EncodedProposal, Types};

/// How long a batch waits for the earlier ones. Between distant servers, many are in flight at once.
const MAX_WAIT: Duration = Duration::from_millis(5);

type Reply = oneshot::Sender<Result<WriteResult<Types>, Fatal<Types>>>;

/// The queue of proposals for the next batch.
pub(super) struct WriteQueue(mpsc::Sender<(EncodedProposal, Reply)>);

impl WriteQueue {
    /// Starts the task that submits the batches. It ends when the queue is dropped.
    pub(super) fn start(core: Core) -> WriteQueue {
        let (queue, waiting) = mpsc::channel(limits::PROPOSALS_IN_FLIGHT);
        tokio::spawn(submit(core, waiting));
        WriteQueue(queue)
    }

    /// Returns once the proposal is applied or rejected.
    pub(super) async fn write(
        &self,
        proposal: EncodedProposal,
    ) -> Result<WriteResult<Types>, Fatal<Types>> {
        let (reply, result) = oneshot::channel();
        self.0.send((proposal, reply)).await.map_err(|_| Fatal::Stopped)?;
        result.await.unwrap_or(Err(Fatal::Stopped))
    }
}

async fn submit(core: Core, mut waiting: mpsc::Receiver<(EncodedProposal, Reply)>) {
    let mut in_flight = FuturesUnordered::new();
    loop {
        let first = tokio::select! {
            biased;
            Some(()) = in_flight.next() => continue,
            first = waiting.recv() => first,
        };
        let Some(first) = first else { return };
        if !in_flight.is_empty() {
            let earlier = async { while in_flight.next().await.is_some() {} };
            let _ = timeout_at(Instant::now() + MAX_WAIT, earlier).await;
        }
        let rest = std::iter::from_fn(|| waiting.try_recv().ok());
        let batch = std::iter::once(first).chain(rest).take(limits::BATCH_COMMANDS);
        let (proposals, replies): (Vec<_>, Vec<_>) = batch.unzip();
        match core.client_write_many(proposals, WriteOption::default()).await {
            Ok(mut results) => in_flight.push(async move {
                for reply in replies {
                    // The proposer may have timed out.
                    let _ = reply.send(results.next().await.unwrap_or(Err(Fatal::Stopped)));
                }
            }),
            Err(fatal) => replies.into_iter().for_each(|reply| _ = reply.send(Err(fatal.clone()))),
        }
    }
}
