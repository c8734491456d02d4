//! Carries the problems of edges and relays to the servers, whose status and metrics show them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use remora_admin_api::{AgentStatus, Level, Problem};
use remora_cluster::{Cluster, MAX_REPORT, REPORT_TTL};
use remora_model::limits;
use remora_telemetry::{Reading, Value};

use super::{AdminParts, diagnosis, status};

const INTERVAL: Duration = Duration::from_secs(3);

pub(super) fn start(parts: &Arc<AdminParts>) {
    parts.context.spawn_until_shutdown("problem reports", report(parts.clone()));
    let cluster = parts.cluster.clone();
    parts.metrics.read_unprefixed(move || readings(&cluster));
}

/// Sends nothing while all is well. What an earlier process has reported expires.
async fn report(parts: Arc<AdminParts>) {
    let mut sent = Vec::new();
    let mut sent_at = Instant::now();
    while parts.cluster.require_server().is_err() {
        sleep(INTERVAL).await;
        let board = Some(status::status_board(&parts));
        let upstreams = Some(parts.frontends.upstreams());
        let report =
            encode(diagnosis::find_own(AgentStatus { upstreams, board, ..Default::default() }));
        let is_due = report != sent || !report.is_empty() && sent_at.elapsed() >= REPORT_TTL / 4;
        if is_due && parts.cluster.report_problems(report.clone().into()).await {
            (sent, sent_at) = (report, Instant::now());
        }
    }
}

/// Encodes the first problems, as many as fit.
fn encode(mut problems: Vec<Problem>) -> Vec<u8> {
    problems.truncate(limits::EDGE_PROBLEMS);
    let mut reports =
        (1..=problems.len()).rev().flat_map(|len| serde_json::to_vec(&problems[..len]));
    reports.find(|report| report.len() <= MAX_REPORT).unwrap_or_default()
}

/// Returns the reported problems by the name of their agent.
pub(super) fn read(cluster: &Cluster) -> impl Iterator<Item = (String, Vec<Problem>)> + use<> {
    let state = cluster.snapshot();
    cluster.reported_problems().into_iter().filter_map(move |(agent, report)| {
        let member = state.member(agent).filter(|member| !state.has_left(member))?;
        Some((member.name.to_string(), serde_json::from_slice(&report).ok()?))
    })
}

fn readings(cluster: &Cluster) -> Vec<Reading> {
    let levels: Vec<_> =
        read(cluster).map(|(_, all)| all.iter().map(|it| it.level).max()).collect();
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
