//! Reads at past revisions on an agent without history.

use std::sync::Arc;

use futures::FutureExt as _;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use remora_cluster::{Cluster, ReadError};
use remora_http::max_response_size;
use remora_model::limits;
use remora_state::{
    EventsPage, EventsQuery, HistoryPage, HistoryQuery, Key, KeyRow, RangeQuery, RangeResult, Txn,
    TxnAnswer, TxnDone, TxnOp,
};

use super::EtcdContext;
use super::error::{Code, EtcdError};

/// Memory of a row besides its key and value.
const ROW_OVERHEAD: usize = 160;

pub(super) type Rows = Vec<(Key, Arc<KeyRow>)>;

/// Limits the memory of the rows that are being fetched, here and on the server.
pub(super) struct FetchLimits {
    /// One permit for each range, which covers the page in transit.
    turns: Semaphore,
    /// One permit for each byte of the earlier pages.
    memory: Semaphore,
    max_memory: usize,
}

impl FetchLimits {
    pub fn new() -> FetchLimits {
        let max_memory = max_response_size().min(u32::MAX as usize);
        let turns = Semaphore::new(limits::PAST_RANGES);
        FetchLimits { turns, memory: Semaphore::new(max_memory), max_memory }
    }

    async fn turn(&self, cluster: &Cluster) -> Result<Option<SemaphorePermit<'_>>, EtcdError> {
        let queued = Instant::now();
        let turn = self.turns.acquire().await.ok();
        // Otherwise the requests would wait for a server one after the other.
        let is_late = queued.elapsed() > limits::LEADER_TIMEOUT;
        if is_late && cluster.until_no_server().now_or_never().is_some() {
            return Err(EtcdError::no_leader());
        }
        Ok(turn)
    }

    /// Raises the share of a range to `bytes`. One that has all of the memory may grow further.
    fn grow<'a>(
        &'a self,
        share: &mut Vec<SemaphorePermit<'a>>,
        bytes: usize,
    ) -> Result<(), EtcdError> {
        let held: usize = share.iter().map(SemaphorePermit::num_permits).sum();
        let missing = u32::try_from(bytes.min(self.max_memory) - held).unwrap_or(u32::MAX);
        let why = "etcdserver: this agent is fetching too many large ranges of the past: try again";
        let permit = self.memory.try_acquire_many(missing);
        share.push(permit.map_err(|_| EtcdError::new(Code::ResourceExhausted, why))?);
        Ok(())
    }
}

/// Reads a range at a past revision, in as many pages as necessary. The result is filtered, sorted
/// and limited here. A range with a limit ends early once its keys and values exceed `enough` bytes.
pub(super) async fn range(
    frontend: &EtcdContext,
    query: &RangeQuery,
    enough: usize,
) -> Result<RangeResult, EtcdError> {
    let _turn = frontend.fetches.turn(&frontend.cluster).await?;
    let (mut rows, mut bytes, mut share) = (Rows::new(), 0, Vec::new());
    while !query.count_only
        && query.first().is_none_or(|first| rows.len() < first && bytes <= enough)
    {
        frontend.fetches.grow(&mut share, bytes + rows.len() * ROW_OVERHEAD)?;
        let after = rows.last().map(|(key, _)| key.clone());
        let (page, more) = fetch(&frontend.cluster, query, after).await?;
        bytes += page.iter().map(|(key, row)| key.len() + row.value.len()).sum::<usize>();
        rows.extend(page);
        if !more {
            return Ok(query.select(rows.into_iter()));
        }
    }
    let (count, result) = (count(frontend, query).await?, query.select(rows.into_iter()));
    let more = !query.count_only && count > result.rows.len() as u64;
    Ok(RangeResult { count, more, ..result })
}

/// Reads one page of a range at a past revision, in key order. Also returns whether another follows.
pub(super) async fn page(
    frontend: &EtcdContext,
    query: &RangeQuery,
    after: Option<Key>,
) -> Result<(Rows, bool), EtcdError> {
    let _turn = frontend.fetches.turn(&frontend.cluster).await?;
    fetch(&frontend.cluster, query, after).await
}

async fn fetch(
    cluster: &Cluster,
    query: &RangeQuery,
    after: Option<Key>,
) -> Result<(Rows, bool), EtcdError> {
    let (range, revision) = (query.range.clone(), query.revision);
    match cluster.read_history(&HistoryQuery::Rows { range, revision, after }).await? {
        HistoryPage::Rows(rows, more) => {
            let more = more && !rows.is_empty();
            Ok((rows, more))
        }
        other => Err(unexpected(other)),
    }
}

/// Reads the events of a range. A revision with more events than fit into one response arrives in
/// parts, which are joined: a watch gets a revision as a whole.
pub(super) async fn events(
    cluster: &Cluster,
    events: &EventsQuery,
) -> Result<HistoryPage, ReadError> {
    let (mut query, mut received) = (HistoryQuery::Events(events.clone()), Vec::new());
    loop {
        match cluster.read_history(&query).await? {
            HistoryPage::Part(part) => {
                received.extend(part.events);
                let events = EventsQuery { from: part.next, ..events.clone() };
                query = HistoryQuery::Rest { events, told: received.len() };
            }
            HistoryPage::Events(mut page) => {
                received.append(&mut page.events);
                return Ok(HistoryPage::Events(EventsPage { events: received, ..page }));
            }
            other => return Ok(other),
        }
    }
}

/// Returns the number of keys at the revision, without their rows.
pub(super) async fn count(frontend: &EtcdContext, query: &RangeQuery) -> Result<u64, EtcdError> {
    let query = RangeQuery { count_only: true, ..query.clone() };
    let alone = Txn { success: vec![TxnOp::Range(query)], ..Txn::default() };
    match txn(frontend, alone).await?.answers.pop() {
        Some(TxnAnswer::Range { result, .. }) => Ok(result.count),
        _ => Err(unexpected_type()),
    }
}

/// Has a server execute a read-only transaction.
pub(super) async fn txn(frontend: &EtcdContext, txn: Txn) -> Result<TxnDone, EtcdError> {
    match frontend.cluster.read_history(&HistoryQuery::Txn(txn)).await? {
        HistoryPage::Txn(done) => Ok(done),
        other => Err(unexpected(other)),
    }
}

fn unexpected(answer: HistoryPage) -> EtcdError {
    match answer {
        HistoryPage::Refused(refusal) => refusal.into(),
        _ => unexpected_type(),
    }
}

fn unexpected_type() -> EtcdError {
    EtcdError::new(Code::Unknown, "unexpected response type")
}
