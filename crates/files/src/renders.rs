//! Lets operators see the last rendering of each file, and force a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::Notify;

use remora_admin_api::{FileFailure, FileProgress};
use remora_lifecycle::Detail;
use remora_model::{KeyRange, Position};
use remora_state::{State, Topic};

use super::app_inputs::{AppInputs, AppVariables};
use super::chained_files;
use super::freshness::Freshness;
use super::host::ReadFiles;
use super::key_reads::Reads;
use super::message::Message;

/// The keys that the progress of all files lists. Each file gets an equal share.
const MAX_LISTED_READS: usize = 1024;

/// The render state of all files of this agent, by path.
#[derive(Clone, Default)]
pub struct Renders {
    files: Arc<Mutex<BTreeMap<String, Arc<Render>>>>,
    /// Set if the agent runs an app that it signals or restarts.
    app: Arc<Mutex<Option<AppInputs>>>,
}

/// The render state of one template or prefix.
#[derive(Default)]
pub(super) struct Render {
    last: Mutex<LastRender>,
    /// Signals that an operator requests a rendering.
    pub(super) wanted: Notify,
    pub(super) repair: Notify,
}

#[derive(Default)]
struct LastRender {
    at: Option<SystemTime>,
    reads: Reads,
    /// Set while renderings fail or wait. They may not read all that the file depends on.
    stall: Option<Stall>,
    /// This file's share of `Progress::digest`.
    digest: u64,
    freshness: Freshness,
    /// `Progress::writes` after the last write of this file. The maximum until that is known.
    last_write: u64,
    /// What the file had, and which files it was made from, when the app was last known to have all of it.
    taken: (Position, ReadFiles),
}

impl LastRender {
    /// Returns whether the app has the file's last write. If so, it also has the later changes of
    /// the cluster that left the file as it was, and `taken` moves past them.
    fn advance_app(&mut self, now: Position, app: &AppInputs) -> bool {
        let has_last_write = self.last_write <= app.writes;
        if has_last_write {
            let (progress, files) = self.freshness.progress(now);
            self.taken = (progress.live, files);
        }
        has_last_write
    }
}

struct Stall {
    /// Of the last rendering that has succeeded, if there was one.
    earlier_reads: Option<Reads>,
}

/// The time and the dependencies of a file's last rendering.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RenderStatus {
    pub file: String,
    /// When the file was last rendered (RFC 3339, UTC).
    pub rendered: Option<String>,
    pub keys: Vec<String>,
    pub prefixes: Vec<String>,
    pub services: Vec<String>,
}

impl Renders {
    pub(super) fn add(&self, file: &str, freshness: Freshness) -> Arc<Render> {
        let render = self.files.lock().entry(file.to_owned()).or_default().clone();
        {
            let mut last = render.last.lock();
            // An edited template moves no position, so what the app had of the old one must not count.
            (last.freshness, last.taken) = (freshness, Default::default());
        }
        render
    }

    pub(super) fn remove(&self, file: &str) {
        self.files.lock().remove(file);
    }

    /// Renders a file without waiting for a change, or for the end of a burst of changes. Returns
    /// false if there is no such file.
    pub fn render(&self, file: &str) -> bool {
        let files = self.files.lock();
        let render = files.get(file);
        render.inspect(|render| render.wanted.notify_one()).is_some()
    }

    /// Renders the files that another program has changed.
    pub(super) fn repair(&self) {
        self.files.lock().values().for_each(|render| render.repair.notify_one());
    }

    /// Renders all files without their `wait`.
    pub fn render_now(&self) {
        self.files.lock().values().for_each(|render| render.wanted.notify_one());
    }

    /// Returns everything that the files have read.
    pub fn topics(&self) -> BTreeSet<Topic> {
        self.files
            .lock()
            .values()
            .flat_map(|render| render.last.lock().reads.topics.clone())
            .collect()
    }

    /// Returns how far each file has followed the writes. `now` is from
    /// [`Cluster::template_position`](remora_cluster::Cluster::template_position).
    pub fn progress(&self, now: Position, with_reads: bool) -> Vec<FileProgress> {
        let renders = self.files.lock().clone();
        let max_reads = with_reads.then(|| MAX_LISTED_READS / renders.len().max(1));
        let app = self.app.lock().clone();
        let files = renders.into_iter().map(|(file, render)| {
            let (progress, read_files) = render.progress(now, max_reads, app.as_ref());
            (FileProgress { file, ..progress }, read_files)
        });
        let mut all = chained_files::combine(files.collect());
        all.extend(app.and_then(|app| app.progress_of_variables(now, max_reads)));
        all
    }

    /// Records that the app gets the files after this number of [`writes`](super::Progress::writes),
    /// and these variables. From the first call on, a file is live only once the app has it.
    pub fn record_app_inputs(&self, writes: u64, now: Position, variables: Option<AppVariables>) {
        let app = AppInputs { writes, variables, refusal: None };
        for render in self.files.lock().values() {
            render.last.lock().advance_app(now, &app);
        }
        *self.app.lock() = Some(app);
    }

    /// Records why the app does not get the writes up to `position`.
    pub fn record_app_refusal(&self, position: Position, cause: String) {
        if let Some(app) = &mut *self.app.lock() {
            app.refusal = Some(FileFailure { position, cause });
        }
    }

    /// Returns the status of each file. A template can compute names from values, so its
    /// dependencies are listed only if `may_read` accepts the keys of those values.
    pub fn status(&self, may_read: &dyn Fn(&[KeyRange]) -> bool) -> Vec<RenderStatus> {
        self.files.lock().iter().map(|(file, render)| render.status(file, may_read)).collect()
    }
}

impl Render {
    /// Records a rendering with its dependencies.
    pub(super) fn done(&self, topics: &BTreeSet<Topic>, state: &State, is_outdated: bool) {
        let mut last = self.last.lock();
        if !is_outdated {
            last.stall = None;
        } else if last.stall.is_none() {
            last.stall = Some(Stall { earlier_reads: last.at.map(|_| last.reads.clone()) });
        }
        last.reads.update(topics, state);
        last.at = Some(SystemTime::now());
    }

    /// Records that the file has changed, so that no app has it. Call this before the run is recorded,
    /// which would otherwise make the file seem live for a moment.
    pub(super) fn record_write(&self) {
        self.last.lock().last_write = u64::MAX;
    }

    /// Records the value of `Progress::writes` from which on an app has that write.
    pub(super) fn number_write(&self, writes: u64) {
        self.last.lock().last_write = writes;
    }

    /// Returns the progress of this file by itself, with at most `max_reads` keys if that is set.
    fn progress(
        &self,
        now: Position,
        max_reads: Option<usize>,
        app: Option<&AppInputs>,
    ) -> (FileProgress, ReadFiles) {
        let mut last = self.last.lock();
        let (mut progress, mut files) = last.freshness.progress(now);
        if let Some(app) = app
            && !last.advance_app(now, app)
        {
            let (position, sources) = &last.taken;
            app.hold_back(&mut progress, *position);
            files = sources.clone().merged_with(&files);
        }
        let earlier_reads = last.stall.as_ref().map(|stall| stall.earlier_reads.as_ref());
        if matches!(earlier_reads, Some(None)) {
            progress.reads_at = Position::default();
        }
        if let Some(max) = max_reads {
            let all = [Some(&last.reads), earlier_reads.flatten()].into_iter().flatten();
            progress.reads = all.flat_map(|reads| reads.list(max)).collect();
        }
        (progress, files)
    }

    /// Returns the detail of a message about the last rendering, for the readers of its keys.
    pub(super) fn detail_of(&self, message: &Message) -> Option<Arc<Detail>> {
        message.detail(&self.last.lock().reads.keys)
    }

    /// Records the digest of the file's content. Returns the bits in which it has changed.
    pub(super) fn set_digest(&self, digest: u64) -> u64 {
        std::mem::replace(&mut self.last.lock().digest, digest) ^ digest
    }

    fn status(&self, file: &str, may_read: &dyn Fn(&[KeyRange]) -> bool) -> RenderStatus {
        let last = self.last.lock();
        let at = last.at.map(|at| humantime::format_rfc3339_seconds(at).to_string());
        let (keys, prefixes, services) = Default::default();
        let mut status =
            RenderStatus { file: file.to_owned(), rendered: at, keys, prefixes, services };
        if !may_read(&last.reads.keys) {
            return status;
        }
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        for topic in &last.reads.topics {
            match topic {
                Topic::Key(key) => status.keys.push(text(key)),
                Topic::Prefix(prefix) => status.prefixes.push(text(prefix)),
                Topic::Service(name) => status.services.push(name.to_string()),
                _ => {}
            }
        }
        status
    }
}
