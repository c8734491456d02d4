//! `remora lock`: runs a command while holding a lock or a slot of a semaphore.

mod attempt;
pub(super) mod elect;
mod held;
mod lease;
mod runner;
pub(super) mod watchdog;

use crate::cli::Result;
use runner::{HoldArgs, LockRequest};

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Name of the lock: every process that holds or waits for it has a key NAME/LEASE
    name: String,
    /// How many processes may hold the lock at once; all must give the same number
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    slots: u32,
    #[command(flatten)]
    hold: HoldArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    let Args { name, slots, hold } = args;
    runner::run(&LockRequest { kind: "lock", name, value: holder(), slots: *slots, args: hold })
        .await
}

/// Returns the host name and process id, which waiters print as the lock's holder.
fn holder() -> String {
    let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    format!("{machine}, process {}", std::process::id())
}
