//! Runs the action of a reload: a command, or a signal to the process of a pid file.

use std::path::Path;
use std::{fs, io};

use rustix::io::Errno;

use remora_lifecycle::Signal;

use super::command;
use super::config::{ReloadAction, ReloadSpec};
use super::error::CommandError;

/// Runs the action. On success, returns a text for the status board.
pub(super) async fn run(spec: &ReloadSpec) -> Result<String, CommandError> {
    match &spec.action {
        ReloadAction::Command(argv) => command::run(argv, None, spec.timeout).await,
        ReloadAction::Signal { signal, pid_file } => send(*signal, pid_file),
    }
}

/// Sends the signal. A program that is not running reads the new file when it starts, so there is
/// nothing to do for it.
fn send(signal: Signal, pid_file: &Path) -> Result<String, CommandError> {
    let failed = |error| CommandError::Signal { signal, path: pid_file.to_owned(), error };
    let not_running = |why| Ok(format!("no process to signal: {} {why}", pid_file.display()));
    let text = match fs::read_to_string(pid_file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return not_running("does not exist");
        }
        Err(error) => return Err(failed(error)),
    };
    // `nginx -t` leaves an empty one.
    if text.trim().is_empty() {
        return not_running("is empty");
    }
    let pid = text.trim().parse().ok().filter(|pid: &i32| *pid > 0);
    let Some(pid) = pid else {
        return Err(failed(io::Error::other("the file holds no process id")));
    };
    match signal.send(pid) {
        Ok(()) => Ok(format!("{signal} sent to process {pid}")),
        Err(error) if Errno::from_io_error(&error) == Some(Errno::SRCH) => {
            not_running("refers to a process that has exited")
        }
        Err(error) => Err(failed(error)),
    }
}

impl ReloadSpec {
    /// Returns the title of the reload in `status`: its name, its command or its pid file.
    pub(super) fn title(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.action.describe())
    }
}

impl ReloadAction {
    pub(super) fn describe(&self) -> String {
        match self {
            ReloadAction::Command(argv) => argv.join(" "),
            ReloadAction::Signal { signal, pid_file } => format!("{signal} {}", pid_file.display()),
        }
    }
}
