//! Hands proposals to openraft in batches.
//!
//! Each round of replication costs system calls, TLS records and an fsync on every server, however
//! few entries it carries. So proposals that arrive during a round wait for the next one.
//!
//! A single write waits for nothing, and no proposal waits longer than twice `MAX_WAIT`.

use std::pin::pin;
use std::time::Duration;

use futures::stream::{self, FuturesUnordered, Stream, StreamExt as _};
use openraft::errors::Fatal;
use openraft::raft::{WriteOption, WriteResult};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use remora_lifecycle::{absorb_self_wakes, grow_batch};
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
        tokio::spawn(absorb_self_wakes(Box::pin(submit(core, waiting))));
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
    while let Some(batch) = next_batch(&mut waiting, &mut in_flight).await {
        let (proposals, replies): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        match core.client_write_many(proposals, WriteOption::default()).await {
            Ok(results) => in_flight.push(reply_to_all(replies, results)),
            Err(fatal) => replies.into_iter().for_each(|reply| _ = reply.send(Err(fatal.clone()))),
        }
    }
}

/// The results end early if Raft stops, and must not be polled after their end.
async fn reply_to_all<T>(replies: Vec<oneshot::Sender<T>>, results: impl Stream<Item = T>) {
    // The proposer may have timed out.
    results
        .zip(stream::iter(replies))
        .for_each(async |(result, reply)| _ = reply.send(result))
        .await;
}

/// Returns the next proposals to submit, or `None` once the queue is dropped. Drives the batches in
/// flight meanwhile.
async fn next_batch<P>(
    waiting: &mut mpsc::Receiver<P>,
    in_flight: &mut FuturesUnordered<impl Future<Output = ()>>,
) -> Option<Vec<P>> {
    let mut batch = Vec::new();
    if driving(in_flight, waiting.recv_many(&mut batch, limits::BATCH_COMMANDS)).await == 0 {
        return None;
    }
    if !in_flight.is_empty() {
        let earlier = async { while in_flight.next().await.is_some() {} };
        let _ = timeout(MAX_WAIT, earlier).await;
        // The clients that have just got their responses often write again at once.
        let growing = grow_batch(&mut batch, waiting, limits::BATCH_COMMANDS);
        let _ = driving(in_flight, timeout(MAX_WAIT, growing)).await;
    }
    Some(batch)
}

/// Awaits `future` without delaying the responses of the batches in flight.
async fn driving<T>(
    in_flight: &mut FuturesUnordered<impl Future<Output = ()>>,
    future: impl Future<Output = T>,
) -> T {
    let mut future = pin!(future);
    loop {
        tokio::select! {
            biased;
            Some(()) = in_flight.next() => {}
            output = &mut future => return output,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Returns the first batch, and after how many simulated milliseconds it was ready. A round is
    /// in flight for each of `rounds`, and a proposal arrives at each of `arrivals`.
    async fn first_batch(rounds: &[u64], arrivals: &[u64]) -> (Vec<u64>, u128) {
        let after = |millis: &u64| sleep(Duration::from_millis(*millis));
        let (queue, mut waiting) = mpsc::channel(arrivals.len());
        for at in arrivals.iter().copied() {
            let (queue, arrival) = (queue.clone(), after(&at));
            tokio::spawn(async move {
                arrival.await;
                queue.send(at).await
            });
        }
        let start = Instant::now();
        let batch = next_batch(&mut waiting, &mut rounds.iter().map(after).collect()).await;
        (batch.unwrap(), start.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_proposal_waits_only_for_a_round_in_flight_and_only_briefly() {
        assert_eq!(first_batch(&[], &[1, 2]).await, (vec![1], 1));
        assert_eq!(first_batch(&[1], &[2, 3]).await, (vec![2], 2));
        assert_eq!(first_batch(&[4], &[1, 2, 3, 5]).await, (vec![1, 2, 3], 4));
        assert_eq!(first_batch(&[2, 300], &[1, 3, 5, 7]).await, (vec![1, 3, 5], 6));
    }

    #[tokio::test(start_paused = true)]
    async fn the_proposers_of_a_round_join_the_next_one() {
        let (queue, mut waiting) = mpsc::channel(2);
        queue.send("waiting").await.unwrap();
        let round = async {
            sleep(Duration::from_millis(1)).await;
            tokio::spawn(async move { queue.send("again").await });
        };
        let batch = next_batch(&mut waiting, &mut FuturesUnordered::from_iter([round])).await;
        assert_eq!(batch.unwrap(), ["waiting", "again"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_round_ends_while_the_next_batch_grows() {
        let (queue, mut waiting) = mpsc::channel(1);
        queue.send(()).await.unwrap();
        let mut in_flight = FuturesUnordered::from_iter([async {
            sleep(MAX_WAIT).await;
            tokio::task::yield_now().await;
        }]);
        next_batch(&mut waiting, &mut in_flight).await.unwrap();
        assert!(in_flight.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn every_proposer_is_released_when_the_results_end_early() {
        let (replies, proposers): (Vec<_>, Vec<_>) = (0..3).map(|_| oneshot::channel()).unzip();
        let results = stream::unfold(Some(7), async |left| Some((left?, None)));
        reply_to_all(replies, results).await;
        let got = futures::future::join_all(proposers).await.into_iter().map(Result::ok);
        assert_eq!(got.collect::<Vec<_>>(), [Some(7), None, None]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_bounded() {
        let (batch, _) = first_batch(&[2], &vec![1; limits::BATCH_COMMANDS + 1]).await;
        assert_eq!(batch.len(), limits::BATCH_COMMANDS);
    }
}
