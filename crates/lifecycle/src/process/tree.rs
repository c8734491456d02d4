//! The owner's side of a tree.

use std::io::{self, IoSlice, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use tokio::io::{AsyncWriteExt as _, Interest};

use super::activation::MAX_DESCRIPTORS;
use super::command::Command;
use super::keeper;
use super::messages::{Inbox, Report, Request, Scope, Stop, TerminalAccess, encode};
use crate::Signal;

/// This program, even if its file has been replaced since.
pub const SELF: &str = "/proc/self/exe";

/// The keepers that may still run. The socket stays open here after its [`Tree`] is dropped, so
/// that the tree gets its grace period.
static KEEPERS: Mutex<Vec<Keeper>> = Mutex::new(Vec::new());

struct Keeper {
    process: Child,
    socket: Arc<UnixStream>,
    stop: Stop,
}

/// A running command with all its descendants. Dropping it begins to stop them.
#[derive(Debug)]
pub struct Tree {
    program: String,
    socket: tokio::net::UnixStream,
    /// The same socket, for calls that do not wait.
    requests: Arc<UnixStream>,
    inbox: Inbox,
    stop: Stop,
    keeper: i32,
    has_own_group: bool,
    /// The process id of the command, once it has started.
    pid: Option<i32>,
    status: Option<ExitStatus>,
    has_leftovers: bool,
    has_ended: bool,
}

impl Tree {
    /// Starts a command. The error is that of `execvp` if the program cannot be run.
    pub async fn start(command: Command) -> io::Result<Tree> {
        let (socket, keeper) = start_keeper(&command).map_err(|error| {
            // Not the error itself, which would be taken for one about the command's program.
            io::Error::other(format!("cannot run {SELF} as its keeper: {error}"))
        })?;
        let mut tree = Tree {
            program: command.argv.first().cloned().unwrap_or_default(),
            socket: tokio::net::UnixStream::from_std(socket.try_clone()?)?,
            requests: socket,
            inbox: Inbox::default(),
            stop: command.stop,
            keeper,
            has_own_group: command.terminal != TerminalAccess::Shared,
            pid: None,
            status: None,
            has_leftovers: false,
            has_ended: false,
        };
        let message = encode(&command.start_message())?;
        drop(command);
        tree.socket.write_all(&message).await?;
        match tree.next_report().await {
            Some(Report::Started { pid }) => tree.pid = Some(pid),
            Some(Report::NotStarted { errno }) => return Err(io::Error::from_raw_os_error(errno)),
            _ => return Err(io::Error::other("its keeper has exited")),
        }
        Ok(tree)
    }

    /// Returns the process id of the command.
    pub fn pid(&self) -> i32 {
        self.pid.unwrap_or_default()
    }

    /// Returns the process id of the keeper, the ancestor of the whole tree.
    pub fn keeper(&self) -> i32 {
        self.keeper
    }

    /// Returns whether other processes of the tree were running when the command exited.
    pub fn has_leftovers(&self) -> bool {
        self.has_leftovers
    }

    pub fn send_signal(&self, signal: Signal, scope: Scope) {
        send(&self.requests, &Request::Signal(signal, scope));
    }

    /// Begins to stop the tree as its command specifies. It gets one stop signal and one grace
    /// period, however often this is called.
    pub fn begin_stop(&self) {
        send(&self.requests, &Request::Stop(self.stop));
    }

    /// Kills the processes that remain after `time`, unless a grace period ends earlier.
    pub fn kill_after(&self, time: Duration) {
        send(&self.requests, &Request::KillAfter(time));
    }

    /// Lets the remaining processes run on, without an owner.
    pub fn release(self) {
        send(&self.requests, &Request::Release);
    }

    /// Waits until the command itself has exited. Cancel safe.
    pub async fn exited(&mut self) -> ExitStatus {
        loop {
            if let Some(status) = self.status {
                return status;
            }
            self.receive().await;
        }
    }

    /// Waits until all processes have exited, and returns the command's status. Cancel safe.
    pub async fn ended(&mut self) -> ExitStatus {
        while !self.has_ended {
            self.receive().await;
        }
        self.exited().await
    }

    /// Stops the tree, and returns the command's status. Cancel safe.
    pub async fn stop(&mut self) -> ExitStatus {
        self.begin_stop();
        self.ended().await
    }

    async fn receive(&mut self) {
        let report = self.next_report().await;
        let command = &self.program;
        match report {
            Some(Report::Exited { wait_status, has_leftovers }) => {
                self.status = Some(ExitStatus::from_raw(wait_status));
                self.has_leftovers = has_leftovers;
            }
            Some(Report::Killed { programs }) => {
                tracing::warn!(command, ?programs, "killing the processes that have not exited");
            }
            Some(Report::Abandoned { programs }) => {
                tracing::error!(command, ?programs, "cannot kill these processes");
            }
            Some(Report::Started { .. } | Report::NotStarted { .. }) => {}
            None => {
                self.has_ended = true;
                if self.status.is_none() {
                    // The keeper was killed, and the kernel has killed the command with it.
                    let group = self.pid.filter(|_| self.has_own_group);
                    let _ = group.map(|group| Signal::KILL.send_to_group(group));
                    self.status = Some(ExitStatus::from_raw(Signal::KILL.number()));
                }
            }
        }
    }

    /// Returns `None` once the keeper has exited. Cancel safe.
    async fn next_report(&mut self) -> Option<Report> {
        loop {
            if let Some(report) = self.inbox.take() {
                return Some(report);
            }
            let read = || self.inbox.fill(self.requests.as_ref());
            self.socket.async_io(Interest::READABLE, read).await.ok().filter(|is_open| *is_open)?;
        }
    }
}

impl Drop for Tree {
    fn drop(&mut self) {
        if self.pid.is_none() {
            // The keeper may have only a part of the command, and gives up when the stream ends.
            let _ = self.requests.shutdown(std::net::Shutdown::Write);
        } else if !self.has_ended {
            self.begin_stop();
        }
    }
}

/// Starts a keeper, and sends it the command's streams. Returns its socket and its process id.
fn start_keeper(command: &Command) -> io::Result<(Arc<UnixStream>, i32)> {
    let (socket, keepers_end) = UnixStream::pair()?;
    let own = (io::stdin(), io::stdout(), io::stderr());
    let mut streams = vec![own.0.as_fd(), own.1.as_fd(), own.2.as_fd()];
    for (stream, given) in streams.iter_mut().zip(&command.streams) {
        *stream = given.as_ref().map_or(*stream, OwnedFd::as_fd);
    }
    streams.extend(command.sockets.iter().map(|named| named.socket.as_fd()));
    send_streams(&socket, &streams)?;
    socket.set_nonblocking(true)?;
    let process = std::process::Command::new(SELF)
        .arg0(keeper::NAME)
        .env_clear()
        .stdin(OwnedFd::from(keepers_end))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let pid = process.id().cast_signed();
    let socket = Arc::new(socket);
    let mut keepers = KEEPERS.lock();
    // An error means that `reap_orphans` was faster.
    keepers.retain_mut(|keeper| matches!(keeper.process.try_wait(), Ok(None)));
    keepers.push(Keeper { process, socket: socket.clone(), stop: command.stop });
    Ok((socket, pid))
}

fn send_streams(socket: &UnixStream, streams: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !control.push(SendAncillaryMessage::ScmRights(streams)) {
        return Err(io::Error::other(format!("it takes at most {MAX_DESCRIPTORS} descriptors")));
    }
    sendmsg(socket, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    Ok(())
}

fn send(mut socket: &UnixStream, request: &Request) {
    // A keeper that has exited needs no request. The kernel writes so few bytes whole or not at all.
    let _ = encode(request).and_then(|bytes| socket.write_all(&bytes));
}

/// Stops every tree of this process, and blocks until all have ended. For the end of the process.
pub fn stop_all_trees() {
    let keepers = std::mem::take(&mut *KEEPERS.lock());
    for keeper in &keepers {
        send(&keeper.socket, &Request::Stop(keeper.stop));
    }
    for mut keeper in keepers {
        // An error means that it has been reaped already.
        let _ = keeper.process.wait();
    }
}
