//! `remora lookup NAME`: prints the addresses of a service's usable instances, as DNS would.

use anyhow::anyhow;
use serde_json::json;

use remora_client::{Document, ServiceEntry};
use remora_model::Health;
use remora_text::shell::remora_command;

use crate::cli::Result;
use crate::cli::console::advice::AgentFlags;
use crate::cli::console::output::{self, CommonArgs};
use crate::cli::console::visibility;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Name of the service
    name: String,
    /// Only instances with this tag
    #[arg(long)]
    tag: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    let mut instances = visibility::instances(&api, &args.name, args.tag.as_deref()).await?.items;
    let registered = instances.len();
    let in_maintenance = instances.iter().filter(|entry| entry.state() == "maintenance").count();
    instances.retain(|entry| entry.health() != Health::Critical);
    if args.common.output.json {
        let rows = instances.iter().map(row);
        let rows =
            rows.map(|[address, node, id]| json!({ "address": address, "node": node, "id": id }));
        output::print_json(&rows.collect::<Vec<_>>())?;
    } else if !instances.is_empty() {
        let rows = instances.iter().map(row).collect();
        output::print(&output::table(["ADDRESS", "NODE", "ID"], rows))?;
    }
    if instances.is_empty() {
        return Err(anyhow!(no_instance_message(args, registered, in_maintenance)).into());
    }
    Ok(())
}

fn row(entry: &Document<ServiceEntry>) -> [String; 3] {
    [entry.endpoint(), entry.node.name.clone(), entry.service.id.clone()]
}

fn no_instance_message(args: &Args, registered: usize, in_maintenance: usize) -> String {
    let name = &args.name;
    let tag = args.tag.as_ref().map(|tag| format!(" with the tag {tag:?}")).unwrap_or_default();
    if registered == 0 {
        return format!("no instance of {name:?}{tag} is registered");
    }
    let states = match (registered - in_maintenance, in_maintenance) {
        (critical, 0) => format!("{critical} critical"),
        (0, _) => format!("{in_maintenance} in maintenance"),
        (critical, _) => format!("{critical} critical, {in_maintenance} in maintenance"),
    };
    let command = AgentFlags::of(&args.common.api).add_to(&remora_command(&["services"], name));
    format!("{name:?} has no healthy instance{tag} ({states}): see `{command}`")
}
