//! `remora checks [SERVICE]`: lists the failing checks with their output.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use anyhow::anyhow;

use remora_admin_api::{Level, check_title};
use remora_client::{Check, Client, Document, Listing, Visibility, is_maintenance};
use remora_model::Health;
use remora_state::{LEFT, PRESENCE_CHECK, STOPPED_CHECK};
use remora_text::printable;

use crate::cli::Result;
use crate::cli::console::output::CommonArgs;
use crate::cli::console::verdict::{CheckArgs, Verdict};
use crate::cli::console::visibility;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Only checks of this service, and of the nodes that it runs on
    service: Option<String>,
    #[command(flatten)]
    check: CheckArgs,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    args.check.exit(show(args).await)
}

async fn show(args: &Args) -> Result<Verdict> {
    let api = args.common.api.open()?;
    let (failing, visibility) = match &args.service {
        None => failing_in_cluster(&api).await?,
        Some(service) => failing_of_service(&api, service).await?,
    };
    let checks: Vec<&Check> = failing.iter().map(|check| &check.value).collect();
    let verdict = Verdict { level: worst_level(&checks), is_complete: visibility.why().is_none() };
    args.common.output.print(&failing, &page(checks))?;
    Ok(verdict)
}

/// Maintenance and a clean stop of an agent are intended, so they don't count.
fn worst_level(checks: &[&Check]) -> Level {
    let faults = checks.iter().filter(|check| state(check) == check.status.as_str());
    Health::worst(faults.map(|check| check.status)).into()
}

/// Returns `maintenance`, `left`, or the check's status.
fn state(check: &Check) -> &'static str {
    if is_maintenance(&check.id) {
        "maintenance"
    } else if [PRESENCE_CHECK, STOPPED_CHECK].contains(&&*check.id)
        && check.output.starts_with(LEFT)
    {
        "left"
    } else {
        check.status.as_str()
    }
}

/// The checks that don't pass, and whether ACLs may have hidden some.
type Failing = (Vec<Document<Check>>, Visibility);

/// Returns the failing checks of the whole cluster. Fails if ACLs may have hidden every check.
async fn failing_in_cluster(api: &Client) -> Result<Failing> {
    let mut checks = visibility::note_age(api, api.failing_checks().await?);
    let mut own = visibility::own_checks(api).await?;
    let sees_own_checks = !own.is_empty();
    // A row of the catalog has more fields, so it stays if it is current.
    checks.items.retain(|row| match own.get(&row.id).filter(|it| it.node == row.node) {
        Some(latest) => latest.status == row.status && own.remove(&row.id).is_some(),
        None => true,
    });
    checks.items.extend(own.into_values().filter(|check| check.status != Health::Passing));
    // Rights alone do not prove the list complete: an edge with policies holds only a part of it.
    if checks.visibility == Visibility::Complete {
        checks.visibility = visibility::of_catalog(api, checks.visibility).await;
    }
    if let Some(why) =
        checks.visibility.why().filter(|_| checks.items.is_empty() && !sees_own_checks)
    {
        return Err(anyhow!("no checks are shown: {why}").into());
    }
    visibility::warn("failing checks", checks.visibility);
    Ok((checks.items, checks.visibility))
}

async fn failing_of_service(api: &Client, service: &str) -> Result<Failing> {
    let Listing { items, visibility, .. } = visibility::latest_instances(api, service).await?;
    if items.is_empty() {
        return Err(anyhow!("there is no service {service:?}").into());
    }
    let mut checks: Vec<_> = items.into_iter().flat_map(|entry| entry.value.checks).collect();
    // Instances on one node share the checks of that node.
    let mut known = BTreeSet::new();
    checks.retain(|it| {
        it.status != Health::Passing && known.insert((it.node.clone(), it.id.clone()))
    });
    Ok((checks, visibility))
}

/// Formats a paragraph for each check, worst first: its node or service, then its output.
fn page(mut checks: Vec<&Check>) -> String {
    if checks.is_empty() {
        return "no failing checks".to_owned();
    }
    checks.sort_by_key(|it| (Reverse(it.status), &it.service_name, &it.node, &it.id));
    checks.into_iter().map(paragraph).collect::<Vec<_>>().join("\n")
}

fn paragraph(check: &Check) -> String {
    let Check { node, id, name, service_name, service_id, .. } = check;
    let is_maintenance = is_maintenance(id);
    let name = check_title(id, name);
    let state = state(check);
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
        let left = check("", "serfHealth", "critical", LEFT);
        let slow = check("web", "http", "warning", "slow");
        assert_eq!(worst_level(&[&maintenance, &left, &slow]), Level::Warning);
        let dead = check("", "serfHealth", "critical", remora_state::ABSENT);
        assert!(paragraph(&dead).starts_with("critical  node n1: agent heartbeat\n"));
        assert_eq!(worst_level(&[&dead]), Level::Critical);
    }

    #[test]
    fn checks_are_listed_worst_first_with_their_output() {
        let page = page(vec![
            &check("web", "http", "warning", "slow"),
            &check("web", "_service_maintenance:web", "critical", ""),
            &check("", "disk", "critical", "no room\n\n  /var 100 %\u{1b}[31m\n"),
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
