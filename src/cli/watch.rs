//! `remora watch`: prints a service's instances on each change, or runs a command for it.

use std::thread::sleep;
use std::time::Duration;

use http::StatusCode;
use serde_json::{Value, json};

use remora_lifecycle::Backoff;
use remora_model::Health;
use remora_text::printable;

use super::api::{Api, Reply, Visibility, escape};
use super::health_entries::Entry;
use super::output::{self, CommonArgs};
use super::{Result, handler};

/// Wait time of one blocking query.
const BLOCKING_WAIT: &str = "20s";
/// Minimum and maximum backoff before reconnecting to the agent.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Subject,
}

#[derive(clap::Subcommand)]
enum Subject {
    /// Print the healthy instances of a service, now and after each change, or run a command each
    /// time
    Service(ServiceArgs),
}

#[derive(clap::Args)]
struct ServiceArgs {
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

pub(super) fn run(args: &Args) -> Result {
    let Subject::Service(args) = &args.command;
    let api = args.common.api.open()?;
    let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
    let (mut index, mut reported) = (None, None);
    loop {
        let reply = match query(&api, args, index) {
            Ok(reply) => reply,
            // A failure of the first request is not retried.
            Err(failure) if reported.is_none() => return Err(failure),
            Err(failure) => {
                note!("the watch was interrupted, reconnecting: {:#}", failure.error);
                index = None;
                sleep(backoff.next_delay());
                continue;
            }
        };
        backoff.reset();
        index = reply.index;
        let is_filtered = reply.visibility == Visibility::Filtered;
        let instances = instances(&api, args, reply)?;
        // The query also returns when only the output of a check has changed.
        if reported.as_ref() != Some(&instances) {
            if is_filtered {
                note!("remora: there may be more instances: the token may not read all of them");
            }
            report(args, &instances)?;
            reported = Some(instances);
        }
    }
}

/// With an index, waits for a change. Fails only if a retry may help, so a denial is a reply.
fn query(api: &Api, args: &ServiceArgs, index: Option<u64>) -> Result<Reply> {
    let tag = args.tag.as_ref().map(|tag| format!("&tag={}", escape(tag))).unwrap_or_default();
    let since =
        index.map(|index| format!("&index={index}&wait={BLOCKING_WAIT}")).unwrap_or_default();
    let path = format!("/v1/health/service/{}?{tag}{since}", escape(&args.name));
    let reply = api.get(&path)?;
    if reply.status == StatusCode::FORBIDDEN { Ok(reply) } else { reply.success() }
}

/// Returns the instances that are not critical, by address. Fails if ACLs hide the service, because
/// a handler would take an empty list for an outage.
fn instances(api: &Api, args: &ServiceArgs, reply: Reply) -> Result<Vec<Value>> {
    let reply = reply.success()?;
    let mut entries: Vec<Entry> = reply.json()?;
    api.check_instances_visible(reply.visibility, &args.name, entries.is_empty())?;
    entries.retain(|entry| entry.health() != Health::Critical);
    entries.sort_by_key(|entry| (entry.endpoint(), entry.service.id.clone()));
    Ok(entries.iter().map(row).collect())
}

fn row(entry: &Entry) -> Value {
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
