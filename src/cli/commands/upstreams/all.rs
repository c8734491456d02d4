//! `remora upstreams --all`: who calls which service, over all agents.

use remora_admin_api::Calls;
use remora_client::Client;

use crate::cli::Result;
use crate::cli::console::coverage;
use crate::cli::console::output::{self, OutputArgs};

pub(super) async fn show(api: &Client, service: Option<&str>, format: OutputArgs) -> Result {
    let traffic = api.cluster_traffic(service).await?.ok_or_else(coverage::unsupported)?;
    coverage::warn_if_hidden(&traffic.agents, "calls");
    let titles = ["CALLER", "CALLEE", "HOSTS", "RATE", "ERRORS", "P50", "P99", "STATE"];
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

fn cells(calls: &Calls) -> [String; 8] {
    let Calls { caller, callee, hosts, stats, .. } = calls;
    let latency = |ms: Option<f64>| ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms:.1} ms"));
    let state = match calls.hosts_without_instance {
        0 => stats.level.as_str().to_owned(),
        count => format!("{}: no instance on {count} of {hosts}", stats.level.as_str()),
    };
    [
        if calls.caller_is_node { format!("node {caller}") } else { caller.clone() },
        callee.clone(),
        hosts.to_string(),
        format!("{:.2}/s", stats.rate),
        format!("{:.1}%", stats.error_ratio * 100.0),
        latency(stats.p50_ms),
        latency(stats.p99_ms),
        state,
    ]
}
