//! The task that owns this agent's registrations, and keeps the catalog consistent with them.
//!
//! Registrations change from many sides at once: API requests, config reloads, probe results and
//! expired TTLs. The catalog can change too, for example when the leader declares the node dead or
//! an operator removes a row. One task handles all of these in turn, so the local state needs no
//! lock. It also watches its node in the catalog, and repairs the differences (anti-entropy).
//!
//! # Invariants
//!
//! * At most one command is in flight, so the worker always builds the next one after the outcome
//!   of the last. Whatever arrives meanwhile is batched into the next command.
//! * A request changes the local state only after the catalog has accepted its command, so a
//!   refused request leaves nothing behind. The exception is an outage: the worker then applies
//!   registrations locally, acknowledges them, and sends them later as pending rows (see
//!   `pending`). The results of checks always take effect locally at once.
//! * A command is applied as a whole or not at all. If one with several requests is refused, they
//!   are sent again one by one, so that only the offending request fails (see `outcome`).
//! * The worker repairs the catalog only from a state that includes its own last write.
//! * Before its first repair, it adopts what the catalog and the disk have of the previous run (see
//!   `adoption`). Otherwise a restart would deregister every app that had registered by API.
//! * The last command is the *withdrawal*, with which a stopping agent takes its node out of
//!   service or leaves the cluster. Once the catalog has it, the task ends.
//!
//! # Example
//!
//! An app registers `web` with an HTTP check. The worker queues the request, persists the check,
//! and proposes a command with both rows. Meanwhile two more apps register, and wait in the queue.
//! When the command is applied, the worker adds `web` to the local state, starts its probe and
//! responds to the app. The next command carries both waiting registrations. If the cluster stops
//! responding for 3 seconds instead, all three are saved as pending rows, the apps get a successful
//! response, and the rows are sent when the cluster is back.

mod adoption;
mod next_update;
mod no_space;
mod node_key;
mod outcome;
mod pending;
mod revocations;

use std::cell::LazyCell;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{Notify, SetOnce, mpsc};
use tokio::time::{Instant, sleep_until};

use remora_cluster::{Cluster, OwnToken, ProposeError};
use remora_health::{CheckUpdate, Runner, expired, log_status_change};
use remora_lifecycle::TaskContext;
use remora_model::{
    CheckDef, CheckKind, Folded, Health, Index, UNCHECKED_SINCE_RETURN, has_only_timeouts, limits,
    mark_only_timeouts, mark_slow,
};
use remora_state::{Outcome, Topic};
use remora_telemetry::Metrics;

use super::app_start;
use super::author::{Author, Permission};
use super::catalog_update::{CatalogUpdate, Pending};
use super::check_timers::CheckTimers;
use super::handle::{Answer, Request};
use super::lasting_drain::LastingDrain;
use super::local_state::{Check, Edit, LocalState};
use super::persist::PersistedState;
use super::plan::LocalRequest;
use super::sync_state::{SyncState, UnsentUpdates};
use super::{RegistrationError, alias_check, restart};

const APP_RESTARTED: &str = "Not checked yet since the app was restarted";
/// How often the worker checks whether its copy of the catalog has caught up with its writes.
const CATCH_UP_POLL: Duration = Duration::from_secs(1);
/// The maximum number of requests that are received before the next command, so that a burst shares
/// one.
const MAX_BATCH: usize = 512;

type PendingProposal = BoxFuture<'static, Result<Reply, ProposeError>>;

/// How the cluster has answered an update.
enum Reply {
    Outcome(Outcome),
    /// The leader no longer grants these permissions of the update, so its command was not sent.
    Withdrawn(Vec<Permission>),
}

/// The channels that the worker reads.
pub(super) struct Inputs {
    pub(super) requests: mpsc::Receiver<Request>,
    /// The changed results of probes.
    pub(super) probe_results: mpsc::Receiver<CheckUpdate>,
    /// Notified by the heartbeat task when the leader no longer considers this agent alive, or when
    /// another process has its member id.
    pub(super) presence_lost: Arc<Notify>,
}

/// The task that owns the local state and syncs it to the catalog.
pub(super) struct Worker {
    cluster: Cluster,
    context: TaskContext,
    local: LocalState,
    persisted: PersistedState,
    pub(super) timers: CheckTimers,
    /// Set once the local state includes the registrations of the previous run.
    pub(super) adopted: Arc<SetOnce<()>>,
    runner: Runner,
    drain: LastingDrain,
    /// The requests that are not part of a command yet, in the order of their arrival.
    queue: VecDeque<Pending>,
    /// The number of requests that are sent one by one, because a command with several was
    /// rejected.
    one_by_one: usize,
    unsent: UnsentUpdates,
    sync: SyncState,
    /// True once the catalog has accepted this agent's last command, the withdrawal.
    withdrawn: bool,
    /// A check that was registered by API has or had credentials.
    has_credentials: bool,
    /// The running request for the key that encrypts those credentials.
    key_fetch: Option<BoxFuture<'static, ()>>,
    /// The cluster's root when that key was requested.
    key_root: Option<remora_model::Digest>,
    services: Gauge,
    failures: Counter,
}

impl Worker {
    pub(super) fn new(
        cluster: Cluster,
        context: TaskContext,
        local: LocalState,
        persisted: PersistedState,
        runner: Runner,
        drain: LastingDrain,
        metrics: &Metrics,
    ) -> Worker {
        let services_help = "Instances that this agent runs, those of Remora itself included";
        let mut worker = Worker {
            cluster,
            context,
            local,
            persisted,
            timers: CheckTimers::default(),
            adopted: Arc::default(),
            runner,
            drain,
            queue: VecDeque::new(),
            one_by_one: 0,
            unsent: UnsentUpdates::default(),
            sync: SyncState::new(Instant::now()),
            withdrawn: false,
            has_credentials: false,
            key_fetch: None,
            key_root: None,
            services: metrics.gauge("presence_services", services_help),
            failures: metrics.counter("presence_failures", "Failed catalog updates of this agent"),
        };
        let checks: Vec<Arc<str>> =
            worker.local.checks().map(|check| check.def.id.clone()).collect();
        checks.iter().for_each(|id| worker.update_check(id));
        worker.show_pending(&worker.persisted.previous_pending().pending);
        worker
    }

    /// Runs until the shutdown, or until a withdrawal is in the catalog.
    pub(super) async fn run(mut self, inputs: Inputs) {
        self.serve(inputs).await;
        if !self.withdrawn && self.sync.compared {
            self.local.record_unsent_results(&self.cluster.own_node_snapshot());
        }
        self.persisted.save(&self.local);
    }

    async fn serve(&mut self, mut inputs: Inputs) {
        let shutdown = self.context.shutdown.clone();
        let mut watched = self.topics_to_watch();
        let mut watch = self.cluster.watch(watched.iter().cloned());
        let mut own_tokens = self.cluster.watch_own_tokens();
        let mut in_flight: Option<(CatalogUpdate, PendingProposal)> = None;
        let (mut requests, mut probe_results) = (Vec::new(), Vec::new());
        loop {
            // If several branches are ready, `select!` may pick another one than the shutdown.
            // Without this check, the code below would then build a new command.
            if shutdown.has_begun() {
                return;
            }
            if !self.unsent.checks.is_empty() {
                self.update_aliases();
            }
            if in_flight.is_none() {
                in_flight = self.next_update();
            }
            if in_flight.is_some() {
                self.sync.stalled_since.get_or_insert_with(Instant::now);
            }
            if self.withdrawn {
                return;
            }
            // The last batch of requests changed nothing, so no command was sent, and no outcome
            // will wake the worker for the requests that are still queued.
            if in_flight.is_none() && !self.queue.is_empty() {
                continue;
            }
            let topics = self.topics_to_watch();
            if topics != watched {
                watch = self.cluster.watch(topics.iter().cloned());
                watched = topics;
                // The new topics may have changed since the last comparison.
                self.sync.is_dirty = true;
                self.update_aliases();
            }
            let next_timer = self.next_timer(in_flight.is_some());
            let offline_accept_deadline =
                self.offline_accept_deadline(in_flight.as_ref().map(|it| &it.0));
            tokio::select! {
                () = shutdown.begun() => return,
                Some(result) = OptionFuture::from(in_flight.as_mut().map(|it| &mut it.1)) => {
                    let Some((catalog_update, _)) = in_flight.take() else { continue };
                    self.handle_outcome(catalog_update, result);
                }
                count = inputs.requests.recv_many(&mut requests, MAX_BATCH), if self.has_room() => {
                    if count == 0 {
                        return;
                    }
                    // Probe results that have already arrived are recorded first, because one of
                    // the requests may be the withdrawal, which is the last command.
                    while let Ok(result) = inputs.probe_results.try_recv() {
                        self.handle_probe_result(result);
                    }
                    requests.drain(..).for_each(|request| self.handle_request(request));
                }
                _ = inputs.probe_results.recv_many(&mut probe_results, MAX_BATCH) => {
                    for result in probe_results.drain(..) {
                        self.handle_probe_result(result);
                    }
                }
                () = watch.changed() => {
                    self.sync.is_dirty = true;
                    self.update_aliases();
                }
                Ok(()) = own_tokens.changed() => self.update_aliases(),
                () = inputs.presence_lost.notified() => {
                    self.sync.is_dirty = true;
                    self.sync.must_reregister = true;
                }
                Some(()) = OptionFuture::from(self.key_fetch.as_mut()) => self.handle_key(),
                Some(()) = OptionFuture::from(offline_accept_deadline.map(sleep_until)) => {
                    self.accept_requests_offline(in_flight.as_mut().map(|it| &mut it.0));
                }
                Some(()) = OptionFuture::from(next_timer.map(sleep_until)) => self.tick(Instant::now()),
            }
        }
    }

    /// Returns the parts of the state whose changes concern the worker: its node and its policies,
    /// the nodes that alias checks read, the ACLs if either depends on them, and the members if it needs its node key.
    fn topics_to_watch(&self) -> BTreeSet<Topic> {
        let own = &self.local.folded;
        let others = self.local.aliases().filter_map(|check| alias_check::subject(&check.def, own));
        let nodes = others.chain([own.clone()]).map(Topic::Node);
        let state = self.cluster.own_node_snapshot();
        let by_policy = self.local.node.agent.is_some_and(|id| state.registers_by_policy(id));
        let rights = (by_policy || self.local.aliases().next().is_some()).then_some(Topic::Acl);
        let members = self.has_credentials.then_some(Topic::Members);
        nodes
            .chain(self.local.node.agent.map(Topic::Policies))
            .chain(members)
            .chain(rights)
            .collect()
    }

    /// Updates the alias checks from the current state.
    fn update_aliases(&mut self) {
        let own = &self.local.folded;
        let state =
            LazyCell::new(|| self.timers.latest.overlay(own, self.cluster.own_node_snapshot()));
        let default_caller = LazyCell::new(|| self.cluster.own_token_caller(OwnToken::Default));
        let evaluate = |check: &Check| {
            let (status, output) = alias_check::evaluate(check, own, &default_caller, &state);
            (check.def.id.clone(), status, output)
        };
        let results: Vec<_> = self.local.aliases().map(evaluate).collect();
        for (id, status, output) in results {
            self.record_result(id, status, output, Instant::now());
        }
    }

    /// Records a result of a check, and queues it for the catalog if it must be written now.
    fn record_result(&mut self, id: Arc<str>, status: Health, output: String, now: Instant) {
        let Some(check) = self.local.check_mut(&id) else { return };
        if self.timers.take(check, status, output, now) {
            self.unsent.checks.insert(id);
        }
    }

    fn handle_request(&mut self, request: Request) {
        if self.cluster.registers_offline() {
            self.resume_offline();
        }
        match request {
            Request::Local(request, author, answer) => {
                self.has_credentials |= node_key::has_credentials(&request);
                let state = self.cluster.own_node_snapshot();
                let is_unauthenticated = !matches!(request, LocalRequest::Configure(_))
                    && !state.requires_authentication();
                let author =
                    if is_unauthenticated { Some(Author::Unauthenticated) } else { author };
                // The leader judges every token, because this agent may be cut off without knowing it
                // yet. A cluster without ACLs is spared that round trip while it has a leader.
                let is_unconfirmed = author.is_some()
                    && (state.acl().enabled()
                        || self.cluster.cluster_status().leader.is_none()
                        || !self.sync.compared);
                self.queue.push_back(Pending {
                    request,
                    answer: Some(answer),
                    author,
                    is_unconfirmed,
                });
            }
            Request::Report { check, status, output, answer } => {
                self.report(&check, status, output, answer);
            }
            Request::ResetChecks(answer) => {
                self.reset_checks();
                let _ = answer.send(Ok(()));
            }
            Request::ReleaseInstances(service, answer) => {
                // The next comparison removes the rows, so no outage can lose the request.
                for edit in app_start::release(&self.local, service.as_ref()) {
                    self.edit(edit);
                    self.sync.is_dirty = true;
                }
                let _ = answer.send(Ok(()));
            }
        }
    }

    fn reset_checks(&mut self) {
        for id in restart::checks_to_reset(&self.local, &self.cluster.own_node_snapshot()) {
            let Some(check) = self.local.check_mut(&id) else { continue };
            self.timers.take(check, Health::Critical, APP_RESTARTED.to_owned(), Instant::now());
            // The probe starts again, and so reports its first result even if it is the same.
            self.runner.remove(&id);
            self.update_check(&id);
            self.unsent.checks.insert(id);
        }
    }

    /// Processes an app's report for a TTL check.
    fn report(&mut self, id: &Arc<str>, status: Health, output: String, answer: Answer) {
        let now = Instant::now();
        let Some(check) = self.local.check_mut(id) else {
            let error = match self.sync.compared || self.cluster.registers_offline() {
                true => RegistrationError::UnknownCheck(id.to_string()),
                // The check may be one of the previous run, which is not adopted yet. An app that
                // gets "unknown check" registers again, and would lose the status of its checks.
                false => ProposeError::NotSynced.into(),
            };
            let _ = answer.send(Err(error));
            return;
        };
        let CheckKind::Ttl { ttl } = check.def.kind else {
            let _ = answer.send(Err(RegistrationError::NotTtl(id.to_string())));
            return;
        };
        self.timers.restart_ttl(id, ttl, now);
        if check.status != status {
            log_status_change(id, Some(check.status), status, &output);
        }
        let changed = self.timers.take(check, status, output, now);
        let state = self.cluster.own_node_snapshot();
        let catalog_status = state.check(&self.local.folded, id).map(|row| row.status);
        // An unchanged status is written again only if the catalog is known to have another one. A
        // state that lacks this agent's last write is no evidence of that.
        let is_missing = catalog_status != Some(status) && self.cluster.has_own_writes(&state);
        if changed || is_missing && !self.local.pending.has_result(id) {
            self.unsent.checks.insert(id.clone());
            self.unsent.reports.push(answer);
        } else {
            let _ = answer.send(Ok(()));
        }
    }

    /// Processes a new status or output of a probe.
    fn handle_probe_result(&mut self, result: CheckUpdate) {
        let check = self.local.check(&result.check).filter(|_| self.runner.is_current(&result));
        let Some(check) = check else { return };
        // If the check is critical only because of timeouts, its output gets a mark, by which
        // proxies tell a slow instance from a failed one. A target that has failed the check
        // explicitly does not get the mark by timing out later: a database replica that fails the
        // check for the primary is still a replica. The worker decides this because it has the
        // check's previous status. A probe that was restarted does not know of earlier failures.
        let was_usable = check.status != Health::Critical
            || has_only_timeouts(&check.output)
            || check.output == UNCHECKED_SINCE_RETURN;
        let only_timeouts = result.only_timeouts && result.status == Health::Critical && was_usable;
        let is_slow = result.is_slow && result.status != Health::Critical;
        let output = mark_only_timeouts(mark_slow(result.output, is_slow), only_timeouts);
        self.record_result(result.check, result.status, output, Instant::now());
    }

    /// Returns whether the queue has room. If not, further requests wait in the channel.
    fn has_room(&self) -> bool {
        self.queue.len() + self.unsent.reports.len() < limits::REGISTRATION_QUEUE
    }

    /// Returns when the next timer expires.
    fn next_timer(&self, is_in_flight: bool) -> Option<Instant> {
        let sync = &self.sync;
        let next_comparison =
            (sync.is_dirty && !is_in_flight).then(|| sync.compare_after.max(sync.retry_after));
        let next_report =
            (!self.unsent.checks.is_empty() && !is_in_flight).then_some(sync.retry_after);
        let next_rows = self.pending_due_at().filter(|_| !is_in_flight);
        let (next_write, next_warning) = (self.persisted.due(), self.drain.due());
        [self.timers.next(), next_comparison, next_report, next_rows, next_write, next_warning]
            .into_iter()
            .flatten()
            .min()
    }

    /// Handles the timers that are due: the write to disk, expired TTLs, delayed outputs, and
    /// instances that have been critical for too long.
    fn tick(&mut self, now: Instant) {
        if self.persisted.due().is_some_and(|due| due <= now) {
            self.persisted.save(&self.local);
        }
        self.drain.tick(now);
        let due = self.timers.take_due(now);
        for id in due.expired {
            let Some(check) = self.local.check(&id) else { continue };
            let output = expired(&self.timers.newest(check));
            if check.status != Health::Critical {
                log_status_change(&id, Some(check.status), Health::Critical, &output);
            }
            self.record_result(id, Health::Critical, output, now);
            self.unsent.has_expiries = true;
        }
        for (id, output) in due.released_outputs {
            let Some(status) = self.local.check(&id).map(|check| check.status) else { continue };
            self.record_result(id, status, output, now);
        }
        for id in due.to_deregister {
            let Some(check) = self.local.check(&id) else { continue };
            if !self.sync.compared {
                // A check of the previous run starts as critical until the first comparison reads
                // its real status from the catalog. That is no reason to deregister its instance.
                self.timers.retry_deregistration(check, now + CATCH_UP_POLL);
            } else if let Some(service) = check.def.service_id.clone() {
                tracing::info!(%service, check = %id, "deregistering the instance: critical for too long");
                self.queue.push_back(Pending::own(LocalRequest::Deregister(service)));
            }
        }
    }

    /// Records the create index of the node's row, at a time when the catalog has everything that
    /// apps registered. Another index later shows that the node was removed with all its rows.
    fn set_node_create(&mut self, node_create: Option<Index>) {
        if self.local.node_create != node_create {
            self.local.node_create = node_create;
            self.persisted.touch();
        }
    }

    fn edit(&mut self, edit: Edit) {
        self.persisted.note(&edit);
        for id in self.local.edit(edit) {
            self.update_check(&id);
        }
        let services = i64::try_from(self.local.service_count()).unwrap_or(i64::MAX);
        self.services.set(services);
    }

    /// Updates the probe and the timers of a check that was added, changed or removed.
    fn update_check(&mut self, id: &Arc<str>) {
        if &**id == CheckDef::DRAINED {
            self.drain.update(self.local.check(id).is_some(), Instant::now());
        }
        match self.local.check(id) {
            Some(check) => {
                self.timers.watch(check, Instant::now());
                let service = check.def.service_id.as_ref().and_then(|id| self.local.service(id));
                let service = service.map(|it| Folded::new(&it.def.name));
                self.runner.put(&check.def, service, check.is_configured);
            }
            None => {
                self.timers.forget(id);
                self.runner.remove(id);
                self.unsent.checks.remove(id);
            }
        }
    }
}
