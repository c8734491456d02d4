//! A command to start, with the environment and limits that it inherits.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::activation::NamedSocket;
use super::messages::{Start, Stop, TerminalAccess};
use crate::Signal;

/// Variables that hold tokens and passwords. The agent hides them from programs and templates.
pub const SECRETS: [&str; 6] = [
    "REMORA_JOIN_TOKEN",
    "REMORA_TOKEN",
    "CONSUL_HTTP_TOKEN",
    "REMORA_PASSWORD",
    // `NAME:PASSWORD`. The file `admin/env` of `remora init` puts the management token here.
    "ETCDCTL_USER",
    "ETCDCTL_PASSWORD",
];

/// The variables by which systemd addresses one process: its sockets, its notifications and its
/// watchdog (systemd.exec(5)). In any other process they are wrong.
const OF_MAIN_PROCESS: [&str; 8] = [
    "LISTEN_FDS",
    "LISTEN_FDNAMES",
    "LISTEN_PID",
    "LISTEN_PIDFDID",
    "FDSTORE",
    "NOTIFY_SOCKET",
    "WATCHDOG_PID",
    "WATCHDOG_USEC",
];

/// What this process was started with, and changes for itself.
static INHERITED: OnceLock<Inherited> = OnceLock::new();

/// Further variables that commands do not inherit.
static WITHHELD: OnceLock<&[&str]> = OnceLock::new();

struct Inherited {
    file_limit: Option<u64>,
    ignored_signals: BTreeSet<Signal>,
}

/// A command for [`super::Tree::start`].
#[derive(Debug)]
pub struct Command {
    /// The program and its arguments.
    pub argv: Vec<String>,
    /// The whole environment.
    pub variables: BTreeMap<OsString, OsString>,
    /// Standard input, output and error. `None` is the stream of this process.
    pub streams: [Option<OwnedFd>; 3],
    /// Listening sockets, which become the descriptors from 3 on.
    pub sockets: Vec<NamedSocket>,
    /// The signals that the command begins by ignoring, as after `nohup`.
    pub ignored_signals: BTreeSet<Signal>,
    pub terminal: TerminalAccess,
    pub stop: Stop,
    /// If this process dies, the tree is stopped with its grace period instead of being killed.
    pub keeps_grace_period: bool,
}

impl Command {
    /// Returns a command with the streams and the environment of this process, without [`SECRETS`],
    /// systemd's variables for this process, and those of [`withhold_variables`].
    pub fn new(argv: &[String], stop: Stop) -> Command {
        let withheld = WITHHELD.get().copied().unwrap_or_default();
        let is_hidden = |name: &OsString| {
            SECRETS.iter().chain(&OF_MAIN_PROCESS).chain(withheld).any(|it| name == it)
        };
        let ignored = INHERITED.get().map(|inherited| &inherited.ignored_signals);
        let mut ignored_signals = ignored.cloned().unwrap_or_default();
        // A shell starts background jobs with SIGINT and SIGQUIT ignored.
        ignored_signals.remove(&stop.signal);
        Command {
            ignored_signals,
            argv: argv.to_vec(),
            variables: std::env::vars_os().filter(|(name, _)| !is_hidden(name)).collect(),
            streams: [None, None, None],
            sockets: Vec::new(),
            terminal: TerminalAccess::None,
            stop,
            keeps_grace_period: false,
        }
    }

    pub(super) fn start_message(&self) -> Start {
        let mut variables = self.variables.clone();
        if !self.sockets.is_empty() {
            let names: Vec<&str> = self.sockets.iter().map(|it| it.name.as_str()).collect();
            variables.insert("LISTEN_FDNAMES".into(), names.join(":").into());
        }
        Start {
            argv: self.argv.clone(),
            variables: variables.into_iter().collect(),
            file_limit: INHERITED.get().and_then(|inherited| inherited.file_limit),
            ignored_signals: self.ignored_signals.iter().map(|signal| signal.number()).collect(),
            terminal: self.terminal,
            stop_without_owner: self.keeps_grace_period.then_some(self.stop),
        }
    }
}

/// Hides these variables from all commands that this process starts. Only the first call counts.
pub fn withhold_variables(names: &'static [&'static str]) {
    let _ = WITHHELD.set(names);
}

/// Records what programs inherit from this process's own start, before it handles signals or raises
/// its limit of open files.
pub fn save_inherited() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).unwrap_or_default();
    // Rust's runtime has made this process ignore SIGPIPE.
    let is_ignored = |it: &Signal| *it != Signal::PIPE && (mask >> (it.number() - 1)) & 1 == 1;
    let _ = INHERITED.set(Inherited {
        file_limit: getrlimit(Resource::Nofile).current,
        ignored_signals: Signal::all().filter(is_ignored).collect(),
    });
}

/// Raises the soft limit of open files to the hard limit: ten thousand connections need ten
/// thousand descriptors, and the soft limit is often 1024. Programs need the original limit:
/// select(2) fails on descriptors above 1023, and some programs loop over all possible descriptors.
pub fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::debug!(%error, "cannot raise the limit of open files");
    }
}

/// Returns how many file descriptors this process may have.
pub fn file_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
