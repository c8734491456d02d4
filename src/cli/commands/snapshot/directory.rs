//! A directory of dated backups: their names, the newest one, and retention.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, anyhow};

use super::clock;
use crate::cli::Result;
use crate::cli::console::output;

/// The name of a backup. `#` is a digit, so the order of names is the order in time.
const PATTERN: &str = "remora-########T######Z.snap";

pub(super) fn file_name(now: SystemTime) -> String {
    let time = humantime::format_rfc3339_seconds(now).to_string();
    format!("remora-{}.snap", time.replace(['-', ':'], ""))
}

fn is_backup_name(name: &str) -> bool {
    let fits = |(c, expected): (u8, u8)| match expected {
        b'#' => c.is_ascii_digit(),
        _ => c == expected,
    };
    name.len() == PATTERN.len() && name.bytes().zip(PATTERN.bytes()).all(fits)
}

/// Returns the names of the backups, the newest first. Links and directories are not backups.
fn list(dir: &Path) -> Result<Vec<String>> {
    let read_error = || format!("cannot read {}", dir.display());
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).with_context(read_error)? {
        let entry = entry.with_context(read_error)?;
        if let Ok(name) = entry.file_name().into_string()
            && is_backup_name(&name)
            && entry.file_type().with_context(read_error)?.is_file()
        {
            names.push(name);
        }
    }
    names.sort_unstable_by(|a, b| b.cmp(a));
    Ok(names)
}

/// Returns the backups that are dated in the future, and the others; the newest first.
fn split_by_date(dir: &Path, now: SystemTime) -> Result<(Vec<String>, Vec<String>)> {
    let limit = file_name(now + clock::TOLERANCE);
    Ok(list(dir)?.into_iter().partition(|name| *name > limit))
}

fn describe_future(dir: &Path, name: &str) -> String {
    format!(
        "{} is dated in the future: this host's clock is behind, or a clock was ahead when it was saved",
        dir.join(name).display()
    )
}

/// Fails if only some backups are dated in the future. They are the newest if this clock is wrong,
/// and of any age if the other one was.
pub(super) fn find_newest(dir: &Path, now: SystemTime) -> Result<PathBuf> {
    let (future, past) = split_by_date(dir, now)?;
    match (future.first(), past.first()) {
        (None, Some(name)) => Ok(dir.join(name)),
        (Some(name), None) => {
            note!("remora: warning: {}", describe_future(dir, name));
            Ok(dir.join(name))
        }
        (Some(name), Some(other)) => {
            let why = describe_future(dir, name);
            Err(anyhow!("{why}; specify the file to restore, such as that one or {other}").into())
        }
        (None, None) => {
            Err(anyhow!("{} has no file named remora-YYYYMMDDTHHMMSSZ.snap", dir.display()).into())
        }
    }
}

/// Deletes the oldest backups until `keep` are left, among them the one that was just `saved`.
/// Those of the future have an unknown age, so they neither count nor are deleted.
pub(super) fn delete_old(dir: &Path, saved: &str, keep: usize, now: SystemTime) -> Result {
    let (future, past) = split_by_date(dir, now)?;
    for name in &future {
        note!("remora: warning: {}; --keep does not delete it", describe_future(dir, name));
    }
    for name in past.iter().filter(|name| *name != saved).skip(keep.saturating_sub(1)) {
        let file = dir.join(name);
        fs::remove_file(&file).with_context(|| format!("cannot delete {}", file.display()))?;
        output::print(&format!("deleted {}", file.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_year(year: i32) -> SystemTime {
        humantime::parse_rfc3339(&format!("{year}-01-01T00:00:00Z")).unwrap()
    }

    #[test]
    fn a_backup_is_named_by_its_time_in_utc() {
        let name = file_name(humantime::parse_rfc3339("2031-02-03T04:05:06.7Z").unwrap());
        assert_eq!(name, "remora-20310203T040506Z.snap");
        assert!(is_backup_name(&name));
    }

    #[test]
    fn retention_deletes_only_the_oldest_backups() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let dated = |year| format!("remora-{year}0101T000000Z.snap");
        let foreign = [
            "remora-20000101T000000Z.snap.gz",
            "my-remora-20000101T000000Z.snap",
            "remora-2000010xT000000Z.snap",
            "remora-20000101T000000.snap",
            "remora-manual.snap",
        ];
        for name in [2020, 2021, 2022, 2023].map(dated).iter().map(String::as_str).chain(foreign) {
            fs::write(dir.join(name), "").unwrap();
        }
        fs::create_dir(dir.join(dated(2001))).unwrap();
        std::os::unix::fs::symlink(foreign[0], dir.join(dated(2002))).unwrap();
        let left = |saved, keep| {
            assert!(delete_old(dir, &dated(saved), keep, new_year(saved)).is_ok());
            list(dir).ok().unwrap()
        };
        assert_eq!(left(2023, 9).len(), 4);
        assert_eq!(left(2023, 3), [2023, 2022, 2021].map(dated));
        assert_eq!(left(2022, 2), [2023, 2022, 2021].map(dated), "the future does not count");
        assert_eq!(left(2022, 1), [2023, 2022].map(dated));
        for (year, newest) in [(2023, Some(2023)), (2022, None), (2017, Some(2023))] {
            let expected = newest.map(|year| dir.join(dated(year)));
            assert_eq!(find_newest(dir, new_year(year)).ok(), expected, "in {year}");
        }
        assert_eq!(left(2023, 1), [dated(2023)]);
        assert_eq!(fs::read_dir(dir).unwrap().count(), 1 + foreign.len() + 2);
    }
}
