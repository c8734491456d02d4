//! Child processes that do not outlive their test, whether it passes, fails or is killed.
//!
//! Destructors do not run when a runner kills a test, and they reach only direct children. So
//! children also join the process group of a reaper: a shell that reads a pipe from the test
//! process, and kills its whole group when the pipe closes.

use std::fmt::Display;
use std::fs;
use std::ops::{Deref, DerefMut};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use super::client::run;
use super::wait::{DEADLINE, eventually};

/// If the group has a paused member when the test ends, the kernel sends SIGHUP to all members.
const REAP: &str = "trap '' HUP; read -r _; kill -KILL 0";

static REAPER: LazyLock<Child> = LazyLock::new(|| {
    let mut shell = Command::new("sh");
    shell.args(["-c", REAP]).process_group(0);
    shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    shell.spawn().unwrap()
});

/// Arranges that the command's process is killed when the test process ends. So are its
/// descendants, unless they create process groups of their own.
pub fn kill_at_exit(command: &mut Command) -> &mut Command {
    command.process_group(i32::try_from(REAPER.id()).unwrap())
}

/// Sends a signal, in the notation of `kill`: `-HUP`. It uses the shell's builtin, because a minimal
/// Debian has no program of that name.
pub fn send_signal(signal: &str, pid: impl Display) -> Result<(), String> {
    run("sh", &["-c", &format!("kill {signal} {pid}")]).map(drop)
}

/// Waits until a process is in a state of proc_pid_stat(5). A reaped one counts as a zombie.
pub fn wait_for_process_state(pid: &str, expected: char) {
    eventually(&format!("{pid} is in state {expected}"), DEADLINE, || {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let state = stat.rsplit_once(") ").map_or("Z", |(_, fields)| fields);
        if state.starts_with(expected) { Ok(()) } else { Err(stat) }
    });
}

/// A child process that is killed when this is dropped. See also [`kill_at_exit`].
pub struct Process(Child);

impl Process {
    pub fn spawn(command: &mut Command) -> Process {
        let spawned = kill_at_exit(command).spawn();
        Process(spawned.unwrap_or_else(|error| panic!("{command:?}: {error}")))
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::{env, thread};

    use super::*;

    const IS_VICTIM: &str = "REMORA_TEST_VICTIM";
    /// Starts a grandchild that ignores SIGHUP, prints both process ids, and pauses itself.
    const FAMILY: &str = "trap '' HUP; sleep 600 & echo pids $$ $!; kill -STOP $$; wait";

    #[test]
    fn a_killed_test_leaves_no_descendants() {
        if env::var_os(IS_VICTIM).is_some() {
            let mut family = Process::spawn(Command::new("sh").args(["-c", FAMILY]));
            family.wait().unwrap();
            return;
        }
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--exact", thread::current().name().unwrap()]).env(IS_VICTIM, "1");
        let mut victim = Process::spawn(command.stdout(Stdio::piped()));
        let mut lines = BufReader::new(victim.stdout.take().unwrap()).lines().map(Result::unwrap);
        let pids = lines.find_map(|line| Some(line.split_once("pids ")?.1.to_owned())).unwrap();
        let (child, grandchild) = pids.split_once(' ').unwrap();
        wait_for_process_state(child, 'T');

        victim.kill().unwrap();

        wait_for_process_state(child, 'Z');
        wait_for_process_state(grandchild, 'Z');
    }
}
