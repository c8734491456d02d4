//! Remembers who could read each file, so that a deleted one does not return with wider access.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

/// The permission bits, owner and group of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Access {
    pub(super) mode: u32,
    pub(super) user: u32,
    pub(super) group: u32,
}

/// The access to the files of one template or prefix, as this process has last seen it.
#[derive(Debug, Clone, Default)]
pub(super) struct LastAccess(Arc<Mutex<BTreeMap<PathBuf, Access>>>);

impl LastAccess {
    /// Returns the metadata of a file that exists, and records its access. Blocks.
    pub(super) fn observe(&self, path: &Path) -> Option<Metadata> {
        let metadata = fs::metadata(path).ok()?;
        if metadata.is_file() {
            let mode = metadata.mode() & 0o777;
            let access = Access { mode, user: metadata.uid(), group: metadata.gid() };
            self.0.lock().insert(path.to_owned(), access);
        }
        Some(metadata)
    }

    pub(super) fn get(&self, path: &Path) -> Option<Access> {
        self.0.lock().get(path).copied()
    }

    /// Forgets all other files.
    pub(super) fn retain(&self, paths: &[PathBuf]) {
        let paths: BTreeSet<&PathBuf> = paths.iter().collect();
        self.0.lock().retain(|path, _| paths.contains(path));
    }
}
