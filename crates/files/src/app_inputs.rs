//! What the app of `remora run` has taken. Its signal or restart counts as the reload of every file.

use std::collections::BTreeSet;
use std::sync::Arc;

use remora_admin_api::{FileFailure, FileProgress};
use remora_model::Position;
use remora_state::{State, Topic};

use super::key_reads::Reads;

/// Stands for the app's variables in lists of files.
const VARIABLES: &str = "remora run --env";
const WAITING: &str = "waiting for the signal or restart of its app";

/// The inputs that the app has got with its start or its last signal.
#[derive(Clone)]
pub(super) struct AppInputs {
    /// [`Progress::writes`](super::Progress::writes) at that time.
    pub(super) writes: u64,
    pub(super) variables: Option<AppVariables>,
    /// Why the app is not restarted with newer inputs.
    pub(super) refusal: Option<FileFailure>,
}

/// The app's variables that come from keys.
#[derive(Clone)]
pub struct AppVariables {
    reads: Reads,
    position: Position,
    /// Returns whether the current keys give the same variables.
    are_current: Arc<dyn Fn() -> bool + Send + Sync>,
}

impl AppVariables {
    /// The variables have the keys of `topics` up to `position`, and all later writes while
    /// `are_current` holds.
    pub fn new(
        topics: &BTreeSet<Topic>,
        state: &State,
        position: Position,
        are_current: impl Fn() -> bool + Send + Sync + 'static,
    ) -> AppVariables {
        let mut reads = Reads::default();
        reads.update(topics, state);
        AppVariables { reads, position, are_current: Arc::new(are_current) }
    }
}

impl AppInputs {
    /// Lowers the progress of a file that the app has only up to `taken`.
    pub(super) fn hold_back(&self, progress: &mut FileProgress, taken: Position) {
        progress.live = progress.live.common(taken);
        if progress.waiting.is_empty() {
            WAITING.clone_into(&mut progress.waiting);
        }
        if progress.failure.is_none() {
            progress.failure.clone_from(&self.refusal);
        }
    }

    pub(super) fn progress_of_variables(
        &self,
        now: Position,
        max_reads: Option<usize>,
    ) -> Option<FileProgress> {
        let variables = self.variables.as_ref()?;
        let mut progress = FileProgress {
            file: VARIABLES.to_owned(),
            live: now,
            reads: max_reads.map(|max| variables.reads.list(max)).unwrap_or_default(),
            reads_at: now,
            ..FileProgress::default()
        };
        if !(variables.are_current)() {
            self.hold_back(&mut progress, variables.position);
        }
        Some(progress)
    }
}
