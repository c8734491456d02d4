//! Runs the action of a reload: a command, or a signal to the process of a pid file.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use rustix::io::Errno;

use remora_lifecycle::Signal;

use super::command;
use super::config::{ReloadAction, ReloadSpec};
use super::error::CommandError;

/// Whether a reload's PID file has ever been found. That distinguishes a stopped app from a
/// mistyped path.
pub(super) struct PidFileHistory(AtomicBool);

impl PidFileHistory {
    pub(super) fn begin(action: &ReloadAction) -> PidFileHistory {
        let exists = matches!(action, ReloadAction::Signal { pid_file, .. } if pid_file.exists());
        PidFileHistory(AtomicBool::new(exists))
    }
}

/// Why a file needs its reload. Of several files, the last of these reasons counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Occasion {
    /// The last run has found no PID file. An app that has started since has read the new text.
    AppWasMissing,
    /// The first text since the file was configured, or since the agent has started. An app may need
    /// it before it can start.
    FirstText,
    Change,
}

/// Runs the action. On success, returns a text for the status board.
pub(super) async fn run(
    spec: &ReloadSpec,
    history: &PidFileHistory,
    occasion: Occasion,
) -> Result<String, CommandError> {
    match &spec.action {
        ReloadAction::Command(argv) => command::run(argv, None, spec.timeout).await,
        ReloadAction::Signal { signal, pid_file } => {
            // `send` reports any other error than a missing file.
            if pid_file.try_exists().unwrap_or(true) {
                history.0.store(true, Ordering::Relaxed);
                // The app may not handle the signal yet.
                if occasion == Occasion::AppWasMissing {
                    return Ok("the app has started with the current files".to_owned());
                }
            } else if occasion != Occasion::FirstText && !history.0.load(Ordering::Relaxed) {
                return Err(CommandError::NoPidFile { path: pid_file.clone() });
            }
            send(*signal, pid_file)
        }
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
    /// Returns the title of the reload in `status`: its name, its pid file, or its program and a
    /// `file` that uses it. Titles are public, and a command's arguments may be credentials.
    pub(super) fn title(&self, file: &Path) -> String {
        match (&self.name, &self.action) {
            (Some(name), _) => name.clone(),
            (None, ReloadAction::Command(argv)) => {
                format!("{} for {}", argv.first().map_or("", String::as_str), file.display())
            }
            (None, ReloadAction::Signal { .. }) => self.action.describe(),
        }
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
