//! Runs the host's programs. Their error messages go to the installer's standard error.

use std::ffi::OsStr;
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use anyhow::{Context as _, Result, ensure};

use super::USER;
use super::agent::UNIT;

pub(super) fn command(program: &str, args: impl IntoIterator<Item: AsRef<OsStr>>) -> Command {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null());
    command
}

/// Returns the name of the unit's user, which a drop-in may have changed. Returns `None` for a
/// dynamic user, which can own no file, and reads the secrets by its group.
pub(super) fn unit_user() -> Result<Option<String>> {
    let mut show = command("systemctl", ["show", "--value", "--property", "User", UNIT]);
    let output = show.output().context("cannot run systemctl")?;
    // The unit takes the capability from root with which it would read the files of others.
    let user = match String::from_utf8_lossy(&output.stdout).trim() {
        "" => "root".to_owned(),
        user => user.to_owned(),
    };
    let mut lookup = command("getent", ["-s", "files", "passwd", "--", user.as_str()]);
    let entry = lookup.output().map(|output| output.stdout).unwrap_or_default();
    Ok(String::from_utf8_lossy(&entry).split_once(':').map(|(name, _)| name.to_owned()))
}

/// Returns the user that gets the groups, directories and polkit rules of the rendered files. That
/// is the package's if the unit's is dynamic or root, whose groups only the unit can set.
pub(super) fn agent_user() -> &'static str {
    static NAME: OnceLock<Option<String>> = OnceLock::new();
    let name = NAME.get_or_init(|| unit_user().ok().flatten());
    name.as_deref().filter(|name| *name != "root").unwrap_or(USER)
}

/// Returns a command of the agent's user. Root must not follow the links that this user can plant.
pub(super) fn as_agent(args: impl IntoIterator<Item: AsRef<OsStr>>) -> Command {
    let mut command = command("runuser", ["-u", agent_user(), "--"]);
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
