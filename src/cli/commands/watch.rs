//! `remora watch`: prints a service's instances on each change, or runs a command for it.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use remora_client::{Consistency, Document, ServiceEntry};
use remora_lifecycle::Backoff;
use remora_model::Health;
use remora_text::printable;

use crate::cli::console::output::{self, CommonArgs};
use crate::cli::console::visibility;
use crate::cli::{Result, handler};

/// Minimum and maximum backoff before reconnecting to the agent.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));

#[derive(clap::Subcommand)]
pub(in crate::cli) enum Subject {
    /// Print the healthy instances of a service, now and after each change, or run a command each
    /// time
    Service(ServiceArgs),
}

#[derive(clap::Args)]
pub(in crate::cli) struct ServiceArgs {
    /// Name of the service
    name: String,
    /// Only instances with this tag
    #[arg(long)]
    tag: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
    /// Command to run for each change, one at a time. It gets the instances as JSON on standard
    /// input, and their addresses in REMORA_INSTANCES. The watch ends when a command fails
    #[arg(last = true, value_name = "CMD")]
    command: Vec<String>,
}

pub(super) async fn run(subject: &Subject) -> Result {
    let Subject::Service(args) = subject;
    let api = args.common.api.open()?;
    let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
    let (mut index, mut reported) = (None, None);
    let mut was_stale = false;
    loop {
        let mode = index.map_or(Consistency::Default, Consistency::After);
        let listing = match api.instances(&args.name, args.tag.as_deref(), mode).await {
            Ok(listing) => listing,
            // A failure of the first request is not retried, nor is a denial.
            Err(error) if reported.is_none() || api.is_denial(&error) => {
                return Err(error.into());
            }
            Err(error) => {
                note!("the watch was interrupted, reconnecting: {error}");
                index = None;
                sleep(backoff.next_delay()).await;
                continue;
            }
        };
        backoff.reset();
        index = listing.index;
        // Once per outage, when the query next returns.
        let is_new_outage = !std::mem::replace(&mut was_stale, listing.age.is_some());
        let listing = if is_new_outage { visibility::note_age(&api, listing) } else { listing };
        // A handler would take an empty list for an outage.
        let visibility = visibility::check_instances(&api, &args.name, &listing).await?;
        let instances = usable_instances(listing.items);
        // The query also returns when only the output of a check has changed.
        if reported.as_ref() != Some(&instances) {
            visibility::warn("instances", visibility);
            report(args, &instances)?;
            reported = Some(instances);
        }
    }
}

/// Returns the instances that are not critical, by address.
fn usable_instances(mut entries: Vec<Document<ServiceEntry>>) -> Vec<Value> {
    entries.retain(|entry| entry.health() != Health::Critical);
    entries.sort_by_key(|entry| (entry.endpoint(), entry.service.id.clone()));
    entries.iter().map(row).collect()
}

fn row(entry: &Document<ServiceEntry>) -> Value {
    let (node, service) = (&entry.node.name, &entry.service);
    json!({ "address": entry.endpoint(), "node": node, "id": service.id, "tags": service.tags })
}

fn report(args: &ServiceArgs, instances: &[Value]) -> Result {
    let addresses = instances.iter().filter_map(|row| row["address"].as_str());
    let addresses = addresses.collect::<Vec<_>>().join(" ");
    let json = serde_json::to_string(instances)?;
    if args.command.is_empty() {
        return match args.common.output.json {
            true => output::print(&json),
            false => output::print(&printable(&format!("{} {addresses}", args.name))),
        };
    }
    let variables =
        [("REMORA_SERVICE", args.name.clone().into()), ("REMORA_INSTANCES", addresses.into())];
    handler::run(&args.command, &variables, json.as_bytes())
}
