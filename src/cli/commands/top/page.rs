//! The content of `remora top`: problems, servers, upstreams and services, each worst first.

use std::time::SystemTime;

use serde::Serialize;

use remora_admin_api::{Member, ServiceSummary, Status};
use remora_text::printable;

use super::Poll;
use super::layout::{Claim, Section};
use super::traffic::UpstreamTraffic;
use crate::cli::commands::{members, services};
use crate::cli::console::output;
use crate::cli::console::problems::{self, Printer};
use crate::cli::console::terminal::clip;

/// The data of one refresh. The fields are those of `--json`.
#[derive(Serialize)]
pub(super) struct View {
    node: String,
    /// The lines that `remora status` begins with: the headline, then the problems.
    report: Vec<String>,
    services: Vec<ServiceSummary>,
    upstreams: Vec<UpstreamTraffic>,
    servers: Vec<Member>,
    /// The number of lines of the headline.
    #[serde(skip)]
    headline_len: usize,
    #[serde(skip)]
    at: SystemTime,
}

impl View {
    pub(super) fn new(
        poll: &Poll,
        mut upstreams: Vec<UpstreamTraffic>,
        printer: &Printer<'_>,
    ) -> View {
        sort_worst_first(&mut upstreams);
        let servers = poll.status.members.iter().filter(|member| member.raft.is_some());
        let (alive, mut servers): (Vec<Member>, _) = servers.cloned().partition(|it| it.alive);
        servers.extend(alive);
        let headline = problems::headline(&poll.report);
        View {
            node: poll.status.node.clone(),
            headline_len: headline.len(),
            report: [headline, printer.all(&poll.report)].concat(),
            services: poll.services.clone(),
            upstreams,
            servers,
            at: printer.now,
        }
    }

    /// Returns the lines above the sections. After an error, the old verdict is not shown.
    pub(super) fn banner(&self, error: Option<&str>) -> Vec<String> {
        let time = humantime::format_rfc3339_seconds(self.at);
        let title = format!("{} at {time}", printable(&self.node));
        match error {
            Some(error) => {
                vec![format!("{title} (stale)"), format!("UNKNOWN   {}", printable(error))]
            }
            None => [&[title], &self.report[..self.headline_len]].concat(),
        }
    }

    /// Returns the sections that have rows. Names are cut to `name_width` columns, so that one long
    /// name does not push the other columns off the screen.
    pub(super) fn sections(&self, name_width: usize) -> Vec<Section> {
        let mut services = self.services.clone();
        for service in &mut services {
            service.name = clip(&service.name, name_width).into();
        }
        let upstreams = upstreams(&self.upstreams, name_width);
        let rows = self.report[self.headline_len..].to_vec();
        let problems =
            Section { title: "Problems", header: None, claim: Claim::Share(rows.len()), rows };
        let servers = self.servers.iter().cloned().map(members::row).collect();
        let failing = self.services.iter().filter(|it| it.status != Status::Passing).count();
        let mut sections = vec![
            problems,
            table("Servers", &output::table(members::TITLES, servers), Claim::All),
            table("Upstreams", &upstreams, Claim::Share(self.upstreams.len())),
            table("Services", &services::table(&services, self.at), Claim::Share(failing)),
        ];
        sections.retain(|section| !section.rows.is_empty());
        sections
    }

    /// Returns the whole view, for a pipe.
    pub(super) fn text(&self) -> String {
        let mut lines = self.banner(None);
        for Section { header, rows, .. } in self.sections(usize::MAX) {
            lines.push(String::new());
            lines.extend(header.into_iter().chain(rows));
        }
        lines.join("\n")
    }
}

fn table(title: &'static str, text: &str, claim: Claim) -> Section {
    let mut lines = text.lines().map(str::to_owned);
    Section { title, header: lines.next(), rows: lines.collect(), claim }
}

fn sort_worst_first(upstreams: &mut [UpstreamTraffic]) {
    upstreams.sort_by(|one, other| {
        let broken = |upstream: &UpstreamTraffic| upstream.usable == 0;
        let worse = broken(other).cmp(&broken(one));
        let worse = worse.then(other.errors_per_s.total_cmp(&one.errors_per_s));
        worse.then_with(|| one.service.cmp(&other.service))
    });
}

fn upstreams(all: &[UpstreamTraffic], name_width: usize) -> String {
    let row = |upstream: &UpstreamTraffic| {
        let UpstreamTraffic { service, instances, usable, open, .. } = upstream;
        let latency = |ms: Option<f64>| ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms"));
        [
            clip(service, name_width),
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
    use super::*;

    #[test]
    fn the_worst_upstream_is_on_top() {
        let upstream = |service: &str, usable, errors_per_s| UpstreamTraffic {
            service: service.to_owned(),
            usable,
            errors_per_s,
            ..Default::default()
        };
        let mut upstreams = [upstream("a", 2, 0.0), upstream("b", 2, 1.5), upstream("c", 0, 0.0)];
        sort_worst_first(&mut upstreams);
        assert_eq!(upstreams.map(|upstream| upstream.service), ["c", "b", "a"]);
    }
}
