//! `remora checks [SERVICE]`: lists the failing checks with their output.

use std::collections::BTreeSet;

use anyhow::anyhow;
use serde::Deserialize;
use serde_json::Value;

use remora_admin::diagnosis::{Level, check_title};
use remora_model::Health;
use remora_text::printable;

use super::Result;
use super::api::{Api, escape};
use super::health_entries::{self, Instances, is_maintenance};
use super::output::{self, CommonArgs};
use super::verdict::{CheckArgs, Verdict};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Only checks of this service, and of the nodes that it runs on
    service: Option<String>,
    #[command(flatten)]
    check: CheckArgs,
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

/// The checks that don't pass, as the agent sent them.
struct Failing {
    checks: Vec<Value>,
    /// Why ACLs may have hidden some.
    hidden: Option<&'static str>,
}

pub(super) fn run(args: &Args) -> Result {
    args.check.exit(show(args))
}

fn show(args: &Args) -> Result<Verdict> {
    let api = args.common.api.open()?;
    let failing = match &args.service {
        None => failing_in_cluster(&api)?,
        Some(service) => failing_of_service(&api, service)?,
    };
    let checks = failing.checks.iter().map(|check| Ok(Check::deserialize(check)?));
    let checks = checks.collect::<Result<Vec<_>>>()?;
    let verdict = Verdict { level: worst_level(&checks), is_complete: failing.hidden.is_none() };
    if args.common.output.json {
        output::print_json(&failing.checks)?;
    } else {
        output::print(&page(checks))?;
    }
    if let Some(why) = failing.hidden {
        note!("remora: there may be more failing checks: {why}");
    }
    Ok(verdict)
}

/// Maintenance and a clean stop of an agent are intended, so they don't count.
fn worst_level(checks: &[Check]) -> Level {
    let faults = checks.iter().filter(|check| check.state() == check.status.as_str());
    Health::worst(faults.map(|check| check.status)).into()
}

impl Check {
    /// Returns `maintenance`, `left`, or the check's status.
    fn state(&self) -> &'static str {
        if is_maintenance(&self.id) {
            "maintenance"
        } else if self.id == remora_state::PRESENCE_CHECK && self.output == remora_state::LEFT {
            "left"
        } else {
            self.status.as_str()
        }
    }
}

/// Returns the failing checks of the whole cluster. Fails if the list is empty and ACLs may have
/// filtered it.
fn failing_in_cluster(api: &Api) -> Result<Failing> {
    let filter = escape("Status != passing");
    let reply = api.get(&format!("/v1/health/state/any?filter={filter}"))?.success()?;
    let checks: Vec<Value> = reply.json()?;
    match reply.visibility.why() {
        Some(why) if checks.is_empty() => Err(anyhow!("no checks are shown: {why}").into()),
        hidden => Ok(Failing { checks, hidden }),
    }
}

fn failing_of_service(api: &Api, service: &str) -> Result<Failing> {
    let Instances { json: mut entries, entries: instances, hidden } =
        health_entries::of_service(api, service, None)?;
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
    let failing = checks.filter(|check| check["Status"] != Health::Passing.as_str());
    Ok(Failing { checks: failing.filter(is_new).collect(), hidden })
}

/// Formats a paragraph for each check, worst first: its node or service, then its output.
fn page(mut checks: Vec<Check>) -> String {
    if checks.is_empty() {
        return "no failing checks".to_owned();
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
    let is_maintenance = is_maintenance(id);
    let name = check_title(id, name);
    let state = check.state();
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
    fn intended_states_are_not_faults() {
        let maintenance = check("web", "_service_maintenance:web", "critical", "");
        let left = check("", "serfHealth", "critical", remora_state::LEFT);
        let slow = check("web", "http", "warning", "slow");
        assert_eq!(worst_level(&[maintenance, left, slow]), Level::Warning);
        let dead = check("", "serfHealth", "critical", remora_state::ABSENT);
        assert!(paragraph(&dead).starts_with("critical  node n1: agent heartbeat\n"));
        assert_eq!(worst_level(&[dead]), Level::Critical);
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
