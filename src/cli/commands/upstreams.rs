//! `remora upstreams`: the instances behind the agent's upstreams, as the balancer sees them.

mod all;

use std::collections::BTreeMap;
use std::time::Duration;

use remora_admin_api::{EjectRequest, InstanceName, UpstreamInstance};
use remora_text::printable;
use remora_text::units::count;

use crate::cli::Result;
use crate::cli::console::output::{self, CommonArgs};
use crate::cli::console::visibility;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Show only the instances of this service; with --all, its callers and callees
    service: Option<String>,
    /// Show the calls of all agents, by caller and callee. This needs a server
    #[arg(long, conflicts_with_all = ["eject", "readmit"])]
    all: bool,
    /// Eject this instance of the service: send it no new requests for a while
    #[arg(long, value_name = "ID", requires = "service", conflicts_with = "readmit")]
    eject: Option<String>,
    /// Duration of the ejection, up to 24h [default: 10m]
    #[arg(long = "for", value_name = "TIME", value_parser = crate::cli::flags::duration_text, requires = "eject")]
    period: Option<String>,
    /// Readmit an ejected instance of the service: send it requests again
    #[arg(long, value_name = "ID", requires = "service")]
    readmit: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    if args.all {
        return all::show(&api, args.service.as_deref(), args.common.output).await;
    }
    let service = args.service.clone().unwrap_or_default();
    if let Some(id) = args.eject.clone() {
        api.eject(&EjectRequest { service, id, node: None, period: args.period.clone() }).await?;
    } else if let Some(id) = args.readmit.clone() {
        api.readmit(&InstanceName { service, id, node: None }).await?;
    }
    let status = api.status().await?;
    let Some(all) = &status.upstreams else { return visibility::explain_empty_list(&api).await };
    visibility::warn_by_rights(&api, "upstreams or instances", visibility::CATALOG).await;
    let json = status.json();
    let selected = all
        .iter()
        .enumerate()
        .filter(|(_, row)| args.service.as_ref().is_none_or(|service| *service == row.service));
    let (json, rows): (Vec<_>, Vec<_>) =
        selected.map(|(at, row)| (&json["upstreams"][at], row.clone())).unzip();
    for link in status.links.iter().filter(|link| link.state == "stale") {
        let age = Duration::from_millis(link.age_ms);
        if rows.iter().any(|row| is_in(row, &link.datacenter)) {
            note!("remora: {}", visibility::staleness(&link.datacenter, age));
        }
    }
    if args.common.output.json {
        return output::print_json(&json);
    }
    if rows.is_empty() {
        return match &args.service {
            Some(service) => output::print(&format!("this agent has no upstream for {service:?}")),
            None => output::print("this agent has no upstreams"),
        };
    }
    let notes = unserved_notes(&rows);
    let rows = rows.into_iter().map(cells).collect();
    let titles = [
        "SERVICE",
        "LISTEN",
        "STATE",
        "NODE",
        "ID",
        "ADDRESS",
        "ACTIVE",
        "LATENCY",
        "ERRORS",
        "EJECTIONS",
        "REFUSALS",
        "REASON",
    ];
    output::print(&format!("{}{notes}", output::table(titles, rows)))
}

/// Returns whether the row's service or instance is in a linked datacenter.
fn is_in(row: &UpstreamInstance, datacenter: &str) -> bool {
    let mut names = [&row.service].into_iter().chain(row.instance.as_ref().map(|it| &it.node));
    names.any(|name| name.rsplit_once('@').is_some_and(|(_, suffix)| suffix == datacenter))
}

/// Returns a line for each upstream whose calls recently got no instance. No instance's row counts
/// those.
fn unserved_notes(instances: &[UpstreamInstance]) -> String {
    let affected = instances.iter().filter(|row| row.recent_unserved > 0);
    let counts: BTreeMap<_, _> =
        affected.map(|row| ((&row.service, &row.listen), row.recent_unserved)).collect();
    let mut notes = String::new();
    for ((service, listen), unserved) in counts {
        let calls = count(unserved, "call");
        let note = format!("{service} at {listen}: {calls} got no instance in the last minute");
        notes.push('\n');
        notes.push_str(&printable(&note));
    }
    notes
}

fn cells(row: UpstreamInstance) -> [String; 12] {
    let instance = row.instance.as_ref();
    let is_usable = row.is_usable();
    let (state, reason) = match (instance, row.unreadable) {
        (None, Some(reason)) => ("unknown".to_owned(), reason),
        (None, None) => ("no instance".to_owned(), String::new()),
        // The agent keeps the reason of the last ejection.
        (Some(instance), _) if !is_usable => (row.state, instance.reason.clone()),
        (Some(_), _) => (row.state, String::new()),
    };
    let cells = [
        Some(row.service),
        Some(row.listen),
        Some(state),
        instance.map(|it| it.node.clone()),
        instance.map(|it| it.id.clone()),
        instance.map(|it| it.address.clone()),
        instance.map(|it| it.active.to_string()),
        instance.map(|it| format!("{:.1} ms", it.latency_ms)),
        row.errors.map(|errors| errors.to_string()),
        instance.map(|it| it.ejections.to_string()),
        instance.map(|it| it.refusals.to_string()),
        Some(reason),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_upstream_without_instances_has_a_row_too() {
        let row = |text: &str| cells(serde_json::from_str(text).expect("a row")).join(" ");
        let full = r#"{"service": "web", "listen": "127.0.0.1:9001", "state": "ejected",
            "node": "n1", "id": "web-1", "address": "10.0.0.1:80", "weight": 1, "active": 3,
            "latency_ms": 1.5, "errors": 7, "ejections": 2, "reason": "connection refused"}"#;
        assert_eq!(
            row(full),
            "web 127.0.0.1:9001 ejected n1 web-1 10.0.0.1:80 3 1.5 ms 7 2 0 connection refused"
        );
        let empty = r#"{"service": "db", "listen": "127.0.0.1:9002", "state": "none"}"#;
        assert_eq!(row(empty), "db 127.0.0.1:9002 no instance - - - - - - - - ");
        let failing = r#"{"service": "db", "state": "none", "errors": 30}"#;
        assert_eq!(row(failing), "db  no instance - - - - - 30 - - ");
    }

    #[test]
    fn calls_without_an_instance_are_reported_once_per_upstream() {
        let rows = json!([
            { "service": "web", "listen": "127.0.0.1:1", "state": "ok", "recent_unserved": 30 },
            { "service": "web", "listen": "127.0.0.1:1", "state": "ok", "recent_unserved": 30 },
            { "service": "api", "listen": "127.0.0.1:2", "state": "ok", "recent_unserved": 0 },
            { "service": "db", "listen": "127.0.0.1:3", "state": "none", "recent_unserved": 1 },
        ]);
        let instances: Vec<UpstreamInstance> = serde_json::from_value(rows).expect("rows");
        assert_eq!(
            unserved_notes(&instances),
            "\ndb at 127.0.0.1:3: 1 call got no instance in the last minute\
             \nweb at 127.0.0.1:1: 30 calls got no instance in the last minute"
        );
    }
}
