//! Formats the view of `remora top`: problems, then services, upstreams and servers, worst first.

use std::time::SystemTime;

use serde::Serialize;

use crate::cli::diagnosis::{self, AgentStatus};
use crate::cli::members::{self, Member};
use crate::cli::output;
use crate::cli::service_health::ServiceHealth;
use crate::cli::services;

use super::traffic::UpstreamTraffic;

/// Minimum number of lines of each table, including its header.
const MIN_TABLE_LINES: usize = 3;

/// The data of one refresh. The fields are those of `--json`.
#[derive(Serialize)]
pub(super) struct View {
    node: String,
    /// The sentences that `remora status` begins with.
    report: Vec<String>,
    services: Vec<ServiceHealth>,
    upstreams: Vec<UpstreamTraffic>,
    servers: Vec<Member>,
}

impl View {
    pub(super) fn new(
        status: &AgentStatus,
        services: &[ServiceHealth],
        mut upstreams: Vec<UpstreamTraffic>,
    ) -> View {
        upstreams.sort_by(|one, other| {
            let broken = |upstream: &UpstreamTraffic| upstream.usable == 0;
            let worse = broken(other).cmp(&broken(one));
            let worse = worse.then(other.errors_per_s.total_cmp(&one.errors_per_s));
            worse.then_with(|| one.service.cmp(&other.service))
        });
        let mut servers: Vec<Member> =
            status.members.iter().filter(|member| member.raft.is_some()).cloned().collect();
        servers.sort_by_key(|server| server.alive);
        let report = diagnosis::report(status, services);
        View {
            node: status.node.clone(),
            report: report.lines().map(str::to_owned).collect(),
            services: services.to_vec(),
            upstreams,
            servers,
        }
    }
}

/// Returns the view as text of at most `lines` lines. Tables are cut at their end.
pub(super) fn text(view: &View, now: SystemTime, lines: Option<usize>) -> String {
    let time = humantime::format_rfc3339_seconds(now);
    let title = format!("{} at {time}", output::printable(&view.node));
    let mut tables = Vec::new();
    if !view.services.is_empty() {
        tables.push(services::table(&view.services, now));
    }
    if !view.upstreams.is_empty() {
        tables.push(upstreams(&view.upstreams));
    }
    if !view.servers.is_empty() {
        let servers = view.servers.iter().cloned().map(members::row).collect();
        tables.push(output::table(members::TITLES, servers));
    }

    let tables: Vec<Vec<&str>> = tables.iter().map(|table| table.lines().collect()).collect();
    // The report keeps its worst lines, and leaves room for the tables.
    let reserved: usize = tables.iter().map(|table| table.len().min(MIN_TABLE_LINES) + 1).sum();
    let room = lines.map(|lines| lines.saturating_sub(reserved + 1).max(2));
    let mut page = vec![title];
    page.extend(truncate(&view.report.iter().map(String::as_str).collect::<Vec<_>>(), room));
    for (nth, table) in tables.iter().enumerate() {
        let later: usize =
            tables.iter().skip(nth + 1).map(|table| table.len().min(MIN_TABLE_LINES) + 1).sum();
        let room = lines.map(|lines| lines.saturating_sub(page.len() + later + 1).max(2));
        page.push(String::new());
        page.extend(truncate(table, room));
    }
    page.join("\n")
}

/// Truncates the lines to fit. The last line then says how many were left out.
fn truncate(lines: &[&str], room: Option<usize>) -> Vec<String> {
    let room = room.unwrap_or(lines.len());
    if lines.len() <= room {
        return lines.iter().map(|line| (*line).to_owned()).collect();
    }
    let shown = room.saturating_sub(1);
    let more = format!("… {} more", lines.len() - shown);
    lines.iter().take(shown).map(|line| (*line).to_owned()).chain([more]).collect()
}

fn upstreams(all: &[UpstreamTraffic]) -> String {
    let row = |upstream: &UpstreamTraffic| {
        let UpstreamTraffic { service, instances, usable, open, .. } = upstream;
        let latency = |ms: Option<f64>| ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms"));
        [
            service.clone(),
            format!("{usable} of {instances}"),
            format!("{:.1}", upstream.calls_per_s),
            format!("{:.1}", upstream.errors_per_s),
            latency(upstream.p50_ms),
            latency(upstream.p99_ms),
            open.to_string(),
        ]
    };
    let titles = ["UPSTREAM", "INSTANCES", "CALLS/S", "ERRORS/S", "P50", "P99", "OPEN"];
    output::table(titles, all.iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn view(services: usize) -> View {
        let server = |id: u64| {
            json!({ "id": id, "name": format!("s{id}"), "role": "server", "raft": "voter",
                    "address": "", "version": "", "alive": id != 2 })
        };
        let status = json!({ "node": "s1", "id": 1, "leader": 1, "voters": [1, 2, 3], "board": [],
                             "members": [server(1), server(2), server(3)] });
        let service =
            |n| ServiceHealth { name: format!("web-{n}"), passing: 1, ..Default::default() };
        let services: Vec<ServiceHealth> = (0..services).map(service).collect();
        let upstream = |service: &str, usable, errors_per_s| UpstreamTraffic {
            service: service.to_owned(),
            instances: 2,
            usable,
            errors_per_s,
            ..Default::default()
        };
        let upstreams = vec![upstream("a", 2, 0.0), upstream("b", 2, 1.5), upstream("c", 0, 0.0)];
        let status = serde_json::from_value(status).expect("a status");
        View::new(&status, &services, upstreams)
    }

    #[test]
    fn the_worst_is_on_top() {
        let text = text(&view(2), SystemTime::UNIX_EPOCH, None);
        let at = |what: &str| text.find(what).unwrap_or_else(|| panic!("{what} in {text}"));
        assert!(text.starts_with("s1 at 1970-01-01T00:00:00Z\nNot all is well: s2 is silent"));
        assert!(at("\nc ") < at("\nb ") && at("\nb ") < at("\na "), "{text}");
        assert!(at("\ns2 ") < at("\ns1 "), "{text}");
    }

    #[test]
    fn a_small_terminal_shows_the_start_of_each_table() {
        for lines in [16, 24, 50] {
            let text = text(&view(100), SystemTime::UNIX_EPOCH, Some(lines));
            assert!(text.lines().count() <= lines, "{lines}: {text}");
            for title in ["SERVICE", "UPSTREAM", "NODE"] {
                assert!(text.lines().any(|line| line.starts_with(title)), "{lines}: {text}");
            }
            assert!(text.contains(" more\n"), "{text}");
        }
    }
}
