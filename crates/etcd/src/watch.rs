//! etcd's Watch service: many watches on one stream.
//!
//! A watch must deliver every event of its range once and in order, as etcd guarantees:
//! <https://etcd.io/docs/v3.6/learning/api_guarantees/#watch-apis>. A client may read slowly or not
//! at all, so queueing its events would need unbounded memory. Instead, a watch is a position in
//! the history: the next revision to read. A change of its range only wakes the stream, which reads
//! the events from that position. While the small buffer of responses is full, the stream reads
//! nothing.
//!
//! Any agent serves watches. Only servers have the whole history, so an edge (an agent that
//! replicates from a server) fetches older events from one.
//!
//! # States of a watch
//!
//! | state | meaning | ends when |
//! |---|---|---|
//! | synced | it has read all of this agent's revisions | its range changes |
//! | catching up | it reads this agent's history page by page | no revision is left |
//! | fetching | this agent lacks that history, and asks a server | the page arrives |
//!
//! A watch is cancelled if its position has been compacted, or if the caller may no longer read its
//! range. Equal watches at the same position are merged into a group (`groups`), which then moves
//! through these states as one.
//!
//! # Invariants
//!
//! * A watch subscribes to its range before it reads the history, so it misses no change in
//!   between.
//! * A response contains whole revisions, unless the client has asked for fragments. Its header has
//!   the revision up to which the events are complete, because clients resume after that revision.
//! * Progress at revision R is reported only if the client has been sent all events up to R, and is
//!   not known to be beyond R. A *progress request* asks for that once, for the whole stream. A
//!   *progress notification* is sent periodically to each idle watch that has `progress_notify`. A
//!   progress request on a stream without watches gets no response.
//! * The caller's permission is checked again before each response with events.
//!
//! # Example
//!
//! ```text
//! The store is at revision 20, and `a` was written at 12 and 15. A client watches `a` from 10.
//!
//! 1. The stream subscribes to `a`, and sends `created`. The position is 10.
//! 2. It sends the events of 12 and 15 in one response. The position is 21: the watch is synced.
//! 3. Revisions 21 to 29 change other keys, and do not wake the stream.
//! 4. Revision 30 writes `a`. Since `a` did not change in 21 to 29, the position moves straight to
//!    30, even if those revisions are compacted. The stream sends the event. The position is 31.
//! ```

mod broadcast;
mod groups;
mod quota;
mod turns;
mod watcher;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt as _, pending};
use futures::stream::{self, BoxStream, FuturesUnordered, StreamExt as _, TryStreamExt as _};
use prost::Message as _;
use rand::RngExt as _;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::{Instant, sleep, sleep_until};

use remora_access::{Denied, RequiredPermission};
use remora_cluster::Cluster;
use remora_etcd_proto::event::Event;
use remora_etcd_proto::watch_request::RequestUnion;
use remora_etcd_proto::{WatchCreateRequest, WatchRequest, WatchResponse};
use remora_http::AuditEntry;
use remora_lifecycle::Backoff;
use remora_lifecycle::rng::Rng;
use remora_model::{KeyRange, Revision};
use remora_state::{CommandRejected, EventsQuery, HistoryEvent, HistoryPage, State, Topic};

use super::auth_interceptor::CallContext;
use super::context::EtcdContext;
use super::error::{EtcdError, Result};
use super::event::memory_of;
use super::history::{self, StreamFetchLimit};
use super::kv::{header, header_at, header_now, require_all_keys};
use super::metrics::GaugeGuard;
use broadcast::Broadcast;
use groups::{Group, GroupId, Groups};
use quota::WatchQuota;
use watcher::{Next, WatchRejected, Watcher};

pub(super) use watcher::range_of;

/// The number of broadcasts that are buffered between the stream and the connection.
const RESPONSE_BUFFER: usize = 4;
/// In bytes. After queueing events that take more memory than this, the stream waits until the
/// connection has taken them (`flush`). The agent's memory budget for responses does not count the
/// broadcasts in the buffer of `RESPONSE_BUFFER`.
const MAX_QUEUED_EVENT_BYTES: usize = 32 * 1024;
/// The interval of progress notifications, to which up to 10% of jitter is added. A client whose
/// server fails resumes from the last revision that it knows. If that has been compacted, it must
/// read all keys again, so the interval is short. Kubernetes configures the same one for etcd.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Shortest and longest backoff before a server is asked again for past events.
const HISTORY_BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));
/// The watch id of a response that belongs to no watch.
pub(super) const NO_WATCH: i64 = -1;

/// Marks a watch that an edge resumes on another server. If it starts at revision R, its client has
/// already seen R - 1, so the server may report progress at R - 1. The mark is sent as a filter of
/// the watch, because a server that does not know it ignores unknown filters.
pub(super) const RESUMED: i32 = -1;

/// The client's side of a watch stream.
pub(super) type Requests = BoxStream<'static, Result<WatchRequest>>;
/// The agent's side of a watch stream.
pub(super) type Responses = BoxStream<'static, Result<WatchResponse>>;

/// Like [`broadcasts`], but returns a separate response for each watch.
pub(super) fn responses(ctx: CallContext, requests: Requests) -> Responses {
    broadcasts(ctx, requests)
        .map_ok(|broadcast| stream::iter(broadcast.into_responses().map(Ok)))
        .try_flatten()
        .boxed()
}

/// Serves a watch stream. It continues after the client has closed its side, and ends when the
/// returned stream is dropped, on an error, or at shutdown.
pub(super) fn broadcasts(
    ctx: CallContext,
    requests: Requests,
) -> BoxStream<'static, Result<Broadcast>> {
    let (out, mut queued) = mpsc::channel(RESPONSE_BUFFER);
    let work = async move {
        let frontend = ctx.frontend.clone();
        let _stream = GaugeGuard::new(&frontend.counts.streams, 1);
        let is_from_edge = ctx.is_from_edge;
        let mut watch_stream = WatchStream::new(ctx, out.clone());
        tokio::select! {
            ended = watch_stream.run(requests) => if let Err(StreamEnd::Failed(error)) = ended {
                let _ = out.send(Err(error)).await;
            },
            // For a stream from an edge, `run` handles the shutdown, so that it can send progress
            // notifications before the stream ends.
            () = frontend.until_stopped(), if !is_from_edge => {
                let _ = out.send(Err(EtcdError::stopped())).await;
            }
        }
    };
    let queued = stream::poll_fn(move |cx| queued.poll_recv(cx));
    // The work is part of the returned stream instead of a task, so dropping the stream cancels it.
    let work = stream::once(work).filter_map(|()| async { None });
    // Poll the work first, so that a response leaves the channel in the same poll that produced it.
    // No memory budget counts a response while it waits in the channel.
    stream::select_with_strategy(work, queued, |_: &mut ()| stream::PollNext::Left).boxed()
}

/// Records a decision on one watch in the audit log.
pub(super) fn audit_watch(entry: &AuditEntry, range: &KeyRange, is_allowed: bool) {
    entry.add_range(range);
    if !is_allowed {
        entry.deny();
    }
    entry.end_operation();
}

/// Why a stream ends.
enum StreamEnd {
    Failed(EtcdError),
    /// The response channel is closed, because the client's stream was dropped.
    ClientGone,
}

/// The state of one stream.
struct WatchStream {
    ctx: CallContext,
    out: mpsc::Sender<Result<Broadcast>>,
    groups: Groups,
    /// A progress request is not answered yet. Either a watch is still fetching past events, or a
    /// client is ahead of this agent (see `awaited_revision`).
    is_progress_pending: bool,
    /// The revision that this agent must reach before it can answer the progress request.
    awaited_revision: Option<Revision>,
    /// Each future yields a group's id when its range changes, when a page of history arrives for
    /// it, or when it is removed.
    wakes: FuturesUnordered<BoxFuture<'static, (GroupId, Wake)>>,
    /// The number of watches in the metrics.
    watch_gauge: GaugeGuard,
    quota: WatchQuota,
    /// Limits how many pages of history this stream fetches at a time.
    fetches: StreamFetchLimit,
}

/// Why a group is checked again.
enum Wake {
    /// Its range has changed, or the group is gone.
    Touched,
    /// A server has responded to a request for past events.
    HistoryFetched(HistoryPage),
}

/// Returns once this agent has reached the revision. Given `None`, it never returns.
async fn wait_for_revision(cluster: &Cluster, revision: Option<Revision>) {
    let Some(revision) = revision else { return pending().await };
    let mut watch = cluster.watch([Topic::Prefix(Bytes::new())]);
    while cluster.snapshot().revision() < revision {
        watch.changed().await;
    }
}

/// Requests past events until a server responds, so that a watch survives an outage of the servers.
async fn fetch_history(
    frontend: Arc<EtcdContext>,
    share: StreamFetchLimit,
    id: GroupId,
    query: EventsQuery,
) -> (GroupId, Wake) {
    let mut backoff = Backoff::new(HISTORY_BACKOFF.0, HISTORY_BACKOFF.1);
    loop {
        match history::events(frontend.clone(), share.clone(), query.clone()).await {
            Ok(page) => return (id, Wake::HistoryFetched(page)),
            Err(error) => tracing::debug!(?error, "cannot read past events for a watch"),
        }
        sleep(backoff.next_delay()).await;
    }
}

impl WatchStream {
    fn new(ctx: CallContext, out: mpsc::Sender<Result<Broadcast>>) -> WatchStream {
        let watch_gauge = GaugeGuard::new(&ctx.frontend.counts.watchers, 0);
        WatchStream {
            ctx,
            out,
            groups: Groups::default(),
            is_progress_pending: false,
            awaited_revision: None,
            wakes: FuturesUnordered::new(),
            watch_gauge,
            quota: WatchQuota::default(),
            fetches: StreamFetchLimit::new(),
        }
    }

    /// Handles requests, changes and timers, one at a time, until the stream ends.
    async fn run(&mut self, mut requests: Requests) -> Result<(), StreamEnd> {
        let mut next_notification = Instant::now() + progress_interval();
        let mut receiving = true;
        let frontend = self.ctx.frontend.clone();
        loop {
            tokio::select! {
                request = requests.next(), if receiving => match request {
                    Some(Ok(request)) => self.handle_request(request).await?,
                    Some(Err(error)) => return Err(StreamEnd::Failed(error)),
                    None => receiving = false,
                },
                Some((id, wake)) = self.wakes.next() => self.wake(id, wake).await?,
                () = wait_for_revision(&self.ctx.frontend.cluster, self.awaited_revision) => {
                    self.answer_progress_request().await?;
                }
                () = sleep_until(next_notification) => {
                    next_notification = Instant::now() + progress_interval();
                    self.authorize_again().await?;
                    self.send_progress_notifications().await?;
                }
                () = self.out.closed() => return Err(StreamEnd::ClientGone),
                // The edge resumes each watch on another server, from the last revision that it
                // has received. Send progress even to watches that recently had events, so that
                // this revision is recent and unlikely to be compacted.
                () = frontend.until_stopped(), if self.ctx.is_from_edge => {
                    self.groups.iter_mut().for_each(|(_, it)| it.watcher.has_sent_events = false);
                    self.send_progress_notifications().await?;
                    return Err(StreamEnd::Failed(EtcdError::stopped()));
                }
            }
            self.watch_gauge.set(self.groups.watch_count());
        }
    }

    /// Handles the wake-up of a group. It is ignored if the group has been cancelled or merged.
    async fn wake(&mut self, id: GroupId, wake: Wake) -> Result<(), StreamEnd> {
        let Some(Group { watcher, .. }) = self.groups.get_mut(id) else { return Ok(()) };
        match wake {
            Wake::Touched => self.send_and_wait(id).await,
            Wake::HistoryFetched(fetched) => {
                watcher.fetching_history = false;
                let next = match fetched {
                    HistoryPage::Events(page) => {
                        watcher.accept_page(page, &self.ctx.frontend.cluster.snapshot())
                    }
                    HistoryPage::Refused(CommandRejected::Compacted { compacted, .. }) => {
                        Next::Compacted(compacted)
                    }
                    // Any other response has no events for this query, so request them again.
                    _ => Next::More,
                };
                self.handle_next(id, next).await?;
                self.send_pending(id).await?;
                if self.is_progress_pending { self.answer_progress_request().await } else { Ok(()) }
            }
        }
    }

    async fn handle_request(&mut self, request: WatchRequest) -> Result<(), StreamEnd> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(&create).await,
            Some(RequestUnion::CancelRequest(cancel)) => {
                let id = cancel.watch_id;
                if !self.groups.remove_watch(id) {
                    return Ok(());
                }
                self.send(WatchResponse { canceled: true, ..self.empty_response() }, &[id]).await?;
                // The pending progress response may have waited for this watch.
                if self.is_progress_pending { self.answer_progress_request().await } else { Ok(()) }
            }
            Some(RequestUnion::ProgressRequest(_)) if self.groups.watch_count() == 0 => Ok(()),
            Some(RequestUnion::ProgressRequest(_)) => self.answer_progress_request().await,
            None => Ok(()),
        }
    }

    /// Creates a watch. It subscribes before it reads the events, so that no revision is missed in
    /// between.
    async fn create(&mut self, request: &WatchCreateRequest) -> Result<(), StreamEnd> {
        // Without the cluster's state, this agent cannot tell which revisions have been compacted.
        // An agent that has just started receives the state soon, so wait for it.
        let state = self.ctx.frontend.cluster.synced().await;
        let state = state.map_err(|error| StreamEnd::Failed(error.into()))?;
        require_all_keys(&state).map_err(StreamEnd::Failed)?;
        let range = range_of(request);
        let allowed = state.authorize(&self.ctx.requester.caller, RequiredPermission::Read(&range));
        self.ctx.audit(|entry| audit_watch(entry, &range, allowed.is_ok()));
        let watcher = allowed.map_err(WatchRejected::Denied);
        let watcher = watcher.and_then(|()| Watcher::new(request, &state));
        let watcher = watcher.and_then(|mut watcher| {
            let permit = self.quota.acquire(&range)?;
            if self.ctx.is_from_edge && request.filters.contains(&RESUMED) {
                watcher.client_revision = watcher.client_revision.saturating_sub(1);
            }
            // Assign the id last, so that a rejected watch does not consume one.
            let id = match request.watch_id {
                0 => self.groups.unused_watch_id(),
                id if self.groups.has_watch(id) => return Err(WatchRejected::DuplicateId),
                id => id,
            };
            Ok((id, watcher, permit))
        });
        let header = header(&self.ctx.frontend, &state);
        drop(state);
        let (id, watcher, permit) = match watcher {
            Ok(accepted) => accepted,
            Err(refused) => {
                let cancel_reason = refused.to_string();
                let empty = self.empty_response();
                let refused =
                    WatchResponse { created: true, canceled: true, cancel_reason, ..empty };
                return self.send(refused, &[NO_WATCH]).await;
            }
        };
        self.ctx.frontend.far_starts.observe(request.start_revision, header.revision);
        let header = Some(header);
        let watch = self.ctx.frontend.cluster.watch([Topic::Range(range)]);
        let group = self.groups.add(id, watcher, watch, permit);
        self.send(WatchResponse { header, created: true, ..Default::default() }, &[id]).await?;
        if request.start_revision > 0 {
            // Past events may follow at once. Read them only when the client is taking responses.
            self.flush().await?;
        }
        self.send_and_wait(group).await
    }

    /// Sends a group's pending events, merges it with an equal group if possible, and registers a
    /// wake-up for the next change of its range.
    async fn send_and_wait(&mut self, id: GroupId) -> Result<(), StreamEnd> {
        self.send_pending(id).await?;
        self.groups.merge(id);
        if let Some(Group { watch, .. }) = self.groups.get_mut(id) {
            self.wakes.push(watch.touched().map(move |()| (id, Wake::Touched)).boxed());
        }
        Ok(())
    }

    /// Sends a group all events that it has not received yet. If this agent lacks them, it starts a
    /// request to a server and returns; `Wake::HistoryFetched` then continues.
    async fn send_pending(&mut self, id: GroupId) -> Result<(), StreamEnd> {
        loop {
            let Some(Group { watcher, watch, .. }) = self.groups.get_mut(id) else { return Ok(()) };
            if watcher.fetching_history {
                return Ok(());
            }
            // `unchanged_through` returns the revision up to which the range is unchanged, and
            // resets its record of changes. Call it before taking the snapshot, so that the
            // snapshot contains every change that the reset forgets.
            watcher.skip_to(watch.unchanged_through());
            let state = self.ctx.frontend.cluster.snapshot();
            require_all_keys(&state).map_err(StreamEnd::Failed)?;
            match watcher.next(&state) {
                Next::Nothing => return Ok(()),
                Next::NeedsServer => {
                    watcher.fetching_history = true;
                    let (frontend, share) = (self.ctx.frontend.clone(), self.fetches.clone());
                    let query = watcher.query.clone();
                    self.wakes.push(Box::pin(fetch_history(frontend, share, id, query)));
                    return Ok(());
                }
                next => {
                    // Sending may wait for a slow client, which must not keep an old state in
                    // memory.
                    drop(state);
                    self.handle_next(id, next).await?;
                }
            }
        }
    }

    /// Performs the step that the watcher of a group has returned.
    async fn handle_next(&mut self, id: GroupId, next: Next) -> Result<(), StreamEnd> {
        match next {
            Next::Nothing | Next::NeedsServer => Ok(()),
            // The next response is very large, and those are rate-limited across all streams.
            Next::NeedsTurn => {
                let _slow = self.mark_slow();
                turns::wait().await;
                Ok(())
            }
            Next::More => {
                // A scan of a long history without matching events would otherwise never yield.
                tokio::task::yield_now().await;
                Ok(())
            }
            Next::Events(events, revision) => {
                self.send_events(id, &events, revision).await?;
                let is_large = events.iter().map(memory_of).sum::<usize>() > MAX_QUEUED_EVENT_BYTES;
                drop(events);
                if is_large { self.flush().await } else { Ok(()) }
            }
            Next::Compacted(compact_revision) => {
                let watch_ids = self.groups.remove(id);
                // The header has no revision, as in etcd.
                let frontend = &self.ctx.frontend;
                let header = Some(header_at(frontend, &frontend.cluster.snapshot(), 0));
                let canceled = WatchResponse {
                    header,
                    canceled: true,
                    compact_revision,
                    ..Default::default()
                };
                self.send(canceled, &watch_ids).await
            }
        }
    }

    /// Cancels the watches whose range the caller may no longer read, and ends the stream if its
    /// token is no longer valid. Idle watches have no other check. It runs on a timer, because a
    /// check on each change of access control would visit every watch of the agent at every login.
    async fn authorize_again(&mut self) -> Result<(), StreamEnd> {
        let ids: Vec<GroupId> = self.groups.watchers().map(|(id, _)| id).collect();
        for id in ids {
            self.cancel_if_denied(id).await?;
        }
        match self.ctx.frontend.cluster.snapshot().authorizer(&self.ctx.requester.caller) {
            Err(Denied::Token) => Err(StreamEnd::Failed(Denied::Token.into())),
            _ => Ok(()),
        }
    }

    /// Removes a group and cancels its watches if the caller may no longer read their keys.
    async fn cancel_if_denied(&mut self, id: GroupId) -> Result<(), StreamEnd> {
        let Some(Group { watcher, watch_ids, .. }) = self.groups.get_mut(id) else { return Ok(()) };
        let caller = &self.ctx.requester.caller;
        let allowed = watcher.check_permission(caller, &self.ctx.frontend.cluster.snapshot());
        let Err(refused) = allowed else { return Ok(()) };
        let range = &watcher.query.range;
        self.ctx.audit(|entry| watch_ids.iter().for_each(|_| audit_watch(entry, range, false)));
        let (watch_ids, cancel_reason) = (self.groups.remove(id), refused.to_string());
        let canceled = WatchResponse { canceled: true, cancel_reason, ..self.empty_response() };
        self.send(canceled, &watch_ids).await
    }

    /// Sends the events in one response, or in fragments if the client can join them.
    async fn send_events(
        &mut self,
        id: GroupId,
        events: &[HistoryEvent],
        revision: Revision,
    ) -> Result<(), StreamEnd> {
        self.cancel_if_denied(id).await?;
        let Some(Group { watcher, watch_ids, .. }) = self.groups.get_mut(id) else { return Ok(()) };
        let frontend = &self.ctx.frontend;
        let header = Some(header_at(frontend, &frontend.cluster.snapshot(), revision));
        let events = events.iter().map(|past| frontend.events.of(past)).collect();
        let pieces = if watcher.fragment {
            fragments(events, frontend.config.message_limit())
        } else {
            vec![events]
        };
        let last = pieces.len() - 1;
        let response = |(nth, events)| WatchResponse {
            header,
            events,
            fragment: nth < last,
            ..Default::default()
        };
        let responses: Vec<_> = pieces.into_iter().enumerate().map(response).collect();
        let watch_ids: Vec<i64> = watch_ids.iter().copied().collect();
        self.send_fragments(&responses, &watch_ids).await
    }

    /// Answers a progress request with the store's revision, once every watch of this stream has
    /// been sent all events up to it, and none beyond. If that needs a page from a server, or a
    /// revision that this agent has not reached, the request stays pending and this is called
    /// again.
    async fn answer_progress_request(&mut self) -> Result<(), StreamEnd> {
        self.is_progress_pending = true;
        self.awaited_revision = None;
        // Sending may wait for the client while the store advances. So repeat until no group is
        // behind in one and the same state.
        let state = loop {
            let (state, behind) = self.groups_behind();
            if behind.is_empty() {
                break state;
            }
            drop(state);
            for id in behind {
                self.send_pending(id).await?;
            }
            if self.groups.watchers().any(|(_, watcher)| watcher.fetching_history) {
                return Ok(());
            }
        };
        // A client that comes from another agent may be ahead of this one. Reporting an older
        // revision would make it resume from there, and receive events twice.
        let client_revision =
            self.groups.watchers().map(|(_, watcher)| watcher.client_revision).max();
        self.awaited_revision =
            client_revision.filter(|client_revision| *client_revision > state.revision());
        if self.awaited_revision.is_some() {
            return Ok(());
        }
        self.is_progress_pending = false;
        let header = Some(header(&self.ctx.frontend, &state));
        drop(state);
        self.send(WatchResponse { header, ..Default::default() }, &[NO_WATCH]).await
    }

    /// Returns the state, and the groups that haven't received all of its events.
    fn groups_behind(&mut self) -> (Arc<State>, Vec<GroupId>) {
        // As in `send_pending`, all groups must skip before the state is read. Otherwise a change
        // between the two steps would count as read, and its events would be lost.
        for (_, Group { watcher, watch, .. }) in self.groups.iter_mut() {
            watcher.skip_to(watch.unchanged_through());
        }
        let state = self.ctx.frontend.cluster.snapshot();
        let behind = |(id, group): (_, &mut Group)| group.watcher.is_behind(&state).then_some(id);
        let behind = self.groups.iter_mut().filter_map(behind).collect();
        (state, behind)
    }

    /// Sends the store's revision to each watch with `progress_notify` that has had no events since
    /// the last interval.
    async fn send_progress_notifications(&mut self) -> Result<(), StreamEnd> {
        let notified = self.groups.watchers().filter(|(_, watcher)| watcher.progress_notify);
        let ids: Vec<GroupId> = notified.map(|(id, _)| id).collect();
        for id in ids {
            // Read the revision first, so that the events which are sent next cover it.
            let header = header_now(&self.ctx.frontend);
            self.send_pending(id).await?;
            let Some(Group { watcher, watch_ids, .. }) = self.groups.get_mut(id) else { continue };
            if !std::mem::take(&mut watcher.has_sent_events)
                && watcher.may_send_progress(header.revision)
            {
                let header = Some(header);
                let watch_ids: Vec<i64> = watch_ids.iter().copied().collect();
                self.send(WatchResponse { header, ..Default::default() }, &watch_ids).await?;
            }
        }
        Ok(())
    }

    /// Returns a response without events, with the current revision.
    fn empty_response(&self) -> WatchResponse {
        WatchResponse { header: Some(header_now(&self.ctx.frontend)), ..Default::default() }
    }

    /// Waits until the connection has taken all buffered responses. From then on the memory budget
    /// for responses counts them. If the budget evicts one, the stream fails, so the client never
    /// sees a gap in its events.
    async fn flush(&mut self) -> Result<(), StreamEnd> {
        let _slow = self.mark_slow();
        // The buffer is empty once all of its slots can be reserved.
        let slots = self.out.reserve_many(self.out.max_capacity()).await;
        slots.map(drop).map_err(|_| StreamEnd::ClientGone)
    }

    /// Counts all watches of the stream as slow in the metrics, until the guard is dropped. While
    /// the stream waits, none of them gets events.
    fn mark_slow(&mut self) -> GaugeGuard {
        let count = self.groups.watch_count();
        self.watch_gauge.set(count);
        GaugeGuard::new(&self.ctx.frontend.counts.slow, count)
    }

    async fn send(&mut self, response: WatchResponse, watch_ids: &[i64]) -> Result<(), StreamEnd> {
        self.send_fragments(&[response], watch_ids).await
    }

    /// Queues the fragments of one response for each of the watches. Waits while the buffer is
    /// full.
    async fn send_fragments(
        &mut self,
        fragments: &[WatchResponse],
        watch_ids: &[i64],
    ) -> Result<(), StreamEnd> {
        for broadcast in Broadcast::of(fragments, watch_ids) {
            match self.out.try_send(Ok(broadcast)) {
                Ok(()) => {}
                Err(TrySendError::Closed(_)) => return Err(StreamEnd::ClientGone),
                Err(TrySendError::Full(broadcast)) => {
                    let _slow = self.mark_slow();
                    self.out.send(broadcast).await.map_err(|_| StreamEnd::ClientGone)?;
                }
            }
        }
        Ok(())
    }
}

/// Splits events into pieces of at most `max_bytes`. A larger event gets a piece of its own.
fn fragments(events: Vec<Event>, max_bytes: usize) -> Vec<Vec<Event>> {
    let mut pieces = Vec::new();
    let mut piece = Vec::new();
    let mut size = 0;
    for event in events {
        let len = event.encoded_len();
        if size + len > max_bytes && size > 0 {
            pieces.push(std::mem::take(&mut piece));
            size = 0;
        }
        size += len;
        piece.push(event);
    }
    pieces.push(piece);
    pieces
}

fn progress_interval() -> Duration {
    PROGRESS_INTERVAL + PROGRESS_INTERVAL.mul_f64(Rng.random_range(0.0..0.1))
}
