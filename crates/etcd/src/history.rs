//! Reads at past revisions on an agent without history.

use remora_cluster::{Cluster, ReadError};
use remora_state::{
    EventsPage, EventsQuery, HistoryPage, HistoryQuery, RangeQuery, RangeResult, Txn, TxnAnswer,
    TxnDone, TxnOp,
};

use super::EtcdContext;
use super::error::{Code, EtcdError};

/// Reads a range at a past revision, in as many pages as necessary. The result is filtered, sorted
/// and limited here. A range with a limit ends early once its values exceed `enough` bytes.
pub(super) async fn range(
    frontend: &EtcdContext,
    query: &RangeQuery,
    enough: usize,
) -> Result<RangeResult, EtcdError> {
    let _permit = tokio::select! {
        biased;
        permit = frontend.past_ranges.acquire() => permit,
        // Otherwise the requests would wait for a server one after the other.
        () = frontend.cluster.until_no_server() => return Err(EtcdError::no_leader()),
    };
    let (mut rows, mut after, mut bytes) = (Vec::new(), None, 0);
    while !query.count_only
        && query.first().is_none_or(|first| rows.len() < first && bytes <= enough)
    {
        let (range, revision) = (query.range.clone(), query.revision);
        match frontend.cluster.read_history(&HistoryQuery::Rows { range, revision, after }).await? {
            HistoryPage::Rows(page, more) => {
                after = page.last().map(|(key, _)| key.clone());
                bytes += page.iter().map(|(_, row)| row.value.len()).sum::<usize>();
                rows.extend(page);
                if !more || after.is_none() {
                    return Ok(query.select(rows.into_iter()));
                }
            }
            other => return Err(unexpected(other)),
        }
    }
    let (count, result) = (count(frontend, query).await?, query.select(rows.into_iter()));
    let more = !query.count_only && count > result.rows.len() as u64;
    Ok(RangeResult { count, more, ..result })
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
async fn count(frontend: &EtcdContext, query: &RangeQuery) -> Result<u64, EtcdError> {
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
