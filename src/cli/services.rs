//! `remora services [NAME]`: lists the services, or the instances of one, with their health.

use std::time::SystemTime;

use anyhow::anyhow;
use serde_json::{Map, Value};

use super::Result;
use super::api::Api;
use super::health_entries::{self, Entry, Instances};
use super::output::{self, CommonArgs, OutputArgs};
use super::service_health::{self, ServiceHealth};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Name of the service whose instances to list
    name: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    match &args.name {
        None => list_services(&api, args.common.output),
        Some(name) => list_instances(&api, name, args.common.output),
    }
}

/// Lists all services. The JSON output is Consul's: names with their tags.
fn list_services(api: &Api, form: OutputArgs) -> Result {
    if form.json {
        let services: Map<String, Value> = api.get("/v1/catalog/services")?.success()?.json()?;
        return if services.is_empty() {
            api.explain_empty_list()
        } else {
            output::print_json(&services)
        };
    }
    let services = api.block_on(service_health::fetch(api))?;
    if services.is_empty() {
        return api.explain_empty_list();
    }
    output::print(&table(&services, SystemTime::now()))
}

/// Formats the services as a table, in the given order.
pub(super) fn table(services: &[ServiceHealth], now: SystemTime) -> String {
    let row = |service: &ServiceHealth| {
        let numbers = [
            service.passing,
            service.warning,
            service.critical,
            service.maintenance,
            service.nodes,
        ];
        let [passing, warning, critical, maintenance, nodes] = numbers.map(|n| n.to_string());
        let (name, state) = (service.name.clone(), service.state().as_str().to_owned());
        let (tags, changed) = (service.tags.join(", "), service.changed_ago(now));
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

fn list_instances(api: &Api, name: &str, form: OutputArgs) -> Result {
    let Instances { json, entries: instances, .. } = health_entries::of_service(api, name, None)?;
    if instances.is_empty() {
        return Err(anyhow!("there is no service {name:?}").into());
    }
    if form.json {
        return output::print_json(&json);
    }
    let titles = ["ID", "NODE", "ADDRESS", "TAGS", "HEALTH", "REASON"];
    output::print(&output::table(titles, instances.iter().map(row).collect()))
}

fn row(entry: &Entry) -> [String; 6] {
    [
        entry.service.id.clone(),
        entry.node.name.clone(),
        entry.endpoint(),
        entry.service.tags.join(", "),
        entry.state().to_owned(),
        entry.failure_summary(),
    ]
}
