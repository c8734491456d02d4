//! `remora maint`: enables or disables maintenance mode for the node or one of its instances.

use anyhow::anyhow;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;

use remora_model::CheckDef;
use remora_text::printable;

use super::advice::AgentFlags;
use super::api::{Api, escape};
use super::local_catalog::{self, Placement};
use super::output::{self, CommonArgs};
use super::{CliError, Result};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Enable maintenance: take the node and all its instances out of DNS, lookups and balancing
    #[arg(long)]
    enable: bool,
    /// Disable maintenance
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

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Check {
    node: String,
    #[serde(rename = "CheckID")]
    id: String,
    notes: String,
    #[serde(rename = "ServiceID")]
    service_id: String,
}

/// The fields of `/status` that identify the agent's node.
#[derive(Deserialize)]
struct Status {
    node: String,
    /// Only those that the token may read.
    members: Vec<MemberName>,
}

#[derive(Deserialize)]
struct MemberName {
    name: String,
}

pub(super) fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    let Status { node, members } = api.get("/status")?.success()?.json()?;
    if args.enable || args.disable {
        switch(&api, &node, args)?;
        let state = if args.enable { "enabled" } else { "disabled" };
        match &args.service {
            Some(id) => note!("maintenance is {state} for the instance {id:?}"),
            None => note!("maintenance is {state} for the node {node:?}"),
        }
    } else if let Some(id) = &args.service {
        check_exists(&api, id)?;
    }
    let mut maintained = maintained(&api, &node, None)?;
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
    if members.iter().any(|member| member.name == node) {
        return output::print(&match &args.service {
            Some(id) if is_node_maintained => format!("{id:?} is in maintenance through its node"),
            Some(id) => format!("{id:?} is not in maintenance"),
            None => "nothing is in maintenance here".to_owned(),
        });
    }
    let denial = format!("cannot list maintenance: the token lacks node:read on {node}");
    if args.enable || args.disable {
        let state = if args.enable { "enabled" } else { "disabled" };
        return output::print(&format!("maintenance is {state}; {denial}"));
    }
    Err(anyhow!(denial).into())
}

/// Fails if neither the agent nor the catalog has the instance on this node.
fn check_exists(api: &Api, id: &str) -> Result {
    if api.get(&format!("/v1/agent/service/{}", escape(id)))?.status != StatusCode::NOT_FOUND {
        return Ok(());
    }
    match local_catalog::placement(api, id) {
        Some(Placement { is_local: true, .. }) => Ok(()),
        Some(Placement { node, .. }) => Err(on_other_node(id, &node)),
        None => Err(anyhow!("this node has no instance with the ID {id:?}").into()),
    }
}

fn on_other_node(id: &str, node: &str) -> CliError {
    let node = printable(node);
    anyhow!("{id:?} is on the node {node}: run this command at its agent, or use the web UI").into()
}

/// Enables or disables maintenance.
fn switch(api: &Api, node: &str, args: &Args) -> Result {
    let subject = match &args.service {
        Some(id) => format!("service/maintenance/{}", escape(id)),
        None => "maintenance".to_owned(),
    };
    let reason = escape(&args.reason);
    let path = format!("/v1/agent/{subject}?enable={}&reason={reason}", args.enable);
    let Err(error) = api.put(&path, Vec::new())?.success() else { return Ok(()) };
    // The agent does not know an instance that was put on its node through the catalog.
    match &args.service {
        Some(id) if args.disable && !maintained(api, node, Some(id))?.is_empty() => {
            let check = format!("{}{id}", CheckDef::SERVICE_MAINTENANCE);
            let body = json!({ "Node": node, "CheckID": check }).to_string();
            api.put("/v1/catalog/deregister", body.into_bytes())?.success().map(drop)
        }
        Some(id) => match local_catalog::placement(api, id) {
            Some(Placement { node, is_local: false, .. }) => Err(on_other_node(id, &node)),
            _ => Err(error),
        },
        None => Err(error),
    }
}

/// Returns the node and its instances that are in maintenance. With `service`, returns at most that
/// instance. It reads the catalog, because the agent's own list lacks what other agents have set.
fn maintained(api: &Api, node: &str, service: Option<&str>) -> Result<Vec<MaintenanceEntry>> {
    let reply = api.get(&format!("/v1/health/node/{}?stale", escape(node)))?.success()?;
    let checks: Vec<Check> = reply.json()?;
    let is_maintenance = |check: &Check| {
        let of_node = check.id == CheckDef::NODE_MAINTENANCE;
        of_node || check.id.starts_with(CheckDef::SERVICE_MAINTENANCE)
    };
    let is_selected = |check: &Check| service.is_none_or(|id| id == check.service_id);
    let checks = checks.into_iter().filter(|check| is_maintenance(check) && is_selected(check));
    let maintained = |Check { node, service_id, notes, .. }| MaintenanceEntry {
        node,
        service_id,
        reason: notes,
    };
    Ok(checks.map(maintained).collect())
}
