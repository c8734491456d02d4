//! `remora elect`: runs a command while this process is the elected leader.

use super::runner::{self, HoldArgs, LockRequest};
use crate::cli::Result;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Name of the election: every candidate has a key NAME/LEASE, and the oldest is leader
    name: String,
    /// Value of the leader's key, for others to read
    #[arg(long, default_value = "")]
    value: String,
    #[command(flatten)]
    hold: HoldArgs,
}

pub(in crate::cli) async fn run(args: &Args) -> Result {
    let Args { name, value, hold } = args;
    runner::run(&LockRequest { kind: "election", name, value: value.clone(), slots: 1, args: hold })
        .await
}
