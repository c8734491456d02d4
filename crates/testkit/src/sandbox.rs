//! Runs a test as root of its own network, mount and process namespaces.
//!
//! There it may use fixed and privileged ports, mount file systems and trace processes, also when
//! an ordinary user has started it. All that it creates there ends with it, even after a crash.

use std::io::{self, BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::{env, thread};

use super::paths;
use super::process::Process;

const INSIDE: &str = "REMORA_TEST_SANDBOX";

/// Returns true inside the sandbox. Outside, runs the calling test in a sandbox and returns false,
/// upon which the caller must return.
#[must_use]
pub fn enter() -> bool {
    if is_inside() {
        return true;
    }
    rerun_test();
    false
}

pub fn is_inside() -> bool {
    env::var_os(INSIDE).is_some()
}

/// Returns the name of the calling test, which libtest gives to its thread.
pub fn test_name() -> String {
    thread::current().name().expect("the thread of a test").to_owned()
}

/// Runs the calling test in a new sandbox, and prints its output. Panics unless it passes.
pub fn rerun_test() {
    let test = test_name();
    let (output, writer) = io::pipe().unwrap();
    // The command is a temporary: while it exists, it keeps the pipe open.
    let mut child = Process::spawn(
        unshare()
            .args(["sh", "-c", "ip link set lo up && exec \"$@\"", "sandbox"])
            .arg(env::current_exe().unwrap())
            .args(["--exact", &test, "--include-ignored", "--nocapture", "--test-threads=1"])
            .env(INSIDE, "1")
            .env("PATH", paths::search_path())
            .stdin(Stdio::null())
            .stdout(writer.try_clone().unwrap())
            .stderr(writer),
    );
    let mut has_started = false;
    for line in BufReader::new(output).split(b'\n') {
        let line = line.unwrap();
        has_started |= line == b"running 1 test";
        println!("{}", String::from_utf8_lossy(&line));
    }
    let status = child.wait().unwrap();
    assert!(
        has_started,
        "{test} did not start in its sandbox, which needs `ip`, and either unprivileged user \
         namespaces or root (in a container: with SYS_ADMIN, NET_ADMIN and SYS_PTRACE)"
    );
    assert!(status.success(), "{test} failed in its sandbox: {status}");
}

/// Root creates the namespaces directly. Any other user first becomes root of a user namespace.
fn unshare() -> Command {
    let mut command = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        command.args(["--user", "--map-root-user"]);
    }
    command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "--"]);
    command
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    #[ignore = "needs namespaces"]
    fn a_sandboxed_test_is_the_first_process_and_may_bind_a_privileged_port() {
        if !enter() {
            return;
        }
        assert_eq!(std::process::id(), 1);
        TcpListener::bind("127.0.0.1:53").unwrap();
    }

    #[test]
    #[ignore = "needs namespaces"]
    #[should_panic(expected = "failed in its sandbox")]
    fn a_failure_inside_fails_the_test() {
        if enter() {
            panic!("on purpose");
        }
    }
}
