//! The sandbox and the directory of one run.
//!
//! Bridges, mounts, agents and tracers end with the sandbox. The directory of a failed run remains
//! below `target/` until the same test runs again.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use remora_testkit::{paths, sandbox};

/// Programs that a run needs, and their Debian packages.
const TOOLS: [(&str, &str); 6] = [
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("strace", "strace"),
    ("unshare", "util-linux"),
    ("nsenter", "util-linux"),
    ("mount", "mount"),
];

/// Returns the directory of this run if the process is inside the sandbox. Otherwise runs the
/// calling test in a new one, waits for its end and returns none.
pub fn enter() -> Option<PathBuf> {
    let name = sandbox::test_name().replace("::", "-");
    let dir = paths::tmp_dir().join(format!("chaos-{name}"));
    if sandbox::is_inside() {
        return Some(dir);
    }
    // Concurrent runs would compete for CPU time, and those of one test for the directory.
    let one_run_at_a_time = File::create(paths::tmp_dir().join("chaos.lock")).unwrap();
    one_run_at_a_time.lock().unwrap();
    check_tools();
    if dir.exists() {
        fs::remove_dir_all(&dir).unwrap();
    }
    fs::create_dir(&dir).unwrap();
    println!("chaos: if the run fails, logs and data remain in {}", dir.display());
    sandbox::rerun_test();
    fs::remove_dir_all(&dir).unwrap();
    None
}

fn check_tools() {
    let path = paths::search_path();
    for (tool, package) in TOOLS {
        let found = path.split(':').any(|dir| Path::new(dir).join(tool).exists());
        assert!(found, "chaos needs {tool}: apt-get install {package}");
    }
}

/// Runs a program and returns its stdout. Panics with its stderr if it fails.
pub fn run(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| panic!("{program}: {error}"));
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{program} {args:?}: {stderr}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
