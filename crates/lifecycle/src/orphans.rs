//! Reaps processes that nobody waits for. The kernel hands orphans to PID 1 (pid_namespaces(7)),
//! which is the agent in a container of its own, and a shell that becomes the agent by `exec`
//! leaves it its children. Unreaped, they fill the container's limit of processes.

use std::collections::BTreeSet;
use std::io;

use nix::errno::Errno;
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use parking_lot::{Mutex, MutexGuard};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;

/// Ids of the processes whose exit status a task of this agent waits for.
static CLAIMED: Mutex<BTreeSet<u32>> = Mutex::new(BTreeSet::new());
/// Notifies the reaper that a claimed process was waited for.
static CLAIM_RELEASED: Notify = Notify::const_new();

/// Keeps the reaper from collecting the exit status of a process until this is dropped.
#[derive(Debug)]
pub struct ChildClaim(Option<u32>);

/// Starts a program whose exit the caller waits for. A process that reaps orphans must start all of
/// its programs with this function.
pub fn spawn(command: &mut Command) -> io::Result<(Child, ChildClaim)> {
    // Locked meanwhile, because the program may end before its id is in the set.
    let mut claimed = claimed();
    let child = command.spawn()?;
    claimed.extend(child.id());
    let claim = ChildClaim(child.id());
    Ok((child, claim))
}

impl Drop for ChildClaim {
    fn drop(&mut self) {
        if let Some(id) = self.0 {
            claimed().remove(&id);
        }
        CLAIM_RELEASED.notify_one();
    }
}

/// Starts to reap orphans, until the runtime ends.
pub fn reap() -> io::Result<()> {
    let mut ended = signal(SignalKind::child())?;
    tokio::spawn(async move {
        loop {
            while reap_one() {}
            tokio::select! {
                _ = ended.recv() => {}
                () = CLAIM_RELEASED.notified() => {}
            }
        }
    });
    Ok(())
}

/// Reaps one process. Returns false if none has ended, or if the first that has ended is claimed:
/// its waiter collects it before others are looked at.
fn reap_one() -> bool {
    let claimed = claimed();
    let look = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    match waitid(Id::All, look) {
        Ok(WaitStatus::Exited(pid, _) | WaitStatus::Signaled(pid, ..)) => {
            let is_claimed = u32::try_from(pid.as_raw()).is_ok_and(|id| claimed.contains(&id));
            !is_claimed && waitpid(pid, Some(WaitPidFlag::WNOHANG)).is_ok()
        }
        // A real-time signal ended the process. nix cannot represent that signal, so it does not
        // return the process id either.
        Err(Errno::EINVAL) if claimed.is_empty() => {
            let reaped = waitpid(None, Some(WaitPidFlag::WNOHANG));
            !matches!(reaped, Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD))
        }
        _ => false,
    }
}

fn claimed() -> MutexGuard<'static, BTreeSet<u32>> {
    CLAIMED.lock()
}
