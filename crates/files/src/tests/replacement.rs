//! Atomic replacement: a reader sees the old text or the new one, never a part.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};

use rustix::buffer::spare_capacity;
use rustix::fs::{XattrFlags, getxattr, setxattr};
use tempfile::TempDir;

use super::{NOBODY, SHARED, as_unprivileged_user, names_in, require_root};
use crate::accounts::Owner;
use crate::atomic_write::{
    InPlaceReason, RequiredAttributes, WriteMethod, overwrite, stage, sweep,
};
use crate::last_access::Access;

/// All attributes stay as they are.
const KEPT: RequiredAttributes =
    RequiredAttributes { mode: None, owner: Owner { user: None, group: None }, former: None };

fn with_mode(mode: u32) -> RequiredAttributes {
    RequiredAttributes { mode: Some(mode), ..KEPT }
}

#[test]
fn until_the_commit_the_old_text_is_there() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("f");
    fs::write(&file, "old").expect("written");
    let staged = stage(&file, b"new text", KEPT, None).expect("staged").expect("it differs");
    assert_eq!(fs::read_to_string(&file).expect("read"), "old");
    assert_eq!(fs::read_to_string(staged.path()).expect("read"), "new text");
    assert_eq!(staged.commit().expect("committed"), WriteMethod::Renamed);
    assert_eq!(fs::read_to_string(&file).expect("read"), "new text");
    assert_eq!(names_in(dir.path()), ["f"]);
}

#[test]
fn a_dropped_staged_file_is_removed() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("f");
    drop(stage(&file, b"new", KEPT, None).expect("staged"));
    assert!(names_in(dir.path()).is_empty());
}

#[test]
fn a_crash_before_the_rename_leaves_the_old_text_and_a_stage_that_is_swept() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("f");
    fs::write(&file, "old").expect("written");
    let staged = stage(&file, b"new", KEPT, None).expect("staged").expect("it differs");
    // As in a killed process, no destructor runs.
    std::mem::forget(staged);
    assert_eq!(fs::read_to_string(&file).expect("read"), "old");
    assert_eq!(names_in(dir.path()).len(), 2);
    sweep(dir.path(), Some(Path::new("f")));
    assert_eq!(names_in(dir.path()), ["f"]);
}

#[test]
fn the_same_text_is_not_staged() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("f");
    fs::write(&file, "same").expect("written");
    assert!(stage(&file, b"same", KEPT, None).expect("looked at").is_none());
    assert!(stage(&file, b"sama", KEPT, None).expect("looked at").is_some());
    assert!(stage(&file, b"", KEPT, None).expect("looked at").is_some());
}

#[test]
fn overwriting_keeps_the_file_and_its_end() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("f");
    fs::write(&file, "some old text").expect("written");
    let inode = fs::metadata(&file).expect("a file").ino();
    for text in ["short", "a text that is much longer than the one before", ""] {
        overwrite(&file, text.as_bytes()).expect("written");
        assert_eq!(fs::read_to_string(&file).expect("read"), text);
    }
    assert_eq!(fs::metadata(&file).expect("a file").ino(), inode);
}

#[test]
fn a_very_long_name_has_room_for_its_stage() {
    let dir = tempfile::tempdir().expect("a directory");
    for name in ["x".repeat(255), "ß".repeat(127)] {
        let file = dir.path().join(name);
        let staged = stage(&file, b"new", KEPT, None).expect("staged").expect("it differs");
        staged.commit().expect("committed");
        assert_eq!(fs::read_to_string(&file).expect("read"), "new");
    }
}

#[test]
fn an_error_names_the_path() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("f"), "a file").expect("written");
    let error = stage(&dir.path().join("f/below"), b"x", KEPT, None).expect_err("no directory");
    assert!(error.to_string().contains("/f"), "{error}");
}

#[test]
fn a_dangling_link_is_followed() {
    let dir = tempfile::tempdir().expect("a directory");
    let link = dir.path().join("link");
    symlink("sub/next", &link).expect("a link");
    fs::create_dir(dir.path().join("sub")).expect("a directory");
    symlink("../run/real", dir.path().join("sub/next")).expect("a link");
    let staged = stage(&link, b"new", KEPT, None).expect("staged").expect("it differs");
    assert_eq!(staged.commit().expect("committed"), WriteMethod::Renamed);
    assert!(link.is_symlink() && dir.path().join("sub/next").is_symlink());
    assert_eq!(fs::read_to_string(dir.path().join("run/real")).expect("read"), "new");
}

#[test]
fn a_symlink_loop_is_an_error() {
    let dir = tempfile::tempdir().expect("a directory");
    symlink("b", dir.path().join("a")).expect("a link");
    symlink("a", dir.path().join("b")).expect("a link");
    let error = stage(&dir.path().join("a"), b"new", KEPT, None).expect_err("no end");
    assert!(error.to_string().starts_with("cannot follow the link "), "{error}");
}

#[test]
fn in_a_directory_of_others_a_file_is_written_in_place_with_its_mode() {
    as_unprivileged_user(|| {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("f");
        fs::write(&file, "old").expect("written");
        fs::set_permissions(dir.path(), Permissions::from_mode(0o555)).expect("a mode");
        for (text, mode) in [("secret", 0o600), ("fixed", 0o440), ("again", 0o440), ("", 0o644)] {
            let staged = stage(&file, text.as_bytes(), with_mode(mode), None).expect("staged");
            assert_eq!(
                staged.expect("it differs").commit().expect("committed"),
                WriteMethod::InPlace(InPlaceReason::Mount)
            );
            assert_eq!(fs::read_to_string(&file).expect("read"), text);
            assert_eq!(fs::metadata(&file).expect("a file").mode() & 0o7777, mode);
        }
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).expect("a mode");
    });
}

#[test]
#[ignore = "needs root"]
fn a_mode_that_cannot_be_set_keeps_the_old_text() {
    require_root();
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("f");
    fs::write(&file, "old").expect("written");
    for (path, mode) in [(dir.path(), 0o755), (&file, 0o666)] {
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("a mode");
    }
    as_unprivileged_user(|| {
        let write = |text: &[u8], mode| {
            let required = RequiredAttributes { mode, ..KEPT };
            stage(&file, text, required, None).expect("staged").expect("it differs").commit()
        };
        let error = write(b"secret", Some(0o600)).expect_err("not ours");
        assert!(error.to_string().starts_with("cannot set the mode of "), "{error}");
        assert_eq!(fs::read_to_string(&file).expect("read"), "old");
        assert_eq!(
            write(b"new", Some(0o666)).expect("committed"),
            WriteMethod::InPlace(InPlaceReason::Mount)
        );
        assert_eq!(
            write(b"newer", None).expect("committed"),
            WriteMethod::InPlace(InPlaceReason::Mount)
        );
    });
}

#[test]
fn a_staged_file_keeps_its_extension_only_for_a_check() {
    let dir = tempfile::tempdir().expect("a directory");
    for name in ["Caddyfile", "site.yaml", &format!("{}.yaml", "x".repeat(240))] {
        let file = dir.path().join(name);
        let end = &name[name.len().saturating_sub(9)..];
        let staged = stage(&file, b"new", KEPT, Some(dir.path())).expect("staged");
        let staged = staged.expect("it differs");
        let path = staged.path().to_string_lossy().into_owned();
        assert!(path.ends_with(end), "{path}");
        // Programs that watch the directory for such names must not see a file without a check.
        let unseen = stage(&file, b"new", KEPT, None).expect("staged").expect("it differs");
        assert!(!unseen.path().to_string_lossy().ends_with(end), "{unseen:?}");
        std::mem::forget((staged, unseen));
        sweep(dir.path(), Some(Path::new(name)));
        assert!(names_in(dir.path()).is_empty());
    }
}

#[test]
fn a_stand_in_directory_links_the_neighbours() {
    as_unprivileged_user(|| {
        let (dir, scratch_dir) =
            (tempfile::tempdir().expect("one"), tempfile::tempdir().expect("two"));
        let file = dir.path().join("app.conf");
        for (name, text) in [("app.conf", "old"), ("types", "included")] {
            fs::write(dir.path().join(name), text).expect("written");
        }
        fs::set_permissions(dir.path(), Permissions::from_mode(0o555)).expect("a mode");
        let staged = stage(&file, b"new", KEPT, Some(scratch_dir.path())).expect("staged");
        let staged = staged.expect("it differs");
        let path = staged.path().to_owned();
        assert_eq!(fs::read_to_string(&path).expect("read"), "new");
        let neighbour = path.with_file_name("types");
        assert_eq!(fs::read_to_string(&neighbour).expect("read"), "included");
        assert_eq!(staged.commit().expect("committed"), WriteMethod::InPlace(InPlaceReason::Mount));
        assert!(names_in(scratch_dir.path()).is_empty(), "the links are gone");
        assert_eq!(names_in(dir.path()), ["app.conf", "types"], "what they led to is there");
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).expect("a mode");
    });
}

#[test]
fn a_file_is_written_also_where_its_directory_cannot_be_synced() {
    as_unprivileged_user(|| {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("f");
        // Files can be created in the directory, but it cannot be opened.
        fs::set_permissions(dir.path(), Permissions::from_mode(0o300)).expect("a mode");
        let staged = stage(&file, b"new", KEPT, None).expect("staged").expect("it differs");
        assert_eq!(staged.commit().expect("committed"), WriteMethod::Renamed);
        assert_eq!(fs::read_to_string(&file).expect("read"), "new");
        fs::set_permissions(dir.path(), Permissions::from_mode(0o700)).expect("a mode");
    });
}

#[test]
fn all_hard_links_have_the_new_text() {
    let dir = tempfile::tempdir().expect("a directory");
    let (file, other) = (dir.path().join("f"), dir.path().join("g"));
    fs::write(&file, "old").expect("written");
    fs::hard_link(&file, &other).expect("a link");
    let staged = stage(&file, b"new", KEPT, None).expect("staged").expect("it differs");
    assert_eq!(staged.commit().expect("committed"), WriteMethod::InPlace(InPlaceReason::Links));
    assert_eq!(fs::read_to_string(&other).expect("read"), "new");
    assert_eq!(names_in(dir.path()), ["f", "g"]);
}

/// Returns a POSIX ACL as it is stored (acl(5)). The owner and one more user can read.
fn acl(user: u32) -> Vec<u8> {
    let entries: [(u16, u16, u32); 5] = [
        (0x01, 6, u32::MAX),
        (0x02, 4, user),
        (0x04, 0, u32::MAX),
        (0x10, 4, u32::MAX),
        (0x20, 0, u32::MAX),
    ];
    let entry = |(tag, rights, id): (u16, u16, u32)| {
        [tag.to_le_bytes().as_slice(), &rights.to_le_bytes(), &id.to_le_bytes()].concat()
    };
    [2_u32.to_le_bytes().to_vec(), entries.into_iter().flat_map(entry).collect()].concat()
}

#[test]
fn acl_and_attributes_stay() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("f");
    fs::write(&file, "old").expect("written");
    let attributes = [("user.note", b"mine".to_vec()), ("system.posix_acl_access", acl(5003))];
    for (name, value) in &attributes {
        setxattr(&file, *name, value, XattrFlags::empty()).expect("set");
    }
    let (inode, mode) = (fs::metadata(&file).expect("a file").ino(), 0o640);
    let staged = stage(&file, b"new", KEPT, None).expect("staged").expect("it differs");
    assert_eq!(staged.commit().expect("committed"), WriteMethod::Renamed);
    assert_ne!(fs::metadata(&file).expect("a file").ino(), inode);
    assert_eq!(fs::metadata(&file).expect("a file").mode() & 0o777, mode);
    for (name, value) in &attributes {
        let mut has = Vec::with_capacity(1024);
        getxattr(&file, *name, spare_capacity(&mut has)).expect("it is there");
        assert_eq!(&has, value, "{name}");
    }
}

/// Creates a file with an owner, a group and a mode in a directory of the guest user.
fn in_unprivileged_directory(owner: u32, group: u32, mode: u32) -> (TempDir, PathBuf) {
    require_root();
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("f");
    fs::write(&file, "old").expect("written");
    chown(&file, Some(owner), Some(group)).expect("an owner");
    fs::set_permissions(&file, Permissions::from_mode(mode)).expect("a mode");
    chown(dir.path(), Some(NOBODY), Some(NOBODY)).expect("an owner");
    (dir, file)
}

/// Writes the file as a user without rights. Returns the way, and then owner, group and mode.
fn write_unprivileged(file: &Path) -> Result<(WriteMethod, (u32, u32, u32)), String> {
    let mut result = Err(String::new());
    as_unprivileged_user(|| {
        let staged = stage(file, b"new", KEPT, None).map_err(|error| error.to_string());
        result = staged.and_then(|staged| {
            staged.expect("it differs").commit().map_err(|error| error.to_string())
        });
    });
    let has = fs::metadata(file).expect("a file");
    result.map(|way| (way, (has.uid(), has.gid(), has.mode() & 0o7777)))
}

#[test]
#[ignore = "needs root"]
fn an_owner_that_cannot_be_set_is_an_error() {
    let (dir, _file) = in_unprivileged_directory(NOBODY, NOBODY, 0o644);
    let required = RequiredAttributes { owner: Owner { user: Some(5003), group: None }, ..KEPT };
    as_unprivileged_user(|| {
        let Err(error) = stage(&dir.path().join("new"), b"new", required, None) else {
            panic!("a file was given to another user");
        };
        assert!(error.to_string().starts_with("cannot set the owner of "), "{error}");
    });
}

#[test]
#[ignore = "needs root"]
fn a_group_keeps_its_file() {
    let (_dir, file) = in_unprivileged_directory(0, SHARED, 0o640);
    assert_eq!(write_unprivileged(&file), Ok((WriteMethod::Renamed, (NOBODY, SHARED, 0o640))));
}

#[test]
#[ignore = "needs root"]
fn a_foreign_owner_keeps_a_file_that_can_be_written_in_place() {
    let (_dir, file) = in_unprivileged_directory(5003, SHARED, 0o660);
    let in_place = WriteMethod::InPlace(InPlaceReason::Attributes);
    assert_eq!(write_unprivileged(&file), Ok((in_place, (5003, SHARED, 0o660))));
}

#[test]
#[ignore = "needs root"]
fn no_user_loses_read_access() {
    let (_dir, file) = in_unprivileged_directory(5003, 5003, 0o640);
    let said = write_unprivileged(&file).expect_err("its owner could not read it any more");
    assert!(said.contains("some of its readers could not read a new one"), "{said}");
    assert_eq!(fs::read_to_string(&file).expect("read"), "old");
    // If all users can read the file, no user loses access.
    let (_dir, file) = in_unprivileged_directory(5003, 5003, 0o644);
    assert_eq!(write_unprivileged(&file).map(|(way, _)| way), Ok(WriteMethod::Renamed));
}

#[test]
#[ignore = "needs root"]
fn a_deleted_file_returns_to_its_group_and_to_no_other() {
    for (group, expected) in [(SHARED, (SHARED, 0o640)), (5003, (NOBODY, 0o600))] {
        let (_dir, file) = in_unprivileged_directory(NOBODY, group, 0o640);
        fs::remove_file(&file).expect("deleted");
        let former = Some(Access { mode: 0o640, user: NOBODY, group });
        as_unprivileged_user(|| {
            let staged = stage(&file, b"new", RequiredAttributes { former, ..KEPT }, None);
            staged.expect("staged").expect("it differs").commit().expect("committed");
        });
        let metadata = fs::metadata(&file).expect("a file");
        assert_eq!((metadata.gid(), metadata.mode() & 0o7777), expected);
    }
}
