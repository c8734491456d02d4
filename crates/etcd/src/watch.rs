//! etcd's Watch service: many watches on one stream.
//!
//! Only a few responses are buffered. While the client doesn't read them, no events are looked up.
//! Each watch then continues from its own revision in the history.

mod far_start;
mod quota;
mod watcher;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, pending};
use futures::stream::{self, BoxStream, FuturesUnordered, StreamExt as _};
use prost::Message as _;
use rand::RngExt as _;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::{Instant, sleep, sleep_until};

use remora_access::RequiredPermission;
use remora_cluster::Cluster;
use remora_etcd_proto::event::Event;
use remora_etcd_proto::watch_request::RequestUnion;
use remora_etcd_proto::{WatchCreateRequest, WatchRequest, WatchResponse};
use remora_http::AuditEntry;
use remora_lifecycle::Backoff;
use remora_lifecycle::rng::Rng;
use remora_model::{KeyRange, Revision};
use remora_replica::Watch;
use remora_state::{CommandRejected, EventsQuery, HistoryPage, State, Topic};

use super::auth_interceptor::CallContext;
use super::error::EtcdError;
use super::history;
use super::kv::{header, header_at};
use super::metrics::GaugeGuard;
use quota::{WatchPermit, WatchQuota};
use watcher::{Next, WatchRejected, Watcher};

pub(super) use far_start::FarStartLog;
pub(super) use watcher::range_of;

/// Responses that are buffered between the watch and the connection.
const RESPONSE_BUFFER: usize = 4;
/// How often an idle watch with `progress_notify` is sent the store's revision, plus up to a tenth.
/// If its server fails, the revision that a client knows must be younger than the last compaction,
/// or the client has to start again. Kubernetes sets the same interval for etcd.
const PROGRESS: Duration = Duration::from_secs(5);
/// Shortest and longest backoff before a server is asked again for past events.
const HISTORY_BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));
/// The watch id of a response that belongs to no watch.
pub(super) const NO_WATCH: i64 = -1;

/// Marks a watch that an edge resumes. Its client has seen the revision before the start, and so may
/// get progress at that revision. It is sent as a filter, because servers ignore unknown ones.
pub(super) const RESUMED: i32 = -1;

/// The client's side of a watch stream.
pub(super) type Requests = BoxStream<'static, Result<WatchRequest, EtcdError>>;
/// The agent's side of a watch stream.
pub(super) type Answers = BoxStream<'static, Result<WatchResponse, EtcdError>>;

/// Responds until the client is gone, even if it has closed its side of the stream.
pub(super) fn answers(ctx: CallContext, requests: Requests) -> Answers {
    let (out, answers) = mpsc::channel(RESPONSE_BUFFER);
    let work = async move {
        let ending = ctx.frontend.context.shutdown.clone();
        let counts = ctx.frontend.counts.clone();
        let _stream = GaugeGuard::new(&counts.streams, 1);
        let is_from_edge = ctx.is_from_edge;
        let mut watch_stream = WatchStream::new(ctx, out.clone());
        tokio::select! {
            ended = watch_stream.run(requests) => if let Err(End::Failed(error)) = ended {
                let _ = out.send(Err(error)).await;
            },
            () = ending.begun(), if !is_from_edge => {
                let _ = out.send(Err(EtcdError::stopped())).await;
            }
        }
    };
    let answers = stream::unfold(answers, |mut answers| async {
        answers.recv().await.map(|answer| (answer, answers))
    });
    // The work is polled together with the responses, so that it ends with them.
    let work = stream::once(work).filter_map(|()| async { None });
    // It is polled first, so that a response does not wait in the queue, where no budget counts it.
    stream::select_with_strategy(work, answers, |_: &mut ()| stream::PollNext::Left).boxed()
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
enum End {
    Failed(EtcdError),
    /// The client no longer reads the responses.
    Gone,
}

struct WatchStream {
    ctx: CallContext,
    out: mpsc::Sender<Result<WatchResponse, EtcdError>>,
    watchers: BTreeMap<i64, OpenWatch>,
    /// Where the search for an unused id begins.
    free: i64,
    /// Number of watches created so far. Ids are reused, these numbers aren't.
    serial: u64,
    /// A progress request is pending. It waits for past events from a server, or until this agent
    /// has reached the revision at which a watch begins.
    progress: bool,
    /// The revision that this agent has to reach first.
    awaited_revision: Option<Revision>,
    wakes: FuturesUnordered<BoxFuture<'static, (i64, Wake)>>,
    /// The number of watches in the metrics.
    counted: GaugeGuard,
    quota: WatchQuota,
}

/// A watch, and the subscription that wakes it.
struct OpenWatch {
    watcher: Watcher,
    watch: Watch,
    _permit: WatchPermit,
}

/// Why a watch is checked again.
enum Wake {
    /// Its range has changed, or the watch is gone.
    Touched { serial: u64 },
    /// A server has responded to a request for past events.
    HistoryFetched { serial: u64, answer: HistoryPage },
}

/// Returns once this agent has reached that revision; never if there is none.
async fn reached(cluster: &Cluster, revision: Option<Revision>) {
    let Some(revision) = revision else { return pending().await };
    let mut watch = cluster.watch([Topic::Prefix(Bytes::new())]);
    while cluster.snapshot().revision() < revision {
        watch.changed().await;
    }
}

/// Requests past events until a server responds: a watch survives a time without servers.
async fn fetch_history(cluster: Cluster, id: i64, serial: u64, query: EventsQuery) -> (i64, Wake) {
    let mut backoff = Backoff::new(HISTORY_BACKOFF.0, HISTORY_BACKOFF.1);
    loop {
        match history::events(&cluster, &query).await {
            Ok(answer) => return (id, Wake::HistoryFetched { serial, answer }),
            Err(error) => tracing::debug!(%error, "cannot read past events for a watch"),
        }
        sleep(backoff.next_delay()).await;
    }
}

impl WatchStream {
    fn new(ctx: CallContext, out: mpsc::Sender<Result<WatchResponse, EtcdError>>) -> WatchStream {
        let counted = GaugeGuard::new(&ctx.frontend.counts.watchers, 0);
        WatchStream {
            ctx,
            out,
            watchers: BTreeMap::new(),
            free: 0,
            serial: 0,
            progress: false,
            awaited_revision: None,
            wakes: FuturesUnordered::new(),
            counted,
            quota: WatchQuota::default(),
        }
    }

    async fn run(&mut self, mut requests: Requests) -> Result<(), End> {
        let mut notify = Instant::now() + progress_interval();
        let mut receiving = true;
        let shutdown = self.ctx.frontend.context.shutdown.clone();
        loop {
            tokio::select! {
                request = requests.next(), if receiving => match request {
                    Some(Ok(request)) => self.handle_request(request).await?,
                    Some(Err(error)) => return Err(End::Failed(error)),
                    None => receiving = false,
                },
                Some((id, wake)) = self.wakes.next() => self.wake(id, wake).await?,
                () = reached(&self.ctx.frontend.cluster, self.awaited_revision) => {
                    self.progress().await?;
                }
                () = sleep_until(notify) => {
                    notify = Instant::now() + progress_interval();
                    self.notify().await?;
                }
                () = self.out.closed() => return Err(End::Gone),
                // The edge resumes each watch where this leaves it, which must not be compacted.
                () = shutdown.begun(), if self.ctx.is_from_edge => {
                    self.watchers.values_mut().for_each(|it| it.watcher.has_sent_events = false);
                    self.notify().await?;
                    return Err(End::Failed(EtcdError::stopped()));
                }
            }
            self.counted.set(self.watchers.len());
        }
    }

    /// Checks a watch again. A wake-up of a cancelled watch is ignored.
    async fn wake(&mut self, id: i64, wake: Wake) -> Result<(), End> {
        let (Wake::Touched { serial } | Wake::HistoryFetched { serial, .. }) = &wake;
        let open = self.watchers.get_mut(&id);
        let Some(OpenWatch { watcher, .. }) = open.filter(|now| now.watcher.serial == *serial)
        else {
            return Ok(());
        };
        match wake {
            Wake::Touched { .. } => {
                self.send_pending(id).await?;
                self.wait(id);
                Ok(())
            }
            Wake::HistoryFetched { answer, .. } => {
                watcher.fetching_history = false;
                let next = match answer {
                    HistoryPage::Events(page) => watcher.take(page),
                    HistoryPage::Refused(CommandRejected::Compacted { compacted, .. }) => {
                        Next::Compacted(compacted)
                    }
                    // A response to another request is ignored: the events are requested again.
                    _ => Next::More,
                };
                self.handle_next(id, next).await?;
                self.send_pending(id).await?;
                if self.progress { self.progress().await } else { Ok(()) }
            }
        }
    }

    async fn handle_request(&mut self, request: WatchRequest) -> Result<(), End> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(&create).await,
            Some(RequestUnion::CancelRequest(cancel)) => {
                let id = cancel.watch_id;
                if self.watchers.remove(&id).is_none() {
                    return Ok(());
                }
                let canceled = WatchResponse { canceled: true, ..self.now(id) };
                self.send(canceled).await?;
                // The pending progress response may have waited for this watch.
                if self.progress { self.progress().await } else { Ok(()) }
            }
            Some(RequestUnion::ProgressRequest(_)) if self.watchers.is_empty() => Ok(()),
            Some(RequestUnion::ProgressRequest(_)) => self.progress().await,
            None => Ok(()),
        }
    }

    /// Creates a watch. It subscribes before it reads the events, so that no revision is missed in
    /// between.
    async fn create(&mut self, request: &WatchCreateRequest) -> Result<(), End> {
        // An agent without the cluster's state doesn't know what has been compacted. One that has
        // just started will have the state soon.
        let state = self.ctx.frontend.cluster.synced().await;
        let state = state.map_err(|error| End::Failed(error.into()))?;
        let range = range_of(request);
        let allowed = state.authorize(&self.ctx.requester.caller, RequiredPermission::Read(&range));
        self.ctx.audit(|entry| audit_watch(entry, &range, allowed.is_ok()));
        self.serial += 1;
        let serial = self.serial;
        let watcher = allowed.map_err(WatchRejected::Denied);
        let watcher = watcher.and_then(|()| Watcher::new(serial, request, &state));
        let watcher = watcher.and_then(|mut watcher| {
            let permit = self.quota.acquire(&range)?;
            if self.ctx.is_from_edge && request.filters.contains(&RESUMED) {
                watcher.client_revision = watcher.client_revision.saturating_sub(1);
            }
            // A rejected watch uses no id.
            watcher.id = match request.watch_id {
                0 => self.unused_id(),
                id if self.watchers.contains_key(&id) => return Err(WatchRejected::DuplicateId),
                id => id,
            };
            Ok((watcher, permit))
        });
        let (watcher, permit) = match watcher {
            Ok(accepted) => accepted,
            Err(refused) => {
                let cancel_reason = refused.reason();
                let now = self.now(NO_WATCH);
                let refused = WatchResponse { created: true, canceled: true, cancel_reason, ..now };
                return self.send(refused).await;
            }
        };
        self.ctx.frontend.far_starts.observe(request.start_revision, state.revision());
        let id = watcher.id;
        let header = Some(header(&self.ctx.frontend, &state));
        let created = WatchResponse { header, created: true, ..self.now(id) };
        let watch = self.ctx.frontend.cluster.watch([watcher.topic()]);
        self.watchers.insert(id, OpenWatch { watcher, watch, _permit: permit });
        self.send(created).await?;
        self.send_pending(id).await?;
        self.wait(id);
        Ok(())
    }

    /// Wakes the watch when its range has changed, or when it is gone.
    fn wait(&mut self, id: i64) {
        let Some(OpenWatch { watcher, watch, .. }) = self.watchers.get(&id) else { return };
        let (serial, touched) = (watcher.serial, watch.touched());
        self.wakes.push(Box::pin(async move {
            touched.await;
            (id, Wake::Touched { serial })
        }));
    }

    fn unused_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.free) {
            self.free += 1;
        }
        self.free += 1;
        self.free - 1
    }

    /// Sends a watch all events that it hasn't received yet, or has a server asked for them.
    async fn send_pending(&mut self, id: i64) -> Result<(), End> {
        loop {
            let Some(OpenWatch { watcher, watch, .. }) = self.watchers.get_mut(&id) else {
                return Ok(());
            };
            if watcher.fetching_history {
                return Ok(());
            }
            watcher.skip(watch.untouched());
            let state = self.ctx.frontend.cluster.snapshot();
            match watcher.next(&state) {
                Next::Nothing => return Ok(()),
                Next::NeedsServer => {
                    watcher.fetching_history = true;
                    let query = watcher.query();
                    let cluster = self.ctx.frontend.cluster.clone();
                    self.wakes.push(Box::pin(fetch_history(cluster, id, watcher.serial, query)));
                    return Ok(());
                }
                next => self.handle_next(id, next).await?,
            }
        }
    }

    async fn handle_next(&mut self, id: i64, next: Next) -> Result<(), End> {
        match next {
            Next::Nothing | Next::NeedsServer => Ok(()),
            Next::More => {
                tokio::task::yield_now().await;
                Ok(())
            }
            Next::Events(events, revision) => {
                let state = self.ctx.frontend.cluster.snapshot();
                let Some(OpenWatch { watcher, .. }) = self.watchers.get(&id) else { return Ok(()) };
                let fragment = watcher.fragment;
                // Permissions may be revoked while the watch is open.
                if let Err(refused) = watcher.check_permission(&self.ctx.requester.caller, &state) {
                    self.ctx.audit(|entry| audit_watch(entry, &watcher.query().range, false));
                    self.watchers.remove(&id);
                    let cancel_reason = refused.reason();
                    let now = self.now(id);
                    let canceled = WatchResponse { canceled: true, cancel_reason, ..now };
                    return self.send(canceled).await;
                }
                let header = Some(header_at(&self.ctx.frontend, &state, revision));
                let known = &self.ctx.frontend.events;
                let events = events.iter().map(|past| known.of(past)).collect();
                let response = WatchResponse { header, watch_id: id, ..WatchResponse::default() };
                self.send_events(response, events, fragment).await
            }
            Next::Compacted(compact_revision) => {
                self.watchers.remove(&id);
                // The header has no revision, as in etcd.
                let frontend = &self.ctx.frontend;
                let header = header_at(frontend, &frontend.cluster.snapshot(), 0);
                let canceled = WatchResponse {
                    header: Some(header),
                    watch_id: id,
                    canceled: true,
                    compact_revision,
                    ..WatchResponse::default()
                };
                self.send(canceled).await
            }
        }
    }

    /// Sends the events in one response, or in fragments if the client can join them.
    async fn send_events(
        &mut self,
        response: WatchResponse,
        events: Vec<Event>,
        fragment: bool,
    ) -> Result<(), End> {
        let most = self.ctx.frontend.config.message_limit();
        let mut pieces = vec![events];
        if fragment {
            pieces = fragments(pieces.pop().unwrap_or_default(), most);
        }
        let last = pieces.len() - 1;
        for (nth, events) in pieces.into_iter().enumerate() {
            let fragment = nth < last;
            self.send(WatchResponse { events, fragment, ..response.clone() }).await?;
        }
        Ok(())
    }

    /// Sends the store's revision once every watch of this stream has received all events up to it,
    /// and none beyond.
    async fn progress(&mut self) -> Result<(), End> {
        (self.progress, self.awaited_revision) = (true, None);
        let state = loop {
            let (state, behind) = self.behind();
            if behind.is_empty() {
                break state;
            }
            for id in behind {
                self.send_pending(id).await?;
            }
            if self.watchers.values().any(|open| open.watcher.fetching_history) {
                return Ok(());
            }
        };
        let client_revision = self.watchers.values().map(|open| open.watcher.client_revision).max();
        self.awaited_revision =
            client_revision.filter(|client_revision| *client_revision > state.revision());
        if self.awaited_revision.is_some() {
            return Ok(());
        }
        self.progress = false;
        let header = Some(header(&self.ctx.frontend, &state));
        self.send(WatchResponse { header, ..self.now(NO_WATCH) }).await
    }

    /// Returns the state, and the watches that haven't received all of its events.
    fn behind(&mut self) -> (Arc<State>, Vec<i64>) {
        // Done for all watches before the state is read. Otherwise a change in between would be
        // skipped.
        for OpenWatch { watcher, watch, .. } in self.watchers.values_mut() {
            watcher.skip(watch.untouched());
        }
        let state = self.ctx.frontend.cluster.snapshot();
        let behind =
            |(id, open): (&i64, &mut OpenWatch)| open.watcher.is_behind(&state).then_some(*id);
        let behind = self.watchers.iter_mut().filter_map(behind).collect();
        (state, behind)
    }

    async fn notify(&mut self) -> Result<(), End> {
        let watchers = self.watchers.values().map(|open| &open.watcher);
        let notified = watchers.filter(|watcher| watcher.progress_notify);
        let ids: Vec<i64> = notified.map(|watcher| watcher.id).collect();
        for id in ids {
            let state = self.ctx.frontend.cluster.snapshot();
            self.send_pending(id).await?;
            let Some(OpenWatch { watcher, .. }) = self.watchers.get_mut(&id) else { continue };
            if !std::mem::take(&mut watcher.has_sent_events) && watcher.may_send_progress(&state) {
                let header = Some(header(&self.ctx.frontend, &state));
                self.send(WatchResponse { header, ..self.now(id) }).await?;
            }
        }
        Ok(())
    }

    /// Returns a response without events, with the current revision.
    fn now(&self, watch_id: i64) -> WatchResponse {
        let state: Arc<State> = self.ctx.frontend.cluster.snapshot();
        let header = Some(header(&self.ctx.frontend, &state));
        WatchResponse { header, watch_id, ..WatchResponse::default() }
    }

    async fn send(&mut self, answer: WatchResponse) -> Result<(), End> {
        let place = match self.out.try_reserve() {
            Ok(place) => place,
            Err(TrySendError::Closed(())) => return Err(End::Gone),
            Err(TrySendError::Full(())) => {
                // None of the watches gets events until the client reads the responses before.
                self.counted.set(self.watchers.len());
                let _slow = GaugeGuard::new(&self.ctx.frontend.counts.slow, self.watchers.len());
                self.out.reserve().await.map_err(|_| End::Gone)?
            }
        };
        place.send(Ok(answer));
        Ok(())
    }
}

/// Splits events into pieces of at most `most` bytes, but of one event at least.
fn fragments(events: Vec<Event>, most: usize) -> Vec<Vec<Event>> {
    let mut pieces = vec![Vec::new()];
    let mut size = 0;
    for event in events {
        let len = event.encoded_len();
        if size + len > most && size > 0 {
            pieces.push(Vec::new());
            size = 0;
        }
        size += len;
        if let Some(piece) = pieces.last_mut() {
            piece.push(event);
        }
    }
    pieces
}

fn progress_interval() -> Duration {
    PROGRESS + PROGRESS.mul_f64(Rng.random_range(0.0..0.1))
}
