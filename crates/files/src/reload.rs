//! Runs reloads: once for files that change together, within their rate limits, and with retries.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use remora_cluster::Cluster;
use remora_lifecycle::{Backoff, Level, StatusBoard, Subject, TaskContext, rng, run_blocking};

use super::config::{ReloadAction, ReloadSpec};
use super::error::CommandError;
use super::freshness::Freshness;
use super::message::Message;
use super::metrics::FileMetrics;
use super::pending_reload::PendingReload;
use super::progress::{Obstacle, Outdated, Progress};
use super::reload_action::{self, Occasion, PidFileHistory};
use super::reload_schedule::ReloadSchedule;
use super::reload_slots::{self, Slot, SlotError, Wait};

/// Delay of a reload that several files share, so that files which change together need one run.
/// The delay repeats while any of these files is about to be written.
const SETTLE: Duration = Duration::from_millis(100);
const SETTLE_MAX: Duration = Duration::from_secs(5);
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// The reloads in use. Files with equal settings share one entry.
pub(super) struct Reloads {
    by_spec: BTreeMap<ReloadSpec, Arc<Reload>>,
    destinations: BTreeMap<PendingReload, Arc<Destination>>,
    cluster: Cluster,
    context: TaskContext,
    file_metrics: FileMetrics,
    progress: watch::Sender<Progress>,
}

/// Changed files that wait for a run.
type ChangedFiles = BTreeMap<PendingReload, ChangedFile>;

/// What all configurations of one file share. After a change of the config, the reload of the
/// previous one may still run.
#[derive(Default)]
struct Destination {
    /// Held during a run. If two overlapped, the app could end up with the older text.
    running: tokio::sync::Mutex<()>,
    /// Rises with each request and each new configuration.
    generation: AtomicU64,
}

impl Destination {
    fn next_generation(&self) -> u64 {
        self.generation.fetch_add(1, Ordering::Relaxed) + 1
    }
}

#[derive(Clone)]
struct ChangedFile {
    destination: Arc<Destination>,
    /// That of the destination at the time of the request.
    generation: u64,
    occasion: Occasion,
    rollback: mpsc::Sender<Rollback>,
    freshness: Freshness,
}

/// A reload, and the files that need it to run.
pub(super) struct Reload {
    spec: ReloadSpec,
    title: String,
    pid_file: PidFileHistory,
    /// Number of files that have seen a change and were not written yet.
    unwritten: AtomicUsize,
    changed: Mutex<ChangedFiles>,
    demand: watch::Sender<Demand>,
    progress: watch::Sender<Progress>,
}

#[derive(Debug, Clone, Copy)]
struct Demand {
    /// Number of files that use this reload. The task ends with the last one.
    files: usize,
    /// Number of requests from these files.
    requests: u64,
}

/// A request to a file's task to restore the old text, because the reload has failed.
pub(super) struct Rollback {
    /// The last request that the failed run has covered.
    handled: u64,
    pub(super) error: Message,
    /// Receives whether the old text is back.
    pub(super) done: oneshot::Sender<bool>,
}

impl Reloads {
    pub(super) fn new(
        cluster: Cluster,
        context: TaskContext,
        file_metrics: FileMetrics,
        progress: watch::Sender<Progress>,
    ) -> Reloads {
        let (by_spec, destinations) = Default::default();
        Reloads { by_spec, destinations, cluster, context, file_metrics, progress }
    }

    /// Returns the reload handle of a file.
    pub(super) fn handle(
        &mut self,
        path: &Path,
        spec: &ReloadSpec,
        pending: PendingReload,
        freshness: Freshness,
    ) -> ReloadHandle {
        self.by_spec.retain(|_, reload| reload.demand.borrow().files > 0);
        self.destinations.retain(|_, destination| Arc::strong_count(destination) > 1);
        let known = self.by_spec.get(spec).filter(|reload| reload.add_file());
        let reload = known.cloned().unwrap_or_else(|| self.start(path, spec));
        let (rollback, rollbacks) = mpsc::channel(1);
        let destination = self.destinations.entry(pending.without_rollback()).or_default().clone();
        let generation = destination.next_generation();
        let file = ChangedFile {
            destination,
            generation,
            occasion: Occasion::FirstText,
            rollback,
            freshness,
        };
        ReloadHandle { reload, pending, last_request: 0, file, rollbacks }
    }

    /// A shared command keeps its title when the file in it changes to another command of the same
    /// program. The two must not overwrite each other's status.
    fn unused_title(&self, path: &Path, spec: &ReloadSpec) -> String {
        let mut title = spec.title(path);
        while spec.name.is_none() && self.by_spec.values().any(|reload| reload.title == title) {
            title += " (new)";
        }
        title
    }

    fn start(&mut self, path: &Path, spec: &ReloadSpec) -> Arc<Reload> {
        let reload = Arc::new(Reload {
            spec: spec.clone(),
            title: self.unused_title(path, spec),
            pid_file: PidFileHistory::begin(&spec.action),
            unwritten: AtomicUsize::new(0),
            changed: Mutex::default(),
            demand: watch::Sender::new(Demand { files: 1, requests: 0 }),
            progress: self.progress.clone(),
        });
        self.by_spec.insert(spec.clone(), reload.clone());
        let task = ReloadTask {
            subject: Subject::Reload(&reload.title).to_string(),
            schedule: ReloadSchedule::new(spec.min_interval, spec.splay),
            reload: reload.clone(),
            cluster: self.cluster.clone(),
            status_board: self.context.status_board.clone(),
            file_metrics: self.file_metrics.clone(),
            finished: 0,
        };
        self.context.tasks.spawn("files-reload", task.run());
        reload
    }
}

/// The reload of one file, and the mark that it is pending.
pub(super) struct ReloadHandle {
    reload: Arc<Reload>,
    pub(super) pending: PendingReload,
    last_request: u64,
    file: ChangedFile,
    rollbacks: mpsc::Receiver<Rollback>,
}

impl ReloadHandle {
    /// Requests a reload after the file has changed. The mark is removed once the reload has
    /// succeeded.
    pub(super) fn request(&mut self, occasion: Occasion) {
        self.file.occasion = occasion;
        self.file.generation = self.file.destination.next_generation();
        self.reload.changed.lock().insert(self.pending.clone(), self.file.clone());
        self.last_request = self.reload.request();
    }

    /// Marks the file as about to be written, until the return value is dropped.
    pub(super) fn begin_write(&self) -> PendingWrite {
        self.reload.unwritten.fetch_add(1, Ordering::Relaxed);
        PendingWrite(self.reload.clone())
    }

    /// Waits for a rollback request. A file that was written again after the failed run gets
    /// another run instead.
    pub(super) async fn rollback(&mut self) -> Option<Rollback> {
        loop {
            let rollback = self.rollbacks.recv().await?;
            if self.last_request <= rollback.handled {
                return Some(rollback);
            }
        }
    }
}

impl Drop for ReloadHandle {
    fn drop(&mut self) {
        self.reload.demand.send_modify(|demand| demand.files -= 1);
    }
}

impl Reload {
    /// Requests a run, and returns the number of the request.
    fn request(&self) -> u64 {
        self.progress.send_modify(|progress| progress.requested_reloads += 1);
        let mut number = 0;
        self.demand.send_modify(|demand| {
            demand.requests += 1;
            number = demand.requests;
        });
        number
    }

    /// Adds a file. Returns false if the last file is gone and the task ends.
    fn add_file(&self) -> bool {
        self.demand.send_if_modified(|demand| {
            let runs = demand.files > 0;
            demand.files += usize::from(runs);
            runs
        })
    }

    async fn settled(&self) {
        let shared = || self.demand.borrow().files > 1;
        if !shared() {
            return;
        }
        let latest = Instant::now() + SETTLE_MAX;
        tokio::time::sleep(SETTLE).await;
        while self.unwritten.load(Ordering::Relaxed) > 0 && shared() && Instant::now() < latest {
            tokio::time::sleep(SETTLE).await;
        }
    }
}

/// Runs one reload whenever its files request it.
struct ReloadTask {
    reload: Arc<Reload>,
    /// Subject on the status board.
    subject: String,
    schedule: ReloadSchedule,
    cluster: Cluster,
    status_board: StatusBoard,
    file_metrics: FileMetrics,
    /// The last request that a finished run has covered.
    finished: u64,
}

impl ReloadTask {
    async fn run(mut self) {
        self.run_on_request().await;
        self.status_board.clear(&self.subject);
        let requests = self.reload.demand.borrow().requests;
        self.record_failure(None);
        self.finish(requests);
    }

    /// Records whether the reload fails. It may make what an app reads, so its recovery counts as a
    /// change.
    fn record_failure(&self, error: Option<&CommandError>) {
        let name = format!("the reload {}", self.reload.title);
        self.reload.progress.send_modify(|progress| match error {
            Some(error) => {
                let outdated = Outdated { reason: error.message(), obstacle: Obstacle::Failure };
                progress.outdated.insert(name, outdated);
            }
            None if progress.outdated.remove(&name).is_some() => {
                progress.writes += 1;
                progress.digest ^= rand::random::<u64>();
            }
            None => {}
        });
    }

    /// Records that the requests up to `handled` are no longer pending.
    fn finish(&mut self, handled: u64) {
        let count = handled - std::mem::replace(&mut self.finished, handled);
        self.reload.progress.send_modify(|progress| progress.finished_reloads += count);
    }

    /// Runs until the last file is gone. A change that was written before that is still reloaded,
    /// as no other task would do so before the next start.
    async fn run_on_request(&mut self) {
        let mut demand = self.reload.demand.subscribe();
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let mut handled = 0;
        loop {
            let is_due = |demand: &Demand| demand.requests > handled || demand.files == 0;
            // The sender lives as long as `self`.
            let Ok(Demand { requests, .. }) = demand.wait_for(is_due).await.map(|now| *now) else {
                return;
            };
            if requests == handled {
                return;
            }
            let Some(slot) = self.turn(&mut demand).await else { return };
            handled = demand.borrow_and_update().requests;
            // Taken before the action runs: a change during the run requests another one.
            let changed = std::mem::take(&mut *self.reload.changed.lock());
            changed.values().for_each(|file| file.freshness.begin_reload());
            self.schedule.began(Instant::now());
            let ended = match slot {
                Ok(Some(slot)) => slot.during(self.attempt(&changed, handled)).await,
                Ok(None) => self.attempt(&changed, handled).await,
                Err(denial) => Err(self.count_failure(CommandError::NoSlot(denial.to_string()))),
            };
            self.record_failure(ended.as_ref().err());
            // Whoever waits for the run must find its failure on the status board.
            let error = ended.as_ref().err().map(CommandError::message);
            let failure = error.map(|error| error.map(|why| format!("reload failed: {why}")));
            changed.values().for_each(|file| file.freshness.end_reload(failure.clone()));
            // The app may only be late, as when the host boots.
            let is_missing = matches!(ended, Err(CommandError::NoPidFile { .. }));
            if let Some(message) = failure {
                let detail = message.detail(&[]);
                self.status_board.set_with_detail(
                    &self.subject,
                    if is_missing { Level::Warning } else { Level::Failed },
                    message.to_string(),
                    detail,
                );
            }
            self.finish(handled);
            let Err(error) = ended else {
                backoff.reset();
                settle(changed).await;
                continue;
            };
            let delay = backoff.next_delay();
            tracing::warn!(error = %error.message(), retry_in = ?delay, "reload failed");
            for (pending, mut file) in changed {
                if is_missing {
                    file.occasion = Occasion::AppWasMissing;
                }
                // A request since the run began may be of a newer configuration of the file.
                self.reload.changed.lock().entry(pending).or_insert(file);
            }
            // A further change must find out at once that the app is still missing. Otherwise the
            // retry would signal an app that has just started.
            let ends_delay = |it: &Demand| it.files == 0 || is_missing && it.requests > handled;
            let _ = timeout(delay, demand.wait_for(ends_delay)).await;
            if demand.borrow().files == 0 {
                // The marks stay, so the next start runs the reload.
                return;
            }
            self.reload.request();
        }
    }

    fn report(&self, level: Level, text: impl Into<String>) {
        self.status_board.set(&self.subject, level, text);
    }

    /// Waits until the reload may run, and returns its slot if it needs one. After the last file is
    /// gone, the interval does not count any more. Returns `None` if the files are gone before
    /// there is a slot: the marks stay, so the next start runs the reload.
    async fn turn(
        &self,
        demand: &mut watch::Receiver<Demand>,
    ) -> Option<Result<Option<Slot>, SlotError>> {
        let due = self.schedule.due(Instant::now(), rng::random_range(0.0..=1.0));
        if due > Instant::now() {
            self.report(Level::Ok, "a change waits for the next reload");
            let _ = timeout_at(due, demand.wait_for(|demand| demand.files == 0)).await;
        }
        self.reload.settled().await;
        let Some(slots) = &self.reload.spec.slots else { return Some(Ok(None)) };
        let waiting = |wait| {
            let (level, reason) = match wait {
                Wait::Behind(ahead) => (Level::Ok, format!("{ahead} agents are ahead")),
                Wait::OverdueQueue => (Level::Warning, "its queue has not arrived yet".to_owned()),
            };
            self.report(level, format!("waiting for a slot of {:?}: {reason}", slots.lock));
        };
        tokio::select! {
            slot = reload_slots::acquire(&self.cluster, slots, waiting) => Some(slot),
            // The place in the queue ends with its lease.
            _ = demand.wait_for(|demand| demand.files == 0) => None,
        }
    }

    /// Runs the action. If it fails and the old files can be brought back, it runs again for them.
    async fn attempt(&self, changed: &ChangedFiles, handled: u64) -> Result<(), CommandError> {
        let spec = &self.reload.spec;
        // All tasks lock in the order of the paths, so they cannot deadlock.
        let mut locks = Vec::new();
        for file in changed.values() {
            locks.push(file.destination.running.lock().await);
        }
        let occasion = changed.values().map(|file| file.occasion).max();
        let occasion = occasion.unwrap_or(Occasion::FirstText);
        let mut ended = self.act(occasion).await;
        if let Err(error) = &ended
            && spec.rollback
            // No app has rejected the new text.
            && !matches!(error, CommandError::NoPidFile { .. })
            && roll_back(changed, handled, &error.message()).await
        {
            tracing::warn!(%error, "reload failed: the old files are back");
            ended = self.act(occasion).await;
        }
        let output = ended?;
        let text = match &spec.action {
            ReloadAction::Command(_) => "the last reload succeeded".to_owned(),
            ReloadAction::Signal { .. } => output,
        };
        tracing::info!(reload = self.reload.title.as_str(), result = text, "reloaded");
        self.report(Level::Ok, text);
        Ok(())
    }

    async fn act(&self, occasion: Occasion) -> Result<String, CommandError> {
        let ended = reload_action::run(&self.reload.spec, &self.reload.pid_file, occasion).await;
        let output = ended.map_err(|error| self.count_failure(error))?;
        self.file_metrics.reloads.inc();
        Ok(output)
    }

    fn count_failure(&self, error: CommandError) -> CommandError {
        self.file_metrics.reload_failures.inc();
        self.reload.progress.send_modify(|it| it.reload_error = Some(error.message()));
        error
    }
}

/// Removes the marks of a successful reload. A file whose text or configuration has changed since its
/// request keeps its mark.
async fn settle(changed: ChangedFiles) {
    let settled = changed
        .into_iter()
        .filter(|(_, file)| file.generation == file.destination.generation.load(Ordering::Relaxed));
    // The result does not matter: `settle` logs a failure, and the runtime logs a panic.
    let _ = run_blocking(move || settled.for_each(|(pending, _)| pending.settle())).await;
}

/// Requests a rollback of all changed files. Returns whether any file was restored.
async fn roll_back(changed: &ChangedFiles, handled: u64, error: &Message) -> bool {
    let mut any = false;
    for file in changed.values() {
        let (done, answer) = oneshot::channel();
        let rollback = Rollback { handled, error: error.clone(), done };
        // A file that is no longer managed keeps its text.
        any |= file.rollback.send(rollback).await.is_ok() && answer.await.unwrap_or(false);
    }
    any
}

/// Counts a file as about to be written, until dropped. A shared reload waits for it.
pub(super) struct PendingWrite(Arc<Reload>);

impl Drop for PendingWrite {
    fn drop(&mut self) {
        self.0.unwritten.fetch_sub(1, Ordering::Relaxed);
    }
}
