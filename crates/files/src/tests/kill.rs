//! A process that is killed while it writes a file leaves a whole one, whenever it is killed.
//!
//! The test runs itself as that process. strace kills it at the next system call each time, until
//! it was killed at every one.

use std::collections::HashMap;
use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use tempfile::TempDir;

use super::{names_in, template_at};
use crate::atomic_write::sweep;
use crate::pending_reload::PendingReload;
use crate::template::{WriteOutcome, commit, stage};

/// Set in the process that writes: its directory.
const DIRECTORY: &str = "REMORA_TEST_DIRECTORY";
const NAME: &str = "tests::kill::a_writer_that_is_killed_leaves_a_whole_file";
const WRITES: usize = 3;
/// The fewest moments at which the process has to be killed.
const MOMENTS: usize = 200;

fn text(n: usize) -> String {
    format!("text {n}\n").repeat(2000)
}

/// Writes a file as a template with a backup and a rollback does.
fn write(directory: &Path, n: usize) {
    let mut spec = template_at("", directory.join("out"));
    spec.backup = true;
    let reload = PendingReload::for_file(&spec.destination, directory, true);
    let staged = stage(&spec, text(n).as_bytes(), None, None).expect("staged").expect("a new text");
    let outcome = commit(staged, &spec, Some(&reload), None);
    assert!(matches!(outcome, WriteOutcome::Committed(_)));
    reload.settle();
}

/// The work of the child process. A lookup of a missing file leaves a mark in strace's log.
fn write_all(directory: &Path) {
    // The main thread makes a few system calls, too. strace counts the calls of each thread, and
    // those that count here come after more of them than the main thread ever makes.
    let practice = old_file();
    (1..6).for_each(|n| write(practice.path(), n));
    assert!(!directory.join("begin").exists());
    (1..=WRITES).for_each(|n| write(directory, n));
    assert!(!directory.join("end").exists());
}

/// Runs the process under strace.
fn trace(directory: &Path, options: &[&str]) -> ExitStatus {
    let mut command = Command::new("strace");
    command.args(["-f", "-qq"]).args(options);
    command.arg(std::env::current_exe().expect("a program")).args([
        "--exact",
        NAME,
        "--include-ignored",
    ]);
    command.env(DIRECTORY, directory).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().expect("strace")
}

/// Returns the system calls between the marks: the name of each, and its number among those of the
/// same name.
fn calls(log: &str) -> Vec<(&str, usize)> {
    let mut counts = HashMap::new();
    let mut found = None;
    for line in log.lines() {
        let Some((thread, call)) = line.trim_start().split_once(' ') else { continue };
        let Some((name, arguments)) = call.trim_start().split_once('(') else { continue };
        let count = counts.entry((thread, name)).or_insert(0);
        *count += 1;
        if arguments.contains("/begin\"") {
            found = Some(Vec::new());
        } else if arguments.contains("/end\"") {
            break;
        } else if let Some(found) = &mut found {
            found.push((name, *count));
        }
    }
    found.expect("the log has the mark")
}

/// Returns a directory with a file that is to be replaced. It is in memory: a killed process loses
/// nothing that a disk would keep.
fn old_file() -> TempDir {
    let directory = tempfile::tempdir_in("/dev/shm").expect("a directory");
    fs::write(directory.path().join("out"), text(0)).expect("written");
    directory
}

fn kill_at(name: &str, number: usize) {
    let directory = old_file();
    let inject = format!("inject={name}:signal=KILL:when={number}");
    let status = trace(directory.path(), &["-o", "/dev/null", "-e", name, "-e", &inject]);
    assert_eq!(status.signal(), Some(9), "{name} {number}: {status}");
    sweep(directory.path(), None);
    let whole: Vec<String> = (0..=WRITES).map(text).collect();
    for file in names_in(directory.path()) {
        let left = fs::read_to_string(directory.path().join(&file)).expect("read");
        let is_mark = file.ends_with(".remora-reload") && left.trim().is_empty();
        assert!(is_mark || whole.contains(&left), "{file} at {name} {number}: {left:.40}");
    }
    assert!(directory.path().join("out").exists(), "{name} {number}");
}

#[test]
#[ignore = "needs strace"]
fn a_writer_that_is_killed_leaves_a_whole_file() {
    if let Some(directory) = std::env::var_os(DIRECTORY) {
        return write_all(Path::new(&directory));
    }
    let log = tempfile::NamedTempFile::new().expect("a file");
    let all = ["-o", log.path().to_str().expect("a path"), "-e", "%file,%desc"];
    assert!(trace(old_file().path(), &all).success());
    let log = fs::read_to_string(log).expect("a log");
    let calls = calls(&log);
    assert!(calls.len() >= MOMENTS, "{} system calls", calls.len());
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                while let Some((name, number)) = calls.get(next.fetch_add(1, Ordering::Relaxed)) {
                    kill_at(name, *number);
                }
            });
        }
    });
}
