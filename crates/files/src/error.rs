//! Errors of templates and files.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use remora_lifecycle::Signal;
use remora_text::errors::os_error_text;

use super::message::Message;

/// An invalid configuration of templates or files.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("templates: cannot read the source {}: {}", path.display(), os_error_text(error))]
    Source { path: PathBuf, error: io::Error },
    #[error("templates: {0}")]
    Template(#[from] remora_render::Error),
    #[error("{}: two entries of templates or files write it", path.display())]
    SharedDestination { path: PathBuf },
    #[error("{key}: {} is not a file name", path.display())]
    NoFile { key: &'static str, path: PathBuf },
}

/// A file could not be written. It still has its old content, unless the error says otherwise.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    #[error("cannot {action} {}: {}", path.display(), os_error_text(error))]
    Io { action: &'static str, path: PathBuf, error: io::Error },
    #[error("{} is not a regular file", path.display())]
    NotRegular { path: PathBuf },
    #[error(
        "{}: cannot replace this file, as some of its readers could not read a new one, and the \
         agent may not write to this one: allow either",
        path.display()
    )]
    Unreadable { path: PathBuf },
    #[error("{file} has no {kind} {name:?}")]
    NoAccount { kind: &'static str, name: String, file: &'static str },
    #[error("there is no directory {}, and create_dirs is false", path.display())]
    NoDirectory { path: PathBuf },
    #[error("writing was interrupted: {0}")]
    Interrupted(String),
}

impl WriteError {
    /// Adds the attempted action and its path to an error, for `map_err`.
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> WriteError {
        let path = path.to_owned();
        move |error| WriteError::Io { action, path, error }
    }

    /// Describes the error for a file whose path may be made of values.
    pub(super) fn message(&self) -> Message {
        let public = match self {
            WriteError::Io { error, .. } => format!("cannot write a file: {}", error.kind()),
            WriteError::NoAccount { .. } => self.to_string(),
            _ => "cannot write a file".to_owned(),
        };
        Message::public(public).with_detail(self.to_string())
    }
}

/// A check or reload command failed. Its text omits the arguments, which may be credentials, and
/// the output, which may quote any file.
#[derive(Debug, thiserror::Error)]
pub(super) enum CommandError {
    #[error("the cluster denies a slot: {0}")]
    NoSlot(String),
    #[error("{program} cannot be started: {}", os_error_text(error))]
    Start { program: String, error: io::Error },
    #[error("{program} ended with {status}")]
    Status { program: String, command: String, status: String, output: String },
    #[error("{program} was stopped after {limit:?}")]
    TimedOut { program: String, command: String, limit: Duration, output: String },
    #[error(
        "the agent has never found the PID file {}: start the app, or correct `pid_file`",
        path.display()
    )]
    NoPidFile { path: PathBuf },
    #[error("cannot send {signal} to the process of {}: {}", path.display(), os_error_text(error))]
    Signal { signal: Signal, path: PathBuf, error: io::Error },
}

impl CommandError {
    /// Returns the error with the command's arguments and output as its detail.
    pub(super) fn message(&self) -> Message {
        let message = Message::public(self.to_string()).quoting_files();
        let (failure, output) = match self {
            CommandError::Status { command, status, output, .. } => {
                (format!("{command} ended with {status}"), output)
            }
            CommandError::TimedOut { command, limit, output, .. } => {
                (format!("{command} was stopped after {limit:?}"), output)
            }
            _ => return message,
        };
        message.with_detail(if output.is_empty() {
            failure
        } else {
            format!("{failure}: {output}")
        })
    }
}
