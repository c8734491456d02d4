//! `remora maint`: enables or disables maintenance mode for the node or one of its instances.

use anyhow::anyhow;
use serde::{Deserialize, Serialize};
use serde_json::json;

use remora_model::CheckDef;

use super::Result;
use super::api::{Api, escape};
use super::local_catalog::{self, Placement};
use super::output::{self, CommonArgs};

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
    }
    let maintained = maintained(&api, &node, args.service.as_deref())?;
    if args.common.output.json {
        return output::print_json(&maintained);
    }
    if !maintained.is_empty() {
        let row = |MaintenanceEntry { node, service_id, reason }| [node, service_id, reason];
        let rows = maintained.into_iter().map(row).collect();
        return output::print(&output::table(["NODE", "INSTANCE", "REASON"], rows));
    }
    if members.iter().any(|member| member.name == node) {
        return output::print("nothing is in maintenance here");
    }
    let denial = format!("cannot list maintenance: the token lacks node:read on {node}");
    if args.enable || args.disable {
        let state = if args.enable { "enabled" } else { "disabled" };
        return output::print(&format!("maintenance is {state}; {denial}"));
    }
    Err(anyhow!(denial).into())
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
            Some(Placement { node, is_local: false, .. }) => {
                let node = output::printable(&node);
                Err(anyhow!("{id:?} is on the node {node}: run this command at its agent").into())
            }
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
