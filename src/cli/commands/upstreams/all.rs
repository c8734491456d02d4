//! `remora upstreams --all`: who calls which service, over all agents.

use remora_admin_api::Calls;
use remora_client::Client;
use remora_text::printable;

use crate::cli::Result;
use crate::cli::console::coverage;
use crate::cli::console::output::{self, OutputArgs};

pub(super) async fn show(api: &Client, service: Option<&str>, format: OutputArgs) -> Result {
    let traffic = api.cluster_traffic(service).await?.ok_or_else(coverage::unsupported)?;
    coverage::warn_if_hidden(&traffic.agents, "calls");
    let titles = ["CALLER", "CALLEE", "HOSTS", "OPEN", "RATE", "ERRORS", "P50", "P99", "STATE"];
    let table = match (traffic.calls.is_empty(), service) {
        (true, Some(service)) => {
            format!("no agent has reported an upstream from or to {service:?}")
        }
        (true, None) => "no agent has reported an upstream".to_owned(),
        (false, _) => output::table(titles, traffic.calls.iter().map(cells).collect()),
    };
    let more = coverage::and_more(traffic.omitted);
    let missing = coverage::missing_agents(&traffic.agents, "calls");
    format.print(&traffic, &format!("{table}{more}{missing}"))
}

fn cells(calls: &Calls) -> [String; 9] {
    let Calls { caller, callee, hosts, stats, .. } = calls;
    let latency = |ms: Option<f64>| ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms:.1} ms"));
    [
        if calls.caller_is_node { format!("node {caller}") } else { caller.clone() },
        callee.clone(),
        hosts.to_string(),
        calls.connections.to_string(),
        format!("{:.2}/s", stats.rate),
        format!("{:.1}%", stats.error_ratio * 100.0),
        latency(stats.p50_ms),
        latency(stats.p99_ms),
        describe_state(calls),
    ]
}

/// Returns the level of a row, with its causes.
fn describe_state(calls: &Calls) -> String {
    let troubles = [
        ("no instance", calls.hosts_without_instance),
        ("fails open", calls.hosts_failing_open),
        ("a silent instance", calls.hosts_with_suspect),
    ];
    let troubles = troubles.into_iter().filter(|(_, count)| *count > 0);
    let troubles = troubles.map(|(what, count)| format!("{what} on {count} of {}", calls.hosts));
    let error = calls.last_error.iter().map(|text| format!("last error: {}", printable(text)));
    let causes = Vec::from_iter(troubles.chain(error)).join("; ");
    let level = calls.stats.level.as_str();
    if causes.is_empty() { level.to_owned() } else { format!("{level}: {causes}") }
}
