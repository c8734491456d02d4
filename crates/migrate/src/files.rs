//! Lists and reads the files of a config directory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use remora_config::decode;

use super::note::{Note, Place};

pub(super) fn read(file: &Path) -> anyhow::Result<String> {
    let bytes = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    Ok(decode(file, &bytes)?)
}

/// Returns the entries of a directory, sorted.
pub(super) fn entries(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let context = || format!("cannot list {}", dir.display());
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).with_context(context)? {
        paths.push(entry.with_context(context)?.path());
    }
    paths.sort_unstable();
    Ok(paths)
}

/// Returns the files below a directory in the order of Go's `filepath.Walk`, which all three tools
/// use. Adds a note for each entry that cannot be read as a file.
pub(super) fn list(dir: &Path, notes: &mut Vec<Note>) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for path in entries(dir)? {
        if path.is_file() {
            files.push(path);
        } else if !path.is_dir() {
            notes.push(Place::of_file(&path).note("skipped: a broken link, or not a regular file"));
        } else if path.is_symlink() {
            notes
                .push(Place::of_file(&path).note("skipped: links to directories are not followed"));
        } else {
            files.append(&mut list(&path, notes)?);
        }
    }
    Ok(files)
}
