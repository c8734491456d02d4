//! A stand-in for a directory that cannot be written. A check command finds the new text there
//! under the file's own name, beside links to its neighbours. Configs include each other by
//! relative paths.

use std::os::unix::fs::symlink;
use std::path::{Path, absolute};
use std::{fs, io};

use remora_model::limits;

use super::atomic_write::directory_of;

/// Creates `directory`, with links to all files beside `destination`.
pub(super) fn make(directory: &Path, destination: &Path) -> io::Result<()> {
    fs::create_dir(directory)?;
    let real = absolute(directory_of(destination))?;
    // A directory that cannot be listed has no other files to include.
    for entry in fs::read_dir(&real).into_iter().flatten().flatten().take(limits::NEIGHBOURS) {
        if Some(entry.file_name().as_os_str()) != destination.file_name() {
            symlink(entry.path(), directory.join(entry.file_name()))?;
        }
    }
    Ok(())
}
