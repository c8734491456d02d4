//! `remora leave`: makes the agent leave its cluster and exit, e.g. the sidecar of a finished job.

use super::Result;
use super::api::ApiArgs;

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) fn run(args: &Args) -> Result {
    args.api.open()?.put("/v1/agent/leave", Vec::new())?.success().map(|_| ())
}
