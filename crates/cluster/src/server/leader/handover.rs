//! Leadership transfers: which voter may take over, and when a leader must step down.
//!
//! # The problem
//!
//! Raft keeps a leader as long as its heartbeats reach a majority. That leader can still be
//! useless: its disk may be full or hung, or a firewall may keep the followers from forwarding
//! their clients' requests to it. Such a leader hands over to another voter, with the leadership
//! transfer of the Raft dissertation, section 3.10 (<https://github.com/ongardie/dissertation>).
//!
//! Unlike in the dissertation, a transfer is never aborted: openraft does that only with its own
//! election timer, which Remora disables. The old leader stays silent until some server wins an
//! election, so each failed transfer is a short outage. A write that finds no leader meanwhile is
//! retried, as in any election.
//!
//! Two servers are *partners* if each can open a new connection to the other. Raft needs only the
//! direction from the leader, but forwarded requests need the other one. A connection that is
//! merely still open does not count, because the next restart ends it.
//!
//! # Invariants
//!
//! * The transferee passes [`check`]: it is a reachable voter with working storage, has nearly all
//!   of the log, and forms a majority with its partners. The evidence comes from the reports that
//!   the servers return to the leader's probes.
//! * A leader steps down by itself only for a strictly better voter: one that has more partners, or
//!   one that can store entries while the leader cannot. As long as the faults stay the same,
//!   transfers therefore cannot form a cycle.
//! * These transfers are at least `MIN_PAUSE` apart. The pause doubles after each one that fails,
//!   up to `MAX_PAUSE`, and the next attempt prefers another voter.
//!
//! # Example
//!
//! s1 leads s2 and s3, and a firewall begins to drop new connections from s3 to s1. Replication
//! continues, but s3 reports that it cannot reach the leader. s1 now has one partner (s2), while s2
//! has two, so s1 transfers the leadership to s2. If s3 could not reach s2 either, s2 would be no
//! better, and s1 would remain the leader.

use std::cmp::Reverse;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use remora_model::{NodeId, ServerFault};
use remora_raft::{MembershipError, Status};

use super::majority_capacity;
use super::voters::MAX_LAG;
use crate::server::Server;
use crate::server::health::ServerProbes;

/// Timeout for the transferee to become the leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum time between two transfers by an unfit leader. It doubles with each failure.
const MIN_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(120);

/// Why a server cannot take over the leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Ineligible {
    #[error("it does not vote")]
    NoVoter,
    #[error("it is unreachable")]
    Unreachable,
    #[error("it is not connected in both directions with a majority of the voters")]
    NoMajority,
    #[error(transparent)]
    Fault(#[from] ServerFault),
    /// A temporary condition, so the caller can try again.
    #[error("it has not caught up with the leader yet")]
    CatchingUp,
}

/// Checks whether a server can take over from this leader, judging by its latest probe.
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
    // Together with the server itself, `len / 2` partners are a majority.
    if count_partners(status, probes, id) < status.voters.len() / 2 {
        return Err(Ineligible::NoMajority);
    }
    let committed = status.committed.map_or(0, |committed| committed.index);
    match status.matched.get(&id) {
        Some(Some(matched)) if matched + MAX_LAG >= committed => Ok(()),
        _ => Err(Ineligible::CatchingUp),
    }
}

/// Returns the other voters to which the follower `id` can connect. A follower of an older release
/// sends no report, and is assumed to reach all of them.
fn reachable_from(status: &Status, probes: &ServerProbes, id: NodeId) -> Vec<NodeId> {
    let mut voters = status.voters.clone();
    voters.retain(|voter| *voter != id);
    if let Some(report) = probes.report(id) {
        voters.retain(|voter| report.can_connect_to(*voter));
    }
    voters
}

/// Counts the voters that are partners of the follower `id`, which must be reachable from this
/// leader.
fn count_partners(status: &Status, probes: &ServerProbes, id: NodeId) -> usize {
    let can_connect_back = |other: &NodeId| match probes.report(*other) {
        Some(report) => report.can_connect_to(id),
        // The leader has no report of itself, but knows from its own probes.
        None if *other == status.id => !probes.blocked().contains(&id),
        // Servers probe each other regularly. Without a report from `other`, use whether `id` still
        // receives requests from it. That is only the fallback, because silence takes longer to
        // notice than a failed connection.
        None => probes.report(id).is_none_or(|report| !report.silent.contains(other)),
    };
    reachable_from(status, probes, id).into_iter().filter(can_connect_back).count()
}

/// Returns the voters that can take over. The best-connected ones come first, and among equals,
/// those with the most log entries.
pub fn successors(status: &Status, probes: &ServerProbes) -> Vec<NodeId> {
    let mut successors = status.transfer_candidates();
    successors.retain(|id| check(status, probes, *id).is_ok());
    successors.sort_by_key(|id| {
        Reverse((count_partners(status, probes, *id), reachable_from(status, probes, *id).len()))
    });
    successors
}

/// Returns the voters that should replace this leader, the best first, or none if it should stay.
/// Each has more partners than the leader, or can store entries while the leader cannot, because of
/// its disk or its memory.
fn replacements(
    status: &Status,
    probes: &ServerProbes,
    has_storage_fault: bool,
    now: Instant,
) -> Vec<NodeId> {
    if has_storage_fault {
        return successors(status, probes);
    }
    let own_partners =
        status.voters.iter().filter(|id| probes.is_partner(status.id, **id, now)).count();
    // The leader looks for a replacement in two cases: another server reports that it cannot reach
    // the leader (a complainant), or unreachable followers cost the leader its majority of
    // partners. An unreachable follower alone is not enough, because it may simply have died.
    let lacks_majority =
        own_partners < status.voters.len() / 2 && !probes.unreachable(now).is_empty();
    if !lacks_majority && probes.servers_unable_to_reach(status.id, now).is_empty() {
        return Vec::new();
    }
    let mut successors = successors(status, probes);
    successors.retain(|id| count_partners(status, probes, *id) > own_partners);
    successors
}

/// The backoff state of the transfers that this server has started because it was unfit to lead.
#[derive(Debug, Default)]
pub struct Handovers {
    /// The last transferee, until it is seen to lead.
    unconfirmed: Option<NodeId>,
    /// When the last transfer began.
    last: Option<Instant>,
    /// The minimum time from `last` to the next transfer.
    pause: Duration,
    /// Why this server could not store entries at the last check: a disk fault, or too little
    /// memory.
    storage_fault: Option<ServerFault>,
}

impl Handovers {
    /// Transfers the leadership if this leader cannot store entries, or is cut off from others.
    /// Raft would keep such a leader, because its followers still get its heartbeats.
    pub async fn give_way_if_unfit(&mut self, server: &Server) {
        let status = server.raft.status();
        // A leader without a quorum is replaced by an election, or has been already.
        if server.cluster_status().leader != Some(status.id) {
            return;
        }
        let memory_fault = server.raft.needs_larger_leader().then_some(ServerFault::MemoryFull);
        let (storage_fault, now) = (server.storage_fault().or(memory_fault), Instant::now());
        let mut replacements =
            replacements(&status, &server.probes.lock(), storage_fault.is_some(), now);
        if storage_fault == Some(ServerFault::MemoryFull) {
            // A voter with clearly less memory than most voters would only transfer the leadership
            // back.
            let state = server.replica.snapshot();
            replacements
                .retain(|id| !majority_capacity::has_less_memory_than_majority(&state, *id));
        }
        // A new storage fault resets the backoff. A leader that cannot store entries must step down
        // soon, even if earlier transfers have failed and made the pause long.
        if std::mem::replace(&mut self.storage_fault, storage_fault).is_none()
            && storage_fault.is_some()
        {
            self.pause = MIN_PAUSE;
        }
        let Some(transferee) = self.next_transferee(&replacements, now) else { return };
        debug_assert_ne!(transferee, status.id, "the leader transfers the leadership to itself");
        let why = match storage_fault {
            Some(ServerFault::DiskFull) => "disk full",
            Some(ServerFault::LogDeleted) => "log files were deleted",
            Some(ServerFault::MemoryFull) => "too little memory",
            Some(_) => "this server's disk does not complete writes",
            None => "connections to or from this server are blocked",
        };
        tracing::warn!(%transferee, "{why}: transferring leadership");
        // The result does not say who won the election. `record_leader` confirms the transfer
        // later, from Raft or from the reports of the other servers.
        let _ = server.raft.transfer_leader(transferee).await;
    }

    /// Records the current leader. If it is the last transferee, the transfer has succeeded, and
    /// the backoff is reset.
    pub fn record_leader(&mut self, leader: Option<NodeId>) {
        if leader.is_some() && leader == self.unconfirmed {
            (self.unconfirmed, self.pause) = (None, MIN_PAUSE);
        }
    }

    /// Chooses the transferee and starts the next pause. Returns `None` if there is no candidate,
    /// or if the previous pause has not ended.
    fn next_transferee(&mut self, candidates: &[NodeId], now: Instant) -> Option<NodeId> {
        if self.last.is_some_and(|last| now < last + self.pause) {
            return None;
        }
        // A transferee that did not become the leader is chosen again only if there is no other.
        let other = candidates.iter().find(|id| Some(**id) != self.unconfirmed);
        let transferee = *other.or(candidates.first())?;
        // A failure from long ago says nothing about this attempt, so it does not count. The limit
        // exceeds `MAX_PAUSE`, so that an attempt after the longest pause still counts the failure
        // before it.
        let has_just_failed =
            self.unconfirmed.is_some() && self.last.is_some_and(|last| now < last + 2 * MAX_PAUSE);
        self.pause = if has_just_failed { MAX_PAUSE.min(2 * self.pause) } else { MIN_PAUSE };
        (self.unconfirmed, self.last) = (Some(transferee), Some(now));
        Some(transferee)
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
    leader.ok_or_else(|| {
        MembershipError::Unknown(format!("server {} did not take over in time", server.name_of(to)))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use remora_model::Applied;
    use remora_raft::Role;

    use super::*;
    use crate::peer::messages::health::ServerReport;
    use crate::server::health::CallStart;

    /// Returns the choice of a leader, given the answers of the other servers. Lower ids have more
    /// of the log.
    fn choose(
        leader: u64,
        answers: &[(u64, Option<ServerReport>)],
        is_disk_hung: bool,
    ) -> Option<u64> {
        let voters: Vec<NodeId> = (1..=answers.len() as u64 + 1).map(NodeId).collect();
        let status = Status {
            id: NodeId(leader),
            term: 1,
            leader: Some(NodeId(leader)),
            role: Role::Leader,
            settled_voters: voters.clone(),
            voters,
            learners: Vec::new(),
            last_log: None,
            committed: Some(Applied { term: 1, index: 9 }),
            applied: None,
            synced: true,
            matched: answers.iter().map(|(id, _)| (NodeId(*id), Some(9 - id))).collect(),
            has_followed: false,
            quorum_acked: None,
        };
        let call = CallStart { at: Instant::now(), committed: 0, leader: status.leader };
        let mut probes = ServerProbes::default();
        for (id, report) in answers {
            match report {
                Some(_) => probes.record_answer(NodeId(*id), call, report.clone(), call.at),
                None => probes.record_failure(NodeId(*id), call),
            }
        }
        let later = call.at + Duration::from_secs(10);
        replacements(&status, &probes, is_disk_hung, later).first().map(|id| id.0)
    }

    fn decide([second, third]: [Option<ServerReport>; 2], is_disk_hung: bool) -> Option<u64> {
        choose(1, &[(2, second), (3, third)], is_disk_hung)
    }

    /// A network of `size` servers, with one bit for each direction that is blocked.
    struct Network {
        size: u64,
        blocked: u64,
    }

    impl Network {
        fn reaches(&self, from: u64, to: u64) -> bool {
            from == to || self.blocked & 1 << ((from - 1) * self.size + to - 1) == 0
        }

        fn select(&self, condition: impl Fn(u64) -> bool) -> BTreeSet<NodeId> {
            (1..=self.size).filter(|id| condition(*id)).map(NodeId).collect()
        }

        fn has_majority(&self, id: u64) -> bool {
            let partners = self.select(|other| self.reaches(id, other) && self.reaches(other, id));
            partners.len() as u64 > self.size / 2
        }

        fn transferee(&self, leader: u64) -> Option<u64> {
            let answer = |id: u64| {
                let unreachable = self.select(|other| !self.reaches(id, other));
                let silent = self.select(|other| !self.reaches(other, id));
                let report = ServerReport { unreachable, silent, ..ServerReport::default() };
                (id, self.reaches(leader, id).then_some(report))
            };
            let answers: Vec<_> = (1..=self.size).filter(|id| *id != leader).map(answer).collect();
            choose(leader, &answers, false)
        }

        /// Returns whether some majority is connected in both directions.
        fn has_quorum(&self) -> bool {
            (0..1_u64 << self.size).any(|group| {
                let members = self.select(|id| group & 1 << (id - 1) != 0);
                members.len() as u64 > self.size / 2
                    && members.iter().all(|a| members.iter().all(|b| self.reaches(a.0, b.0)))
            })
        }

        fn assert_transfers_end_at_a_fit_leader(&self, first: u64) {
            let mut leaders = vec![first];
            while let Some(next) = self.transferee(*leaders.last().unwrap()) {
                assert!(self.has_majority(next), "{:b}: {next} cannot lead", self.blocked);
                assert!(!leaders.contains(&next), "{:b}: {leaders:?} repeats", self.blocked);
                leaders.push(next);
            }
            // Raft itself deposes a leader that reaches no majority.
            let is_elected = self.select(|id| self.reaches(first, id)).len() as u64 > self.size / 2;
            let is_fit = self.has_majority(*leaders.last().unwrap());
            assert!(is_fit || !is_elected || !self.has_quorum(), "{:b}: {leaders:?}", self.blocked);
        }
    }

    #[test]
    fn in_every_network_of_three_transfers_end_at_a_leader_with_a_majority() {
        for blocked in 0..1 << 9 {
            for leader in 1..=3 {
                Network { size: 3, blocked }.assert_transfers_end_at_a_fit_leader(leader);
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5000))]

        #[test]
        fn in_larger_networks_transfers_end_at_a_leader_with_a_majority(size in 4..=7_u64, bits: (u64, u64)) {
            Network { size, blocked: bits.0 & bits.1 }.assert_transfers_end_at_a_fit_leader(1);
        }
    }

    #[test]
    fn the_pause_doubles_until_a_transfer_succeeds_and_a_failed_transferee_comes_last() {
        let (start, mut handovers) = (Instant::now(), Handovers::default());
        let mut transfers = Vec::new();
        for second in 0..420 {
            let now = start + Duration::from_secs(second);
            let transferee = handovers.next_transferee(&[NodeId(2), NodeId(3)], now);
            transfers.extend(transferee.map(|id| (second, id.0)));
            handovers.record_leader(Some(NodeId(if second == 410 { 3 } else { 1 })));
        }
        let failed = [(0, 2), (5, 3), (15, 2), (35, 3), (75, 2), (155, 3), (275, 2)];
        assert_eq!(transfers, [&failed[..], &[(395, 3), (411, 2), (416, 3)]].concat());
    }

    #[test]
    fn a_leader_gives_way_only_to_a_better_voter() {
        let misses = |ids: &[u64]| {
            let unreachable = ids.iter().copied().map(NodeId).collect();
            Some(ServerReport { unreachable, ..ServerReport::default() })
        };
        let hung = Some(ServerFault::DiskHung);
        let hung = Some(ServerReport { storage_fault: hung, ..ServerReport::default() });
        let blocked = [NodeId(1), NodeId(3)].into();
        let blocked = Some(ServerReport { blocked, ..ServerReport::default() });
        for (case, reports, is_disk_hung, expected) in [
            ("healthy", [misses(&[]), misses(&[])], false, None),
            ("a follower is down", [None, misses(&[2])], false, None),
            ("nobody reaches it", [misses(&[1]), misses(&[1])], false, Some(2)),
            ("one cannot reach it", [misses(&[]), misses(&[1])], false, Some(2)),
            ("nor do the followers each other", [misses(&[1]), misses(&[1, 2])], false, None),
            ("a follower reaches nobody", [misses(&[1, 3]), misses(&[])], false, None),
            ("a dead follower is not noticed yet", [None, misses(&[])], false, None),
            ("nobody is reached by all", [misses(&[1, 3]), misses(&[2])], false, None),
            ("its disk hangs", [misses(&[]), misses(&[])], true, Some(2)),
            ("and the best follower is down", [None, misses(&[])], true, Some(3)),
            ("and the best follower reaches nobody", [misses(&[1, 3]), misses(&[])], true, Some(3)),
            ("or opens no new connection", [blocked, misses(&[])], true, Some(3)),
            ("all disks hang", [hung.clone(), hung.clone()], true, None),
        ] {
            assert_eq!(decide(reports, is_disk_hung), expected, "{case}");
        }
    }
}
