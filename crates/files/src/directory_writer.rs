//! Brings a directory in line with a layout: stages its files, checks them, and replaces the old ones.

use std::collections::BTreeMap;
use std::path::PathBuf;

use remora_lifecycle::Shutdown;
use remora_model::limits;
use remora_state::State;

use super::atomic_write::RequiredAttributes;
use super::config::{Argv, Attributes};
use super::directory::{Directory, StagedUpdate, UpdateResult};
use super::error::WriteError;
use super::last_access::LastAccess;
use super::layout::{Layout, LayoutError};
use super::message::Message;
use super::pending_reload::PendingReload;
use super::watch_loop::RunResult;
use super::{command, writers};

pub(super) struct DirectoryWriter {
    pub(super) root: PathBuf,
    pub(super) attributes: Attributes,
    pub(super) last_access: LastAccess,
    pub(super) check: Option<Argv>,
    /// The reload mark, created before a file changes.
    pub(super) pending_reload: Option<PendingReload>,
    /// Directory for content that waits for its check. `None` if there is no check.
    pub(super) scratch_dir: Option<PathBuf>,
    /// Opened by the first run, and again after one that was interrupted.
    pub(super) directory: Option<Directory>,
}

impl DirectoryWriter {
    pub(super) fn destinations(&self) -> (Vec<PathBuf>, Attributes) {
        (self.directory.as_ref().map(Directory::files).unwrap_or_default(), self.attributes.clone())
    }

    /// Returns the number of changed files with the result, or `None` if `stop` began before the
    /// checks had ended. `layout` may block. Messages call what it refuses a `noun`.
    pub(super) async fn update(
        &mut self,
        state: &State,
        layout: impl FnOnce() -> Layout + Send + 'static,
        noun: &str,
        stop: &Shutdown,
    ) -> Option<(u64, RunResult)> {
        let (mut directory, mut prepared) = match self.prepare(state, layout).await {
            Ok(prepared) => prepared,
            Err(error) => return Some((0, RunResult::Failed(error.message()))),
        };
        let refused = std::mem::take(&mut prepared.refused);
        stop.or(self.check(&mut prepared)).await?;
        let pending_reload = self.pending_reload.clone();
        let finishing =
            writers::run(move || (directory.finish(prepared, pending_reload.as_ref()), directory));
        let (finished, directory) = match finishing.await {
            Ok(finished) => finished,
            Err(error) => return Some((0, RunResult::Failed(error.message()))),
        };
        self.directory = Some(directory);
        let UpdateResult { written, removed, .. } = finished;
        if written + removed > 0 {
            tracing::info!(directory = %self.root.display(), written, removed, "files updated");
        }
        Some((written + removed, run_result(&finished, &refused, noun)))
    }

    async fn prepare(
        &mut self,
        state: &State,
        layout: impl FnOnce() -> Layout + Send + 'static,
    ) -> Result<(Directory, StagedUpdate), WriteError> {
        let cluster = format!("{:032x}", state.identity().cluster);
        let (root, attributes) = (self.root.clone(), self.attributes.clone());
        let (scratch_dir, directory) = (self.scratch_dir.clone(), self.directory.take());
        let last_access = self.last_access.clone();
        writers::run(move || {
            let required = RequiredAttributes::find(&attributes)?;
            let mut directory = match directory {
                Some(directory) => directory,
                None => Directory::open(&root, scratch_dir)?,
            };
            let prepared = directory.prepare(cluster, layout(), required, &last_access);
            Ok((directory, prepared))
        })
        .await?
    }

    /// Runs the check command, and drops the files that it rejects.
    async fn check(&self, prepared: &mut StagedUpdate) {
        let Some(check) = &self.check else { return };
        for (file, staged) in std::mem::take(&mut prepared.staged) {
            match command::run(check, Some(staged.path()), limits::CHECK_TIMEOUT).await {
                Ok(_) => prepared.staged.push((file, staged)),
                Err(error) => {
                    let message = error.message();
                    let detail = format!("the check refused {file:?}: {}", message.reveal());
                    let message = message.map(|why| format!("the check refused a file: {why}"));
                    prepared.problems.push(message.with_detail(detail));
                }
            }
        }
    }
}

fn run_result(
    finished: &UpdateResult,
    refused: &BTreeMap<String, LayoutError>,
    noun: &str,
) -> RunResult {
    if let Some(first) = finished.problems.first() {
        // It may name a file of an earlier rendering, whose keys are gone.
        return RunResult::Failed(and_more(first.clone().quoting_files(), finished.problems.len()));
    }
    if finished.kept {
        let text = format!("no {noun}s to write: the files of the previous cluster are kept");
        return RunResult::Incomplete(Message::public(text));
    }
    if let Some((key, why)) = refused.first_key_value() {
        let detail = format!("the {noun} {key:?} is not written: {why}");
        let first = Message::public(format!("a {noun} is not written because of its name"));
        return RunResult::Incomplete(and_more(first.with_detail(detail), refused.len()));
    }
    if let Some(why) = finished.in_place {
        let text = format!("a file was written in place, not replaced: {why}");
        return RunResult::Warned(Message::public(text));
    }
    RunResult::Done
}

pub(super) fn and_more(first: Message, count: usize) -> Message {
    match count.saturating_sub(1) {
        0 => first,
        more => first.map(|text| format!("{text} (and {more} more)")),
    }
}

#[cfg(test)]
mod tests {
    use remora_model::KeyRange;

    use super::*;

    #[test]
    fn the_name_of_an_earlier_file_needs_the_right_to_read_all_keys() {
        let problem = Message::public("cannot write a file").with_detail("cannot remove hunter2");
        let finished = UpdateResult { problems: vec![problem], ..UpdateResult::default() };
        let RunResult::Failed(message) = run_result(&finished, &BTreeMap::new(), "file") else {
            panic!("the run has not failed");
        };
        assert_eq!(message.detail(&[]).unwrap().keys, [KeyRange::prefix(&"".into())]);
    }
}
