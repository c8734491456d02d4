//! `remora maint`: enables or disables maintenance mode for the node or one of its instances.

use anyhow::anyhow;
use http::StatusCode;
use serde::Serialize;

use remora_admin_api::AgentStatus;
use remora_client::{Check, Client, Consistency, Visibility, is_maintenance};
use remora_model::CheckDef;
use remora_text::printable;

use crate::cli::console::advice::AgentFlags;
use crate::cli::console::output::{self, CommonArgs};
use crate::cli::console::visibility;
use crate::cli::local_catalog::{self, Location};
use crate::cli::pending::{is_accepted, is_delivered};
use crate::cli::{CliError, Result};

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Enable maintenance: take the node and all its instances out of DNS, lookups and balancing
    #[arg(long)]
    enable: bool,
    /// Disable maintenance. For the node, this also ends a drain
    #[arg(long, conflicts_with = "enable")]
    disable: bool,
    /// Only this instance: its ID, as `remora services NAME` shows it
    #[arg(long, value_name = "ID")]
    service: Option<String>,
    /// Reason for the maintenance, for others to read
    #[arg(long, value_name = "TEXT", requires = "enable", default_value = "")]
    reason: String,
    #[command(flatten)]
    common: CommonArgs,
}

/// A node or instance that is in maintenance.
#[derive(Serialize)]
struct MaintenanceEntry {
    node: String,
    /// Empty if the node itself is in maintenance.
    service_id: String,
    reason: String,
}

pub(super) async fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    let AgentStatus { node, members, changes_pending, .. } = api.status().await?.value;
    let reads_node = members.iter().any(|member| member.name == node);
    let is_switch = args.enable || args.disable;
    let state = if args.enable { "enabled" } else { "disabled" };
    if is_switch {
        switch(&api, &node, args).await?;
        match &args.service {
            Some(id) => note!("maintenance is {state} for the instance {id:?}"),
            None => note!("maintenance is {state} for the node {node:?}"),
        }
    }
    let (mut maintained, reported) = match maintained(&api, &node).await {
        // The switch has taken effect, so a deploy script must not stop here.
        Err(error) if is_switch && !args.common.output.json => {
            note!("cannot list maintenance: {error}");
            return Ok(());
        }
        listed => listed?,
    };
    let visibility = match &args.service {
        // Whatever is hidden concerns other instances.
        Some(id) if reads_node && api.local_instance(id).await.is_ok() => Visibility::Complete,
        _ => visibility::of_catalog(&api, reported).await,
    };
    visibility::warn("instances", visibility);
    if let Some(id) = args.service.as_ref().filter(|_| !is_switch) {
        check_exists(&api, id).await?;
    }
    if !is_switch && changes_pending {
        note!("this list may lack a drain or maintenance; `remora status` lists what is pending");
    }
    let is_node_maintained = maintained.iter().any(|entry| entry.service_id.is_empty());
    if let Some(id) = &args.service {
        maintained.retain(|entry| entry.service_id == *id);
        if is_node_maintained {
            let command = AgentFlags::of(&args.common.api).add_to("remora maint --disable");
            note!("the whole node is in maintenance, so {id:?} gets no traffic until `{command}`");
        }
    }
    if args.common.output.json {
        return output::print_json(&maintained);
    }
    if !maintained.is_empty() {
        let row = |MaintenanceEntry { node, service_id, reason }| [node, service_id, reason];
        let rows = maintained.into_iter().map(row).collect();
        return output::print(&output::table(["NODE", "INSTANCE", "REASON"], rows));
    }
    if reads_node {
        return output::print(&match &args.service {
            Some(id) if is_node_maintained => format!("{id:?} is in maintenance through its node"),
            _ if visibility != Visibility::Complete => "no maintenance is visible".to_owned(),
            Some(id) => format!("{id:?} is not in maintenance"),
            None => "nothing is in maintenance here".to_owned(),
        });
    }
    let denial = format!("cannot list maintenance: the token lacks node:read on {node}");
    if is_switch {
        return output::print(&format!("maintenance is {state}; {denial}"));
    }
    Err(anyhow!(denial).into())
}

/// Fails if neither the agent nor the catalog has the instance on this node.
async fn check_exists(api: &Client, id: &str) -> Result {
    match api.local_instance(id).await {
        Err(error) if error.has_status(StatusCode::NOT_FOUND) => {}
        Err(error) if error.status().is_none() => return Err(error.into()),
        _ => return Ok(()),
    }
    match local_catalog::locate(api, id).await {
        Some(Location::Local(_)) => Ok(()),
        Some(Location::Remote(placement)) => Err(on_other_node(id, &placement.node)),
        None => Err(anyhow!("this node has no instance with the ID {id:?}").into()),
    }
}

fn on_other_node(id: &str, node: &str) -> CliError {
    let node = printable(node);
    anyhow!("{id:?} is on the node {node}: run this command at its agent, or use the web UI").into()
}

/// Enables or disables maintenance.
async fn switch(api: &Client, node: &str, args: &Args) -> Result {
    let switched = api.set_maintenance(args.service.as_deref(), args.enable, &args.reason).await;
    let error = match switched {
        Ok(delivery) if args.enable && is_delivered(api, delivery).await => return Ok(()),
        Ok(_) if args.enable => return Err(CliError::pending("the maintenance")),
        Ok(delivery) if is_accepted(api, delivery).await? => return Ok(()),
        Ok(_) => return Err(CliError::pending("the end of the maintenance")),
        Err(error) => error,
    };
    let Some(id) = args.service.as_ref().filter(|_| error.status().is_some()) else {
        return Err(error.into());
    };
    // The agent does not know an instance that was put on its node through the catalog.
    if args.disable && maintained(api, node).await?.0.iter().any(|entry| entry.service_id == *id) {
        let check = format!("{}{id}", CheckDef::SERVICE_MAINTENANCE);
        return Ok(api.deregister_check(node, &check).await?);
    }
    match local_catalog::locate(api, id).await {
        Some(Location::Remote(placement)) => Err(on_other_node(id, &placement.node)),
        _ => Err(error.into()),
    }
}

/// Returns the node and its instances that are in maintenance. It reads the catalog, because the
/// agent's own list lacks what other agents have set.
async fn maintained(
    api: &Client,
    node: &str,
) -> remora_client::Result<(Vec<MaintenanceEntry>, Visibility)> {
    let checks = api.node_checks(node, Consistency::Stale).await?;
    let entries = checks.items.into_iter().filter(|check| is_maintenance(&check.id)).map(|check| {
        let Check { node, service_id, notes, .. } = check.value;
        MaintenanceEntry { node, service_id, reason: notes }
    });
    Ok((entries.collect(), checks.visibility))
}
