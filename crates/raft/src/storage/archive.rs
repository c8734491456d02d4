//! Moves the log and snapshots of a former membership aside.

use std::io;
use std::path::Path;

use remora_lifecycle::disk::Disk;

use super::open::{SNAPSHOTS, WAL};

const ASIDE: &str = "lost";

/// Moves the log and the snapshots of a data directory to `lost` below it, and replaces what was
/// moved there before. Returns true if there was anything to move. No server may have the directory
/// open.
pub fn set_aside(disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
    let mut any = false;
    for part in [WAL, SNAPSHOTS] {
        let (from, to) = (dir.join(part), dir.join(ASIDE).join(part));
        let names = disk.list_if_present(&from)?;
        if names.is_empty() {
            continue;
        }
        any = true;
        disk.create_dir(&to)?;
        for old in disk.list(&to)? {
            disk.remove(&to.join(old))?;
        }
        for name in names {
            disk.rename(&from.join(&name), &to.join(&name))?;
        }
        disk.sync_dir(&to)?;
        disk.sync_dir(&from)?;
    }
    if any {
        disk.sync_dir(&dir.join(ASIDE))?;
        disk.sync_dir(dir)?;
    }
    Ok(any)
}
