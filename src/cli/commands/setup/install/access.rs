//! Records the group and mode of rendered files, and puts them back at a rollback. A config without a
//! group or mode would otherwise keep those of the failed one.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use remora_identity::digest_of;

use super::system;

/// A file as it was before an installation.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileAccess {
    pub(super) path: PathBuf,
    group: u32,
    mode: u32,
    digest: String,
}

impl FileAccess {
    /// Returns `None` unless there is a regular file.
    pub(super) fn of(path: &Path) -> Option<FileAccess> {
        let metadata = path.metadata().ok().filter(fs::Metadata::is_file)?;
        let digest = digest_of(&fs::read(path).ok()?).to_string();
        let (group, mode) = (metadata.gid(), metadata.mode() & 0o7777);
        Some(FileAccess { path: path.to_owned(), group, mode, digest })
    }

    /// Puts the group and mode back. Until the previous config `is_rendered`, another text may be a
    /// secret of the failed one, and is left alone.
    pub(super) fn restore(&self, is_rendered: bool) {
        let Some(current) = FileAccess::of(&self.path) else { return };
        if current.digest != self.digest && !is_rendered {
            return;
        }
        let run = |program, argument: String| {
            let _ = system::as_agent([program, "--", &argument]).arg(&self.path).status();
        };
        if current.group != self.group {
            run("chgrp", self.group.to_string());
        }
        if current.mode != self.mode {
            run("chmod", format!("{:o}", self.mode));
        }
    }
}
