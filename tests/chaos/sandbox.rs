//! A sandbox for one run: network, mounts and processes that are removed when the run ends.
//!
//! The test runs itself again inside new namespaces. Everything that it creates there (bridges,
//! mounts, agents, tracers) ends with the first process inside, even after a crash. Only a
//! directory below `target/` can remain, which the next run removes.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

const INSIDE: &str = "REMORA_CHAOS_STAGE";
/// Two concurrent runs would compete for CPU time.
static ONE_RUN_AT_A_TIME: Mutex<()> = Mutex::new(());
/// Programs that a run needs, and their Debian packages.
const TOOLS: [(&str, &str); 7] = [
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("strace", "strace"),
    ("unshare", "util-linux"),
    ("nsenter", "util-linux"),
    ("setpriv", "util-linux"),
    ("mount", "mount"),
];

/// Returns the directory of this run if the process is already inside the namespaces. Otherwise
/// runs `test` inside new ones, waits for its end and returns none.
pub fn enter(test: &str) -> Option<PathBuf> {
    if let Some(dir) = std::env::var_os(INSIDE) {
        return Some(dir.into());
    }
    // A failed run poisons the lock. The next one runs all the same.
    let _alone = ONE_RUN_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    check_tools();
    let namespaces = namespaces();
    let root = Path::new(env!("CARGO_TARGET_TMPDIR"));
    sweep(root);
    let name = test.rsplit("::").next().unwrap_or(test);
    let dir = root.join(format!("chaos-{}-{name}", std::process::id()));
    fs::create_dir_all(&dir).unwrap();
    run_inside(test, &dir, &namespaces);
    fs::remove_dir_all(&dir).unwrap();
    None
}

fn run_inside(test: &str, dir: &Path, namespaces: &[&str]) {
    // stdout and stderr share one pipe, which is copied to this test's output.
    let mut child = Command::new("setpriv")
        .args(["--pdeathsig", "KILL", "sh", "-c", "exec \"$@\" 2>&1", "sandbox", "unshare"])
        .args(namespaces)
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture", "--test-threads=1"])
        .env(INSIDE, dir)
        .env("PATH", path())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let output = BufReader::new(child.stdout.take().unwrap());
    for line in output.lines() {
        println!("{}", line.unwrap());
    }
    let status = child.wait().unwrap();
    assert!(status.success(), "{test} failed; logs and data are in {}", dir.display());
}

/// Returns the arguments of `unshare`. Root creates the namespaces directly; any other user first
/// becomes root of a user namespace.
fn namespaces() -> Vec<&'static str> {
    let mut args = vec!["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
    if !rustix::process::geteuid().is_root() {
        args.splice(0..0, ["--user", "--map-root-user"]);
    }
    args.push("--");
    let tried = Command::new("unshare")
        .args(&args)
        .args(["ip", "link", "add", "chaos", "type", "bridge"])
        .env("PATH", path())
        .output()
        .unwrap();
    assert!(
        tried.status.success(),
        "this machine does not allow network, mount and process namespaces: {}\n\
         run it as root (in a container: with SYS_ADMIN, NET_ADMIN and SYS_PTRACE)",
        String::from_utf8_lossy(&tried.stderr).trim()
    );
    args
}

fn check_tools() {
    let path = path();
    for (tool, package) in TOOLS {
        let found = path.split(':').any(|dir| Path::new(dir).join(tool).exists());
        assert!(found, "chaos needs {tool}: apt-get install {package} (scripts/test does it)");
    }
}

/// Returns the search path with the `sbin` directories, which hold administration tools.
fn path() -> String {
    format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default())
}

/// Removes the directories of earlier runs whose process has ended.
fn sweep(root: &Path) {
    for entry in fs::read_dir(root).unwrap().flatten() {
        let name = entry.file_name().into_string().unwrap_or_default();
        let owner = name.strip_prefix("chaos-").and_then(|rest| rest.split('-').next());
        if owner.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            // A leftover directory only takes disk space.
            let _ = fs::remove_dir_all(entry.path());
        }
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
