//! Runs the host's programs. Their error messages go to the installer's standard error.

use std::ffi::OsStr;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use super::USER;

pub(super) fn command(program: &str, args: impl IntoIterator<Item: AsRef<OsStr>>) -> Command {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null());
    command
}

/// Returns a command of the agent's user. Root must not follow the links that this user can plant.
pub(super) fn as_agent(args: impl IntoIterator<Item: AsRef<OsStr>>) -> Command {
    let mut command = command("runuser", ["-u", USER, "--"]);
    command.args(args);
    command
}

pub(super) fn check(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} has failed");
    Ok(())
}

pub(super) fn run(program: &str, args: impl IntoIterator<Item: AsRef<OsStr>>) -> Result<()> {
    check(&mut command(program, args))
}

/// Runs a program that answers a question by its exit code.
pub(super) fn succeeds(program: &str, args: impl IntoIterator<Item: AsRef<OsStr>>) -> bool {
    command(program, args).output().is_ok_and(|output| output.status.success())
}
