//! Runs a child process with a time limit, and keeps the end of its output. It gets the agent's own
//! environment and limits, but no secrets.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process_group, setrlimit};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::Semaphore;

use remora_model::limits;

use super::orphans;

/// Variables that hold join tokens and ACL tokens. They are hidden from programs and templates.
pub const SECRETS: [&str; 3] = ["REMORA_JOIN_TOKEN", "REMORA_TOKEN", "CONSUL_HTTP_TOKEN"];

/// The limit of open files that the agent was started with, set once the agent has raised its own.
static FILE_LIMIT: OnceLock<Rlimit> = OnceLock::new();

/// How long to read output after a program has ended: a daemon that it started may keep the pipe
/// open.
const OUTPUT_GRACE: Duration = Duration::from_millis(100);

/// Limits the pipes that are still drained after `OUTPUT_GRACE`.
static BACKGROUND_PROCESSES: Semaphore = Semaphore::const_new(limits::BACKGROUND_PROCESSES);

/// The result of a program. `status` is none if it was killed at the time limit.
#[derive(Debug)]
pub struct Ended {
    pub status: Option<ExitStatus>,
    pub said: Tail,
}

/// Runs `argv` and reads both its output streams in the order in which it writes them. At the time
/// limit the program is killed with all its children. Returns an error if it cannot be started.
pub async fn run(argv: &[String], limit: Duration, keep: usize) -> io::Result<Ended> {
    run_reading(argv, limit, keep, true).await
}

/// Runs `argv` as `run` does, but reads only what it writes to its standard output.
pub async fn output(argv: &[String], limit: Duration, keep: usize) -> io::Result<Ended> {
    run_reading(argv, limit, keep, false).await
}

async fn run_reading(
    argv: &[String],
    limit: Duration,
    keep: usize,
    reads_errors: bool,
) -> io::Result<Ended> {
    let Some((program, arguments)) = argv.split_first() else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "there is no program to run"));
    };
    let (reader, writer) = io::pipe()?;
    let errors = if reads_errors { Stdio::from(writer.try_clone()?) } else { Stdio::null() };
    // The command is dropped with the statement, and with it the agent's write ends of the pipe.
    // Only the program and its children hold them then, so the pipe ends with them.
    let (mut child, _claim) = orphans::spawn(
        command(program)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(writer)
            .stderr(errors)
            .process_group(0)
            .kill_on_drop(true),
    )?;
    let mut reader = pipe::Receiver::from_owned_fd(OwnedFd::from(reader))?;
    let mut said = Tail::new(keep);
    match tokio::time::timeout(limit, wait_with_output(&mut child, &mut reader, &mut said)).await {
        Ok(ended) => {
            let (status, at_end) = ended?;
            if !at_end {
                drain_output(reader);
            }
            Ok(Ended { status: Some(status), said })
        }
        Err(_) => {
            kill_all(&child);
            Ok(Ended { status: None, said })
        }
    }
}

/// Returns the exit code that a shell reports for this exit status.
pub fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(code_of_signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

/// Returns the exit code that a shell reports for a program that `signal` has ended.
pub fn exit_code_of(signal: Signal) -> u8 {
    u8::try_from(code_of_signal(signal.as_raw())).unwrap_or(1)
}

fn code_of_signal(signal: i32) -> i32 {
    128 + signal
}

/// Raises the soft limit of open files to the hard limit: ten thousand connections need ten
/// thousand descriptors, and the soft limit is often 1024. Programs that are started later get the
/// original limit: select(2) fails on descriptors above 1023, and some programs loop over all
/// possible descriptors.
pub fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    match setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        Ok(()) => _ = FILE_LIMIT.set(limit),
        Err(error) => tracing::debug!(%error, "cannot raise the limit of open files"),
    }
}

/// Returns a command that gets the agent's environment and limits, but no secrets.
pub fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    for secret in SECRETS {
        command.env_remove(secret);
    }
    if let Some(limit) = FILE_LIMIT.get() {
        let restore = move || Ok(setrlimit(Resource::Nofile, *limit)?);
        #[expect(unsafe_code, reason = "only the child itself can set its limit before it begins")]
        // SAFETY: between `fork` and `exec`, the child of a process with threads may only make
        // async-signal-safe calls. This makes one system call, and neither allocates nor locks.
        unsafe {
            command.pre_exec(restore);
        }
    }
    command
}

/// Returns how the program ended, and whether all writers have closed the pipe.
async fn wait_with_output(
    child: &mut Child,
    reader: &mut pipe::Receiver,
    said: &mut Tail,
) -> io::Result<(ExitStatus, bool)> {
    let mut output = pin!(read_output(reader, said));
    tokio::select! {
        () = &mut output => Ok((child.wait().await?, true)),
        status = child.wait() => {
            // Later output is not waited for.
            let at_end = tokio::time::timeout(OUTPUT_GRACE, &mut output).await.is_ok();
            Ok((status?, at_end))
        }
    }
}

/// Reads and discards the output of processes that a program left running. A write to a pipe
/// without a reader would kill them (SIGPIPE).
fn drain_output(mut reader: pipe::Receiver) {
    let Ok(permit) = BACKGROUND_PROCESSES.try_acquire() else {
        tracing::debug!(
            "output of a program in the background is not read: too many such programs"
        );
        return;
    };
    tokio::spawn(async move {
        read_output(&mut reader, &mut Tail::new(0)).await;
        drop(permit);
    });
}

async fn read_output(reader: &mut pipe::Receiver, said: &mut Tail) {
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = reader.read(&mut buffer).await {
        said.push(buffer.get(..count).unwrap_or_default());
    }
}

fn kill_all(child: &Child) {
    let group = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
    if let Some(group) = group {
        // The program may have ended in the meantime.
        let _ = kill_process_group(group, Signal::KILL);
    }
}

/// The last bytes of a text of any length, in bounded memory. The cause of an error is usually at
/// the end.
#[derive(Debug)]
pub struct Tail {
    keep: usize,
    bytes: VecDeque<u8>,
    total: usize,
}

impl Tail {
    pub fn new(keep: usize) -> Tail {
        Tail { keep, bytes: VecDeque::new(), total: 0 }
    }

    pub fn push(&mut self, chunk: &[u8]) {
        self.total = self.total.saturating_add(chunk.len());
        let from = chunk.len().saturating_sub(self.keep);
        self.bytes.extend(chunk.get(from..).unwrap_or_default());
        let surplus = self.bytes.len().saturating_sub(self.keep);
        self.bytes.drain(..surplus);
    }

    /// Returns how many bytes were written in all.
    pub fn total(&self) -> usize {
        self.total
    }

    /// Returns how many bytes are kept.
    pub fn kept(&self) -> usize {
        self.bytes.len()
    }

    /// Returns whether the beginning was dropped.
    pub fn is_cut(&self) -> bool {
        self.total > self.kept()
    }

    /// Returns the text. Bytes that are not UTF-8 become U+FFFD.
    pub fn into_text(self) -> String {
        String::from_utf8_lossy(&Vec::from(self.bytes)).into_owned()
    }
}

impl io::Write for Tail {
    fn write(&mut self, chunk: &[u8]) -> io::Result<usize> {
        self.push(chunk);
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
