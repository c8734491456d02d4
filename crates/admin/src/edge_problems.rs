//! Carries the problems of edges and relays to the servers, whose status and metrics show them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use remora_admin_api::{AgentStatus, Kind, Level, Problem};
use remora_cluster::{Cluster, MAX_REPORT, REPORT_TTL};
use remora_lifecycle::Gate;
use remora_model::limits;
use remora_telemetry::{Reading, Value};
use remora_text::shell::remora_command;

use super::{AdminParts, diagnosis, status};

const INTERVAL: Duration = Duration::from_secs(3);
/// Marks the node of a sync. Its TTL is long, so it reports even while all is well, and its silence is
/// a problem.
pub const SYNC_META: &str = "remora-kubernetes-sync";
const NO_PROBLEMS: &[u8] = b"[]";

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
    while parts.cluster.require_server().is_err() {
        let is_due = sent.as_ref() != Some(&report)
            || !report.is_empty() && sent_at.elapsed() >= REPORT_TTL / 4;
        if is_due && parts.cluster.report_problems(report.clone().into()).await {
            (sent, sent_at) = (Some(report), Instant::now());
        }
        sleep(INTERVAL).await;
        let board = Some(status::status_board(&parts));
        let upstreams = Some(parts.frontends.upstreams());
        let problems = diagnosis::find_own(AgentStatus { upstreams, board, ..Default::default() });
        report = encode(problems).unwrap_or(idle.to_vec());
    }
}

/// Encodes the first problems, as many as fit.
fn encode(mut problems: Vec<Problem>) -> Option<Vec<u8>> {
    problems.truncate(limits::EDGE_PROBLEMS);
    let mut reports =
        (1..=problems.len()).rev().flat_map(|len| serde_json::to_vec(&problems[..len]));
    reports.find(|report| report.len() <= MAX_REPORT)
}

/// Returns the reported problems by the name of their agent.
pub(super) fn read(cluster: &Cluster) -> Vec<(String, Vec<Problem>)> {
    let Some((reports, is_complete)) = cluster.reported_problems() else { return Vec::new() };
    let state = cluster.snapshot();
    let followers = state.members().filter(|it| it.role.follows() && !state.has_left(it));
    let problems = followers.filter_map(|member| {
        let name = member.name.as_str();
        if let Some(report) = reports.get(&member.id) {
            return Some((name.to_owned(), serde_json::from_slice(report).ok()?));
        }
        state.node(name)?.def.meta.get(SYNC_META).filter(|_| is_complete)?;
        // `force-leave` refuses a node until its TTL has passed. Of a report, only the summary is shown.
        let revoke = remora_command(&["revoke"], name);
        let text = format!(
            "the sync is unreachable, so its instances may be stale. `{revoke}` removes them; \
             repeat it with --undo to let the sync return"
        );
        Some((name.to_owned(), vec![Problem::new(Level::Warning, Kind::Agent, "kubernetes", text)]))
    });
    problems.collect()
}

fn readings(cluster: &Cluster) -> Vec<Reading> {
    let levels: Vec<_> =
        read(cluster).iter().map(|(_, all)| all.iter().map(|it| it.level).max()).collect();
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
