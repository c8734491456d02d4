//! The loop of one template or prefix: wait for a change, render, report.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use remora_cluster::{Cluster, Consistency};
use remora_lifecycle::{Backoff, Gate, Level, ReadinessGates, Shutdown, StatusBoard};
use remora_model::{Folded, limits};
use remora_registration::{app_instances, have_probes_run};
use remora_replica::{Watch, WatchMark};
use remora_state::{State, Topic};

use super::config::{Argv, Attributes, Wait};
use super::debounce::Debounce;
use super::error::WriteError;
use super::freshness::{Freshness, Run};
use super::host::{Destinations, ReadFiles};
use super::last_access::LastAccess;
use super::message::Message;
use super::metrics::FileMetric;
use super::progress::{Obstacle, OpenUpdate, Outdated, Progress};
use super::readiness::Readiness;
use super::reload::{PendingWrite, ReloadHandle, Rollback};
use super::reload_action::Occasion;
use super::renders::Render;
use super::tried_commands::Untried;
use super::{command, writers};

const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Polling interval while the agent waits for its first sync or its own instances.
const SYNC_POLL: Duration = Duration::from_millis(50);
/// Without a leader, a server writes its files from its own state after this time.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval at which to check whether an operator has removed a file that the shrink guard holds.
const HELD_POLL: Duration = Duration::from_secs(5);
/// Maximum wait at the start for this agent's own instances to be back in the catalog.
const OWN_INSTANCES_TIMEOUT: Duration = Duration::from_secs(10);

/// A job that keeps files up to date.
pub(super) trait FileJob: Send + 'static {
    /// Brings the files up to `state`. Returns `None` if `stop` began first, and no file has
    /// changed.
    fn act(
        &mut self,
        state: &Arc<State>,
        stop: &Shutdown,
    ) -> impl Future<Output = Option<RunReport>> + Send;

    /// Brings back the text of the last successful reload. Returns false if there is none.
    fn restore(&mut self) -> impl Future<Output = Result<bool, WriteError>> + Send {
        std::future::ready(Ok(false))
    }

    /// Returns the files that this job keeps up to date, and their configured attributes.
    fn destinations(&self) -> (Vec<PathBuf>, Attributes);

    /// Returns whether a run that waits or fails still writes some of the destinations.
    fn writes_partially(&self) -> bool {
        false
    }

    /// Returns true if a file exists already. It may contain this agent's own instances.
    fn may_name_instances(&self) -> bool;
}

/// The result of one run.
pub(super) struct RunReport {
    /// The dependencies of the result. Another run is needed only after one of them has changed.
    pub(super) topics: BTreeSet<Topic>,
    /// Files that the result depends on.
    pub(super) files: ReadFiles,
    pub(super) result: RunResult,
    /// Number of files that were changed on disk.
    pub(super) written: u64,
    /// The digest of the text that the file has now, if that is known.
    pub(super) digest: Option<u64>,
}

impl RunReport {
    fn to_run(&self, state: &State, mark: Option<WatchMark>) -> Run {
        let outdated = match &self.result {
            // The app may run with these files, but the write that they lack is not live.
            RunResult::Incomplete(reason) => {
                Some(Outdated { reason: reason.clone(), obstacle: Obstacle::Failure })
            }
            result => result.outdated(),
        };
        Run {
            position: state.position(),
            reads_keys: self.topics.iter().any(|it| matches!(it, Topic::Key(_) | Topic::Prefix(_))),
            mark,
            files: self.files.clone(),
            outdated,
        }
    }
}

/// The state of a job's files after a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RunResult {
    /// The files are up to date.
    Done,
    /// The files are up to date, but there is a warning for the operator.
    Warned(Message),
    /// All that can be written is, but the files lack something. Only a change can repair that.
    Incomplete(Message),
    /// No file was changed, because a key or an instance is missing.
    Waiting(Message),
    /// The old file is still in place, although there is a new text. It is written at `until`.
    Held { why: Message, until: Instant },
    /// The old files are still in place. The run is retried, whether the state changes or not.
    Failed(Message),
}

impl RunResult {
    /// Marks the result of a template that has read files, which may be those of other templates.
    fn quoting_files(self) -> RunResult {
        match self {
            RunResult::Warned(message) => RunResult::Warned(message.quoting_files()),
            RunResult::Incomplete(message) => RunResult::Incomplete(message.quoting_files()),
            RunResult::Waiting(message) => RunResult::Waiting(message.quoting_files()),
            RunResult::Failed(message) => RunResult::Failed(message.quoting_files()),
            RunResult::Done | RunResult::Held { .. } => self,
        }
    }

    fn outdated(&self) -> Option<Outdated> {
        let (reason, obstacle) = match self {
            RunResult::Done | RunResult::Warned(_) | RunResult::Incomplete(_) => return None,
            RunResult::Waiting(reason) => (reason, Obstacle::Missing),
            RunResult::Failed(reason) => (reason, Obstacle::Failure),
            RunResult::Held { why, .. } => (why, Obstacle::Guard),
        };
        Some(Outdated { reason: reason.clone(), obstacle })
    }
}

/// Runs a job until it is stopped.
pub(super) struct Runner {
    /// Subject on the status board: `files/` and the path.
    pub(super) subject: String,
    pub(super) file: String,
    pub(super) wait: Wait,
    pub(super) cluster: Cluster,
    pub(super) status_board: StatusBoard,
    pub(super) readiness_gates: ReadinessGates,
    pub(super) metrics: FileMetric,
    /// Held until the job has succeeded once.
    pub(super) unwritten: Option<Arc<Readiness>>,
    pub(super) reload_handle: Option<ReloadHandle>,
    pub(super) new_check: Option<(Argv, Untried)>,
    pub(super) progress: watch::Sender<Progress>,
    pub(super) update: Option<OpenUpdate>,
    pub(super) render: Arc<Render>,
    pub(super) freshness: Freshness,
    pub(super) stop: Shutdown,
    /// Empty while no file is up to date.
    pub(super) destinations: Destinations,
    pub(super) last_access: LastAccess,
}

impl Runner {
    /// Returns `None` once `stop` has begun.
    pub(super) async fn run(mut self, mut job: impl FileJob) -> Option<()> {
        let stop = self.stop.clone();
        self.status_board.set(&self.subject, Level::Warning, "waiting for the first sync");
        stop.or(self.synced()).await?;
        // The last shutdown has deregistered this agent's instances. But the app kept running, and
        // the existing files still contain them.
        if job.may_name_instances() {
            let returned = tokio::time::timeout(OWN_INSTANCES_TIMEOUT, self.returned());
            let _ = stop.or(returned).await?;
        }
        let mut last = None;
        let mut debounce = Debounce::new(self.wait);
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let mut topics = BTreeSet::new();
        let mut watch = self.cluster.watch([]);
        // The reload for a change before the restart may still be pending.
        let mut overdue =
            self.reload_handle.as_ref().is_some_and(|reload| reload.pending.is_marked());
        let mut pending_write = self.reload_handle.as_ref().map(ReloadHandle::begin_write);
        let mut occasion = Occasion::FirstText;
        loop {
            let mark = watch.mark();
            let state = stop.or(self.state(&topics)).await?;
            let begun = Instant::now();
            let mut report = job.act(&state, &stop).await?;
            if self.new_check.is_some() && report.result.outdated().is_none() {
                stop.or(self.try_new_check(job.destinations().0, &mut report)).await;
            }
            if !report.files.is_empty() {
                report.result = report.result.quoting_files();
            }
            self.metrics.durations.observe(begun.elapsed().as_secs_f64());
            self.destinations = Destinations::default();
            if report.result.outdated().is_none() || job.writes_partially() {
                self.record_destinations(job.destinations()).await;
            }
            self.render.done(&report.topics, &state, report.result.outdated().is_some());
            if report.written > 0 {
                self.render.record_write();
            }
            let needs_reload = self.reload_handle.is_some() && (report.written > 0 || overdue);
            let mark = (report.topics == topics).then_some(mark);
            self.freshness.record_run(report.to_run(&state, mark), needs_reload);
            if let Some(reload_handle) = self.reload_handle.as_mut().filter(|_| needs_reload) {
                reload_handle.request(occasion);
                overdue = false;
            }
            if report.result.outdated().is_none() {
                occasion = Occasion::Change;
            }
            // After the request, so that an agent that is ready has all its reloads pending.
            self.report(&mut last, &report);
            drop(pending_write.take());
            self.update = None;
            debounce.acted(Instant::now());
            if report.topics != topics {
                topics.clone_from(&report.topics);
                watch = self.cluster.watch(topics.iter().cloned());
                let mark = watch.mark();
                // A change before the new watch began did not wake it.
                if !Arc::ptr_eq(&state, &self.cluster.template_snapshot()) {
                    continue;
                }
                self.freshness.record_mark(mark);
            }
            // The wait may be long, and must not keep old keys in memory.
            drop(state);
            let retry = match report.result {
                RunResult::Failed(_) => Some(Instant::now() + backoff.next_delay()),
                // The operator may remove the old file at any time.
                RunResult::Held { until, .. } => Some(until.min(Instant::now() + HELD_POLL)),
                _ => {
                    backoff.reset();
                    None
                }
            };
            let watch = &mut watch;
            // Wait until the next run is due, and handle the reload's rollback requests meanwhile.
            let idle = async {
                while let Some(rollback) =
                    self.next(watch, &report, &mut debounce, retry, &mut pending_write).await
                {
                    self.roll_back(&mut job, rollback).await;
                }
            };
            stop.or(idle).await?;
        }
    }

    /// Runs a new check on one of the files, unless it has just accepted new text.
    async fn try_new_check(&mut self, files: Vec<PathBuf>, report: &mut RunReport) {
        let Some(((check, untried), file)) = self.new_check.as_ref().zip(files.first()) else {
            return;
        };
        if report.written == 0
            && let Err(error) = command::run(check, Some(file), limits::CHECK_TIMEOUT).await
        {
            report.result = RunResult::Failed(
                error.message().map(|why| format!("the new check refused the file: {why}")),
            );
            return;
        }
        untried.record();
        self.new_check = None;
    }

    async fn record_destinations(&mut self, (paths, attributes): (Vec<PathBuf>, Attributes)) {
        let last_access = self.last_access.clone();
        let destinations = writers::run(|| Destinations::of(paths, attributes, last_access));
        self.destinations = destinations.await.unwrap_or_default();
    }

    /// Returns the newest state. Waits while the agent takes its own instances out of service. The
    /// gates are checked after the state was read: a state that is read later may lack them.
    async fn state(&self, topics: &BTreeSet<Topic>) -> Arc<State> {
        let gates = &self.readiness_gates;
        loop {
            let state = self.cluster.template_snapshot();
            let gate = if gates.is_open(Gate::Withdrawing) {
                Gate::Withdrawing
            } else if gates.is_open(Gate::Restarting) && self.reads_own_service(topics, &state) {
                Gate::Restarting
            } else {
                return state;
            };
            drop(state);
            gates.wait_closed(gate).await;
        }
    }

    fn reads_own_service(&self, topics: &BTreeSet<Topic>, state: &State) -> bool {
        let own = app_instances(state, &self.cluster.name().folded());
        own.iter().any(|it| topics.contains(&Topic::Service(Folded::new(&it.instance.def.name))))
    }

    /// Returns `None` when the next run is due, or a rollback that has to come first. Sets
    /// `pending_write` at the first change.
    async fn next(
        &mut self,
        watch: &mut Watch,
        report: &RunReport,
        debounce: &mut Debounce,
        retry: Option<Instant>,
        pending_write: &mut Option<PendingWrite>,
    ) -> Option<Rollback> {
        // A changed file differs from what was read until the next run.
        let mut file_changed = false;
        let mut is_reported = false;
        // The last run may have left an edited file as it was, so a reload must run the job again.
        let is_outdated = report.result.outdated().is_some();
        loop {
            let due = [debounce.due(), retry].into_iter().flatten().min();
            // The timer has a resolution of milliseconds, and a run that is due must not wait for
            // its next tick.
            if due.is_some_and(|due| due <= Instant::now()) {
                return None;
            }
            let mut is_wanted = false;
            let rollback_request = async { self.reload_handle.as_mut()?.rollback().await };
            tokio::select! {
                () = watch.changed() => {}
                () = report.files.changed(), if !file_changed => file_changed = true,
                path = self.destinations.changed(), if !is_reported => {
                    self.report_edit(path);
                    is_reported = true;
                    continue;
                }
                () = self.render.repair.notified() => {
                    if !is_reported && !is_outdated && self.destinations.are_intact() {
                        continue;
                    }
                    is_wanted = true;
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => return None,
                () = self.render.wanted.notified() => is_wanted = true,
                Some(rollback) = rollback_request => return Some(rollback),
            }
            debounce.changed(Instant::now());
            self.update.get_or_insert_with(|| OpenUpdate::begin(&self.progress));
            if let Some(reload) = &self.reload_handle {
                pending_write.get_or_insert_with(|| reload.begin_write());
            }
            if is_wanted {
                return None;
            }
        }
    }

    /// Reports that another program has changed one of the files.
    fn report_edit(&self, path: &Path) {
        const EDITED: &str = "was edited or deleted: `remora reload` restores it";
        // The config specifies only the directory of the other files.
        let text = format!("{} {EDITED}", path.display());
        let edit = if path == Path::new(&self.file) {
            Message::public(text)
        } else {
            Message::public(format!("a file {EDITED}")).with_detail(text).quoting_files()
        };
        tracing::warn!(subject = self.subject, "{edit}");
        // From the last run, or from a rollback after it.
        let outdated = self.progress.borrow().outdated.get(&self.file).cloned();
        let Some(Outdated { reason, obstacle }) = outdated else {
            self.set_status(Level::Warning, &edit);
            return self.freshness.record_loss(edit);
        };
        let level = if obstacle == Obstacle::Failure { Level::Failed } else { Level::Warning };
        let both = reason.and(&edit);
        self.set_status(level, &both);
        self.freshness.record_loss(both);
    }

    fn set_status(&self, level: Level, message: &Message) {
        let detail = self.render.detail_of(message);
        self.status_board.set_with_detail(&self.subject, level, message.to_string(), detail);
    }

    /// Brings the old text back. The next change tries a new one.
    async fn roll_back(&mut self, job: &mut impl FileJob, rollback: Rollback) {
        let Rollback { error, done, .. } = rollback;
        let restored = job.restore().await;
        let text = match &restored {
            Ok(false) => None,
            Ok(true) => Some(error.map(|why| {
                format!(
                    "the reload with the new text failed, so the old text is back until the next \
                     change: {why}"
                )
            })),
            Err(failure) => Some(Message::public(format!(
                "the reload failed, and the old text is not back: {failure}"
            ))),
        };
        if let Some(text) = text {
            tracing::warn!(subject = self.subject, "{text}");
            self.set_status(Level::Failed, &text);
            self.freshness.record_loss(text.clone());
            let outdated = Outdated { reason: text, obstacle: Obstacle::Failure };
            self.progress.send_modify(|it| _ = it.outdated.insert(self.file.clone(), outdated));
        }
        let is_back = restored.unwrap_or(false);
        if is_back {
            self.record_destinations(job.destinations()).await;
            self.metrics.writes.inc();
            self.progress.send_modify(|progress| {
                progress.writes += 1;
                progress.digest ^= self.render.set_digest(rand::random());
            });
        }
        // The reload's task may have ended.
        let _ = done.send(is_back);
    }

    /// Waits for the first sync. A state that was never received must not be taken for an empty
    /// one.
    async fn synced(&self) {
        while self.cluster.read(Consistency::Local).await.is_err() {
            tokio::time::sleep(SYNC_POLL).await;
        }
        // After a crash, a server's state can be older than its files until there is a leader.
        if self.cluster.cluster_status().raft.is_some() {
            let current = self.cluster.read(Consistency::Linearizable);
            let _ = tokio::time::timeout(LEADER_TIMEOUT, current).await;
        }
    }

    async fn returned(&self) {
        self.readiness_gates.wait(Gate::Registered).await;
        let node = Folded::new(self.cluster.name().as_str());
        while !have_probes_run(&node, &self.cluster.snapshot()) {
            tokio::time::sleep(SYNC_POLL).await;
        }
    }

    /// Updates metrics and status board. `last` is the last reported result, so that nothing is
    /// logged twice.
    fn report(&mut self, last: &mut Option<RunResult>, report: &RunReport) {
        self.metrics.renders.inc();
        self.metrics.writes.inc_by(report.written);
        self.progress.send_modify(|progress| {
            progress.writes += report.written;
            if report.written > 0 {
                self.render.number_write(progress.writes);
            }
            let digest = report.digest.or_else(|| (report.written > 0).then(rand::random));
            progress.digest ^= digest.map_or(0, |digest| self.render.set_digest(digest));
            match report.result.outdated() {
                Some(outdated) => progress.outdated.insert(self.file.clone(), outdated),
                None => progress.outdated.remove(&self.file),
            };
        });
        let waits = matches!(report.result, RunResult::Waiting(_) | RunResult::Held { .. });
        self.metrics.waiting.set(i64::from(waits));
        let up_to_date = Message::public("up to date");
        let (level, text) = match &report.result {
            RunResult::Done => (Level::Ok, &up_to_date),
            RunResult::Warned(text)
            | RunResult::Incomplete(text)
            | RunResult::Waiting(text)
            | RunResult::Held { why: text, .. } => (Level::Warning, text),
            RunResult::Failed(text) => (Level::Failed, text),
        };
        self.set_status(level, text);
        if last.as_ref() != Some(&report.result) {
            match level {
                Level::Ok => tracing::debug!(subject = self.subject, "{text}"),
                Level::Warning | Level::Failed => {
                    tracing::warn!(subject = self.subject, "{text}");
                }
            }
            *last = Some(report.result.clone());
        }
        match report.result {
            RunResult::Done | RunResult::Warned(_) | RunResult::Incomplete(_) => {
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                self.metrics.rendered_at.set(i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
                drop(self.unwritten.take());
            }
            RunResult::Failed(_) => {
                self.metrics.failures.inc();
            }
            // The old file is there, so the app may start with it.
            RunResult::Held { .. } => drop(self.unwritten.take()),
            RunResult::Waiting(_) => {}
        }
    }
}
