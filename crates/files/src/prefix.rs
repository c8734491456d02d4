//! Keeps a directory in line with a key prefix.

use std::path::PathBuf;
use std::sync::Arc;

use remora_lifecycle::Shutdown;
use remora_model::{KeyPath, PathDialect};
use remora_state::{NotHeld, State, Topic};

use super::config::Attributes;
use super::directory_writer::DirectoryWriter;
use super::host::ReadFiles;
use super::layout::{Layout, lay_out};
use super::message::Message;
use super::watch_loop::{FileJob, RunReport, RunResult};

/// The job that writes the keys below one prefix to a directory.
pub(super) struct PrefixJob {
    folder: KeyPath,
    writer: DirectoryWriter,
}

impl PrefixJob {
    pub(super) fn new(prefix: &str, writer: DirectoryWriter) -> PrefixJob {
        PrefixJob { folder: KeyPath::folder(prefix, PathDialect::Native), writer }
    }
}

impl FileJob for PrefixJob {
    fn destinations(&self) -> (Vec<PathBuf>, Attributes) {
        self.writer.destinations()
    }

    fn may_name_instances(&self) -> bool {
        false
    }

    async fn act(&mut self, state: &Arc<State>, stop: &Shutdown) -> Option<RunReport> {
        let readable = self.folder.readable(
            |source| state.holds_range(&source.range),
            |why| matches!(why, NotHeld::Denied(_)),
        );
        let (written, result) = match readable {
            Ok(folder) => {
                let keys = state.clone();
                self.writer.update(state, move || layout_of(&folder, &keys), "key", stop).await?
            }
            // The keys come once this job has subscribed to them.
            Err(why @ NotHeld::Pending(_)) => {
                (0, RunResult::Waiting(Message::public(why.to_string())))
            }
            Err(why) => (0, RunResult::Failed(Message::public(why.to_string()))),
        };
        let topics = self.folder.watched().into_iter().map(Topic::from).collect();
        Some(RunReport { topics, files: ReadFiles::default(), result, written, digest: None })
    }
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
