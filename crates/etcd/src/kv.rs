//! etcd's KV service.

use std::sync::Arc;

use prost::Message as _;

use remora_access::RequiredPermission;
use remora_cluster::{AuditOps, Consistency};
use remora_etcd_proto::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, KeyValue,
    PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use remora_http::{
    NoMemory, max_response_size, reserve_response, reserve_rows, spare_response_size,
};
use remora_lifecycle::memory::Reservation;
use remora_model::{Revision, limits};
use remora_state::{
    Command, CommandRejected, Outcome, RangeError, RangeQuery, RangeResult, SortBy, State, Txn,
    TxnAnswer, TxnDone, TxnOp,
};

use super::answer::Answer;
use super::auth_interceptor::CallContext;
use super::context::EtcdContext;
use super::convert::{count, deletion_of, key_value, key_values, put_of, query, range_response};
use super::error::{Code, EtcdError, Result};
use super::history;
use super::member_id::id_of;
use super::txn;

/// Bytes that etcd's log adds to a request.
const LOG_OVERHEAD: usize = 18;
/// A shortened page takes at most this fraction of the spare memory for responses, because Kubernetes
/// lists in parallel.
const PAGE_DIVISOR: usize = 8;
/// In bytes. Such a page needs none of that memory, so stalled clients cannot shrink it further.
const MIN_PAGE: usize = limits::RESPONSE_SMALL / 2;
const KUBERNETES_PREFIX: &[u8] = b"/registry/";

/// Returns the header of a response: cluster, member, term, and the store's revision.
pub(super) fn header(frontend: &EtcdContext, state: &State) -> ResponseHeader {
    header_at(frontend, state, state.revision())
}

/// Returns the header with another revision than the state's.
pub(super) fn header_at(
    frontend: &EtcdContext,
    state: &State,
    revision: Revision,
) -> ResponseHeader {
    let header_info = frontend.cluster.header_info();
    // etcd's ids have 64 bits. Ours are random, so any 64 of their bits will do.
    let cluster_id = state.identity().cluster as u64;
    let (member_id, raft_term) = (id_of(state, header_info.id), header_info.term);
    ResponseHeader { cluster_id, member_id, revision, raft_term }
}

/// Returns the header for the current state.
pub(super) fn header_now(frontend: &EtcdContext) -> ResponseHeader {
    header(frontend, &frontend.cluster.snapshot())
}

/// Rejects a request that is too large for the log. `len` is its protobuf size.
fn fits(frontend: &EtcdContext, len: usize) -> Result<()> {
    let max = frontend.config.message_limit();
    match len {
        len if len > max => Err(EtcdError::message_too_long(len as u64, max)),
        len if len + LOG_OVERHEAD > frontend.config.request_limit => Err(EtcdError::too_large()),
        _ => Ok(()),
    }
}

/// Returns a state to read from: linearizable, or this agent's own if the client sets
/// `serializable`. A client may have learned a later revision from another agent: then the read is
/// linearizable, too.
async fn read(ctx: &CallContext, serializable: bool, latest: Revision) -> Result<Arc<State>> {
    let cluster = &ctx.frontend.cluster;
    if serializable {
        let state = cluster.read(Consistency::Local).await?;
        if latest <= state.revision() {
            return Ok(state);
        }
    }
    Ok(cluster.read(Consistency::Linearizable).await?)
}

/// Fails a call that was not forwarded, if this agent has dropped its keys since. They must not seem
/// to be deleted. Clients retry after this error, and the next call goes to a server.
pub(super) fn require_all_keys(state: &State) -> Result<()> {
    Ok(remora_cluster::ReadError::require_all_keys(state)?)
}

pub(super) async fn range(
    ctx: CallContext,
    request: RangeRequest,
) -> Result<Answer<RangeResponse>> {
    let (found, header) = find_range(&ctx, &request).await?;
    page(&request, &found.read(&ctx, &request).await?, header)
}

/// Returns the size in bytes up to which a page leaves enough memory for others. Half of the
/// budget is left for the pages that other threads have sized and not yet reserved.
pub(super) fn max_page_size() -> usize {
    MIN_PAGE.max(spare_response_size().saturating_sub(max_response_size() / 2) / PAGE_DIVISOR)
}

/// Returns the size in bytes beyond which a page may have fewer keys than its limit. Clients other
/// than Kubernetes may ignore `more`, so they get a whole page whenever it can fit.
fn max_whole_page(request: &RangeRequest) -> usize {
    if request.key.starts_with(KUBERNETES_PREFIX) {
        limits::RESPONSE_SMALL
    } else {
        max_response_size()
    }
}

/// Returns the response to a range request, with as many keys as the memory allows.
pub(super) fn page(
    request: &RangeRequest,
    result: &RangeResult,
    header: ResponseHeader,
) -> Result<Answer<RangeResponse>> {
    let memory = reserve_rows(result.rows.len() * size_of::<KeyValue>())?;
    let mut response = range_response(result, request.keys_only, header);
    let (size, max) = (response.encoded_len(), max_response_size());
    // Only a client that pages by key can continue after the last one.
    if size > max_whole_page(request) && request.limit > 0 && query(request)?.sort_by == SortBy::Key
    {
        shorten(&mut response, max_page_size());
    } else if size > max {
        return Err(NoMemory::TooLarge { max }.into());
    }
    Ok(Answer { message: response, is_read: true, _memory: memory })
}

/// Keeps the keys that fit into `max` bytes, and at least one.
fn shorten(page: &mut RangeResponse, max: usize) {
    let mut size = 0;
    let fitting = page.kvs.iter().take_while(|kv| {
        size += kv.encoded_len();
        size <= max
    });
    let kept = fitting.count().max(1);
    page.more |= kept < page.kvs.len();
    page.kvs.truncate(kept);
}

pub(super) enum Found {
    Here(RangeResult),
    /// The revision is a past one, and this agent has no history.
    OnServers(RangeQuery),
}

impl Found {
    /// Returns the range, or at least as much of it as one page may have.
    pub async fn read(self, ctx: &CallContext, request: &RangeRequest) -> Result<RangeResult> {
        match self {
            Found::Here(result) => Ok(result),
            Found::OnServers(query) => {
                let enough = max_whole_page(request);
                // Boxed, so that the future of every other range is small.
                Box::pin(history::range(&ctx.frontend, &query, request.keys_only, enough)).await
            }
        }
    }
}

/// Authorizes a range, and reads it if this agent can.
pub(super) async fn find_range(
    ctx: &CallContext,
    request: &RangeRequest,
) -> Result<(Found, ResponseHeader)> {
    let query = query(request)?;
    ctx.audit(|entry| entry.add_range(&query.range));
    let state = read(ctx, request.serializable, query.revision).await?;
    ctx.may(&state, RequiredPermission::Read(&query.range))?;
    if !state.holds_all_keys() {
        let found = Found::Here(held_range(&state, request.serializable, &query)?);
        return Ok((found, header_at(&ctx.frontend, &state, state.keys_revision())));
    }
    let found = match state.range(&query) {
        Err(RangeError::NoHistory) => Found::OnServers(query),
        result => Found::Here(result?),
    };
    ctx.frontend.counts.ranges.inc();
    Ok((found, header(&ctx.frontend, &state)))
}

/// Reads a range on an agent that holds only some keys. The agent answers itself only while
/// no server is reachable, and only from the keys that it holds.
fn held_range(state: &State, serializable: bool, query: &RangeQuery) -> Result<RangeResult> {
    if !serializable || query.revision > 0 {
        return Err(EtcdError::no_leader());
    }
    let not_held = |why| EtcdError::unavailable(format!("etcdserver: no leader: {why}"));
    state.holds_range(&query.range).map_err(not_held)?;
    Ok(state.range(query)?)
}

/// Has the leader apply a command. A rejected command is an error. The header has the revision
/// right after the command: a client that watches from there misses no concurrent write.
pub(super) async fn write(
    ctx: &CallContext,
    command: Command,
) -> Result<(Outcome, ResponseHeader)> {
    let cluster = &ctx.frontend.cluster;
    match cluster.apply_for(&ctx.requester, command).await? {
        (Outcome::Refused(refusal), _) => Err(refusal.into()),
        (outcome, revision) => {
            Ok((outcome, header_at(&ctx.frontend, &cluster.snapshot(), revision)))
        }
    }
}

/// Takes the memory for the response to a command, while that can still be refused.
fn reserve_for(ctx: &CallContext, command: &Command) -> Result<Option<Reservation>> {
    let size = ctx.frontend.cluster.snapshot().estimate_response(&ctx.requester.caller, command);
    Ok(reserve_response(size)?)
}

pub(super) async fn put(ctx: CallContext, request: PutRequest) -> Result<PutResponse> {
    let put = put_of(&request)?;
    ctx.audit(|entry| entry.add_key(&put.key));
    fits(&ctx.frontend, request.encoded_len())?;
    match write(&ctx, Command::Put(put)).await? {
        (Outcome::Put { prev, .. }, header) => {
            ctx.frontend.counts.puts.inc();
            let prev_kv = prev.map(|row| key_value(&request.key, &row, false));
            Ok(PutResponse { header: Some(header), prev_kv })
        }
        (other, _) => Err(unexpected(&other)),
    }
}

pub(super) async fn delete_range(
    ctx: CallContext,
    request: DeleteRangeRequest,
) -> Result<Answer<DeleteRangeResponse>> {
    let deletion = deletion_of(&request)?;
    // The response of a transaction is bounded. If the deleted rows exceed the limit, none is
    // deleted.
    let command = if deletion.prev_kv {
        Command::EtcdTxn(Txn { success: vec![TxnOp::Delete(deletion)], ..Txn::default() })
    } else {
        Command::DeleteRange(deletion)
    };
    let memory = reserve_for(&ctx, &command)?;
    let (outcome, header) = write(&ctx, command).await?;
    let (deleted, prev) = match outcome {
        Outcome::Deleted { count, prev, .. } => (count, prev),
        Outcome::Txn { mut done, revision } => match done.answers.pop() {
            Some(TxnAnswer::Deleted { count, prev, .. }) => (count, prev),
            _ => return Err(unexpected(&Outcome::Txn { done, revision })),
        },
        other => return Err(unexpected(&other)),
    };
    ctx.frontend.counts.deletes.inc();
    let message = DeleteRangeResponse {
        header: Some(header),
        deleted: count(deleted),
        prev_kvs: key_values(&prev, false),
    };
    Ok(Answer { message, is_read: false, _memory: memory })
}

/// Executes a transaction. One that writes nothing is read like a range: it may be stale only if
/// all of its ranges may be.
pub(super) async fn txn(ctx: CallContext, request: TxnRequest) -> Result<Answer<TxnResponse>> {
    fits(&ctx.frontend, request.encoded_len())?;
    let asked = txn::checked(&request, ctx.frontend.config.txn_ops)?;
    ctx.audit(|entry| entry.add_etcd_txn(&asked));
    let is_read = asked.is_read_only();
    let mut memory = None;
    let (done, header) = if is_read {
        let (serializable, latest) = (txn::is_serializable(&request), txn::latest(&request));
        let state = read(&ctx, serializable, latest).await?;
        require_all_keys(&state)?;
        state.permits_reading(&ctx.requester.caller, &asked)?;
        let done = match state.read_txn(&asked) {
            Err(CommandRejected::NoHistory) => read_on_server(&ctx, &asked).await?,
            done => done.map_err(EtcdError::from)?,
        };
        // The server that has read the history may be ahead of this agent.
        let revision = done.revision().unwrap_or(0).max(state.revision());
        (done, header_at(&ctx.frontend, &state, revision))
    } else {
        let command = Command::EtcdTxn(asked);
        memory = reserve_for(&ctx, &command)?;
        match write(&ctx, command).await? {
            (Outcome::Txn { done, .. }, header) => (done, header),
            (other, _) => return Err(unexpected(&other)),
        }
    };
    let answer = txn::answered(&request, done, header);
    ctx.frontend.counts.txn(&answer);
    Ok(Answer { message: answer, is_read, _memory: memory })
}

/// Has a server execute a read-only transaction. Its result may be newer than the caller's
/// permissions here, so they are checked again in a state that is at least as new.
pub(super) async fn read_on_server(ctx: &CallContext, txn: &Txn) -> Result<TxnDone> {
    let done = history::txn(&ctx.frontend, txn.clone()).await?;
    let state = read(ctx, true, done.revision().unwrap_or(Revision::MAX)).await?;
    state.permits_reading(&ctx.requester.caller, txn)?;
    Ok(done)
}

/// Compacts the history below a revision before it responds, whether the client sets `physical` or
/// not. Each step blocks all servers at the same time, and other writes are applied in between.
pub(super) async fn compact(
    ctx: CallContext,
    request: CompactionRequest,
) -> Result<CompactionResponse> {
    let (cluster, wanted) = (&ctx.frontend.cluster, request.revision);
    // The state must be current to tell whether the revision is in the future. Then nothing is
    // compacted.
    let mut state = cluster.read_keys(Consistency::Linearizable).await?;
    let mut gone = 0;
    loop {
        let step = state.compaction_step(gone, wanted);
        if step == wanted {
            let (_, header) = write(&ctx, Command::Compact(step)).await?;
            return Ok(CompactionResponse { header: Some(header) });
        }
        match cluster.propose_for(&ctx.requester, Command::Compact(step)).await? {
            // An agent without history learns from this where the history begins.
            Outcome::Refused(CommandRejected::Compacted { compacted, .. }) => gone = compacted,
            Outcome::Refused(refusal) => return Err(refusal.into()),
            _ => gone = step,
        }
        state = cluster.snapshot();
    }
}

pub(super) fn unexpected(outcome: &Outcome) -> EtcdError {
    EtcdError::new(Code::Unknown, format!("unexpected outcome {outcome:?}"))
}
