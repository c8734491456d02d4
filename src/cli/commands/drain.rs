//! `remora drain`: takes the agent's instances out of service, as the preStop hook of a sidecar.

use remora_admin_api::DrainResponse;
use remora_text::printable;
use remora_text::units::count;

use crate::cli::console::output::{self, CommonArgs};
use crate::cli::{CliError, Result, local_catalog};

pub(super) async fn run(args: &CommonArgs) -> Result {
    let api = args.api.open()?;
    let drained = api.drain().await?;
    if args.output.json {
        output::print_json(&drained)?;
    }
    if drained.pending {
        return Err(CliError::pending("the drain"));
    }
    if args.output.json {
        return Ok(());
    }
    let instances = local_catalog::instances(&api)
        .await
        .map_or_else(|| "the agent".to_owned(), |instances| count(instances.len(), "instance"));
    // An unreachable agent is no failure of this hook: the catalog has the change.
    output::print(&format!("drained {instances}: {}", describe(&drained)))
}

fn describe(drained: &DrainResponse) -> String {
    if drained.confirmed {
        return "it was sent to all agents".to_owned();
    }
    let mut text = "it was not sent to every agent".to_owned();
    if drained.unreachable > 0 {
        text += &format!("; it has not reached {}", count(drained.unreachable, "agent"));
    }
    if !drained.unreachable_nodes.is_empty() {
        text += &format!(": {}", printable(&drained.unreachable_nodes.join(", ")));
    }
    text
}
