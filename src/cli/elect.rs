//! `remora elect`: runs a command while this process is the elected leader.

use crate::cli::Result;
use crate::cli::lease_lock::{self, HoldArgs, LockRequest};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Name of the election: every candidate has a key NAME/LEASE, and the oldest is leader
    name: String,
    /// Value of the leader's key, for others to read
    #[arg(long, default_value = "")]
    value: String,
    #[command(flatten)]
    hold: HoldArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    let Args { name, value, hold } = args;
    lease_lock::run(&LockRequest {
        kind: "election",
        name,
        value: value.clone(),
        slots: 1,
        args: hold,
    })
    .await
}
