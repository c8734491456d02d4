//! `remora services [NAME]`: lists the services, or the instances of one, with their health.

use std::time::SystemTime;

use anyhow::anyhow;

use remora_admin_api::{InstanceCounts, ServiceSummary};
use remora_client::{Client, Consistency, Document, ServiceEntry};

use crate::cli::Result;
use crate::cli::console::output::{self, CommonArgs, OutputArgs};
use crate::cli::console::visibility;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Name of the service whose instances to list
    name: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) async fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    match &args.name {
        None => list_services(&api, args.common.output).await,
        Some(name) => list_instances(&api, name, args.common.output).await,
    }
}

/// Lists all services. The JSON output is Consul's: names with their tags.
async fn list_services(api: &Client, form: OutputArgs) -> Result {
    // Only local services have summaries.
    if form.json || api.datacenter().is_some() {
        let services = visibility::note_age(api, api.services(Consistency::Default).await?).items;
        if services.is_empty() {
            return visibility::explain_empty_list(api).await;
        }
        visibility::warn_by_rights(api, "services", &["service"]).await;
        if form.json {
            return output::print_json(&services);
        }
        let rows = services.into_iter().map(|(name, tags)| {
            let tags = tags.as_array().into_iter().flatten().filter_map(|tag| tag.as_str());
            [name, tags.collect::<Vec<_>>().join(", ")]
        });
        return output::print(&output::table(["SERVICE", "TAGS"], rows.collect()));
    }
    let services = api.service_summaries().await?;
    if services.is_empty() {
        return visibility::explain_empty_list(api).await;
    }
    visibility::warn_by_rights(api, "services or instances", visibility::CATALOG).await;
    output::print(&table(&services, SystemTime::now()))
}

/// Formats the services as a table, in the given order.
pub(super) fn table(services: &[ServiceSummary], now: SystemTime) -> String {
    let row = |service: &ServiceSummary| {
        let InstanceCounts { passing, warning, critical, maintenance } = service.instances;
        let [passing, warning, critical, maintenance, nodes] =
            [passing, warning, critical, maintenance, service.nodes].map(|n| n.to_string());
        let name = service.name.to_string();
        let state = service.status.as_str().to_owned();
        let changed = changed_ago(service, now);
        let tags = service.tags.iter().cloned().collect::<Vec<_>>().join(", ");
        [name, state, passing, warning, critical, maintenance, nodes, changed, tags]
    };
    let titles = [
        "SERVICE",
        "HEALTH",
        "PASSING",
        "WARNING",
        "CRITICAL",
        "MAINTENANCE",
        "NODES",
        "CHANGED",
        "TAGS",
    ];
    output::table(titles, services.iter().map(row).collect())
}

async fn list_instances(api: &Client, name: &str, form: OutputArgs) -> Result {
    let instances = visibility::latest_instances(api, name).await?.items;
    if instances.is_empty() {
        return Err(anyhow!("there is no service {name:?}").into());
    }
    let titles = ["ID", "NODE", "ADDRESS", "TAGS", "HEALTH", "REASON"];
    form.print(&instances, &output::table(titles, instances.iter().map(row).collect()))
}

fn row(entry: &Document<ServiceEntry>) -> [String; 6] {
    [
        entry.service.id.clone(),
        entry.node.name.clone(),
        entry.endpoint(),
        entry.service.tags.join(", "),
        entry.state().to_owned(),
        entry.failure_summary(),
    ]
}

/// Returns how long ago the health of an instance changed, in the largest unit: `40s`, `5m`, `12d`.
fn changed_ago(service: &ServiceSummary, now: SystemTime) -> String {
    let at = service.changed.as_deref().and_then(|at| humantime::parse_rfc3339(at).ok());
    match at.map(|at| now.duration_since(at).unwrap_or_default().as_secs()) {
        None => "-".to_owned(),
        Some(seconds @ 0..60) => format!("{seconds}s"),
        Some(seconds @ 60..3600) => format!("{}m", seconds / 60),
        Some(seconds @ 3600..86400) => format!("{}h", seconds / 3600),
        Some(seconds) => format!("{}d", seconds / 86400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_has_an_age() {
        let now = humantime::parse_rfc3339("2026-01-02T00:00:00Z").expect("a time");
        let age = |at: &str| {
            changed_ago(&ServiceSummary { changed: Some(at.into()), ..Default::default() }, now)
        };
        let ages = ["2026-01-01T23:59:30Z", "2026-01-01T23:00:00Z", "2025-12-01T00:00:00Z"];
        assert_eq!(ages.map(age), ["30s", "1h", "32d"]);
        assert_eq!(age("2026-01-02T00:00:05Z"), "0s", "clocks differ");
        assert_eq!(changed_ago(&ServiceSummary::default(), now), "-");
    }
}
