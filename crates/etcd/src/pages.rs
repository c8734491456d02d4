//! `RangeStream` of etcd 3.7: a range response in pieces.

use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};

use remora_model::limits;
use remora_state::{RangeQuery, SortBy};

use remora_etcd_proto::{RangeRequest, RangeResponse, RangeStreamResponse};

use super::auth_interceptor::CallContext;
use super::convert::{count, key_value, key_values};
use super::error::{Code, EtcdError, Result};
use super::history::{self, Rows};
use super::kv::{Found, find_range};

/// A piece ends once it has this many bytes of keys and values. Unless a value is large, it then needs
/// no memory of the budgets for responses.
const PIECE: usize = limits::RESPONSE_SMALL / 2;

type Answers = BoxStream<'static, Result<RangeStreamResponse>>;

/// Streams a range in pieces, all of the same revision. Only the last one has the header and the
/// counts.
pub(super) fn range_stream(ctx: CallContext, request: RangeRequest) -> Answers {
    stream::once(begin(ctx, request)).try_flatten().boxed()
}

async fn begin(ctx: CallContext, request: RangeRequest) -> Result<Answers> {
    supported(&request)?;
    let (found, header) = find_range(&ctx, &request).await?;
    let last = |more, total| RangeResponse {
        header: Some(header),
        more,
        count: count(total),
        kvs: vec![],
    };
    let result = match found {
        Found::Here(result) => result,
        Found::OnServers(query) if query.sort_by == SortBy::Key && !query.count_only => {
            let total = history::count(&ctx.frontend, &query).await?;
            let last = last(query.first().is_some_and(|limit| total > limit as u64), total);
            return Ok(fetched_pieces(ctx, query, request.keys_only, last));
        }
        Found::OnServers(query) => {
            history::range(&ctx.frontend, &query, request.keys_only, usize::MAX).await?
        }
    };
    let last = last(result.more, result.count);
    Ok(pieces(result.rows, request.keys_only, last))
}

/// Fetches each page only when the client has read the one before. A page is one piece, so that the
/// budgets for responses count all of it.
fn fetched_pieces(
    ctx: CallContext,
    query: RangeQuery,
    keys_only: bool,
    last: RangeResponse,
) -> Answers {
    let start = (None, query.first().unwrap_or(usize::MAX));
    let pages = stream::try_unfold(Some(start), move |position| {
        let (frontend, query, last) = (ctx.frontend.clone(), query.clone(), last.clone());
        async move {
            let Some((after, left)) = position else { return Ok::<_, EtcdError>(None) };
            let (mut rows, more) = history::page(&frontend, &query, after).await?;
            rows.truncate(left);
            let next = (rows.last().map(|(key, _)| key.clone()), left - rows.len());
            let next = (more && next.1 > 0).then_some(next);
            let end = if next.is_some() { RangeResponse::default() } else { last };
            let kvs = key_values(&rows, keys_only);
            let piece = RangeStreamResponse { range_response: Some(RangeResponse { kvs, ..end }) };
            Ok(Some((piece, next)))
        }
    });
    pages.boxed()
}

/// Returns an error for a range that is sorted or filtered. etcd doesn't stream such a range
/// either, and its clients then call `Range`.
fn supported(request: &RangeRequest) -> Result<()> {
    let bounds = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    // A target without an order doesn't sort, and ascending by key is the order of the keys anyway.
    let sorted = !matches!((request.sort_order, request.sort_target), (0, _) | (1, 0));
    if sorted || bounds != [0; 4] {
        let text = "etcdserver: RangeStream neither sorts nor filters by revision: use Range";
        return Err(EtcdError::new(Code::Unimplemented, text));
    }
    Ok(())
}

fn pieces(rows: Rows, keys_only: bool, last: RangeResponse) -> Answers {
    let mut rows = rows.into_iter();
    let mut last = Some(last);
    let pieces = std::iter::from_fn(move || {
        let (mut kvs, mut size) = (Vec::new(), 0);
        while size < PIECE
            && let Some((key, row)) = rows.next()
        {
            let kv = key_value(&key, &row, keys_only);
            size += kv.key.len() + kv.value.len();
            kvs.push(kv);
        }
        let response = if rows.as_slice().is_empty() {
            // Only the last piece has the fields of `last`. Once they are taken, the stream ends.
            RangeResponse { kvs, ..last.take()? }
        } else {
            RangeResponse { kvs, ..RangeResponse::default() }
        };
        Some(Ok(RangeStreamResponse { range_response: Some(response) }))
    });
    stream::iter(pieces).boxed()
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use remora_access::{AclCommand, DefaultPolicy};
    use remora_cluster::Cluster;
    use remora_etcd_proto::PutRequest;
    use remora_http::HttpMetrics;
    use remora_lifecycle::TaskContext;
    use remora_model::NodeName;
    use remora_state::{Command, Txn, TxnOp};
    use remora_telemetry::Metrics;

    use super::*;
    use crate::config::Config;
    use crate::context::EtcdContext;
    use crate::metrics::EtcdMetrics;
    use crate::{convert, kv};

    fn ctx() -> CallContext {
        let cluster = Cluster::solo(NodeName::new("n1").unwrap());
        let requests = HttpMetrics::new(&Metrics::default());
        let (config, counts, context) =
            (Config::default(), EtcdMetrics::default(), TaskContext::default());
        let forwarder = remora_forward::Forwarder::new(&cluster, &context);
        let frontend = EtcdContext::new(config, cluster, forwarder, requests, counts, context);
        CallContext::anonymous(frontend)
    }

    fn all() -> RangeRequest {
        RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() }
    }

    /// Stores keys for several pages of the history, and returns the revision.
    async fn fill(ctx: &CallContext) -> i64 {
        let mut revision = 0;
        for n in [3, 0, 6, 1, 5, 2, 4] {
            let (key, value) = (format!("k{n}").into(), vec![n % 3; 600_000].into());
            let put = kv::put(ctx.clone(), PutRequest { key, value, ..Default::default() });
            revision = put.await.unwrap().header.unwrap().revision;
        }
        revision
    }

    #[tokio::test(start_paused = true)]
    async fn a_fetched_range_equals_a_local_one_and_keeps_no_unwanted_values() {
        let ctx = ctx();
        let revision = fill(&ctx).await;
        let state = ctx.frontend.cluster.snapshot();
        for (sort_target, sort_order) in [(0, 0), (0, 2), (1, 2), (3, 1), (4, 1), (4, 2)] {
            for (limit, min_mod_revision) in [(0, 0), (1, 0), (3, 0), (7, 0), (2, revision - 2)] {
                let request = RangeRequest {
                    sort_target,
                    sort_order,
                    limit,
                    min_mod_revision,
                    revision,
                    ..all()
                };
                let query = convert::query(&request).unwrap();
                let fetch =
                    |keys_only| history::range(&ctx.frontend, &query, keys_only, usize::MAX);
                assert!(fetch(false).await.unwrap() == state.range(&query).unwrap(), "{request:?}");
                let keys = fetch(true).await.unwrap().rows;
                assert!(keys.iter().all(|(_, row)| row.value.is_empty() == (sort_target != 4)));
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_fetched_transaction_is_authorized_after_it_has_arrived() {
        let ctx = ctx();
        let range = convert::query(&RangeRequest { revision: fill(&ctx).await, ..all() }).unwrap();
        let txn = Txn { success: vec![TxnOp::Range(range)], ..Txn::default() };
        assert!(kv::read_on_server(&ctx, &txn).await.is_ok());
        let deny = AclCommand::Enable { default: DefaultPolicy::Deny, created: 0 };
        ctx.frontend.cluster.propose(Command::Acl(deny)).await.unwrap();
        assert!(kv::read_on_server(&ctx, &txn).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn fetched_pieces_have_each_key_once_and_end_with_the_header() {
        let ctx = ctx();
        let revision = fill(&ctx).await;
        for limit in [0, 1, 2, 3, 7, 8] {
            let request = RangeRequest { limit, revision, ..all() };
            let whole = kv::range(ctx.clone(), request.clone()).await.unwrap().message;
            let last = RangeResponse { kvs: vec![], ..whole.clone() };
            let pieces =
                fetched_pieces(ctx.clone(), convert::query(&request).unwrap(), false, last);
            let pieces = pieces.map(|piece| piece.unwrap().range_response.unwrap());
            let mut pieces: Vec<RangeResponse> = pieces.collect().await;
            let kvs = pieces.iter().flat_map(|piece| piece.kvs.clone()).collect();
            assert!(RangeResponse { kvs, ..pieces.pop().unwrap() } == whole, "{limit}");
            assert!(pieces.iter().all(|piece| piece.header.is_none()), "{limit}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_pieces_add_up_to_the_range_response() {
        let ctx = ctx();
        for n in 0..60 {
            let (key, value) = (format!("k{n:02}").into(), vec![b'x'; 20_000].into());
            kv::put(ctx.clone(), PutRequest { key, value, ..Default::default() }).await.unwrap();
        }
        let keys_only = RangeRequest { keys_only: true, ..all() };
        let empty = RangeRequest { key: "none".into(), ..Default::default() };
        let limited = RangeRequest { limit: 30, revision: 50, ..all() };
        for (request, least) in [(all(), 4), (limited, 2), (keys_only, 1), (empty, 1)] {
            let streamed = range_stream(ctx.clone(), request.clone());
            let streamed: Vec<_> = streamed.map(|piece| piece.unwrap()).collect().await;
            assert!(streamed.len() >= least, "{} pieces of {request:?}", streamed.len());
            let mut together = RangeStreamResponse::default();
            for piece in &streamed {
                together.merge(&*piece.encode_to_vec()).unwrap();
            }
            let whole = kv::range(ctx.clone(), request).await.unwrap().message;
            assert_eq!(together.range_response, Some(whole));
            let headers = streamed.iter().filter_map(|piece| piece.range_response.as_ref()?.header);
            assert_eq!(headers.count(), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sorted_or_filtered_ranges_are_unimplemented() {
        let sorted = RangeRequest { sort_order: 2, ..all() };
        let filtered = RangeRequest { min_mod_revision: 2, ..all() };
        let nothing = RangeRequest::default();
        for (request, code) in [
            (sorted, Code::Unimplemented),
            (filtered, Code::Unimplemented),
            (nothing, Code::InvalidArgument),
        ] {
            let streamed: Vec<_> = range_stream(ctx(), request).collect().await;
            assert_eq!(streamed.len(), 1);
            assert_eq!(streamed[0].as_ref().unwrap_err().code, code);
        }
    }
}
