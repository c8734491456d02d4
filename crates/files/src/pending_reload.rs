//! Remembers across restarts that a reload has not succeeded yet, and the text to go back to.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use remora_identity::{checksum, digest_of};

use super::atomic_write::directory_of;
use super::error::WriteError;
use super::old_text;

/// Marks that a reload is pending: a hidden file beside the one that changed. It holds the checksum
/// of the old text, or nothing. It is not synced: a power loss that removes it has also restarted the
/// app that would be reloaded.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PendingReload {
    beside: PathBuf,
    /// The mark's path if that directory cannot be written to.
    fallback: PathBuf,
    /// The file whose old text is kept until the reload has succeeded. `None` keeps none.
    rollback: Option<PathBuf>,
}

impl PendingReload {
    /// Returns the mark of a single file.
    pub(super) fn for_file(
        destination: &Path,
        scratch_dir: &Path,
        rollback: bool,
    ) -> PendingReload {
        let name = destination.file_name().unwrap_or_default().to_string_lossy();
        let beside = directory_of(destination).join(format!(".{name}.remora-reload"));
        let fallback = scratch_dir.join(name_of(destination));
        PendingReload { beside, fallback, rollback: rollback.then(|| destination.to_owned()) }
    }

    /// Returns the mark of a whole directory.
    pub(super) fn for_directory(directory: &Path, scratch_dir: &Path) -> PendingReload {
        let beside = directory.join(".remora-reload");
        PendingReload { beside, fallback: scratch_dir.join(name_of(directory)), rollback: None }
    }

    /// Returns the same mark in a form that is equal for all configurations of its file.
    pub(super) fn without_rollback(&self) -> PendingReload {
        PendingReload { rollback: None, ..self.clone() }
    }

    /// Creates the mark. Called before the file changes. Without a mark, a crash between the change
    /// and the reload loses the reload. Such a failure is logged at debug level, once per write. An
    /// old text that cannot be kept for a rollback is an error.
    ///
    /// `last_text` is what the agent has left in the file, if it knows that. It takes precedence over
    /// the file, which another program may have edited or deleted.
    pub(super) fn mark(&self, last_text: Option<&[u8]>) -> Result<(), WriteError> {
        let mut content = Vec::new();
        // The text to go back to is the one of the last successful reload. So it stays while a
        // reload is pending.
        if let Some(file) = &self.rollback
            && !self.is_marked()
        {
            old_text::keep(file, last_text, &old_text_of(&self.beside))
                .or_else(|_| old_text::keep(file, last_text, &old_text_of(&self.fallback)))?;
            content = self.old_text().map(|text| checksum::trailer(&text)).unwrap_or_default();
        }

        let make = |path| {
            OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)
        };
        let opened = make(&self.beside).or_else(|_| make(&self.fallback));
        if let Err(error) = opened.and_then(|mut mark| mark.write_all(&content)) {
            tracing::debug!(mark = %self.beside.display(), %error, "cannot save that a reload is pending");
        }
        Ok(())
    }

    /// Returns the text of the last successful reload. `None` if there is no text to go back to.
    pub(super) fn old_text(&self) -> Option<Vec<u8>> {
        self.rollback.as_ref()?;
        let marks = [&self.beside, &self.fallback];
        let text = marks.into_iter().find_map(|mark| fs::read(old_text_of(mark)).ok())?;
        let expected = marks.into_iter().find_map(|mark| fs::read(mark).ok()).unwrap_or_default();
        if !expected.is_empty() && expected != checksum::trailer(&text) {
            let file = old_text_of(&self.beside);
            tracing::warn!(file = %file.display(), "the old text is damaged: not rolling back");
            return None;
        }
        Some(text)
    }

    pub(super) fn is_marked(&self) -> bool {
        self.beside.exists() || self.fallback.exists()
    }

    pub(super) fn settle(&self) {
        // The mark is removed last: an old text without a mark would stay.
        remove(&old_text_of(&self.beside));
        remove(&old_text_of(&self.fallback));
        remove(&self.beside);
        remove(&self.fallback);
    }
}

/// Returns where the old text is kept, beside the mark.
fn old_text_of(mark: &Path) -> PathBuf {
    let mut path = mark.as_os_str().to_owned();
    path.push("-old");
    path.into()
}

fn remove(mark: &Path) {
    if let Err(error) = fs::remove_file(mark)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(mark = %mark.display(), %error, "cannot remove the mark of a pending reload");
    }
}

/// Returns a unique name for the mark of this path.
fn name_of(path: &Path) -> String {
    let digest = digest_of(path.as_os_str().as_encoded_bytes()).to_string();
    format!(".remora-reload-{digest:.32}")
}
