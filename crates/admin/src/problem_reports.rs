//! Carries the problems of every agent to the servers, whose status and metrics show them.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use remora_admin_api::{AgentStatus, Kind, Level, Problem};
use remora_cluster::{Cluster, MAX_REPORT, REPORT_TTL};
use remora_lifecycle::{DETAIL_HINT, Gate, subject};
use remora_model::{Member, limits};
use remora_telemetry::{Reading, Value};
use remora_text::shell::remora_command;

use super::diagnosis;
use super::parts::AdminParts;
use super::status;

const INTERVAL: Duration = Duration::from_secs(3);
/// Marks the node of a sync. Its TTL is long, so it reports even while all is well, and its silence is
/// a problem.
pub const SYNC_META: &str = "remora-kubernetes-sync";
const NO_PROBLEMS: &[u8] = b"[]";

/// A problem in a report. Servers before 0.4.0 ignore the additional field.
#[derive(Serialize, Deserialize)]
struct Reported {
    #[serde(flatten)]
    problem: Problem,
    /// False from agents before 0.4.0, which report values of keys and parts of their config.
    #[serde(default)]
    is_public: bool,
}

impl Reported {
    fn into_problem(self, may_read_all_keys: bool) -> Problem {
        let Reported { problem, is_public } = self;
        let may_quote = problem.kind == Kind::File
            || matches!(problem.name.as_str(), subject::APP | subject::CONFIG);
        if is_public || may_read_all_keys || !may_quote {
            return problem;
        }
        Problem::new(
            problem.level,
            problem.kind,
            &problem.name,
            format!("has a problem {DETAIL_HINT}"),
        )
    }
}

pub(super) fn start(parts: &Arc<AdminParts>) {
    parts.context.spawn_until_shutdown("problem reports", report(parts.clone()));
    let cluster = parts.cluster.clone();
    parts.metrics.read_unprefixed(move || readings(&cluster));
}

/// Sends nothing while all is well, except once at the start: a restart is the remedy for some problems
/// that the earlier process has reported.
async fn report(parts: Arc<AdminParts>) {
    let idle = if parts.is_sync { NO_PROBLEMS } else { &[] };
    let (mut report, mut sent, mut sent_at) = (idle.to_vec(), None, Instant::now());
    if parts.is_sync {
        parts.context.readiness_gates.wait(Gate::Synced).await;
    }
    loop {
        let is_due = sent.as_ref() != Some(&report)
            || !report.is_empty() && sent_at.elapsed() >= REPORT_TTL / 4;
        if is_due && parts.cluster.report_problems(report.clone().into()).await {
            (sent, sent_at) = (Some(report), Instant::now());
        }
        sleep(INTERVAL).await;
        let board = Some(status::status_board(&parts, |_| false));
        let upstreams = Some(parts.frontends.upstreams());
        let upstream_totals = Some(parts.frontends.upstream_totals());
        let status = AgentStatus { upstreams, upstream_totals, board, ..Default::default() };
        let problems = diagnosis::find_own(status);
        report = encode(problems).unwrap_or(idle.to_vec());
    }
}

/// Encodes the first problems, as many as fit.
fn encode(problems: Vec<Problem>) -> Option<Vec<u8>> {
    let problems = problems.into_iter().take(limits::EDGE_PROBLEMS);
    let problems: Vec<_> = problems.map(|problem| Reported { problem, is_public: true }).collect();
    let mut reports =
        (1..=problems.len()).rev().flat_map(|len| serde_json::to_vec(&problems[..len]));
    reports.find(|report| report.len() <= MAX_REPORT)
}

fn decode(report: &[u8], may_read_all_keys: bool) -> Option<Vec<Problem>> {
    let problems: Vec<Reported> = serde_json::from_slice(report).ok()?;
    Some(problems.into_iter().map(|it| it.into_problem(may_read_all_keys)).collect())
}

/// Returns the problems that other agents have reported.
pub(super) fn read(cluster: &Cluster, may_read_all_keys: bool) -> Vec<(Arc<Member>, Vec<Problem>)> {
    let Some((reports, is_complete)) = cluster.reported_problems() else { return Vec::new() };
    let state = cluster.snapshot();
    let problems = state.members().filter(|it| !state.has_left(it)).filter_map(|member| {
        let name = member.name.as_str();
        if let Some(report) = reports.get(&member.id) {
            return Some((member.clone(), decode(report, may_read_all_keys)?));
        }
        if !member.role.follows() {
            return None;
        }
        state.node(name)?.def.meta.get(SYNC_META).filter(|_| is_complete)?;
        // `force-leave` refuses a node until its TTL has passed. Of a report, only the summary is shown.
        let revoke = remora_command(&["revoke"], name);
        let text = format!(
            "the sync is unreachable, so its instances may be stale. `{revoke}` removes them; \
             repeat it with --undo to let the sync return"
        );
        Some((member.clone(), vec![Problem::new(Level::Warning, Kind::Agent, "kubernetes", text)]))
    });
    problems.collect()
}

fn readings(cluster: &Cluster) -> Vec<Reading> {
    // Servers are scraped themselves.
    let followers = read(cluster, false).into_iter().filter(|(member, _)| member.role.follows());
    let levels: Vec<_> = followers.map(|(_, all)| all.iter().map(|it| it.level).max()).collect();
    let gauges = [
        ("remora_edges_critical", "Edges and relays with a critical problem", Level::Critical),
        ("remora_edges_warning", "Edges and relays with only warnings", Level::Warning),
    ];
    let readings = gauges.map(|(name, help, level)| {
        let count = levels.iter().map(|worst| i64::from(*worst == Some(level))).sum();
        Reading { name, help, value: Value::Gauge(count) }
    });
    readings.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_from_released_agents_need_the_right_to_read_all_keys() {
        for (kind, name, may_quote) in [
            (Kind::File, "/etc/a", true),
            (Kind::File, "reload/nginx", true),
            (Kind::Agent, "run", true),
            (Kind::Agent, "config", true),
            (Kind::Agent, "cluster/certificate", false),
            (Kind::Upstream, "web", false),
        ] {
            let problem = Problem::new(Level::Critical, kind, name, "hunter2".to_owned());
            let problems = vec![problem.with_output("hunter2")];
            let shows = |report: &[u8], may_read_all_keys| {
                let problems = decode(report, may_read_all_keys).unwrap();
                assert_eq!((problems[0].level, problems[0].name.as_str()), (Level::Critical, name));
                format!("{problems:?}").contains("hunter2")
            };
            let released = serde_json::to_vec(&problems).unwrap();
            assert_eq!(shows(&released, false), !may_quote, "{name}");
            assert!(shows(&released, true), "{name}");
            let current = encode(problems).unwrap();
            assert!(shows(&current, false), "{name}");
            assert!(serde_json::from_slice::<Vec<Problem>>(&current).is_ok(), "a released server");
        }
    }
}
