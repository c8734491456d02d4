//! Copies a file with its attributes before it is replaced, for backups and rollbacks.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use super::accounts::Owner;
use super::atomic_write::{PERMISSION_BITS, directory_of, stage_name, sync};
use super::attributes::{self, CopiedAttributes};
use super::error::WriteError;

const GROUP_BITS: u32 = 0o070;

/// Copies `file` to `copy`, and replaces a copy that is there already. Does nothing if there is no
/// file. A `text` is stored instead of the file's content, and only the agent can read that copy.
pub(super) fn keep(file: &Path, text: Option<&[u8]>, copy: &Path) -> Result<(), WriteError> {
    if let Some(text) = text {
        return store(file, None, text, copy);
    }
    let had = match fs::metadata(file) {
        Ok(had) => had,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(WriteError::io("look at", file)(error)),
    };
    let text = fs::read(file).map_err(WriteError::io("read", file))?;
    store(file, Some(&had), &text, copy)
}

/// Removes the permissions that `mode` lacks from a copy, if there is one, and those of another group
/// than `group`.
pub(super) fn restrict(copy: &Path, mode: Option<u32>, group: Option<u32>) -> io::Result<()> {
    let Some(metadata) = fs::symlink_metadata(copy).ok().filter(Metadata::is_file) else {
        return Ok(());
    };
    let mut mode = mode.unwrap_or(PERMISSION_BITS);
    if group.is_some_and(|group| group != metadata.gid()) {
        mode &= !GROUP_BITS;
    }
    let had = metadata.mode() & PERMISSION_BITS;
    if had & mode == had { Ok(()) } else { attributes::set_mode(&File::open(copy)?, had & mode) }
}

fn store(file: &Path, had: Option<&Metadata>, text: &[u8], copy: &Path) -> Result<(), WriteError> {
    let staged = directory_of(copy).join(stage_name(file, false));
    let written = write(file, had, &staged, text).and_then(|()| fs::rename(&staged, copy));
    written.map_err(|error| {
        // A file that cannot be removed now is removed at the next start.
        let _ = fs::remove_file(&staged);
        WriteError::io("keep the old text in", copy)(error)
    })
}

fn write(file: &Path, had: Option<&Metadata>, staged: &Path, text: &[u8]) -> io::Result<()> {
    let mut new: File = OpenOptions::new().write(true).create_new(true).mode(0o600).open(staged)?;
    if let Some(had) = had {
        let mode = had.mode() & PERMISSION_BITS;
        // With another owner or group, the same mode would let other users read it.
        if attributes::copy(file, had, &new, (Owner::default(), mode))? != CopiedAttributes::Full {
            attributes::set_mode(&new, 0o600)?;
        }
    }
    new.write_all(text)?;
    sync(&new)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_former_group_loses_its_access_to_a_copy() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let own = file.path().metadata().unwrap().gid();
        for (group, expected) in [(None, 0o640), (Some(own), 0o640), (Some(own + 1), 0o600)] {
            fs::set_permissions(file.path(), fs::Permissions::from_mode(0o640)).unwrap();
            restrict(file.path(), Some(0o640), group).unwrap();
            assert_eq!(file.path().metadata().unwrap().mode() & 0o777, expected, "{group:?}");
        }
    }
}
