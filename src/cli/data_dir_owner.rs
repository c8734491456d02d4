//! The owner of the files in a data directory. In Kubernetes the directory itself belongs to root,
//! and the agent's user may write to it through the pod's `fsGroup`.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};

use remora_identity::DataDir;
use remora_lifecycle::disk::RealDisk;

const ROOT: u32 = 0;
/// The directory of fsck at the top of a volume. It is not the agent's.
const LOST_AND_FOUND: &str = "lost+found";

/// Gives the files that root has written to the agent's user, who could not read them otherwise.
/// Does nothing for other users: only the agent's own can read its key, and so run a command here.
pub(super) fn return_files(dir: &Path) -> io::Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }
    let candidates = [key_path(dir), dir.to_owned()];
    let mut owners = candidates.iter().filter_map(|path| fs::metadata(path).ok());
    match owners.find(|owner| owner.uid() != ROOT) {
        Some(owner) => chown_files_of_root(dir, &owner),
        None => Ok(()),
    }
}

fn chown_files_of_root(dir: &Path, owner: &Metadata) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name() == LOST_AND_FOUND {
            continue;
        }
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            chown_files_of_root(&entry.path(), owner)?;
        }
        if metadata.uid() == ROOT {
            lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    Ok(())
}

/// Explains why this user cannot use the directory, and what to do. Returns none if it can.
pub(super) fn access_hint(dir: &Path) -> Option<String> {
    let user = geteuid().as_raw();
    let group = getegid().as_raw();
    let shown = dir.display();
    // The agent creates a missing directory.
    let absolute = std::path::absolute(dir).ok()?;
    let existing = absolute.ancestors().find(|path| path.exists())?;
    match access(existing, Access::WRITE_OK | Access::EXEC_OK) {
        Err(Errno::ROFS) => {
            Some(format!("{shown} is on a read-only file system: mount a writable volume there"))
        }
        Err(Errno::ACCESS) => Some(format!(
            "user {user} cannot write to {}, which belongs to user {}: run `chown -R \
             {user}:{group} {shown}`; in Kubernetes, set `securityContext.fsGroup`, except for \
             hostPath and NFS volumes, which ignore it",
            existing.display(),
            existing.metadata().ok()?.uid(),
        )),
        _ => {
            let owner = key_path(dir).metadata().ok()?.uid();
            if user != ROOT && owner != user {
                return Some(format!(
                    "the files in {shown} belong to user {owner}, not to user {user}: run as \
                     user {owner}, or run `chown -R {user}:{group} {shown}`"
                ));
            }
            let path = find_read_only(dir)?;
            Some(format!("{} is read-only: make it writable for user {user}", path.display()))
        }
    }
}

/// Returns a file or directory that a server writes in place, but that this user cannot write to.
fn find_read_only(dir: &Path) -> Option<PathBuf> {
    let segments = fs::read_dir(dir.join("wal")).into_iter().flatten().flatten();
    let fixed = ["lock", "wal", "snapshots"].map(|name| dir.join(name));
    let mut paths = fixed.into_iter().chain(segments.map(|entry| entry.path()));
    paths.find(|path| {
        access(path.as_path(), Access::WRITE_OK).is_err_and(|error| error != Errno::NOENT)
    })
}

fn key_path(dir: &Path) -> PathBuf {
    DataDir::new(Arc::new(RealDisk), dir.to_owned()).key_path()
}
