//! A child process with all its descendants: signalled, awaited and killed as one.

use std::fmt::Display;
use std::time::Duration;
use std::{fs, io};

use rustix::process::{Pid, RawPid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

/// Interval between checks for remaining processes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The environment variable that tells the command its queue key. It also marks the command's
/// descendants.
pub(super) const KEY_VARIABLE: &str = "REMORA_KEY";

/// A command and its descendants. Without a terminal, they get their own process group. With a
/// terminal, they stay in the shell's group, because only that group can read input and gets Ctrl-C
/// and Ctrl-Z. The descendants are then found by the queue key in their environment. Daemons that
/// leave the group or the session are not tracked.
#[derive(clap::Args, Debug, Clone)]
pub(super) struct ProcessGroup {
    /// The process id of the command
    #[arg(long)]
    leader: RawPid,
    /// Queue key of the lock that the command holds
    #[arg(long)]
    key: String,
    /// The command shares the process group of its parent
    #[arg(long)]
    shared: bool,
}

impl ProcessGroup {
    pub(super) fn start(mut command: Command, key: String) -> io::Result<(Child, ProcessGroup)> {
        let shared = Process::from_proc("self").is_some_and(|own| own.terminal != 0);
        if !shared {
            command.process_group(0);
        }
        let child = command.env(KEY_VARIABLE, &key).kill_on_drop(true).spawn()?;
        let leader = child.id().and_then(|id| id.try_into().ok()).unwrap_or_default();
        Ok((child, ProcessGroup { leader, key, shared }))
    }

    /// Returns the command-line arguments that describe this group to the watchdog.
    pub(super) fn arguments(&self) -> Vec<String> {
        let mut all = vec![format!("--leader={}", self.leader), format!("--key={}", self.key)];
        all.extend(self.shared.then(|| "--shared".to_owned()));
        all
    }

    /// Forwards a signal to the processes, unless the terminal has already sent it to them.
    pub(super) fn forward(&self, signal: Signal) {
        let own = Process::from_proc("self").filter(|_| self.shared && signal != Signal::TERM);
        if own.is_none_or(|own| own.group != own.foreground) {
            self.send_signal(signal);
        }
    }

    pub(super) fn send_signal(&self, signal: Signal) {
        // Errors are ignored: a process may have just exited.
        if self.shared {
            for pid in self.processes().into_iter().filter_map(Pid::from_raw) {
                let _ = kill_process(pid, signal);
            }
        } else if let Some(group) = Pid::from_raw(self.leader) {
            let _ = kill_process_group(group, signal);
        }
    }

    /// Waits until all processes have exited. Kills those that remain after `grace`.
    pub(super) async fn wait_or_kill(&self, grace: Duration) {
        let started = Instant::now();
        while !self.processes().is_empty() {
            if started.elapsed() >= grace {
                self.send_signal(Signal::KILL);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn processes(&self) -> Vec<RawPid> {
        let session = Process::from_proc("self").map(|own| own.session);
        let all = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let is_member = |pid: &RawPid| match Process::from_proc(pid) {
            Some(other) if self.shared => {
                *pid == self.leader || (Some(other.session) == session && self.has_key(*pid))
            }
            Some(other) => other.group == self.leader,
            None => false,
        };
        pids.filter(is_member).collect()
    }

    fn has_key(&self, pid: RawPid) -> bool {
        let variables = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        let key = format!("{KEY_VARIABLE}={}", self.key);
        variables.split(|byte| *byte == 0).any(|variable| variable == key.as_bytes())
    }
}

/// Fields of `/proc/PID/stat` for a running process.
struct Process {
    group: RawPid,
    session: RawPid,
    /// The controlling terminal, or 0 if there is none.
    terminal: i32,
    /// The foreground process group of that terminal.
    foreground: RawPid,
}

impl Process {
    fn from_proc(pid: impl Display) -> Option<Process> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // The program's name may contain any character, and ends at the last parenthesis.
        let (state, numbers) = stat.rsplit_once(") ")?.1.split_once(' ')?;
        // A zombie has exited and only waits to be reaped.
        if state == "Z" {
            return None;
        }
        let numbers: Vec<i32> = numbers.split(' ').map_while(|n| n.parse().ok()).take(5).collect();
        let [_parent, group, session, terminal, foreground] = *numbers else { return None };
        Some(Process { group, session, terminal, foreground })
    }
}
