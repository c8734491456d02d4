//! The keeper of one tree: a process that starts the command, adopts its orphans
//! (`PR_SET_CHILD_SUBREAPER`), and exits once it has no descendants. It is this same binary, and
//! its standard input is the socket to its owner.

use std::ffi::CString;
use std::io::{self, IoSliceMut, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::libc;
use nix::sys::signal::SigSet;
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{
    Resource, Rlimit, WaitOptions, getpid, getrlimit, set_child_subreaper,
    set_parent_process_death_signal, setpgid, setrlimit, setsid, wait,
};

use super::activation::{self, MAX_DESCRIPTORS};
use super::descendants::{KILL_INTERVAL, KILL_TIMEOUT, Process, descendants};
use super::messages::{Inbox, Report, Request, Scope, Start, Stop, TerminalAccess, encode};
use super::terminal::Terminal;
use crate::Signal;

/// The keeper's name in `ps`. It lacks "remora", so that `pkill -9 remora` leaves the keepers to
/// end their trees.
pub(super) const NAME: &str = "process-keeper";

/// The maximum number of programs that a report names.
const REPORTED_PROGRAMS: usize = 8;

/// Runs the keeper and exits, if this process was started as one. `main` calls this first.
pub fn run_if_requested() {
    if std::env::args_os().next().is_some_and(|name| name == NAME) {
        std::process::exit(i32::from(run().is_err()));
    }
}

/// The `main` of a test binary belongs to the test harness, so the keeper runs before it.
#[cfg(any(test, feature = "test-util"))]
#[expect(unsafe_code, reason = "only a constructor runs before the test harness")]
#[used]
// SAFETY: the C library calls each entry of this section as a C function without a result.
#[unsafe(link_section = ".init_array")]
static RUN_BEFORE_TESTS: extern "C" fn() = {
    extern "C" fn constructor() {
        run_if_requested();
    }
    constructor
};

fn run() -> io::Result<()> {
    // A signal to the owner's group or to a whole cgroup must not end the keeper before its tree.
    let mask = SigSet::thread_get_mask()?;
    super::block_signals()?;
    let signals =
        SignalFd::with_flags(&SigSet::all(), SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
    // If that is inherited as ignored, the kernel discards the command's exit status.
    set_disposition(libc::SIGCHLD, false);
    rustix::thread::set_name(&CString::new(NAME)?)?;
    // Emulators such as qemu-user lack it. The command's process group is still stopped there.
    let _ = set_child_subreaper(Some(getpid()));
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let ([input, output, errors], sockets) = receive_streams(&socket)?;
    let mut inbox = Inbox::default();
    let start: Start = loop {
        match inbox.take() {
            Some(start) => break start,
            None if inbox.fill(&socket)? => {}
            None => return Ok(()),
        }
    };
    let terminal = (start.terminal == TerminalAccess::Foreground)
        .then(|| Terminal::open(input.as_fd(), output.as_fd()))
        .flatten();
    let has_own_group = start.terminal != TerminalAccess::Shared;
    let stop_without_owner = start.stop_without_owner;
    let owner = nix::unistd::getppid().as_raw();
    let command = match spawn(start, [input, output, errors], sockets, terminal.as_ref(), mask) {
        Ok(pid) => pid,
        Err(error) => {
            terminal.inspect(|terminal| terminal.give_back(0));
            let errno = error.raw_os_error().unwrap_or(Errno::INVAL.raw_os_error());
            return (&socket).write_all(&encode(&Report::NotStarted { errno })?);
        }
    };
    // SIGKILL or SIGSTOP for the owner's group must miss the keeper.
    // In another group of the same session, the keeper would make a shared group accept Ctrl-Z
    // although no shell can continue it.
    let _ = if has_own_group { setpgid(None, None) } else { setsid().map(drop) };
    let mut keeper = Keeper {
        socket: Some(socket),
        stop_without_owner,
        inbox,
        signals,
        owner,
        command,
        has_own_group,
        terminal,
        has_exited: false,
        forwarded: None,
        is_stopping: false,
        signal_for_leftovers: None,
        deadline: None,
    };
    keeper.report(&Report::Started { pid: command });
    let result = keeper.keep();
    keeper.terminal.inspect(|terminal| terminal.give_back(command));
    result
}

/// Returns the standard streams and the listening sockets of the command.
fn receive_streams(socket: &UnixStream) -> io::Result<([OwnedFd; 3], Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let mut streams = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(streams)) => streams.collect(),
        _ => Vec::new(),
    };
    let sockets = streams.split_off(streams.len().min(3));
    Ok((streams.try_into().map_err(|_| io::ErrorKind::InvalidData)?, sockets))
}

/// Starts the command, and returns its process id. The keeper keeps none of the streams open.
fn spawn(
    start: Start,
    streams: [OwnedFd; 3],
    sockets: Vec<OwnedFd>,
    terminal: Option<&Terminal>,
    mask: SigSet,
) -> io::Result<i32> {
    let (program, arguments) = start.argv.split_first().ok_or(Errno::NOENT)?;
    let [input, output, errors] = streams;
    let [mut command, mut with_sockets] = [(); 2].map(|()| {
        let mut command = Command::new(program);
        command.args(arguments).env_clear().envs(start.variables.clone());
        command
    });
    command.stdin(input).stdout(output).stderr(errors);
    if start.terminal != TerminalAccess::Shared {
        command.process_group(0);
    }
    let device = terminal.map(Terminal::device_to_take).transpose()?.flatten();
    let prepare = move || {
        if let Some(device) = &device {
            // The terminal may have hung up.
            let _ = nix::unistd::tcsetpgrp(device, nix::unistd::getpgrp());
        }
        if start.file_limit.is_some() {
            let limit = Rlimit { current: start.file_limit, ..getrlimit(Resource::Nofile) };
            setrlimit(Resource::Nofile, limit)?;
        }
        set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
        start.ignored_signals.iter().for_each(|signal| set_disposition(*signal, true));
        mask.thread_set_mask()?;
        if sockets.is_empty() { Ok(()) } else { Err(activation::exec(&mut with_sockets, &sockets)) }
    };
    #[expect(unsafe_code, reason = "only the child itself can prepare this before it begins")]
    // SAFETY: the keeper has one thread, so `fork` leaves no lock to a thread that the child lacks.
    unsafe {
        command.pre_exec(prepare);
    }
    command.spawn()?.id().try_into().map_err(io::Error::other)
}

/// Ignores a signal, or restores its default action.
fn set_disposition(signal: i32, is_ignored: bool) {
    #[expect(unsafe_code, reason = "no safe wrapper takes real-time signals")]
    // SAFETY: neither value installs a handler, and an invalid number is only an error.
    unsafe {
        libc::signal(signal, if is_ignored { libc::SIG_IGN } else { libc::SIG_DFL });
    }
}

struct Keeper {
    /// `None` once the owner has died.
    socket: Option<UnixStream>,
    stop_without_owner: Option<Stop>,
    inbox: Inbox,
    signals: SignalFd,
    owner: i32,
    /// The process id of the command, and of its group if it has its own.
    command: i32,
    has_own_group: bool,
    terminal: Option<Terminal>,
    has_exited: bool,
    /// The last signal that the owner has passed on.
    forwarded: Option<Signal>,
    is_stopping: bool,
    /// The stop signal for the rest of the tree, once the command has exited.
    signal_for_leftovers: Option<Signal>,
    /// When the tree is killed.
    deadline: Option<Instant>,
}

impl Keeper {
    /// Serves the owner until the tree has ended or is released.
    fn keep(&mut self) -> io::Result<()> {
        loop {
            self.relay_signals();
            if !self.reap() {
                return Ok(());
            }
            while let Some(request) = self.inbox.take() {
                match request {
                    Request::Signal(signal, scope) => self.forward(signal, scope),
                    Request::Stop(stop) => self.stop(stop),
                    Request::KillAfter(time) => self.kill_after(time),
                    Request::Release => return Ok(()),
                }
            }
            if let Some(signal) = self.signal_for_leftovers.take_if(|_| self.has_exited) {
                self.send_stop_signal(signal, Scope::Tree);
            }
            let left =
                self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                self.report(&Report::Killed { programs: programs() });
                return self.kill();
            }
            if !self.wait_for_event(left)? {
                // The owner's successor may start at once, so usually there is no grace period.
                let Some(stop) = self.stop_without_owner else { return self.kill() };
                self.socket = None;
                self.stop(stop);
            }
        }
    }

    /// Waits for a signal or a request. Returns false if the owner has just died.
    fn wait_for_event(&mut self, timeout: Option<Duration>) -> io::Result<bool> {
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
        let mut ready = vec![PollFd::new(&self.signals, PollFlags::IN)];
        ready.extend(self.socket.iter().map(|socket| PollFd::new(socket, PollFlags::IN)));
        retry_on_intr(|| poll(&mut ready, timeout.as_ref()))?;
        let is_readable = ready.get(1).is_some_and(|socket| !socket.revents().is_empty());
        let socket = self.socket.as_ref().filter(|_| is_readable);
        Ok(socket.is_none_or(|socket| self.inbox.fill(socket).unwrap_or(false)))
    }

    /// Passes the signals that the command sends to its parent on to the owner, and drops all others.
    fn relay_signals(&self) {
        while let Ok(Some(received)) = self.signals.read_signal() {
            let signal = Signal::from_number(received.ssi_signo.cast_signed());
            let is_from_command = received.ssi_pid.cast_signed() == self.command;
            if is_from_command && received.ssi_code == libc::SI_USER {
                // The owner may have exited.
                let _ = signal.send(self.owner);
            }
        }
    }

    /// Reaps the children that have exited. Returns whether any remain.
    fn reap(&mut self) -> bool {
        let mut exited = None;
        let has_children = loop {
            match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
                Ok(Some((pid, _))) if self.has_exited || pid.as_raw_pid() != self.command => {}
                Ok(Some((_, status))) => match status.stopping_signal() {
                    Some(signal) => self.handle_stopped(Signal::from_number(signal)),
                    None => exited = Some(status.as_raw()),
                },
                Ok(None) => break true,
                Err(_) => break false,
            }
        };
        if let Some(wait_status) = exited {
            self.has_exited = true;
            self.terminal.as_ref().inspect(|terminal| terminal.give_back(self.command));
            self.report(&Report::Exited { wait_status, has_leftovers: has_children });
        }
        has_children
    }

    fn handle_stopped(&mut self, signal: Signal) {
        let was_forwarded = self.forwarded.take() == Some(signal);
        if let Some(terminal) = &mut self.terminal {
            terminal.handle_stop(self.command, signal, was_forwarded);
        }
    }

    fn forward(&mut self, signal: Signal, scope: Scope) {
        self.forwarded = Some(signal);
        match &self.terminal {
            // The terminal has stopped the whole group.
            Some(terminal) if signal == Signal::CONT => terminal.resume(self.command),
            _ => self.send(signal, scope),
        }
    }

    fn stop(&mut self, stop: Stop) {
        if std::mem::replace(&mut self.is_stopping, true) {
            return;
        }
        self.send_stop_signal(stop.signal, stop.scope);
        self.signal_for_leftovers = (stop.scope == Scope::Command).then_some(stop.signal);
        self.kill_after(stop.grace);
    }

    fn kill_after(&mut self, time: Duration) {
        self.deadline = self.deadline.into_iter().chain(Instant::now().checked_add(time)).min();
    }

    /// A stopped process handles the signal only once it is continued.
    fn send_stop_signal(&self, signal: Signal, scope: Scope) {
        self.send(signal, scope);
        for process in members().iter().flatten().filter(|process| process.is_stopped) {
            let _ = Signal::CONT.send(process.pid);
        }
    }

    /// Sends a signal once to each process in `scope`. Errors are ignored: a process may have just
    /// exited.
    fn send(&self, signal: Signal, scope: Scope) {
        if scope == Scope::Command {
            if !self.has_exited {
                let _ = signal.send(self.command);
            }
            return;
        }
        // Listed first, so that no process gets the signal that was started in response to it.
        let members = members();
        let is_in_group = |process: &Process| self.has_own_group && process.group == self.command;
        // The kernel signals a group at once, so no process escapes by forking. The id of an empty
        // group may have been given to another.
        let is_empty = members.as_ref().is_some_and(|members| !members.iter().any(is_in_group));
        if self.has_own_group && !(self.has_exited && is_empty) {
            let _ = signal.send_to_group(self.command);
        }
        let is_reached = |process: &Process| process.is_nested && signal != Signal::KILL;
        for process in members.iter().flatten().filter(|it| !is_in_group(it) && !is_reached(it)) {
            let _ = signal.send(process.pid);
        }
    }

    fn kill(&mut self) -> io::Result<()> {
        let deadline = Instant::now() + KILL_TIMEOUT;
        let mut pause = Duration::from_millis(1);
        while Instant::now() < deadline {
            self.send(Signal::KILL, Scope::Tree);
            // The command may have left its group.
            self.send(Signal::KILL, Scope::Command);
            std::thread::sleep(pause);
            pause = KILL_INTERVAL.min(pause * 2);
            if !self.reap() {
                return Ok(());
            }
        }
        self.report(&Report::Abandoned { programs: programs() });
        Err(io::ErrorKind::TimedOut.into())
    }

    fn report(&self, report: &Report) {
        // An owner that has died is noticed at the next read.
        let _ = self.socket.as_ref().map(|mut socket| socket.write_all(&encode(report)?));
    }
}

fn members() -> Option<Vec<Process>> {
    descendants(getpid().as_raw_pid())
}

fn programs() -> Vec<String> {
    members().into_iter().flatten().take(REPORTED_PROGRAMS).map(|process| process.name).collect()
}
