//! Compares the checksums of all replicas after each checkpoint.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::time::{Instant, sleep};

use remora_lifecycle::{Level, Shutdown, StatusBoard, run_blocking};
use remora_model::{Applied, NodeId};
use remora_replica::Checksum;
use remora_state::{Command, SnapshotScope, State};

use super::state_checksum::compare_checksums;
use crate::membership::identity_store::IdentityStore;
use crate::peer::calls;
use crate::peer::config::RaftTimings;
use crate::peer::messages::checksum::{ChecksumReport, ChecksumVerdict, StateChecksum};
use crate::server::Server;

const SUBJECT: &str = "cluster/replicas";
/// Interval at which replicas ask the leader, and at which the leader checks whether a checkpoint
/// is due.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long the leader waits for servers that have not reported.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a replica keeps asking the leader.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The checksums that servers reported after the last checkpoint. Used on the leader.
#[derive(Debug, Default)]
pub struct ChecksumReports {
    current: Mutex<Option<CheckpointReports>>,
}

#[derive(Debug)]
struct CheckpointReports {
    at: Applied,
    begun: Instant,
    sums: BTreeMap<NodeId, StateChecksum>,
}

impl ChecksumReports {
    pub fn take(
        &self,
        report: ChecksumReport,
        servers: &[NodeId],
        now: Instant,
    ) -> ChecksumVerdict {
        let mut current = self.current.lock();
        if current.as_ref().is_none_or(|current| current.at < report.at) {
            *current = Some(CheckpointReports { at: report.at, begun: now, sums: BTreeMap::new() });
        }
        let Some(current) = current.as_mut().filter(|current| current.at == report.at) else {
            // The report is late: there has been another checkpoint since.
            return ChecksumVerdict::Unknown(vec![report.id]);
        };
        current.sums.insert(report.id, report.sum);
        let waited = now.saturating_duration_since(current.begun) >= REPORT_TIMEOUT;
        compare_checksums(&current.sums, servers, waited)
    }
}

/// How far the log was at some time. The state itself would keep all replaced keys in memory.
struct Position {
    time: Instant,
    applied: u64,
    /// The index of the last change.
    changed: u64,
}

impl Position {
    fn of(state: &State) -> Position {
        Position { time: Instant::now(), applied: state.applied().index, changed: state.index() }
    }
}

/// Logs checkpoints while this server leads. One is due after a number of entries, or after some
/// time if anything has changed.
pub async fn propose(server: Arc<Server>, timings: RaftTimings) {
    let mut last = Position::of(&server.replica.snapshot());
    loop {
        sleep(INTERVAL).await;
        let now = Position::of(&server.replica.snapshot());
        let grown = now.applied.saturating_sub(last.applied);
        let enough = timings.compare_entries > 0 && grown >= timings.compare_entries;
        let due = enough || last.time.elapsed() >= timings.compare_after;
        if !due || now.changed == last.changed || !server.raft.status().leads() {
            continue;
        }
        last = now;
        if let Err(error) = server.raft.propose(Command::Checkpoint).await {
            tracing::debug!(%error, "cannot log a checkpoint");
        }
    }
}

/// Compares this replica's checksum with those of the other servers after every checkpoint. Stops
/// the agent if this replica differs from the majority.
pub async fn run(
    server: &Server,
    identity_store: &IdentityStore,
    status_board: &StatusBoard,
    replicas_differ: &Gauge,
    stop: &Shutdown,
) {
    let mut checkpoints = server.replica.checkpoints();
    while checkpoints.changed().await.is_ok() {
        let Some(state) = server.replica.take_checkpoint() else { continue };
        let at = state.applied();
        let Ok(sum) = run_blocking(move || sum(&state)).await else { continue };
        let verdict =
            compare_with_leader(server, ChecksumReport { id: server.id(), at, sum }).await;
        tracing::debug!(at = at.index, ?verdict, "compared the servers' checksums");
        let differ = matches!(verdict, ChecksumVerdict::Diverged(_) | ChecksumVerdict::Split);
        replicas_differ.set(i64::from(differ));
        if verdict.agrees_with(server.id()) {
            server.replica.agree(Checksum { at, sum: sum.shared });
        }
        match verdict {
            ChecksumVerdict::Diverged(ids) if ids.contains(&server.id()) => {
                let text = "this server's state differs from that of the others: the agent stops, \
                            and joins again as a new server when it is started";
                tracing::error!(at = at.index, "{text}");
                status_board.set(SUBJECT, Level::Failed, text);
                if let Err(error) = identity_store.forget() {
                    tracing::error!(%error, "cannot reset the identity file: the next start would use the old identity");
                }
                return stop.begin();
            }
            ChecksumVerdict::Diverged(ids) => {
                let text =
                    format!("the state of {} differs from this server's", list(server, &ids));
                tracing::error!(at = at.index, "{text}");
                status_board.set(SUBJECT, Level::Warning, text);
            }
            ChecksumVerdict::Split => {
                let text = "the servers' states differ, and no majority of them is equal: compare \
                            a backup of each";
                tracing::error!(at = at.index, "{text}");
                status_board.set(SUBJECT, Level::Failed, text);
            }
            // A server that does not report is down, cut off or behind, which the status shows for as
            // long as it lasts. A warning here would stay until the next checkpoint.
            ChecksumVerdict::Unknown(_) | ChecksumVerdict::Pending | ChecksumVerdict::Equal => {
                status_board.clear(SUBJECT);
            }
        }
    }
}

fn sum(state: &Arc<State>) -> StateChecksum {
    StateChecksum {
        shared: state.checksum(SnapshotScope::Shared),
        server: state.checksum(SnapshotScope::Server),
    }
}

fn list(server: &Server, ids: &[NodeId]) -> String {
    let names: Vec<String> =
        ids.iter().map(|id| format!("server {}", server.name_of(*id))).collect();
    names.join(", ")
}

async fn compare_with_leader(server: &Server, report: ChecksumReport) -> ChecksumVerdict {
    let deadline = Instant::now() + VERDICT_TIMEOUT;
    while Instant::now() < deadline {
        match ask_leader(server, report).await {
            None | Some(ChecksumVerdict::Pending) => sleep(INTERVAL).await,
            Some(verdict) => return verdict,
        }
    }
    ChecksumVerdict::Unknown(Vec::new())
}

async fn ask_leader(server: &Server, report: ChecksumReport) -> Option<ChecksumVerdict> {
    let leader = server.raft.status().leader?;
    if leader == server.id() {
        return Some(take(server, report));
    }
    let addr = server.peer_addresses.addr(leader)?;
    calls::report_checksum(report).send(&server.pool, addr, CALL_TIMEOUT).await.ok()
}

/// Records a replica's report on the leader, and returns the verdict.
pub fn take(server: &Server, report: ChecksumReport) -> ChecksumVerdict {
    let state = server.replica.snapshot();
    let servers: Vec<NodeId> = state.servers().map(|member| member.id).collect();
    server.leader_tasks.checksum_reports.take(report, &servers, Instant::now())
}
