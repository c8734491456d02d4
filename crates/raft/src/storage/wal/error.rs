//! Errors of the write-ahead log.

use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

/// Why the write-ahead log cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    #[error("cannot {action} {}: {source}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    /// Never repaired silently: the entries after the damage were acknowledged.
    #[error("{} is corrupt at byte {offset}: {why}", path.display())]
    Corrupt { path: PathBuf, offset: u64, why: String },
    #[error("{}: {why}: install a newer release, or put the file back if it is damaged", path.display())]
    Newer { path: PathBuf, why: String },
    #[error("the segment {} is missing", .0.display())]
    MissingSegment(PathBuf),
    #[error("entry {index} is missing from the log in {}", dir.display())]
    MissingEntry { dir: PathBuf, index: u64 },
    #[error("{} has no room for more log: the disk is full", .0.display())]
    NoRoom(PathBuf),
    #[error("the log in {} begins at {first}, but was purged only up to {purged}", dir.display())]
    Gap { dir: PathBuf, first: u64, purged: String },
}

impl WalError {
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> WalError {
        let path = path.to_owned();
        move |source| WalError::Io { action, path, source }
    }

    /// Like [`WalError::io`], for an operation that needs disk space. A copy-on-write file system
    /// such as btrfs or ZFS needs some even to overwrite a file that has its full size.
    pub(super) fn grow(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> WalError {
        move |source| match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                WalError::NoRoom(path.into())
            }
            _ => WalError::Io { action, path: path.into(), source },
        }
    }

    /// Returns true if written data cannot be read any more.
    pub fn is_damage(&self) -> bool {
        match self {
            WalError::Io { action, source, .. } => {
                *action == "read" && source.raw_os_error() == Some(Errno::IO.raw_os_error())
            }
            WalError::Corrupt { .. }
            | WalError::MissingSegment(_)
            | WalError::MissingEntry { .. }
            | WalError::Gap { .. } => true,
            WalError::Newer { .. } | WalError::NoRoom(_) => false,
        }
    }

    /// Returns true if the process lacked descriptors or memory, which it may have again soon.
    pub fn is_transient(&self) -> bool {
        let WalError::Io { source, .. } = self else { return false };
        matches!(Errno::from_io_error(source), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
    }

    /// Returns true if there was no room. Nothing counts as written, so the write can be retried.
    pub(super) fn is_full(&self) -> bool {
        matches!(self, WalError::NoRoom(_))
    }

    /// Returns the kind of the underlying system error, for callbacks.
    pub(super) fn kind(&self) -> io::ErrorKind {
        match self {
            WalError::Io { source, .. } => source.kind(),
            WalError::NoRoom(_) => io::ErrorKind::StorageFull,
            _ => io::ErrorKind::InvalidData,
        }
    }
}
