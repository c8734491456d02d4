//! A short round of `tests/kill_while_writing/run`.

use std::process::Command;

use remora_testkit::paths::workspace;
use remora_testkit::{Loopback, kill_at_exit, paths};

#[test]
fn an_agent_that_is_killed_while_it_writes_recovers_its_files_and_reloads() {
    let script = workspace().join("tests/kill_while_writing/run");
    let output = kill_at_exit(&mut Command::new(script))
        .args(["--ip", &Loopback::new().0.to_string(), "6"])
        .env("REMORA", paths::program())
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("6 moments, 0 failed"), "{text}");
}
