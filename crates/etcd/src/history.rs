//! Reads at past revisions on an agent without history.

use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use remora_cluster::Cluster;
use remora_http::{Charge, max_response_size, prefetch, reserve_response};
use remora_lifecycle::memory::Reservation;
use remora_model::limits;
use remora_state::{
    CommandRejected, EventsPage, EventsQuery, HistoryEvent, HistoryPage, HistoryQuery, Key, KeyRow,
    RangeQuery, RangeResult, SortBy, Txn, TxnAnswer, TxnDone, TxnOp,
};

use super::context::EtcdContext;
use super::error::{Code, EtcdError, Result};
use super::event::memory_of;

/// Memory of a row besides its key and value.
const ROW_OVERHEAD: usize = 160;

pub(super) type Rows = Vec<(Key, Arc<KeyRow>)>;

/// Takes the permit for one read. It covers the memory of the page in transit, here and on the
/// server.
async fn acquire_turn(frontend: &EtcdContext) -> Result<Option<SemaphorePermit<'_>>> {
    let queued = Instant::now();
    let turn = frontend.fetches.acquire().await.ok();
    // Otherwise the requests would wait for a server one after the other.
    let is_late = queued.elapsed() > limits::LEADER_TIMEOUT;
    if is_late && frontend.cluster.until_no_server().now_or_never().is_some() {
        return Err(EtcdError::no_leader());
    }
    Ok(turn)
}

/// Takes memory for rows that a range keeps while it fetches further ones.
fn reserve(bytes: usize) -> Result<Option<Reservation>> {
    reserve_response(bytes).ok().filter(|_| bytes <= max_response_size()).ok_or_else(|| {
        let why = "etcdserver: this agent has no memory left for ranges of the past: \
                       set a limit, try again, or ask a server";
        EtcdError::new(Code::ResourceExhausted, why)
    })
}

/// Reads a range at a past revision, in as many pages as necessary. The result is filtered, sorted
/// and limited here. A range with a limit ends early once its rows exceed `enough` bytes.
pub(super) async fn range(
    frontend: &EtcdContext,
    query: &RangeQuery,
    keys_only: bool,
    enough: usize,
) -> Result<RangeResult> {
    let _turn = acquire_turn(frontend).await?;
    let (mut kept, mut after, mut bytes) = (RangeResult::default(), None, 0);
    while !query.count_only
        && query.first().is_none_or(|first| kept.rows.len() < first && bytes <= enough)
    {
        let _memory = reserve(bytes)?;
        let (mut rows, has_next) = fetch(&frontend.cluster, query, after).await?;
        after = rows.last().map(|(key, _)| key.clone());
        if keys_only && query.sort_by != SortBy::Value {
            rows.iter_mut().for_each(|(_, row)| Arc::make_mut(row).value = Bytes::new());
        }
        let page = query.select(rows.into_iter());
        bytes += size(&page.rows);
        kept.count += page.count;
        kept.more |= page.more;
        kept.rows.extend(page.rows);
        if !has_next {
            return Ok(limited(query, kept));
        }
        if usize::try_from(query.limit).is_ok_and(|limit| limit > 0 && kept.rows.len() / 2 >= limit)
        {
            kept = limited(query, kept);
            bytes = size(&kept.rows);
        }
    }
    let (count, result) = (fetch_count(&frontend.cluster, query).await?, limited(query, kept));
    let more = !query.count_only && count > result.rows.len() as u64;
    Ok(RangeResult { count, more, ..result })
}

/// Sorts and limits the rows of several pages.
fn limited(query: &RangeQuery, pages: RangeResult) -> RangeResult {
    let RangeResult { rows, more, .. } = query.select(pages.rows.into_iter());
    RangeResult { rows, more: more || pages.more, count: pages.count }
}

fn size(rows: &Rows) -> usize {
    rows.iter().map(|(key, row)| ROW_OVERHEAD + key.len() + row.value.len()).sum()
}

fn event_size(HistoryEvent { event, prev, .. }: &HistoryEvent) -> usize {
    let values: usize = event.row.iter().chain(prev).map(|row| row.value.len()).sum();
    2 * ROW_OVERHEAD + event.key.len() + values
}

/// Reads one page of a range at a past revision, in key order. Also returns whether another follows.
pub(super) async fn page(
    frontend: &EtcdContext,
    query: &RangeQuery,
    after: Option<Key>,
) -> Result<(Rows, bool)> {
    let _turn = acquire_turn(frontend).await?;
    fetch(&frontend.cluster, query, after).await
}

async fn fetch(cluster: &Cluster, query: &RangeQuery, after: Option<Key>) -> Result<(Rows, bool)> {
    let (range, revision) = (query.range.clone(), query.revision);
    match cluster.read_history(&HistoryQuery::Rows { range, revision, after }).await? {
        HistoryPage::Rows(rows, more) => {
            let more = more && !rows.is_empty();
            Ok((rows, more))
        }
        other => Err(unexpected(other)),
    }
}

/// Limits the pages that one watch stream has asked for and not yet taken. A stream with many
/// watches thus leaves turns for others, and fetches only a little ahead of its client.
#[derive(Clone)]
pub(super) struct StreamFetchLimit(Arc<Semaphore>);

impl StreamFetchLimit {
    pub fn new() -> StreamFetchLimit {
        StreamFetchLimit(Arc::new(Semaphore::new(limits::PAST_RANGES / 2)))
    }
}

/// Reads the events of a range. The caller is not polled while its client is stalled, so it must
/// hold neither the turn nor the page.
pub(super) async fn events(
    frontend: Arc<EtcdContext>,
    share: StreamFetchLimit,
    query: EventsQuery,
) -> Result<HistoryPage> {
    let fetch = async move {
        let share = share.0.acquire_owned().await;
        let _turn = acquire_turn(&frontend).await?;
        let page = fetch_events(&frontend.cluster, &query).await?;
        let events = if let HistoryPage::Events(page) = &page { &page.events[..] } else { &[] };
        let charge = Charge::new(events.iter().map(event_size).sum()).await?;
        Ok(((page, share), charge))
    };
    let fetched = prefetch(stream::once(fetch)).next().await;
    fetched.unwrap_or_else(|| Err(EtcdError::stopped())).map(|(page, _share)| page)
}

/// A revision with more events than fit into one response arrives in parts, which are joined: a
/// watch gets a revision as a whole. One that is too large for that counts as compacted.
pub(super) async fn fetch_events(cluster: &Cluster, events: &EventsQuery) -> Result<HistoryPage> {
    let (mut query, mut received) = (HistoryQuery::Events(events.clone()), Vec::new());
    let mut memory = 0;
    loop {
        // Half of it is for the response.
        let _memory = reserve(memory / 2)?;
        match cluster.read_history(&query).await? {
            HistoryPage::Part(part) => {
                memory += part.events.iter().map(memory_of).sum::<usize>();
                if memory > max_response_size() {
                    let (asked, compacted) = (part.next, part.next + 1);
                    return Ok(HistoryPage::Refused(CommandRejected::Compacted {
                        asked,
                        compacted,
                    }));
                }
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
pub(super) async fn count(frontend: &EtcdContext, query: &RangeQuery) -> Result<u64> {
    let _turn = acquire_turn(frontend).await?;
    fetch_count(&frontend.cluster, query).await
}

async fn fetch_count(cluster: &Cluster, query: &RangeQuery) -> Result<u64> {
    let query = RangeQuery { count_only: true, ..query.clone() };
    let alone = Txn { success: vec![TxnOp::Range(query)], ..Txn::default() };
    match fetch_txn(cluster, alone).await?.answers.pop() {
        Some(TxnAnswer::Range { result, .. }) => Ok(result.count),
        _ => Err(unexpected_type()),
    }
}

/// Has a server execute a read-only transaction.
pub(super) async fn txn(frontend: &EtcdContext, txn: Txn) -> Result<TxnDone> {
    let _turn = acquire_turn(frontend).await?;
    fetch_txn(&frontend.cluster, txn).await
}

async fn fetch_txn(cluster: &Cluster, txn: Txn) -> Result<TxnDone> {
    match cluster.read_history(&HistoryQuery::Txn(txn)).await? {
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
