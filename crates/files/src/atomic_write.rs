//! Replaces a file atomically: staged beside it, synced, renamed.
//!
//! Every function here blocks, and is called on a blocking thread.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use remora_lifecycle::disk::create_dir_durably;
use remora_model::limits;

use super::accounts::Owner;
use super::attributes::{self, CopiedAttributes};
use super::config::Attributes;
use super::error::WriteError;
use super::last_access::Access;
use super::stand_in;

/// Part of the name of each temporary file.
const STAGE: &str = ".remora-stage-";
/// Part of the name of each temporary file of this process, which another job may still use.
static RUN_ID: LazyLock<String> = LazyLock::new(|| format!("{:08x}", rand::random::<u32>()));
/// Longest file name, in bytes, that leaves room for the rest of a temporary file's name.
pub(super) const NAME_MAX: usize = 200;
/// The mode of a new file, which the kernel reduces by the umask.
const DEFAULT_MODE: u32 = 0o644;
const PRIVATE_MODE: u32 = 0o600;
pub(super) const PERMISSION_BITS: u32 = 0o7777;
const OWNER_WRITES: u32 = 0o200;
/// Number of links in a row that the kernel follows.
const LINKS_MAX: usize = 40;

/// New content that is ready to replace a file. Dropping it removes the temporary file.
#[derive(Debug)]
pub(super) struct StagedFile {
    /// The temporary file. `None` if the content is only in memory.
    path: Option<PathBuf>,
    /// The path to remove on drop: the temporary file, or the directory around it.
    to_remove: Option<PathBuf>,
    text: Vec<u8>,
    destination: PathBuf,
    required: RequiredAttributes,
    method: WriteMethod,
}

/// The configured mode, owner and group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RequiredAttributes {
    pub(super) mode: Option<u32>,
    pub(super) owner: Owner,
    /// Applies where nothing is configured, if the file has been deleted.
    pub(super) former: Option<Access>,
}

impl RequiredAttributes {
    pub(super) fn find(attributes: &Attributes) -> Result<RequiredAttributes, WriteError> {
        Ok(RequiredAttributes {
            mode: attributes.mode,
            owner: Owner::find(attributes)?,
            former: None,
        })
    }
}

/// How the new content gets to its destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteMethod {
    /// A rename replaces the file atomically.
    Renamed,
    /// The old file is overwritten, which is not atomic.
    InPlace(InPlaceReason),
}

/// Why a file cannot be replaced by a rename.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum InPlaceReason {
    #[error("the file is a mount, or its directory cannot be written")]
    Mount,
    #[error("the file has other names (hard links)")]
    Links,
    #[error("a new file cannot be given its owner, group, ACL and attributes")]
    Attributes,
}

/// Writes and syncs `text` in a temporary file beside `destination`. It has the `required`
/// attributes, and otherwise those of the old file. Returns `None` if `destination` already has
/// this content.
///
/// `scratch_dir` is a directory, and given if a check command must see the text first. The
/// temporary file's name then ends like that of `destination`. It is in that directory if the agent
/// cannot write to the destination's own. Without `scratch_dir`, the text is then kept in memory.
pub(super) fn stage(
    destination: &Path,
    text: &[u8],
    required: RequiredAttributes,
    scratch_dir: Option<&Path>,
) -> Result<Option<StagedFile>, WriteError> {
    let destination = follow(destination)?;
    let old = match fs::metadata(&destination) {
        Ok(metadata) if !metadata.is_file() => {
            return Err(WriteError::NotRegular { path: destination });
        }
        Ok(metadata) => Some(metadata),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(WriteError::io("look at", &destination)(error)),
    };
    if let Some(old) = &old
        && has_content(&destination, old, text)
    {
        set_owner(&destination, required.owner)?;
        required.mode.map_or(Ok(()), |mode| set_mode(&destination, mode))?;
        return Ok(None);
    }
    let directory = directory_of(&destination);
    create_dir_durably(directory, 0o777)
        .map_err(WriteError::io("create the directory", directory))?;
    let method = WriteMethod::Renamed;
    let mut staged =
        StagedFile { path: None, to_remove: None, text: Vec::new(), destination, required, method };
    let Some(mut file) = staged.create(old.is_some(), scratch_dir)? else {
        staged.method = WriteMethod::InPlace(InPlaceReason::Mount);
        staged.text = text.to_owned();
        return Ok(Some(staged));
    };
    staged.copy_attributes(old.as_ref(), &file)?;
    file.write_all(text)
        .and_then(|()| sync(&file))
        .map_err(WriteError::io("write", &staged.destination))?;
    Ok(Some(staged))
}

/// Takes the permissions from an existing file that the required mode lacks. It may hold an older text
/// with other secrets, so it gets another owner or group only if everybody could read it.
pub(super) fn restrict(destination: &Path, required: RequiredAttributes) -> Result<(), WriteError> {
    let Some(old) = fs::metadata(destination).ok().filter(fs::Metadata::is_file) else {
        return Ok(());
    };
    let Owner { user, group } = required.owner;
    let keeps_owner =
        user.is_none_or(|it| it == old.uid()) && group.is_none_or(|it| it == old.gid());
    if !keeps_owner && old.mode() & attributes::OTHERS_READ == 0 {
        // The new mode with the old owner might lock the app out.
        return Ok(());
    }
    set_owner(destination, required.owner)?;
    required.mode.map_or(Ok(()), |mode| set_mode(destination, old.mode() & mode))
}

impl StagedFile {
    /// Returns the path that a check command reads.
    pub(super) fn path(&self) -> &Path {
        self.path.as_deref().unwrap_or(&self.destination)
    }

    /// Creates an empty file. Unless it gets the default mode, only its owner can read it until
    /// `copy_attributes` has run.
    /// Returns `None` if a destination that `exists` is in a directory without write access, and
    /// there is no other place for the file.
    fn create(
        &mut self,
        exists: bool,
        scratch_dir: Option<&Path>,
    ) -> Result<Option<File>, WriteError> {
        let name = stage_name(&self.destination, scratch_dir.is_some());
        let has_own_mode = exists || self.required.mode.is_some() || self.required.former.is_some();
        let mode = if has_own_mode { PRIVATE_MODE } else { DEFAULT_MODE };
        let open =
            |path: &Path| OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
        let mut path = directory_of(&self.destination).join(&name);
        let mut opened = open(&path);
        self.to_remove = Some(path.clone());
        // A single file can be mounted into a directory that the agent may not write to. It is
        // overwritten in place.
        if let Err(error) = &opened
            && exists
            && cannot_rename(error)
        {
            let Some(stand_in) = scratch_dir.map(|scratch_dir| scratch_dir.join(&name)) else {
                self.to_remove = None;
                return Ok(None);
            };
            self.to_remove = Some(stand_in.clone());
            stand_in::make(&stand_in, &self.destination)
                .map_err(WriteError::io("create the directory", &stand_in))?;
            path = stand_in.join(self.destination.file_name().unwrap_or_default());
            opened = open(&path);
        }
        let file = opened.map_err(WriteError::io("create a new file for", &self.destination))?;
        self.path = Some(path);
        Ok(Some(file))
    }

    /// Copies the old file's attributes to the new one, and decides whether a rename can replace
    /// it. If the new file would differ for any user, the old one is overwritten instead.
    fn copy_attributes(
        &mut self,
        old: Option<&fs::Metadata>,
        file: &File,
    ) -> Result<(), WriteError> {
        let Some(old) = old else { return self.set_new_attributes(file) };
        let RequiredAttributes { mode, owner, .. } = self.required;
        let mode = mode.unwrap_or(old.mode() & PERMISSION_BITS);
        let copied = attributes::copy(&self.destination, old, file, (owner, mode))
            .map_err(WriteError::io("set the owner and mode of", &self.destination))?;
        let why = match copied {
            _ if old.nlink() > 1 => InPlaceReason::Links,
            CopiedAttributes::Full => return Ok(()),
            CopiedAttributes::Readable | CopiedAttributes::Unreadable => InPlaceReason::Attributes,
        };
        if OpenOptions::new().write(true).open(&self.destination).is_ok() {
            self.method = WriteMethod::InPlace(why);
        } else if copied == CopiedAttributes::Unreadable {
            return Err(WriteError::Unreadable { path: self.destination.clone() });
        }
        Ok(())
    }

    /// Sets the attributes of a file that replaces none.
    fn set_new_attributes(&self, file: &File) -> Result<(), WriteError> {
        let RequiredAttributes { mode, owner, former } = self.required;
        let former_mode = former.map(|former| attributes::restore_owner(file, former, owner));
        attributes::set_owner(file, owner)
            .map_err(WriteError::io("set the owner of", &self.destination))?;
        if let Some(mode) = mode {
            return attributes::set_mode(file, mode)
                .map_err(WriteError::io("set the mode of", &self.destination));
        }
        if let Some(mode) = former_mode {
            // Some file systems have one mode for all files. That is fine unless a mode is
            // configured.
            let _ = attributes::set_mode(file, mode);
        }
        Ok(())
    }

    /// Replaces the file. On an error, the old content is still there.
    pub(super) fn commit(mut self) -> Result<WriteMethod, WriteError> {
        let Some(path) = self.path.clone() else {
            self.write_in_place(&self.text)?;
            return Ok(self.method);
        };
        if self.method == WriteMethod::Renamed {
            match fs::rename(&path, &self.destination) {
                Ok(()) => {
                    self.to_remove = None;
                    sync_directory(directory_of(&self.destination));
                    return Ok(self.method);
                }
                Err(error) if cannot_rename(&error) => {
                    self.method = WriteMethod::InPlace(InPlaceReason::Mount)
                }
                Err(error) => {
                    return Err(WriteError::io("rename a file to", &self.destination)(error));
                }
            }
        }
        let text = fs::read(&path).map_err(WriteError::io("read", &path))?;
        self.write_in_place(&text)?;
        Ok(self.method)
    }

    /// Overwrites the file. Owner and mode are set first, as the text may be a secret. A mode that
    /// forbids writing is set afterwards.
    fn write_in_place(&self, text: &[u8]) -> Result<(), WriteError> {
        let (path, RequiredAttributes { mode, owner, .. }) = (&self.destination, self.required);
        set_owner(path, owner)?;
        mode.map_or(Ok(()), |mode| set_mode(path, mode | OWNER_WRITES))?;
        let old = fs::read(path);
        if let Err(error) = overwrite(path, text) {
            // The disk can get full halfway. The old content still fits, as its blocks are
            // allocated.
            if let Ok(old) = old
                && fs::read(path).is_ok_and(|left| left != old)
            {
                let _ = overwrite(path, &old);
            }
            return Err(WriteError::io("write in place", path)(error));
        }
        if let Some(Err(error)) = mode.map(|mode| set_mode(path, mode)) {
            tracing::warn!("{}", error.message().summary());
        }
        Ok(())
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        if let Some(to_remove) = &self.to_remove {
            // A file that cannot be removed now is removed at the next start.
            let _ = remove(to_remove);
        }
    }
}

/// Removes temporary files that a crash left in `directory`: those of the file `name`, or all.
pub(super) fn sweep(directory: &Path, name: Option<&Path>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let file = entry.file_name();
        let file = file.to_string_lossy();
        if name.map_or_else(|| is_stage(&file), |name| is_stage_of(&file, name)) {
            remove_leftover(&entry.path());
        }
    }
}

/// Removes the temporary files that a crash left in `root` and below it. A new folder gets them
/// before any list names it. Links are not followed.
pub(super) fn sweep_tree(root: &Path) {
    let mut folders = VecDeque::from([root.to_owned()]);
    for _ in 0..limits::PREFIX_FILES {
        let Some(folder) = folders.pop_front() else { return };
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let file = entry.file_name();
            let file = file.to_string_lossy();
            if !is_stage(&file) {
                let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
                folders.extend(is_folder.then(|| entry.path()));
            } else if !file.contains(RUN_ID.as_str()) {
                remove_leftover(&entry.path());
            }
        }
    }
}

fn is_stage(file: &str) -> bool {
    file.starts_with('.') && file.contains(STAGE)
}

fn remove_leftover(path: &Path) {
    // The names in a directory of `for_each` may be made of values, so none is logged.
    tracing::info!("removing a temporary file left by a crash");
    let _ = remove(path);
}

/// Removes a file or a directory. Links in the directory are removed, but not their targets.
fn remove(to_remove: &Path) -> io::Result<()> {
    match fs::symlink_metadata(to_remove)?.is_dir() {
        true => fs::remove_dir_all(to_remove),
        false => fs::remove_file(to_remove),
    }
}

/// Makes renames and removals in `directory` survive a power loss. An error is only logged: the
/// change has already happened, and some file systems cannot sync a directory (fsync(2), EINVAL).
pub(super) fn sync_directory(directory: &Path) {
    if let Err(error) = File::open(directory).and_then(|directory| sync(&directory)) {
        tracing::warn!(%error, "cannot sync a directory");
    }
}

/// Syncs a file. File systems without sync write through, or never promise durability.
pub(super) fn sync(file: &File) -> io::Result<()> {
    file.sync_all().or_else(|error| match Errno::from_io_error(&error) {
        Some(Errno::INVAL | Errno::BADF | Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        _ => Err(error),
    })
}

/// Returns the directory that a file is in, or `.` for a bare name.
pub(super) fn directory_of(file: &Path) -> &Path {
    match file.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Follows symbolic links to the file itself, whether it exists or not. So the link is kept.
fn follow(destination: &Path) -> Result<PathBuf, WriteError> {
    let mut file = destination.to_owned();
    for _ in 0..=LINKS_MAX {
        if !file.is_symlink() {
            return Ok(file);
        }
        let target = fs::read_link(&file).map_err(WriteError::io("follow the link", &file))?;
        file = directory_of(&file).join(target);
    }
    Err(WriteError::io("follow the link", destination)(Errno::LOOP.into()))
}

/// Sets a file's owner and group if they are configured and differ.
fn set_owner(path: &Path, owner: Owner) -> Result<(), WriteError> {
    if owner == Owner::default() {
        return Ok(());
    }
    let set = File::open(path).and_then(|file| attributes::set_owner(&file, owner));
    set.map_err(WriteError::io("set the owner of", path))
}

/// Sets a file's mode if it differs. Otherwise the file may belong to another user.
fn set_mode(path: &Path, mode: u32) -> Result<(), WriteError> {
    let set = |old: fs::Metadata| match old.mode() & PERMISSION_BITS == mode {
        true => Ok(()),
        false => fs::set_permissions(path, Permissions::from_mode(mode)),
    };
    fs::metadata(path).and_then(set).map_err(WriteError::io("set the mode of", path))
}

fn has_content(path: &Path, metadata: &fs::Metadata, text: &[u8]) -> bool {
    if metadata.len() != text.len() as u64 {
        return false;
    }
    let mut held = Vec::with_capacity(text.len());
    let read =
        File::open(path).and_then(|file| file.take(text.len() as u64 + 1).read_to_end(&mut held));
    read.is_ok() && held == text
}

/// Returns a hidden, unique name. Programs that watch a directory often select files by extension.
/// So the name ends like `destination` only if a check must read the file: some tools need the
/// extension.
pub(super) fn stage_name(destination: &Path, is_checked: bool) -> OsString {
    let random = format!("{}{:08x}", *RUN_ID, rand::random::<u32>());
    OsString::from(match is_checked {
        true => format!("{STAGE}{random}.{}", last_part(destination)),
        false => format!(".{}{STAGE}{random}", first_part(destination)),
    })
}

fn is_stage_of(file: &str, destination: &Path) -> bool {
    let unchecked = || file.starts_with(&format!(".{}{STAGE}", first_part(destination)));
    match file.strip_prefix(STAGE).and_then(|rest| rest.split_once('.')) {
        Some((_random, name)) => name == last_part(destination),
        None => unchecked(),
    }
}

/// Returns the file's name, or only its beginning if the name is long.
fn first_part(destination: &Path) -> String {
    let name = destination.file_name().unwrap_or_default().to_string_lossy();
    match name.len() > NAME_MAX {
        true => name.chars().take(NAME_MAX / 4).collect(),
        false => name.into_owned(),
    }
}

/// Returns the file's name, or only its end if the name is long.
fn last_part(destination: &Path) -> String {
    let name = destination.file_name().unwrap_or_default().to_string_lossy();
    let skipped = if name.len() > NAME_MAX { name.chars().count() - NAME_MAX / 4 } else { 0 };
    name.chars().skip(skipped).collect()
}

/// Returns true if the destination is a mount or on another mount, or if the agent cannot write to
/// its directory.
fn cannot_rename(error: &io::Error) -> bool {
    use io::ErrorKind::{CrossesDevices, PermissionDenied, ReadOnlyFilesystem, ResourceBusy};
    matches!(error.kind(), CrossesDevices | PermissionDenied | ReadOnlyFilesystem | ResourceBusy)
}

/// Overwrites a file. Allocates space before any byte is changed, and truncates last. So the file
/// is never empty.
pub(super) fn overwrite(destination: &Path, text: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).open(destination)?;
    let len = text.len() as u64;
    if len > file.metadata()?.len() {
        let room = fallocate(&file, FallocateFlags::KEEP_SIZE, 0, len);
        // Not every file system can allocate space. On the others, the write itself has to fail.
        if let Err(error @ (Errno::NOSPC | Errno::DQUOT | Errno::FBIG)) = room {
            return Err(error.into());
        }
    }
    file.write_all(text)?;
    file.set_len(len)?;
    sync(&file)
}
