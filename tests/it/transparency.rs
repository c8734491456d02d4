//! A sample of the suite in `tests/transparency/`, which compares exchanges through an upstream
//! with direct ones. `tests/transparency/run` runs all of it.

use std::process::Command;

use remora_testkit::paths::workspace;
use remora_testkit::{Loopback, kill_at_exit, paths};

#[test]
#[ignore = "needs Python's h2"]
fn an_upstream_looks_like_a_direct_connection() {
    let h2 = workspace().join("target/python/h2");
    assert!(h2.is_dir(), "{}: scripts/test-system installs it", h2.display());
    let output = kill_at_exit(&mut Command::new(workspace().join("tests/transparency/run")))
        .args(["--sample", "1", "--ip", &Loopback::new().0.to_string()])
        .env("REMORA", paths::program())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    assert!(text.contains(", 0 failed"), "{text}");
}
