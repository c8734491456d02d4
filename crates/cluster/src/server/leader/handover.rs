//! Transfers of the leadership: who may take over, and when a leader must give way.
//!
//! openraft cannot call a transfer off. The leader stays silent until somebody wins an election,
//! so a transfer goes only to a voter that has just answered, and is not repeated.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use remora_model::{NodeId, ServerFault};
use remora_raft::{MembershipError, Status};

use super::voters::MAX_LAG;
use crate::server::Server;
use crate::server::health::ServerProbes;

/// Timeout for the transferee to become the leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a server cannot take over the leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Ineligible {
    #[error("it does not vote")]
    NoVoter,
    #[error("it is unreachable")]
    Unreachable,
    #[error(transparent)]
    Fault(#[from] ServerFault),
    /// This passes by itself.
    #[error("it has not caught up with the leader yet")]
    CatchingUp,
}

/// Checks whether a server can take over from this leader, by the last call to it.
pub fn check(status: &Status, probes: &ServerProbes, id: NodeId) -> Result<(), Ineligible> {
    if !status.voters.contains(&id) {
        return Err(Ineligible::NoVoter);
    }
    if !probes.answers(id) {
        return Err(Ineligible::Unreachable);
    }
    if let Some(fault) = probes.storage_fault(id) {
        return Err(fault.into());
    }
    let committed = status.committed.map_or(0, |committed| committed.index);
    match status.matched.get(&id) {
        Some(Some(matched)) if matched + MAX_LAG >= committed => Ok(()),
        _ => Err(Ineligible::CatchingUp),
    }
}

/// Returns the voters that can take over: first those that most servers reach, then those with
/// most of the log.
pub fn successors(status: &Status, probes: &ServerProbes, now: Instant) -> Vec<NodeId> {
    let mut successors = status.transfer_candidates();
    successors.retain(|id| check(status, probes, *id).is_ok());
    successors.sort_by_key(|id| probes.complaints(*id, now));
    successors
}

/// Returns the voter that should replace this leader, and why. A successor must be better, so that
/// the leadership does not go around if all servers have the same problem.
fn replacement(
    status: &Status,
    probes: &ServerProbes,
    is_disk_hung: bool,
    now: Instant,
) -> Option<(NodeId, &'static str)> {
    let best = *successors(status, probes, now).first()?;
    if is_disk_hung {
        return Some((best, "this server's disk does not complete writes"));
    }
    (probes.complaints(best, now) < probes.complaints(status.id, now))
        .then_some((best, "other servers cannot connect to this one"))
}

/// Transfers the leadership if this leader cannot store entries, or others cannot reach it. Raft
/// would keep such a leader, because its followers still get its heartbeats.
pub async fn give_way_if_unfit(server: &Server) {
    let status = server.raft.status();
    // A leader without a quorum is replaced by an election, or has been already.
    if server.cluster_status().leader != Some(status.id) {
        return;
    }
    let is_disk_hung = server.raft.disk_hung_for().is_some();
    let replacement = replacement(&status, &server.probes.lock(), is_disk_hung, Instant::now());
    if let Some((transferee, why)) = replacement {
        tracing::warn!(%transferee, "{why}: transferring leadership");
        // If Raft does not learn of the new leader, the other servers' reports show it.
        let _ = server.raft.transfer_leader(transferee).await;
    }
}

/// Transfers the leadership to a voter that has passed [`check`], and waits for the new leader.
pub async fn transfer(server: &Server, to: NodeId) -> Result<NodeId, MembershipError> {
    let mut status = server.raft.watch_status();
    let term = status.get().term;
    let elected = async {
        server.raft.transfer_leader(to).await.ok()?;
        status.wait_for(|now| now.term > term && now.leader.is_some()).await.ok()?.leader
    };
    let leader = timeout(TRANSFER_TIMEOUT, elected).await.ok().flatten();
    leader.ok_or_else(|| MembershipError::Unknown(format!("server {to} did not take over in time")))
}

#[cfg(test)]
mod tests {
    use remora_model::Applied;
    use remora_raft::Role;

    use super::*;
    use crate::peer::messages::health::ServerReport;
    use crate::server::health::CallStart;

    /// Returns the choice of leader 1. Server 2 has more of the log than server 3.
    fn decide(reports: [Option<ServerReport>; 2], is_disk_hung: bool) -> Option<u64> {
        let voters = vec![NodeId(1), NodeId(2), NodeId(3)];
        let status = Status {
            id: NodeId(1),
            term: 1,
            leader: Some(NodeId(1)),
            role: Role::Leader,
            settled_voters: voters.clone(),
            voters,
            learners: Vec::new(),
            last_log: None,
            committed: Some(Applied { term: 1, index: 9 }),
            applied: None,
            synced: true,
            matched: [(NodeId(2), Some(9)), (NodeId(3), Some(8))].into(),
            quorum_acked: None,
        };
        let call = CallStart { at: Instant::now(), committed: 0, leader: status.leader };
        let mut probes = ServerProbes::default();
        for (id, report) in (2..).map(NodeId).zip(reports) {
            match report {
                Some(_) => probes.record_answer(id, call, report, call.at),
                None => probes.record_failure(id, call),
            }
        }
        let later = call.at + Duration::from_secs(10);
        replacement(&status, &probes, is_disk_hung, later).map(|(id, _)| id.0)
    }

    #[test]
    fn a_leader_gives_way_only_to_a_better_voter() {
        let misses = |ids: &[u64]| {
            let unreachable = ids.iter().copied().map(NodeId).collect();
            Some(ServerReport { unreachable, ..ServerReport::default() })
        };
        let hung = Some(ServerFault::DiskHung);
        let hung = Some(ServerReport { disk_fault: hung, ..ServerReport::default() });
        for (case, reports, is_disk_hung, expected) in [
            ("healthy", [misses(&[]), misses(&[])], false, None),
            ("a follower is down", [None, misses(&[2])], false, None),
            ("nobody reaches it", [misses(&[1]), misses(&[1])], false, Some(2)),
            ("one cannot reach it", [misses(&[]), misses(&[1])], false, Some(2)),
            ("nor the other follower", [misses(&[1]), misses(&[1, 2])], false, Some(3)),
            ("nobody is reached by all", [misses(&[1, 3]), misses(&[2])], false, None),
            ("its disk hangs", [misses(&[]), misses(&[])], true, Some(2)),
            ("and the best follower is down", [None, misses(&[])], true, Some(3)),
            ("all disks hang", [hung.clone(), hung.clone()], true, None),
        ] {
            assert_eq!(decide(reports, is_disk_hung), expected, "{case}");
        }
    }
}
