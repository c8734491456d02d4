//! `remora checks [SERVICE]`: lists the failing checks with their output.

use std::collections::BTreeSet;

use anyhow::anyhow;
use serde::Deserialize;
use serde_json::Value;

use remora_model::{CheckDef, Health};

use super::Result;
use super::api::{Api, escape};
use super::health_entries;
use super::output::{self, CommonArgs, printable};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Only checks of this service, and of the nodes that it runs on
    service: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

/// A check as Consul's API lists it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Check {
    node: String,
    #[serde(rename = "CheckID")]
    id: String,
    name: String,
    status: Health,
    notes: String,
    output: String,
    /// Empty for a node check.
    service_name: String,
    #[serde(rename = "ServiceID")]
    service_id: String,
}

pub(super) fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    let found = match &args.service {
        None => failing_in_cluster(&api)?,
        Some(service) => failing_of_service(&api, service)?,
    };
    if args.common.output.json {
        return output::print_json(&found);
    }
    let checks = found.into_iter().map(|check| Ok(serde_json::from_value(check)?));
    let checks = checks.collect::<Result<Vec<_>>>()?;
    output::print(&page(checks))
}

/// Returns the failing checks of the whole cluster. Fails if the list is empty and ACLs may have
/// filtered it.
fn failing_in_cluster(api: &Api) -> Result<Vec<Value>> {
    let filter = escape("Status != passing");
    let reply = api.get(&format!("/v1/health/state/any?filter={filter}"))?.success()?;
    let found: Vec<Value> = reply.json()?;
    match reply.visibility.why().filter(|_| found.is_empty()) {
        Some(why) => Err(anyhow!("no checks are shown: {why}").into()),
        None => Ok(found),
    }
}

fn failing_of_service(api: &Api, service: &str) -> Result<Vec<Value>> {
    let (mut entries, instances) = health_entries::of_service(api, service, None)?;
    if instances.is_empty() {
        return Err(anyhow!("there is no service {service:?}").into());
    }
    let checks = entries.iter_mut().flat_map(|entry| match entry["Checks"].take() {
        Value::Array(checks) => checks,
        _ => Vec::new(),
    });
    // Instances on one node share the checks of that node.
    let mut known = BTreeSet::new();
    let is_new =
        |check: &Value| known.insert((check["Node"].to_string(), check["CheckID"].to_string()));
    Ok(checks.filter(|check| check["Status"] != Health::Passing.as_str()).filter(is_new).collect())
}

/// Formats a paragraph for each check, worst first: its node or service, then its output.
fn page(mut checks: Vec<Check>) -> String {
    if checks.is_empty() {
        return "no check fails".to_owned();
    }
    checks.sort_by(|one, other| {
        let key =
            |check: &Check| (check.service_name.clone(), check.node.clone(), check.id.clone());
        other.status.cmp(&one.status).then_with(|| key(one).cmp(&key(other)))
    });
    checks.iter().map(paragraph).collect::<Vec<_>>().join("\n")
}

fn paragraph(check: &Check) -> String {
    let Check { node, id, name, service_name, service_id, .. } = check;
    let is_maintenance =
        id == CheckDef::NODE_MAINTENANCE || id.starts_with(CheckDef::SERVICE_MAINTENANCE);
    let state = if is_maintenance { "maintenance" } else { check.status.as_str() };
    let subject = match (service_name.as_str(), service_id.as_str()) {
        ("", _) => format!("node {node}"),
        (service, id) if service == id => format!("{service} on {node}"),
        (service, id) => format!("{service} ({id}) on {node}"),
    };
    let output = if is_maintenance { &check.notes } else { &check.output };
    let lines = output.lines().filter(|line| !line.trim().is_empty());
    let output: String =
        lines.map(|line| format!("\n    {}", printable(line.trim_end()))).collect();
    let title = if is_maintenance { String::new() } else { format!(": {name}") };
    format!("{state:8}  {}{output}", printable(&format!("{subject}{title}")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(service: &str, id: &str, status: &str, output: &str) -> Check {
        serde_json::from_value(json!({
            "Node": "n1", "CheckID": id, "Name": format!("check {id}"), "Status": status,
            "Notes": "a disk is replaced", "Output": output, "ServiceName": service,
            "ServiceID": service,
        }))
        .expect("a check")
    }

    #[test]
    fn checks_are_listed_worst_first_with_their_output() {
        let page = page(vec![
            check("web", "http", "warning", "slow"),
            check("web", "_service_maintenance:web", "critical", ""),
            check("", "disk", "critical", "no room\n\n  /var 100 %\u{1b}[31m\n"),
        ]);
        let lines: Vec<&str> = page.lines().collect();
        assert_eq!(
            lines,
            [
                "critical  node n1: check disk",
                "    no room",
                "      /var 100 %\\u{1b}[31m",
                "maintenance  web on n1",
                "    a disk is replaced",
                "warning   web on n1: check http",
                "    slow",
            ]
        );
    }
}
