//! A template may read the file of another. It then has a write only once both have it.

use std::fs;
use std::path::{Path, PathBuf};

use remora_admin_api::FileProgress;
use remora_model::Position;

use super::host::ReadFiles;

const WAITING: &str = "waiting for another rendered file that it reads";

/// Lowers the position of each file to that of the rendered files that it reads, whose metadata this
/// examines. A file that is written meanwhile counts as changed, so the result is never too high.
pub(super) fn combine(files: Vec<(FileProgress, ReadFiles)>) -> Vec<FileProgress> {
    let (mut all, reads): (Vec<FileProgress>, Vec<ReadFiles>) = files.into_iter().unzip();
    if reads.iter().all(ReadFiles::is_empty) {
        return all;
    }
    let destinations: Vec<PathBuf> = all.iter().map(|it| resolve(Path::new(&it.file))).collect();
    let mut links = Vec::new();
    for (reader, read_files) in reads.iter().enumerate() {
        for (path, is_unchanged) in read_files.examine() {
            let path = resolve(path);
            // A destination may be a directory.
            let source = destinations.iter().position(|it| path.starts_with(it));
            if let Some(source) = source.filter(|source| *source != reader) {
                links.push((reader, source, is_unchanged));
                all[reader].reads_at = Position::default();
            }
        }
    }
    // Each round carries a position at least one link further along a chain.
    let mut has_lowered = true;
    while std::mem::take(&mut has_lowered) {
        for &(reader, source, is_unchanged) in &links {
            let limit = if is_unchanged { all[source].live } else { Position::default() };
            let reader = &mut all[reader];
            if !limit.includes(reader.live) {
                reader.live = reader.live.common(limit);
                if reader.waiting.is_empty() {
                    WAITING.clone_into(&mut reader.waiting);
                }
                has_lowered = true;
            }
        }
    }
    all
}

/// Returns a path without links. One that does not exist yet stays as it is.
fn resolve(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
}
