//! Keeps a directory in line with a key prefix.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use remora_lifecycle::Shutdown;
use remora_model::{KeyPath, KeySource, PathDialect, limits};
use remora_state::{NotHeld, State, Topic};

use super::atomic_write::RequiredAttributes;
use super::command;
use super::config::PrefixSpec;
use super::directory::{Directory, StagedUpdate, UpdateResult};
use super::error::WriteError;
use super::host::ReadFiles;
use super::layout::{Layout, LayoutError, lay_out};
use super::pending_reload::PendingReload;
use super::watch_loop::{FileJob, RunReport, RunResult};
use super::writers;

/// The job that writes the keys below one prefix to a directory.
pub(super) struct PrefixJob {
    spec: PrefixSpec,
    folder: KeyPath,
    /// The reload mark, created before a file changes.
    pending_reload: Option<PendingReload>,
    /// Directory for content that waits for its check. `None` if there is no check.
    scratch_dir: Option<PathBuf>,
    /// Opened by the first run, and again after one that was interrupted.
    directory: Option<Directory>,
}

impl PrefixJob {
    pub(super) fn new(
        spec: PrefixSpec,
        pending_reload: Option<PendingReload>,
        scratch_dir: Option<PathBuf>,
    ) -> PrefixJob {
        let folder = KeyPath::folder(&spec.prefix, PathDialect::Native);
        PrefixJob { spec, folder, pending_reload, scratch_dir, directory: None }
    }

    /// Brings the directory up to date. Returns `None` if `stop` began before the checks had ended.
    async fn update(
        &mut self,
        state: &Arc<State>,
        folder: KeyPath,
        stop: &Shutdown,
    ) -> Result<Option<(u64, RunResult)>, WriteError> {
        let (directory, mut prepared) = self.prepare(state, folder).await?;
        let refused = std::mem::take(&mut prepared.refused);
        if stop.or(self.check(&mut prepared)).await.is_none() {
            return Ok(None);
        }
        let finished = self.finish(directory, prepared).await?;
        let changed = finished.written + finished.removed;
        if changed > 0 {
            let directory = self.spec.directory.display();
            let UpdateResult { written, removed, .. } = finished;
            tracing::info!(%directory, written, removed, "files updated");
        }
        Ok(Some((changed, run_result(&finished, &refused))))
    }

    async fn prepare(
        &mut self,
        state: &Arc<State>,
        folder: KeyPath,
    ) -> Result<(Directory, StagedUpdate), WriteError> {
        let state = state.clone();
        let (root, attributes): (PathBuf, _) =
            (self.spec.directory.clone(), self.spec.attributes.clone());
        let (scratch_dir, directory) = (self.scratch_dir.clone(), self.directory.take());
        writers::run(move || {
            let required = RequiredAttributes::find(&attributes)?;
            let directory = match directory {
                Some(directory) => directory,
                None => Directory::open(&root, scratch_dir)?,
            };
            let cluster = format!("{:032x}", state.identity().cluster);
            let prepared = directory.prepare(cluster, layout_of(&folder, &state), required);
            Ok((directory, prepared))
        })
        .await?
    }

    /// Runs the check command, and drops the files that it rejects.
    async fn check(&self, prepared: &mut StagedUpdate) {
        let Some(check) = &self.spec.check else { return };
        for (file, staged) in std::mem::take(&mut prepared.staged) {
            match command::run(check, Some(staged.path()), limits::CHECK_TIMEOUT).await {
                Ok(_) => prepared.staged.push((file, staged)),
                Err(error) => {
                    prepared.problems.push(format!("the check refused {file:?}: {error}"));
                }
            }
        }
    }

    async fn finish(
        &mut self,
        mut directory: Directory,
        prepared: StagedUpdate,
    ) -> Result<UpdateResult, WriteError> {
        let pending_reload = self.pending_reload.clone();
        let (directory, finished) = writers::run(move || {
            let finished = directory.finish(prepared, pending_reload.as_ref());
            (directory, finished)
        })
        .await?;
        self.directory = Some(directory);
        Ok(finished)
    }
}

impl FileJob for PrefixJob {
    fn destinations(&self) -> Vec<PathBuf> {
        self.directory.as_ref().map(Directory::files).unwrap_or_default()
    }

    fn may_name_instances(&self) -> bool {
        false
    }

    async fn restore(&mut self) -> Result<bool, WriteError> {
        Ok(false)
    }

    async fn act(&mut self, state: &Arc<State>, stop: &Shutdown) -> Option<RunReport> {
        let readable = self.folder.readable(
            |source| state.holds_range(&source.range),
            |why| matches!(why, NotHeld::Denied(_)),
        );
        let (written, result) = match readable {
            Ok(folder) => match self.update(state, folder, stop).await {
                Ok(done) => done?,
                Err(error) => (0, RunResult::Failed(error.to_string())),
            },
            // The keys come once this job has subscribed to them.
            Err(why @ NotHeld::Pending(_)) => (0, RunResult::Waiting(why.to_string())),
            Err(why) => (0, RunResult::Failed(why.to_string())),
        };
        let topics = self.folder.watched().into_iter().map(topic).collect();
        Some(RunReport { topics, files: ReadFiles::default(), result, written, digest: None })
    }
}

fn topic(source: KeySource) -> Topic {
    let topic = if source.is_prefix() { Topic::Prefix } else { Topic::Key };
    topic(Bytes::from(source.text))
}

fn layout_of(folder: &KeyPath, state: &State) -> Layout {
    let keys = folder.list(|range| state.keys_in(range)).keys;
    let mut layout = lay_out("", keys.iter().map(|found| (&found.name[..], &found.row.value)));
    // The status names a refused key as it is stored.
    let mut by_name = std::mem::take(&mut layout.refused);
    for found in &keys {
        if let Some(why) = by_name.remove(&*String::from_utf8_lossy(&found.name)) {
            layout.refused.insert(String::from_utf8_lossy(&found.key).into_owned(), why);
        }
    }
    layout
}

fn run_result(finished: &UpdateResult, refused: &BTreeMap<String, LayoutError>) -> RunResult {
    if let Some(first) = finished.problems.first() {
        return RunResult::Failed(and_more(first, finished.problems.len()));
    }
    if finished.kept {
        let text = "no keys below the prefix: the files of the previous cluster are kept";
        return RunResult::Warned(text.to_owned());
    }
    if let Some((key, why)) = refused.first_key_value() {
        let first = format!("the key {key:?} is not written: {why}");
        return RunResult::Warned(and_more(&first, refused.len()));
    }
    if let Some(why) = finished.in_place {
        return RunResult::Warned(format!("a file was written in place, not replaced: {why}"));
    }
    RunResult::Done
}

fn and_more(first: &str, count: usize) -> String {
    match count.saturating_sub(1) {
        0 => first.to_owned(),
        more => format!("{first} (and {more} more)"),
    }
}
