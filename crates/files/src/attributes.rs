//! Copies owner, group, mode, ACL and attributes of the old file to the new one.
//!
//! They belong to the inode, which a rename replaces. Every function here blocks.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::buffer::spare_capacity;
use rustix::fs::{
    IFlags, XattrFlags, fchown, fgetxattr, fremovexattr, fsetxattr, getxattr, ioctl_getflags,
    ioctl_setflags, listxattr,
};
use rustix::io::Errno;
use rustix::process::{Gid, Uid};

use super::accounts::Owner;
use super::last_access::Access;

/// The kernel's limit for a value, and for a list of names.
const XATTR_MAX: usize = 64 * 1024;
const ACL: &str = "system.posix_acl_access";
/// These depend on the file's content, and are not copied.
const CONTENT_XATTRS: [&str; 3] = ["security.capability", "security.evm", "security.ima"];
/// Flags of `chattr` that do not prevent a rename.
const FLAGS: IFlags = IFlags::NODUMP
    .union(IFlags::NOATIME)
    .union(IFlags::SYNC)
    .union(IFlags::COMPRESSED)
    .union(IFlags::NOCOW);
pub(super) const OTHERS_READ: u32 = 0o004;
const GROUP_READS: u32 = 0o040;
const OWNER_READS: u32 = 0o400;

/// How much of the old file's attributes the new one has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CopiedAttributes {
    Full,
    /// Some are missing, but every user who could read the old file can read the new one.
    Readable,
    /// A user who could read the old file may not be able to read the new one.
    Unreadable,
}

/// Copies the attributes to `new`, an empty file. Its mode is never wider than `mode` meanwhile.
pub(super) fn copy(
    old: &Path,
    had: &Metadata,
    new: &File,
    (owner, mode): (Owner, u32),
) -> io::Result<CopiedAttributes> {
    // The owner is set first, because changing it can clear mode bits.
    let owned = copy_owner(had, new, owner)?;
    let extended = copy_extended(old, new);
    set_mode(new, mode)?;
    if let Ok(flags) = File::open(old).and_then(|old| Ok(ioctl_getflags(old)?))
        && flags.intersects(FLAGS)
    {
        // These flags are hints for the file system, and do not affect access.
        let _ = ioctl_getflags(new).and_then(|own| ioctl_setflags(new, own | (flags & FLAGS)));
    }
    if owned && extended {
        return Ok(CopiedAttributes::Full);
    }
    let has = new.metadata()?;
    let lost = |wanted: Option<u32>, had: u32, has: u32| wanted.is_none() && had != has;
    let owner_lost =
        lost(owner.user, had.uid(), has.uid()) && had.uid() != 0 && mode & OWNER_READS != 0;
    let group_lost = lost(owner.group, had.gid(), has.gid()) && mode & GROUP_READS != 0;
    let lost = owner_lost || group_lost || !extended;
    Ok(if lost && mode & OTHERS_READ == 0 {
        CopiedAttributes::Unreadable
    } else {
        CopiedAttributes::Readable
    })
}

/// Sets a file's mode if it differs, as not every file system has modes.
pub(super) fn set_mode(file: &File, mode: u32) -> io::Result<()> {
    match file.metadata()?.mode() & 0o7777 == mode {
        true => Ok(()),
        false => file.set_permissions(Permissions::from_mode(mode)),
    }
}

/// Sets the configured owner and group. Copies those that are not configured, if the agent can.
/// Returns false if it cannot.
fn copy_owner(had: &Metadata, new: &File, owner: Owner) -> io::Result<bool> {
    let wanted = (owner.user.unwrap_or(had.uid()), owner.group.unwrap_or(had.gid()));
    let is_set = |has: Metadata| (has.uid(), has.gid()) == wanted;
    if is_set(new.metadata()?) {
        return Ok(true);
    }
    let (user, group) = (Uid::from_raw(wanted.0), Gid::from_raw(wanted.1));
    if fchown(new, Some(user), Some(group)).is_err() {
        // Only root may change a file's owner, but each user may give a file to one of their own
        // groups (chown(2)).
        let _ = fchown(new, None, Some(group));
        set_owner(new, owner)?;
    }
    Ok(is_set(new.metadata()?))
}

/// Gives `new` the owner and group of a deleted file, unless others are `configured` or the agent
/// cannot. Returns the mode that lets no further group read it.
pub(super) fn restore_owner(new: &File, former: Access, configured: Owner) -> u32 {
    let group = configured.group.unwrap_or(former.group);
    let has_group = set_owner(new, Owner { user: None, group: Some(group) }).is_ok();
    // Only root may change a file's owner (chown(2)).
    let user = configured.user.unwrap_or(former.user);
    let _ = set_owner(new, Owner { user: Some(user), group: None });
    if has_group {
        return former.mode;
    }
    // The members of the agent's group were among the others.
    (former.mode & !0o070) | ((former.mode & 0o007) << 3)
}

/// Sets the configured owner and group of a file if they differ.
pub(super) fn set_owner(file: &File, owner: Owner) -> io::Result<()> {
    let has = file.metadata()?;
    let user = owner.user.filter(|user| *user != has.uid()).map(Uid::from_raw);
    let group = owner.group.filter(|group| *group != has.gid()).map(Gid::from_raw);
    match (user, group) {
        (None, None) => Ok(()),
        (user, group) => Ok(fchown(file, user, group)?),
    }
}

/// Copies ACLs, SELinux labels and user attributes. Returns false if one could not be copied.
fn copy_extended(old: &Path, new: &File) -> bool {
    let mut names = Vec::with_capacity(XATTR_MAX);
    match listxattr(old, spare_capacity(&mut names)) {
        Ok(_) => {}
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => return true,
        Err(_) => return false,
    }
    let names = names.split(|byte| *byte == 0).filter(|name| !name.is_empty());
    let names: Vec<&str> = names.filter_map(|name| std::str::from_utf8(name).ok()).collect();
    if !names.contains(&ACL) {
        // The directory's default ACL (acl(5)) may have given the new file one that the old file
        // lacks.
        let _ = fremovexattr(new, ACL);
    }
    let copied = |name: &&str| copy_value(old, new, name).is_ok();
    names.iter().filter(|name| !CONTENT_XATTRS.contains(name)).all(copied)
}

fn copy_value(old: &Path, new: &File, name: &str) -> rustix::io::Result<()> {
    let (mut value, mut own) = (Vec::with_capacity(XATTR_MAX), Vec::with_capacity(XATTR_MAX));
    getxattr(old, name, spare_capacity(&mut value))?;
    // The new file may already have the same label, which the agent might not be allowed to set.
    if fgetxattr(new, name, spare_capacity(&mut own)).is_ok() && own == value {
        return Ok(());
    }
    fsetxattr(new, name, &value, XattrFlags::empty())
}
