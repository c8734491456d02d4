//! `remora leave`: makes the agent leave its cluster and exit, e.g. the sidecar of a finished job.

use remora_text::units::count;

use crate::cli::connection::ApiArgs;
use crate::cli::console::output;
use crate::cli::{Result, local_catalog};

pub(super) async fn run(args: &ApiArgs) -> Result {
    let api = args.open()?;
    let instances = local_catalog::instances(&api)
        .await
        .map_or_else(|| "its instances".to_owned(), |instances| count(instances.len(), "instance"));
    api.leave().await?;
    output::print(&format!("the agent is shutting down, and takes {instances} out of service"))
}
