//! `remora tied`: a watchdog process that kills a lock's command if the lock's holder dies or
//! hangs.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use remora_lifecycle::process::{self, Tree};

use super::held::HeldLock;
use super::lease::{Uptime, revoke, revoke_deadline};
use crate::cli::Result;
use crate::cli::connection::ApiArgs;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Process id of the command's keeper
    #[arg(long)]
    keeper: i32,
    /// Leases to revoke once the command has exited: the guard, then that of the queue key
    #[arg(long, value_delimiter = ',', allow_hyphen_values = true)]
    leases: Vec<i64>,
    #[command(flatten)]
    api: ApiArgs,
}

/// Handle of the watchdog process. Dropping the handle kills the watchdog, but not the command.
pub(super) struct Watchdog(Child);

impl Watchdog {
    pub(super) fn new(tree: &Tree, api: &ApiArgs, lock: &HeldLock<'_>) -> io::Result<Watchdog> {
        let mut command = Command::new(process::SELF);
        command.arg("tied").arg(format!("--keeper={}", tree.keeper())).args(api.arguments());
        command.arg(format!("--leases={},{}", lock.guard.id, lock.queue_lease.id));
        // The watchdog gets its own process group, so that it outlives this process.
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let watchdog = Watchdog(command.spawn()?);
        watchdog.update(lock);
        Ok(watchdog)
    }

    /// Sets the time at which the watchdog kills the command, and the time until which it may
    /// revoke the guard lease, unless a later call moves them.
    pub(super) fn update(&self, lock: &HeldLock<'_>) {
        let times = [lock.deadline(), lock.guard.owned_until()]
            .map(|time| u64::try_from(time.0.as_millis()).unwrap_or(u64::MAX).to_le_bytes());
        if let Some(mut input) = self.0.stdin.as_ref() {
            // Errors are ignored: a watchdog that has exited needs no deadline.
            let _ = input.write_all(times.as_flattened());
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // Kills the watchdog before its input is closed, which it would take for the holder's
        // death.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(in crate::cli) async fn run(args: &Args) -> Result {
    // An outer `remora lock` signals its whole tree, and the inner command may still need this.
    process::block_signals()?;
    let guard_owned_until = wait()?;
    process::kill_descendants(args.keeper);
    let api = args.api.open()?;
    let Some((guard, others)) = args.leases.split_first() else { return Ok(()) };
    let deadline = revoke_deadline();
    // This time is never after the holder's deadline. So a holder that was only stopped finds its
    // guard untouched, and the guard isn't revoked twice.
    revoke(&api, *guard, deadline.min(guard_owned_until)).await;
    for lease in others {
        revoke(&api, *lease, deadline).await;
    }
    Ok(())
}

/// Blocks until standard input is closed, at the latest by the holder's death, or the last deadline
/// read from it has passed. After a suspend, a missed deadline fires at once. Returns the time until
/// which the guard lease may be revoked.
fn wait() -> io::Result<Uptime> {
    let mut guard_owned_until = Uptime(Duration::ZERO);
    let (input, timer) =
        (io::stdin(), timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?);
    loop {
        let mut ready = [PollFd::new(&input, PollFlags::IN), PollFd::new(&timer, PollFlags::IN)];
        retry_on_intr(|| poll(&mut ready, None))?;
        if ready.first().is_some_and(|input| input.revents().is_empty()) {
            return Ok(guard_owned_until);
        }
        let mut times = [[0_u8; 8]; 2];
        match retry_on_intr(|| rustix::io::read(&input, times.as_flattened_mut())) {
            Ok(16) => {}
            Ok(_) | Err(Errno::IO) => return Ok(guard_owned_until),
            Err(error) => return Err(error.into()),
        }
        let [deadline, owned_until] =
            times.map(|millis| Duration::from_millis(u64::from_le_bytes(millis)));
        guard_owned_until = Uptime(owned_until);
        // A time of zero would disarm the timer.
        let at =
            Timespec::try_from(deadline.max(Duration::from_millis(1))).map_err(io::Error::other)?;
        let once = Timespec { tv_sec: 0, tv_nsec: 0 };
        let times = Itimerspec { it_interval: once, it_value: at };
        timerfd_settime(&timer, TimerfdTimerFlags::ABSTIME, &times)?;
    }
}
