//! Runs a command while holding a lock or leadership. The keys are `NAME/LEASE` on leases, as with
//! etcd's clients, so the lock also excludes `etcdctl lock NAME`.

use std::fmt;
use std::fs::File;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use futures::FutureExt as _;
use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;

use remora_client::fits_in_url;
use remora_lifecycle::Signal;
use remora_lifecycle::process::{Scope, Stop, Tree};

use super::attempt::LockAttempt;
use super::held::HeldLock;
use super::watchdog::Watchdog;
use crate::agent::Signals;
use crate::cli::connection::ApiArgs;
use crate::cli::console::signals::interrupted;
use crate::cli::{CliError, Exit, Result, exit_result, handler};

/// Minimum TTL of a lease at the servers.
const MIN_TTL: Duration = Duration::from_secs(2);
/// Maximum interval between lease renewals, and between checks of the queue key.
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// Safety margin: the command is killed this long before another process can get the lock.
pub(super) const MARGIN: Duration = Duration::from_secs(1);

/// The flags that `remora lock` and `remora elect` share.
#[derive(clap::Args)]
pub(super) struct HoldArgs {
    /// Do not wait: give up if another process holds it
    #[arg(long = "try")]
    at_once: bool,
    /// Give up after this time
    #[arg(long, value_name = "TIME", value_parser = crate::cli::flags::duration, conflicts_with = "at_once")]
    timeout: Option<Duration>,
    /// Exit code after giving up
    #[arg(long, value_name = "CODE", default_value_t = 1)]
    conflict_exit_code: u8,
    /// How long the command may keep running while the lease cannot be renewed, before it gets
    /// SIGTERM; at least 2s. Another process can get the lock after --ttl and --grace
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = parse_ttl)]
    ttl: Duration,
    /// Time between SIGTERM and SIGKILL for the command and its children, when the lock is lost
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = crate::cli::flags::duration)]
    pub(super) grace: Duration,
    #[command(flatten)]
    api: ApiArgs,
    /// Command to run; its fencing token is in REMORA_FENCE
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<String>,
}

fn parse_ttl(text: &str) -> anyhow::Result<Duration> {
    let ttl = crate::cli::flags::duration(text)?;
    let max = remora_model::limits::LEASE_TTL_MAX;
    ensure!(ttl <= max, "it is more than {}s", max.as_secs());
    ensure!(ttl >= MIN_TTL, "it is less than 2s");
    Ok(ttl)
}

/// The lock or election that the user wants to acquire.
pub(super) struct LockRequest<'a> {
    /// `lock` or `election`, for messages.
    pub(super) kind: &'static str,
    pub(super) name: &'a str,
    /// The value of the queue key.
    pub(super) value: String,
    /// Number of processes that may hold the lock at once.
    pub(super) slots: u32,
    pub(super) args: &'a HoldArgs,
}

impl fmt::Display for LockRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} {:?}", self.kind, self.name)
    }
}

impl LockRequest<'_> {
    /// Returns the TTL of the leases. After the last renewal, the command may run for `--ttl` and
    /// then exit within `--grace`. No other process may get the lock before that.
    pub(super) fn lease_ttl(&self) -> Duration {
        self.args.ttl.saturating_add(self.args.grace).saturating_add(MARGIN)
    }

    /// Returns the interval between lease renewals.
    pub(super) fn renewal_interval(&self) -> Duration {
        MAX_RENEWAL_INTERVAL.min(self.args.ttl / 3)
    }

    /// Returns how long to wait for the lock, or none to wait indefinitely.
    pub(super) fn max_wait(&self) -> Option<Duration> {
        if self.args.at_once { Some(Duration::ZERO) } else { self.args.timeout }
    }

    /// Returns the failure for a lock that was not acquired in time.
    pub(super) fn not_acquired(&self, blocker: &str) -> CliError {
        let within = match self.args.timeout {
            Some(time) => format!(" within {}", humantime::format_duration(time)),
            None => String::new(),
        };
        let error = anyhow!("did not get {self}{within}: {blocker}");
        CliError { exit: Exit::Command(self.args.conflict_exit_code), error }
    }
}

/// Acquires the lock, runs the command, and releases the lock.
pub(super) async fn run(request: &LockRequest<'_>) -> Result {
    if request.name.is_empty() {
        return Err(CliError::usage(anyhow!("a name must not be empty")));
    }
    if !fits_in_url(request.name) {
        let message = "a name must not have a part . or ..: no URL can name its queue";
        return Err(CliError::usage(anyhow!("{:?}: {message}", request.name)));
    }
    let api = request.args.api.open()?;
    let mut attempt = LockAttempt::new(&api, request);
    let held = hold(&mut attempt, request).await;
    attempt.release().await;
    held
}

async fn hold(attempt: &mut LockAttempt<'_>, request: &LockRequest<'_>) -> Result {
    let mut signals = Signals::listen()?;
    let max_wait = request.max_wait().unwrap_or_default();
    let acquired = tokio::select! {
        lock = attempt.acquire() => Some(lock?),
        signal = signals.next() => return Err(interrupted(signal, &format!("waiting for {request}"))),
        () = tokio::time::sleep(max_wait), if !max_wait.is_zero() => None,
    };
    match acquired {
        Some(lock) => run_command(&lock, request.args, signals).await,
        None => Err(request.not_acquired(attempt.blocker())),
    }
}

/// Runs the command, and ensures that it has exited before another process can get the lock.
async fn run_command(lock: &HeldLock<'_>, args: &HoldArgs, mut signals: Signals) -> Result {
    let terminal = File::open("/dev/tty").ok();
    let mut tree = start(args, lock).await?;
    let watchdog =
        Watchdog::new(&tree, &args.api, lock).context("cannot start the command's watchdog")?;
    let lost = lock.renew_until_lost(|| watchdog.update(lock));
    tokio::pin!(lost);
    let mut signalled = false;
    let mut forward = |signal, tree: &Tree| {
        signalled = true;
        if !is_from_terminal(signal, terminal.as_ref()) {
            tree.send_signal(signal, Scope::Tree);
        }
    };
    let status = loop {
        tokio::select! {
            status = tree.exited() => break status,
            signal = signals.next() => forward(signal, &tree),
            lost = &mut lost => {
                tree.kill_after(lock.deadline().left());
                tree.stop().await;
                return Err(lost.into());
            }
        }
    };
    // A signal to the process group, such as Ctrl-C, reaches this process before the command can exit.
    // But the runtime may report the exit first, and the signal only after its next poll for events.
    tokio::task::yield_now().await;
    if let Some(signal) = signals.next().now_or_never() {
        forward(signal, &tree);
    }
    if was_killed_late(status, lock) {
        return Err(anyhow!("the lease was lost meanwhile, so the command was killed").into());
    }
    if signalled {
        // A shell exits at once, but its children may need the grace period.
        tree.kill_after(args.grace);
    } else if status.signal().is_some() {
        tree.begin_stop();
    } else {
        tree.release();
        return exit_result(status);
    }
    tokio::select! {
        _ = tree.ended() => {}
        _ = &mut lost => tree.kill_after(lock.deadline().left()),
    }
    exit_result(tree.ended().await)
}

/// Returns whether the terminal has sent the signal, so that the command has it already.
fn is_from_terminal(signal: Signal, terminal: Option<&File>) -> bool {
    signal != Signal::TERM && terminal.is_some_and(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()))
}

/// Returns whether the command was killed at the deadline, because this process or the machine was
/// suspended.
fn was_killed_late(status: ExitStatus, lock: &HeldLock<'_>) -> bool {
    status.signal() == Some(Signal::KILL.number()) && lock.deadline().left().is_zero()
}

async fn start(args: &HoldArgs, lock: &HeldLock<'_>) -> Result<Tree> {
    let stop = Stop { signal: Signal::TERM, scope: Scope::Tree, grace: args.grace };
    let mut command = handler::callers_command(&args.command, stop);
    command.variables.insert("REMORA_FENCE".into(), lock.fence.to_string().into());
    command.variables.insert("REMORA_KEY".into(), lock.key().into());
    handler::start(command).await
}
