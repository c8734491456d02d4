//! Runs shell scripts in the agent's directory, with `remora` in the path.

use std::process::{Command, Output};

use super::agent::Agent;
use super::paths;
use super::process::kill_at_exit;

/// Runs a script in bash. `remora` is the tested program there, and the environment holds the
/// agent's address.
fn shell(agent: &Agent, script: &str) -> Output {
    let mut shell = Command::new("bash");
    shell.args(["-o", "pipefail", "-c", script]).current_dir(agent.path(""));
    shell.env("PATH", paths::search_path());
    shell.env("REMORA_HTTP_ADDR", agent.spec.loopback.http());
    kill_at_exit(&mut shell).output().unwrap()
}

pub fn run_ok(agent: &Agent, script: &str) -> String {
    let output = shell(agent, script);
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a script that must print nothing on standard output. Returns its exit code and its standard
/// error.
pub fn fails(agent: &Agent, script: &str) -> (Option<i32>, String) {
    let output = shell(agent, script);
    assert!(output.stdout.is_empty(), "{script}: {output:?}");
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}
