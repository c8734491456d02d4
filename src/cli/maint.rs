//! `remora maint`: enables or disables maintenance mode for the node or one of its instances.

use serde::{Deserialize, Serialize};

use remora_model::CheckDef;

use super::Result;
use super::api::{Api, escape};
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

pub(super) fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    if args.enable || args.disable {
        let (enable, reason) = (args.enable, escape(&args.reason));
        let subject = match &args.service {
            Some(id) => format!("service/maintenance/{}", escape(id)),
            None => "maintenance".to_owned(),
        };
        let path = format!("/v1/agent/{subject}?enable={enable}&reason={reason}");
        api.put(&path, Vec::new())?.success()?;
    }
    let maintained = maintained(&api, args.service.as_deref())?;
    if args.common.output.json {
        return output::print_json(&maintained);
    }
    if maintained.is_empty() {
        return output::print("nothing is in maintenance here");
    }
    let row = |MaintenanceEntry { node, service_id, reason }| [node, service_id, reason];
    let rows = maintained.into_iter().map(row).collect();
    output::print(&output::table(["NODE", "INSTANCE", "REASON"], rows))
}

/// Returns the agent's node and instances that are in maintenance. With `service`, returns at most
/// that instance.
fn maintained(api: &Api, service: Option<&str>) -> Result<Vec<MaintenanceEntry>> {
    let reply = api.get("/v1/agent/checks")?.success()?;
    let checks: std::collections::BTreeMap<String, Check> = reply.json()?;
    let is_maintenance = |check: &Check| {
        let of_node = check.id == CheckDef::NODE_MAINTENANCE;
        of_node || check.id.starts_with(CheckDef::SERVICE_MAINTENANCE)
    };
    let is_selected = |check: &Check| service.is_none_or(|id| id == check.service_id);
    let checks = checks.into_values().filter(|check| is_maintenance(check) && is_selected(check));
    let maintained = |Check { node, service_id, notes, .. }| MaintenanceEntry {
        node,
        service_id,
        reason: notes,
    };
    Ok(checks.map(maintained).collect())
}
