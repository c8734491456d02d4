//! The state of all files and reloads together, for `remora run`.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;

use super::message::Message;

/// What has been written, and what is still open.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    /// The number of writes that have changed a file.
    pub writes: u64,
    /// A digest of all files. A template that has its former text again restores it.
    pub digest: u64,
    /// The files that are not up to date, by path, and the reloads that fail.
    pub outdated: BTreeMap<String, Outdated>,
    /// The number of updates that have begun. One begins when a file is configured or sees a change.
    pub updates: u64,
    /// The numbers of the updates that are still debounced, rendered or checked.
    pub open_updates: BTreeSet<u64>,
    pub requested_reloads: u64,
    /// The number of requests for a reload that a run has covered, successful or not.
    pub finished_reloads: u64,
    /// The error of the last reload that has failed, even if a retry or a rollback has succeeded.
    pub reload_error: Option<Message>,
}

/// An update of a file, which is open until this is dropped.
pub(super) struct OpenUpdate {
    progress: watch::Sender<Progress>,
    number: u64,
}

impl OpenUpdate {
    pub(super) fn begin(progress: &watch::Sender<Progress>) -> OpenUpdate {
        let mut number = 0;
        progress.send_modify(|progress| {
            progress.updates += 1;
            number = progress.updates;
            progress.open_updates.insert(number);
        });
        OpenUpdate { progress: progress.clone(), number }
    }
}

impl Drop for OpenUpdate {
    fn drop(&mut self) {
        self.progress.send_modify(|progress| _ = progress.open_updates.remove(&self.number));
    }
}

/// Why a file is not up to date.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outdated {
    pub reason: Message,
    pub obstacle: Obstacle,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// A key or an instance is missing.
    Missing,
    /// The template, its check, its reload or the disk has failed.
    Failure,
    /// The text could be built, but `max_shrink` holds it back.
    Guard,
}
