//! `remora upstreams`: the instances behind the agent's upstreams, as the balancer sees them.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use remora_text::printable;
use remora_text::units::count;

use super::Result;
use super::output::{self, CommonArgs};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Show only the instances of this service
    service: Option<String>,
    /// Eject this instance of the service: send it no new requests for a while
    #[arg(long, value_name = "ID", requires = "service", conflicts_with = "readmit")]
    eject: Option<String>,
    /// Duration of the ejection, up to 24h [default: 10m]
    #[arg(long = "for", value_name = "TIME", value_parser = super::flags::duration_text, requires = "eject")]
    period: Option<String>,
    /// Readmit an ejected instance of the service: send it requests again
    #[arg(long, value_name = "ID", requires = "service")]
    readmit: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Deserialize)]
struct Status {
    /// None if the caller may not read this agent.
    upstreams: Option<Vec<Value>>,
}

/// An instance as `/status` lists it. An upstream without instances has one row, whose errors
/// are the calls that got no instance.
#[derive(Deserialize)]
struct Instance {
    service: String,
    #[serde(default)]
    listen: String,
    state: String,
    /// Calls to the upstream in the last minute that got no instance.
    #[serde(default)]
    recent_unserved: u64,
    #[serde(default)]
    node: String,
    #[serde(default)]
    id: String,
    #[serde(default)]
    address: String,
    active: Option<u32>,
    latency_ms: Option<f64>,
    errors: Option<u64>,
    ejections: Option<u64>,
    #[serde(default)]
    reason: String,
}

pub(super) fn run(args: &Args) -> Result {
    let api = args.common.api.open()?;
    let (eject, readmit) = (args.eject.as_ref(), args.readmit.as_ref());
    if let Some(id) = eject.or(readmit) {
        let mut instance = json!({ "service": args.service, "id": id });
        if let Some(period) = &args.period {
            instance["for"] = json!(period);
        }
        let what = if readmit.is_some() { "readmit" } else { "eject" };
        let path = format!("/admin/agent/{what}");
        api.post(&path, serde_json::to_vec(&instance)?)?.success()?;
    }
    let status: Status = api.get("/status")?.success()?.json()?;
    let Some(mut rows) = status.upstreams else { return api.explain_empty_list() };
    if let Some(service) = &args.service {
        rows.retain(|row| row["service"].as_str() == Some(service));
    }
    if args.common.output.json {
        return output::print_json(&rows);
    }
    if rows.is_empty() {
        return match &args.service {
            Some(service) => output::print(&format!("this agent has no upstream for {service:?}")),
            None => output::print("this agent has no upstreams"),
        };
    }
    let instances: Vec<Instance> = serde_json::from_value(Value::Array(rows))?;
    let notes = unserved_notes(&instances);
    let rows = instances.into_iter().map(cells).collect();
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
        "REASON",
    ];
    output::print(&format!("{}{notes}", output::table(titles, rows)))
}

/// Returns a line for each upstream whose calls recently got no instance. No instance's row counts
/// those.
fn unserved_notes(instances: &[Instance]) -> String {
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

fn cells(instance: Instance) -> [String; 11] {
    let Instance { service, listen, state, node, id, address, reason, .. } = instance;
    // The agent keeps the reason of the last ejection.
    let reason = if state == "ok" { String::new() } else { reason };
    let state = if state == "none" { "no instance".to_owned() } else { state };
    let [node, id, address] =
        [node, id, address].map(|text| if text.is_empty() { "-".to_owned() } else { text });
    let number = |count: Option<u64>| count.map_or_else(|| "-".to_owned(), |n| n.to_string());
    let latency = instance.latency_ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms:.1} ms"));
    let active = number(instance.active.map(u64::from));
    let errors = number(instance.errors);
    let ejections = number(instance.ejections);
    [service, listen, state, node, id, address, active, latency, errors, ejections, reason]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upstream_without_instances_has_a_row_too() {
        let row = |text: &str| cells(serde_json::from_str(text).expect("a row")).join(" ");
        let full = r#"{"service": "web", "listen": "127.0.0.1:9001", "state": "ejected",
            "node": "n1", "id": "web-1", "address": "10.0.0.1:80", "weight": 1, "active": 3,
            "latency_ms": 1.5, "errors": 7, "ejections": 2, "reason": "connection refused"}"#;
        assert_eq!(
            row(full),
            "web 127.0.0.1:9001 ejected n1 web-1 10.0.0.1:80 3 1.5 ms 7 2 connection refused"
        );
        let empty = r#"{"service": "db", "listen": "127.0.0.1:9002", "state": "none"}"#;
        assert_eq!(row(empty), "db 127.0.0.1:9002 no instance - - - - - - - ");
        let failing = r#"{"service": "db", "state": "none", "errors": 30}"#;
        assert_eq!(row(failing), "db  no instance - - - - - 30 - ");
    }

    #[test]
    fn calls_without_an_instance_are_reported_once_per_upstream() {
        let rows = json!([
            { "service": "web", "listen": "127.0.0.1:1", "state": "ok", "recent_unserved": 30 },
            { "service": "web", "listen": "127.0.0.1:1", "state": "ok", "recent_unserved": 30 },
            { "service": "api", "listen": "127.0.0.1:2", "state": "ok", "recent_unserved": 0 },
            { "service": "db", "listen": "127.0.0.1:3", "state": "none", "recent_unserved": 1 },
        ]);
        let instances: Vec<Instance> = serde_json::from_value(rows).expect("rows");
        assert_eq!(
            unserved_notes(&instances),
            "\ndb at 127.0.0.1:3: 1 call got no instance in the last minute\
             \nweb at 127.0.0.1:1: 30 calls got no instance in the last minute"
        );
    }
}
