//! `remora drain`: takes the agent's instances out of service, as the preStop hook of a sidecar.

use remora_text::units::count;

use crate::cli::console::output::{self, CommonArgs};
use crate::cli::{Result, local_catalog};

pub(super) async fn run(args: &CommonArgs) -> Result {
    let api = args.api.open()?;
    let drained = api.drain().await?;
    if args.output.json {
        return output::print_json(&drained);
    }
    // An unreachable server is no failure of this hook: the catalog has the change.
    let agents = if drained.confirmed { "all agents have" } else { "not every agent has" };
    let instances = local_catalog::instances(&api)
        .await
        .map_or_else(|| "the agent".to_owned(), |instances| count(instances.len(), "instance"));
    output::print(&format!("drained {instances}: {agents} confirmed it"))
}
