//! Tracks which of the cluster's writes a file has, and whether its reload has succeeded with them.
//!
//! A file is rendered only when something that it reads changes. So while its subscription has not
//! been woken, the last run stands for every later position too. Otherwise it stands only for the
//! position of the state that it has read. That still advances under constant changes, so whoever
//! waits for one write need not wait for a quiet moment.

use std::sync::Arc;

use parking_lot::Mutex;

use remora_admin_api::{FileFailure, FileProgress};
use remora_model::Position;
use remora_replica::WatchMark;

use super::host::ReadFiles;
use super::message::Message;
use super::progress::{Obstacle, Outdated};

/// Shared by the task of a file, the task of its reload, and the operators who ask.
#[derive(Clone, Default)]
pub(super) struct Freshness(Arc<Mutex<Record>>);

/// One run of a file's job.
pub(super) struct Run {
    /// Of the state that it has read, or of a later one that is known to give the same result.
    pub(super) position: Position,
    pub(super) reads_keys: bool,
    /// From before that state was read. `None` until all that the run has read is subscribed to.
    pub(super) mark: Option<WatchMark>,
    pub(super) files: ReadFiles,
    pub(super) outdated: Option<Outdated>,
}

/// A text on the disk.
#[derive(Debug, Clone, Default)]
struct Version {
    /// The number of changes so far that have needed a reload.
    number: u64,
    position: Position,
    /// The files from which it was rendered.
    files: ReadFiles,
}

#[derive(Default)]
struct Record {
    /// `None` until the first run has ended.
    run: Option<Run>,
    written: Version,
    /// What was on the disk when the running reload began.
    reloading: Version,
    reloaded: Version,
    reload_failure: Option<(Version, Message)>,
}

impl Run {
    /// Returns the writes that this run stands for.
    fn covers(&self) -> Position {
        if self.reads_keys { self.position } else { self.position.without_keys() }
    }

    fn is_unchanged(&self) -> bool {
        self.mark.as_ref().is_some_and(WatchMark::is_unchanged)
    }
}

impl Freshness {
    /// Records a run. Call it before the request for the reload, which reads this record.
    pub(super) fn record_run(&self, run: Run, needs_reload: bool) {
        let mut record = self.0.lock();
        record.written.number += u64::from(needs_reload);
        if run.outdated.is_none() {
            record.written.position = run.covers();
            record.written.files = run.files.clone();
        }
        record.run = Some(run);
    }

    /// Records that all dependencies of the last run are subscribed to, and have not changed.
    pub(super) fn record_mark(&self, mark: WatchMark) {
        if let Some(run) = &mut self.0.lock().run {
            run.mark = Some(mark);
        }
    }

    /// Records that the file no longer has the text of the last run: another program has changed it,
    /// or it was rolled back. That lasts until the next run.
    pub(super) fn record_loss(&self, reason: Message) {
        let mut record = self.0.lock();
        if let Some(run) = &mut record.run {
            run.outdated = Some(Outdated { reason, obstacle: Obstacle::Failure });
        }
        record.written.position = Position::default();
        record.reloading.position = Position::default();
    }

    pub(super) fn begin_reload(&self) {
        let mut record = self.0.lock();
        record.reloading = record.written.clone();
    }

    pub(super) fn end_reload(&self, failure: Option<Message>) {
        let mut record = self.0.lock();
        if failure.is_none() {
            record.reloaded = record.reloading.clone();
        }
        record.reload_failure = failure.map(|message| (record.reloading.clone(), message));
    }

    /// Returns the progress of a file whose agent has the writes up to `now`, and the files that its
    /// template has read, as they were for the text that the app has.
    pub(super) fn progress(&self, now: Position) -> (FileProgress, ReadFiles) {
        let mut record = self.0.lock();
        record.advance(now);
        match &record.run {
            Some(run) => (record.progress(run), record.live().files.merged_with(&run.files)),
            None => {
                let waiting = "waiting for its first rendering".to_owned();
                (FileProgress { waiting, ..FileProgress::default() }, ReadFiles::default())
            }
        }
    }
}

impl Record {
    /// Remembers that the last run stands for `now`, so that a later write does not take that back.
    fn advance(&mut self, now: Position) {
        let Some(run) = self.run.as_mut().filter(|run| run.is_unchanged()) else { return };
        if now.includes(run.position) {
            run.position = now;
        }
        if run.outdated.is_none() {
            self.written.position = run.covers();
            self.reloaded = self.live().clone();
        }
    }

    fn is_reloaded(&self) -> bool {
        self.reloaded.number == self.written.number
    }

    /// Returns the version that the app has.
    fn live(&self) -> &Version {
        if self.is_reloaded() { &self.written } else { &self.reloaded }
    }

    fn progress(&self, run: &Run) -> FileProgress {
        let (covered, on_disk) = (run.covers(), self.written.position);
        let failure = match (&run.outdated, &self.reload_failure) {
            (Some(Outdated { reason, obstacle: Obstacle::Failure }), _) => Some((covered, reason)),
            (_, Some((version, message))) if version.number == self.written.number => {
                Some((on_disk, message))
            }
            (_, Some((version, message))) => Some((version.position, message)),
            _ => None,
        };
        let waiting = match &run.outdated {
            _ if !run.is_unchanged() => "waiting to be rendered".to_owned(),
            Some(outdated) => outdated.reason.to_string(),
            None if self.is_reloaded() => String::new(),
            None if failure.is_some() => {
                "waiting for the next attempt of a failed reload".to_owned()
            }
            None => "waiting for its reload".to_owned(),
        };
        FileProgress {
            live: self.live().position,
            failure: failure
                .map(|(position, message)| FileFailure { position, cause: message.to_string() }),
            waiting,
            reads_at: covered,
            ..FileProgress::default()
        }
    }
}
