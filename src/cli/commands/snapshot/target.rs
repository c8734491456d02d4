//! The target of a backup: a file, replaced atomically, or a pipe or device, written as data
//! arrives.

use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind, IsTerminal as _, Seek as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};

use remora_import::etcd::spool_file;

use crate::cli::{CliError, Result};

/// Maximum number of symlinks that are followed, as in the kernel.
const MAX_SYMLINKS: usize = 40;

/// Returns whether the path is `-`, which stands for standard input or output.
pub(super) fn is_stdio(file: &Path) -> bool {
    file == Path::new("-")
}

/// The destination that a backup is written to.
pub(super) enum Target {
    /// A pipe or device. Writes to it cannot be undone.
    Stream(File),
    File(Box<PartialFile>),
}

impl Target {
    pub(super) fn open(file: &Path) -> Result<Target> {
        let write_error = |error: io::Error| anyhow!("cannot write {}: {error}", file.display());
        let stdout = ["-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"];
        if stdout.iter().any(|name| file == Path::new(name)) {
            if io::stdout().is_terminal() {
                let message = "cannot write a backup to a terminal: specify a file, or use a pipe";
                return Err(CliError::usage(anyhow!(message)));
            }
            return Ok(Target::Stream(io::stdout().as_fd().try_clone_to_owned()?.into()));
        }
        match fs::metadata(file) {
            Ok(old) if old.is_dir() => {
                let message = format!("{} is a directory: specify a file in it", file.display());
                Err(CliError::usage(anyhow!(message)))
            }
            Ok(old) if old.is_file() => Ok(Target::File(PartialFile::replace(file, old)?.into())),
            Ok(_) => {
                Ok(Target::Stream(File::options().write(true).open(file).map_err(write_error)?))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Target::File(
                PartialFile::create(&resolve_symlinks(file)).map_err(write_error)?.into(),
            )),
            Err(error) => Err(write_error(error).into()),
        }
    }

    pub(super) fn file(&mut self) -> &mut File {
        match self {
            Target::Stream(file) => file,
            Target::File(partial) => &mut partial.file,
        }
    }

    /// Completes the backup: flushes a stream, or moves a file into place.
    pub(super) fn finish(self) -> Result {
        match self {
            Target::Stream(mut stream) => Ok(stream.flush()?),
            Target::File(partial) => partial.finish(),
        }
    }
}

/// Follows symlinks to their final path, which need not exist yet.
fn resolve_symlinks(file: &Path) -> PathBuf {
    let mut file = file.to_owned();
    for _ in 0..MAX_SYMLINKS {
        let Ok(next) = fs::read_link(&file) else { break };
        file = file.parent().map_or_else(|| next.clone(), |parent| parent.join(&next));
    }
    file
}

/// A temporary file that replaces the target when finished. Dropping it deletes the temporary file.
pub(super) struct PartialFile {
    file: File,
    /// None if the file is in memory.
    path: Option<PathBuf>,
    target: PathBuf,
    /// Metadata of the existing file that is replaced.
    old: Option<Metadata>,
}

impl PartialFile {
    /// Creates the temporary file beside `target`, with mode 0600 because a backup holds every key.
    fn create(target: &Path) -> io::Result<PartialFile> {
        let mut name = target.file_name().unwrap_or_default().to_owned();
        name.push(format!(".partial-{:08x}", rand::random::<u32>()));
        let path = target.with_file_name(name);
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path);
        Ok(PartialFile { file: file?, path: Some(path), target: target.to_owned(), old: None })
    }

    fn replace(file: &Path, old: Metadata) -> Result<PartialFile> {
        let write_error = || format!("cannot write {}", file.display());
        // A user who may not write to the file must not replace it either.
        OpenOptions::new().write(true).open(file).with_context(write_error)?;
        let target = fs::canonicalize(file).with_context(write_error)?;
        let beside = PartialFile::create(&target).or_else(|error| match error.kind() {
            // The file is writable but its directory isn't, as with a container's bind mount.
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
                Ok(PartialFile { file: spool_file()?, path: None, target, old: None })
            }
            _ => Err(error),
        });
        let mut partial = beside.with_context(write_error)?;
        partial.old = Some(old);
        Ok(partial)
    }

    fn finish(mut self) -> Result {
        let write_error = format!("cannot write {}", self.target.display());
        self.file.sync_all().with_context(|| write_error.clone())?;
        let replaces = self.path.as_ref().filter(|_| self.copy_old_metadata());
        if replaces.is_none_or(|path| fs::rename(path, &self.target).is_err())
            && let Err(error) = self.overwrite_in_place()
        {
            let kept = self.path.take().map(|path| format!("; it is in {}", path.display()));
            return Err(anyhow!("{write_error}: {error}{}", kept.unwrap_or_default()).into());
        }
        // Syncs the directory where possible, so that the new name survives a power cut.
        let _ = File::open(self.target.with_file_name(".")).map(|directory| directory.sync_all());
        Ok(())
    }

    /// Copies the owner and mode of the old file. Returns false if that fails, or if the old file
    /// has other hard links, which must get the new content too.
    fn copy_old_metadata(&self) -> bool {
        let Some(old) = &self.old else { return true };
        let Ok(new) = self.file.metadata() else { return false };
        let is_owned = (new.uid(), new.gid()) == (old.uid(), old.gid())
            || fchown(&self.file, Some(old.uid()), Some(old.gid())).is_ok();
        let mode = Permissions::from_mode(old.mode() & 0o7777);
        old.nlink() == 1 && is_owned && self.file.set_permissions(mode).is_ok()
    }

    fn overwrite_in_place(&mut self) -> io::Result<()> {
        self.file.rewind()?;
        let mut target = OpenOptions::new().write(true).truncate(true).open(&self.target)?;
        io::copy(&mut self.file, &mut target)?;
        target.sync_all()
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // A finished file may already have been renamed.
        let _ = self.path.as_ref().map(fs::remove_file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn save(file: &Path, text: &str) {
        let mut target = Target::open(file).unwrap_or_else(|failure| panic!("{}", failure.error));
        target.file().write_all(text.as_bytes()).expect("written");
        target.finish().unwrap_or_else(|failure| panic!("{}", failure.error));
    }

    #[test]
    fn a_file_is_replaced_with_its_mode_and_links_stay_links() {
        let dir = tempfile::tempdir().expect("a directory");
        let at = |name: &str| dir.path().join(name);
        let read = |name: &str| fs::read_to_string(at(name)).expect(name);
        fs::create_dir(at("volume")).expect("a directory");
        for (link, file) in [("latest", "volume/latest"), ("new", "volume/new")] {
            std::os::unix::fs::symlink(file, at(link)).expect("a link");
        }
        fs::write(at("volume/latest"), "old").expect("written");
        fs::set_permissions(at("volume/latest"), Permissions::from_mode(0o640)).expect("a mode");
        fs::hard_link(at("volume/latest"), at("other")).expect("another name");
        for link in ["latest", "new"] {
            save(&at(link), link);
            assert!(at(link).is_symlink(), "{link}");
        }
        assert_eq!((read("volume/latest"), read("other")), ("latest".into(), "latest".into()));
        fs::remove_file(at("other")).expect("removed");
        save(&at("latest"), "newer");
        let mode = |name: &str| fs::metadata(at(name)).expect(name).mode() & 0o777;
        assert_eq!((read("volume/latest"), mode("volume/latest")), ("newer".into(), 0o640));
        assert_eq!((read("volume/new"), mode("volume/new")), ("new".into(), 0o600));
        assert_eq!(fs::read_dir(at("volume")).expect("a directory").count(), 2, "nothing is left");
    }

    #[test]
    fn an_unfinished_backup_keeps_the_old_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("backup");
        fs::write(&file, "old").expect("written");
        let mut target = Target::open(&file).unwrap_or_else(|_| panic!("it opens"));
        target.file().write_all(b"half").expect("written");
        drop(target);
        assert_eq!(fs::read_to_string(&file).expect("there"), "old");
        assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 1);
        let directory = Target::open(dir.path()).err().expect("a directory is no file");
        assert!(directory.error.to_string().ends_with("is a directory: specify a file in it"));
    }
}
