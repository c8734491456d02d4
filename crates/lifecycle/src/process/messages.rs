//! The messages between a tree's owner and its keeper. Both run the same binary, so the format needs
//! no version.
//!
//! The owner sends one byte with the command's standard streams and sockets, a [`Start`], and then
//! [`Request`]s. The keeper sends [`Report`]s, and exits once the tree has ended.

use std::ffi::OsString;
use std::io;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::signal::{Signal, SignalNumber};

/// The command to start. It is not on the keeper's command line, where a health check such as
/// `pgrep -f nginx` would find it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) argv: Vec<String>,
    pub(super) variables: Vec<(OsString, OsString)>,
    /// The soft limit of open files, unless it is the keeper's.
    pub(super) file_limit: Option<u64>,
    pub(super) ignored_signals: Vec<i32>,
    pub(super) terminal: TerminalAccess,
    /// How the tree is stopped if its owner dies. `None`: it is killed.
    pub(super) stop_without_owner: Option<Stop>,
}

/// How a command may use the controlling terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TerminalAccess {
    /// It leads a process group in the background.
    None,
    /// It leads a process group, which takes the terminal in its owner's place.
    Foreground,
    /// It stays in its owner's process group, so both get Ctrl-C and Ctrl-Z.
    Shared,
}

/// The processes that get a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    /// The command alone.
    Command,
    /// The command and all its descendants.
    Tree,
}

/// How a tree is stopped. Once the command has exited, the processes outside `scope` get the
/// signal, too. Whatever remains after `grace` is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    #[serde(with = "SignalNumber")]
    pub signal: Signal,
    pub scope: Scope,
    pub grace: Duration,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    Signal(#[serde(with = "SignalNumber")] Signal, Scope),
    /// Ignored if a stop is in progress.
    Stop(Stop),
    /// Kills the tree after this time, unless it is killed earlier.
    KillAfter(Duration),
    /// The keeper exits, and leaves the remaining processes running.
    Release,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    Started {
        pid: i32,
    },
    NotStarted {
        errno: i32,
    },
    Exited {
        wait_status: i32,
        has_leftovers: bool,
    },
    /// The grace period has expired, and these programs were killed.
    Killed {
        programs: Vec<String>,
    },
    /// These programs have survived SIGKILL: they hang in the kernel, or belong to another user.
    Abandoned {
        programs: Vec<String>,
    },
}

/// Returns a message with its length before it.
pub(super) fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let body = postcard::to_vec(message).map_err(io::Error::other)?;
    Ok([&body.len().to_le_bytes(), body.as_slice()].concat())
}

/// Received bytes that have not been decoded yet.
#[derive(Debug, Default)]
pub(super) struct Inbox(Vec<u8>);

impl Inbox {
    /// Reads once. Returns false at the end of the stream.
    pub(super) fn fill(&mut self, mut source: impl io::Read) -> io::Result<bool> {
        let mut buffer = [0; 4096];
        let count = source.read(&mut buffer)?;
        self.0.extend(buffer.iter().take(count));
        Ok(count > 0)
    }

    /// Removes the first message, if it is complete.
    pub(super) fn take<T: DeserializeOwned>(&mut self) -> Option<T> {
        let (len, rest) = self.0.split_first_chunk()?;
        let (body, rest) = rest.split_at_checked(usize::from_le_bytes(*len))?;
        let message = postcard::from_bytes(body).ok();
        self.0 = rest.to_vec();
        message
    }
}
