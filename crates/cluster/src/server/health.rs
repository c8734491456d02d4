//! What this server's own calls show of the other servers: who answers, and who stores entries.
//!
//! Raft's heartbeats cannot show that. They travel on the leader's connections only, and a quorum
//! commits without a voter whose disk hangs.
//!
//! So servers call each other, and report their disk and whom they cannot reach. The same reports
//! decide the failure tolerance, who may lead, and when a leader gives way.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use remora_model::{NodeId, ServerFault};
use remora_raft::CommitLag;

use super::call_delays::CallDelays;
use crate::peer::messages::health::ServerReport;
use crate::peer::status::LEADERLESS;

/// What a server reports of others counts once it has answered for this long. Before that, it may
/// date from a partition that has just ended.
const REPORT_SETTLED: Duration = Duration::from_secs(3);
/// The same for a report that is shown to operators. It may also date from before a restart of the
/// server that it concerns.
const LINK_SETTLED: Duration = Duration::from_secs(5);
/// A server that has not called for this long cannot. One round of its calls takes up to 2.25 s.
const CALLER_SILENCE: Duration = Duration::from_secs(4);
/// Longer than a lossy link keeps a server from answering.
const DELAYS_EXPIRY: Duration = Duration::from_secs(20);

/// This server's view of the log when it called another one.
#[derive(Debug, Clone, Copy)]
pub struct CallStart {
    pub at: Instant,
    pub committed: u64,
    pub leader: Option<NodeId>,
}

/// The calls to one server.
#[derive(Debug)]
struct Probe {
    first_call: Instant,
    /// Since when it has answered every call. `None` if the last call failed.
    answers_since: Option<Instant>,
    /// When it last answered, or was first called.
    last_answer: Instant,
    /// When it was first called as the leader, if it still is.
    leads_since: Option<Instant>,
    /// `None` if the last call failed, or the server is of an older release.
    report: Option<ServerReport>,
    /// Of its durable entries.
    lag: CommitLag,
    /// When it last called this server.
    last_request: Option<Instant>,
    /// The number of calls in a row that failed, although the server had just called this one.
    one_way_calls: u32,
    /// It answers on the open connection, but a new one cannot be opened.
    is_blocked: bool,
    delays: CallDelays,
}

impl Probe {
    /// One such call can also be the last that fails when a server restarts.
    fn stays_one_way(&self) -> bool {
        self.one_way_calls > 1
    }

    fn has_answered_for(&self, time: Duration, now: Instant) -> bool {
        self.answers_since.is_some_and(|since| now >= since + time)
    }

    fn settled_report(&self, now: Instant) -> Option<&ServerReport> {
        self.report.as_ref().filter(|_| self.has_answered_for(REPORT_SETTLED, now))
    }

    fn takes_connections(&self) -> bool {
        self.answers_since.is_some() && !self.is_blocked
    }
}

/// The results of this server's calls, with one row per other server. Pure.
#[derive(Debug, Default)]
pub struct ServerProbes {
    probes: BTreeMap<NodeId, Probe>,
    /// The highest term in any report, with its leader.
    newest_leader: Option<(u64, NodeId)>,
}

impl ServerProbes {
    fn probe(&mut self, id: NodeId, call: CallStart) -> &mut Probe {
        let probe = self.probes.entry(id).or_insert(Probe {
            first_call: call.at,
            answers_since: None,
            last_answer: call.at,
            leads_since: None,
            report: None,
            lag: CommitLag::default(),
            last_request: None,
            one_way_calls: 0,
            is_blocked: false,
            delays: CallDelays::default(),
        });
        let leads = call.leader == Some(id);
        probe.leads_since = leads.then(|| probe.leads_since.unwrap_or(call.at));
        probe
    }

    pub fn record_failure(&mut self, id: NodeId, call: CallStart) {
        let probe = self.probe(id, call);
        probe.answers_since = None;
        probe.report = None;
        probe.lag = CommitLag::default();
        probe.is_blocked = false;
        // A server that has just died has also called recently, but not after its last answer.
        let failing_since = probe.last_answer + LEADERLESS;
        let is_one_way =
            probe.last_request.is_some_and(|at| at >= failing_since && call.at < at + LEADERLESS);
        probe.one_way_calls = if is_one_way { probe.one_way_calls.saturating_add(1) } else { 0 };
    }

    pub fn record_answer(
        &mut self,
        id: NodeId,
        call: CallStart,
        report: Option<ServerReport>,
        now: Instant,
    ) {
        self.newest_leader = self.newest_leader.max(report.as_ref().and_then(|it| it.leader));
        let probe = self.probe(id, call);
        probe.answers_since.get_or_insert(now);
        probe.last_answer = now;
        probe.one_way_calls = 0;
        probe.delays.record(now.saturating_duration_since(call.at), now);
        let next = report.as_ref().map_or(u64::MAX, |report| report.durable.saturating_add(1));
        probe.lag.record(call.committed, next, call.at);
        probe.report = report;
    }

    /// Records an answer to a forwarded request. A probe can time out behind those on a busy
    /// connection, which must not count as a partition.
    pub fn record_traffic(&mut self, id: NodeId, now: Instant) {
        if let Some(probe) = self.probes.get_mut(&id) {
            probe.last_answer = now;
        }
    }

    /// Records a call from another server.
    pub fn record_request(&mut self, id: NodeId, now: Instant) {
        if let Some(probe) = self.probes.get_mut(&id) {
            probe.last_request = Some(now);
        }
    }

    /// Records whether a new connection can be opened to a server that answers.
    pub fn record_connection(&mut self, id: NodeId, is_possible: bool) {
        if let Some(probe) = self.probes.get_mut(&id) {
            probe.is_blocked = !is_possible && probe.answers_since.is_some();
        }
    }

    pub fn retain(&mut self, servers: &[NodeId]) {
        self.probes.retain(|id, _| servers.contains(id));
    }

    /// Returns true if the server has answered the last call.
    pub fn answers(&self, id: NodeId) -> bool {
        self.probes.get(&id).is_some_and(|probe| probe.answers_since.is_some())
    }

    /// Returns true if the server has called this one since its start.
    pub fn has_called(&self, id: NodeId) -> bool {
        self.probes.get(&id).is_some_and(|probe| probe.last_request.is_some())
    }

    pub fn report(&self, id: NodeId) -> Option<&ServerReport> {
        self.probes.get(&id)?.report.as_ref()
    }

    /// Returns the leader of a term after `term`, if another server knows one.
    pub fn leader_after(&self, term: u64) -> Option<NodeId> {
        self.newest_leader.filter(|(newest, _)| *newest > term).map(|(_, leader)| leader)
    }

    /// Returns a server that answers, and keeps up with this leader.
    pub fn follower_of(&self, leader: NodeId) -> Option<NodeId> {
        let follows = |report: &ServerReport| {
            report.leader.is_some_and(|(_, id)| id == leader) && report.last_contact < LEADERLESS
        };
        self.select(|probe| probe.report.as_ref().is_some_and(follows)).pop_first()
    }

    /// Returns how long the calls to the leader have failed. Failures from before its election count
    /// only if it is known to have run then.
    pub fn leader_silence(&self, leader: NodeId, now: Instant) -> Duration {
        let failing = self.probes.get(&leader).filter(|probe| probe.answers_since.is_none());
        let since = failing.and_then(|probe| {
            if probe.stays_one_way() {
                return Some(probe.last_answer);
            }
            Some(probe.leads_since?.max(probe.last_answer))
        });
        since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    fn select(&self, condition: impl Fn(&Probe) -> bool) -> BTreeSet<NodeId> {
        self.probes.iter().filter(|(_, probe)| condition(probe)).map(|(id, _)| *id).collect()
    }

    /// Returns the servers that have not answered for some time.
    pub fn unreachable(&self, now: Instant) -> BTreeSet<NodeId> {
        self.select(|probe| probe.answers_since.is_none() && now >= probe.last_answer + LEADERLESS)
    }

    /// Returns the servers that answer, but take no new connection from this one.
    pub fn blocked(&self) -> BTreeSet<NodeId> {
        self.select(|probe| probe.is_blocked)
    }

    /// Returns the servers whose answers are often late.
    pub fn delayed(&self, now: Instant) -> BTreeSet<NodeId> {
        // The last verdict on a server that has stopped answering would stay for ever.
        self.select(|probe| probe.delays.is_frequent() && now < probe.last_answer + DELAYS_EXPIRY)
    }

    /// Returns the servers that have not called this one for some time.
    pub fn silent(&self, now: Instant) -> BTreeSet<NodeId> {
        self.select(|probe| now >= probe.last_request.unwrap_or(probe.first_call) + CALLER_SILENCE)
    }

    /// Returns the servers which report that they cannot reach the one with the id `me`.
    pub fn servers_unable_to_reach(&self, me: NodeId, now: Instant) -> BTreeSet<NodeId> {
        self.select(|probe| {
            probe.settled_report(now).is_some_and(|it| it.unreachable.contains(&me))
        })
    }

    /// Returns whether another server and the one with the id `me` can open connections to each other.
    /// One that has just died counts until the other servers' reports have had time to show that too.
    pub fn is_partner(&self, me: NodeId, id: NodeId, now: Instant) -> bool {
        self.probes.get(&id).is_some_and(|probe| {
            let is_refuted = probe.settled_report(now).is_some_and(|it| !it.can_connect_to(me));
            let is_gone =
                probe.answers_since.is_none() && now >= probe.last_answer + CALLER_SILENCE;
            !is_gone && !probe.is_blocked && !is_refuted
        })
    }

    /// Returns the known pairs of running servers, of which the first cannot connect to the second.
    pub fn broken_links(&self, me: NodeId, now: Instant) -> BTreeSet<(NodeId, NodeId)> {
        let mut running =
            self.select(|probe| probe.stays_one_way() || probe.has_answered_for(LINK_SETTLED, now));
        running.insert(me);
        let own = self.select(|probe| probe.stays_one_way() || probe.is_blocked);
        let mut links = BTreeSet::<(NodeId, NodeId)>::new();
        links.extend(own.into_iter().map(|to| (me, to)));
        for from in &running {
            let reported = self.report(*from).into_iter().flat_map(ServerReport::cannot_connect_to);
            links.extend(reported.filter(|to| running.contains(to)).map(|to| (*from, to)));
        }
        links
    }

    /// Returns why a server that answers does not store entries.
    pub fn storage_fault(&self, id: NodeId) -> Option<ServerFault> {
        let probe = self.probes.get(&id)?;
        let report = probe.report.as_ref()?;
        let behind_since = probe.lag.behind_since(report.durable.saturating_add(1));
        report.storage_fault.or(behind_since.map(|_| ServerFault::Behind))
    }

    /// Returns whether this server is the likelier cause of its failed calls: several servers run,
    /// and it can connect to none.
    fn lacks_egress(&self) -> bool {
        let running = self.select(|probe| probe.one_way_calls > 0 || probe.is_blocked);
        running.len() > 1 && !self.probes.values().any(Probe::takes_connections)
    }

    /// Returns the fault of a server that runs. `has_leader`: this server has one.
    pub fn fault(&self, id: NodeId, has_leader: bool) -> Option<ServerFault> {
        if self.probes.get(&id)?.one_way_calls > 0 {
            return (!self.lacks_egress()).then_some(ServerFault::OneWay);
        }
        let is_cut_off = has_leader && self.report(id)?.last_contact > LEADERLESS;
        self.storage_fault(id).or(is_cut_off.then_some(ServerFault::NoLeader))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn call(start: Instant, second: u64, committed: u64, leader: NodeId) -> CallStart {
        CallStart { at: start + Duration::from_secs(second), committed, leader: Some(leader) }
    }

    #[test]
    fn a_server_is_behind_once_it_lacks_an_old_commit() {
        let start = Instant::now();
        for (case, durable, expected) in [
            ("current", [10, 20, 30, 40, 50], None),
            ("always one call late", [0, 10, 20, 30, 40], None),
            ("stuck", [10, 10, 10, 10, 10], Some(ServerFault::Behind)),
            ("stuck for two seconds", [10, 20, 20, 20, 20], None),
            ("caught up", [0, 0, 0, 0, 50], None),
        ] {
            let mut probes = ServerProbes::default();
            for (second, durable) in (0..).zip(durable) {
                let call = call(start, second, 10 * (second + 1), ME);
                let report = ServerReport { durable, ..ServerReport::default() };
                probes.record_answer(OTHER, call, Some(report), call.at);
            }
            assert_eq!(probes.fault(OTHER, true), expected, "{case}");
        }
    }

    #[test]
    fn a_server_that_calls_but_does_not_answer_has_a_fault() {
        let (start, mut probes) = (Instant::now(), ServerProbes::default());
        probes.record_answer(OTHER, call(start, 0, 0, ME), None, start);
        for (second, has_called, expected) in
            [(1, true, None), (5, false, None), (6, true, Some(ServerFault::OneWay))]
        {
            let call = call(start, second, 0, ME);
            if has_called {
                probes.record_request(OTHER, call.at);
            }
            probes.record_failure(OTHER, call);
            assert_eq!(probes.fault(OTHER, true), expected, "second {second}");
        }
    }

    #[test]
    fn a_server_that_can_connect_to_none_blames_no_other() {
        const THIRD: NodeId = NodeId(3);
        let start = Instant::now();
        for (third, expected) in [
            ("works", Some(ServerFault::OneWay)),
            ("is dead", Some(ServerFault::OneWay)),
            ("only calls", None),
            ("takes no new connection", None),
        ] {
            let mut probes = ServerProbes::default();
            for call in [call(start, 0, 0, ME), call(start, 6, 0, ME)] {
                probes.record_request(OTHER, call.at);
                probes.record_failure(OTHER, call);
                if third != "is dead" {
                    probes.record_request(THIRD, call.at);
                }
                if matches!(third, "is dead" | "only calls") {
                    probes.record_failure(THIRD, call);
                } else {
                    probes.record_answer(THIRD, call, None, call.at);
                    probes.record_connection(THIRD, third == "works");
                }
            }
            assert_eq!(probes.fault(OTHER, true), expected, "the third server {third}");
        }
    }

    #[test]
    fn a_dead_server_stays_a_partner_for_longer_than_the_others_take_to_report_it() {
        let (start, mut probes) = (Instant::now(), ServerProbes::default());
        probes.record_answer(OTHER, call(start, 0, 0, ME), None, start);
        for (second, expected) in [(1, true), (3, true), (4, false)] {
            let call = call(start, second, 0, ME);
            probes.record_failure(OTHER, call);
            assert_eq!(probes.is_partner(ME, OTHER, call.at), expected, "second {second}");
        }
    }

    #[test]
    fn a_complaint_from_before_a_partition_ended_does_not_count() {
        let (start, mut probes) = (Instant::now(), ServerProbes::default());
        let report = ServerReport { unreachable: [ME].into(), ..ServerReport::default() };
        probes.record_failure(OTHER, call(start, 0, 0, ME));
        for (second, expected) in [(10, 0), (12, 0), (13, 1)] {
            let call = call(start, second, 0, ME);
            probes.record_answer(OTHER, call, Some(report.clone()), call.at);
            assert_eq!(
                probes.servers_unable_to_reach(ME, call.at).len(),
                expected,
                "second {second}"
            );
        }
    }

    #[test]
    fn a_link_is_broken_only_between_servers_that_are_known_to_run() {
        const THIRD: NodeId = NodeId(3);
        let start = Instant::now();
        // The seconds in which the third server answers, and in which it calls this one.
        for (case, answers, calls, expected) in [
            ("it runs", 0..20, 0..20, vec![(OTHER, THIRD)]),
            ("it has died", 0..8, 0..10, vec![]),
            ("it has just restarted", 8..20, 8..20, vec![]),
            ("it has called since its restart", 0..2, 11..20, vec![]),
            ("nobody reaches it", 0..5, 0..20, vec![(ME, THIRD), (OTHER, THIRD)]),
        ] {
            let mut probes = ServerProbes::default();
            let report = ServerReport { unreachable: [THIRD].into(), ..ServerReport::default() };
            for second in 0..=11 {
                let call = call(start, second, 0, ME);
                probes.record_answer(OTHER, call, Some(report.clone()), call.at);
                if calls.contains(&second) {
                    probes.record_request(THIRD, call.at);
                }
                if answers.contains(&second) {
                    probes.record_answer(THIRD, call, None, call.at);
                } else {
                    probes.record_failure(THIRD, call);
                }
            }
            let links = probes.broken_links(ME, start + Duration::from_secs(11));
            assert_eq!(Vec::from_iter(links), expected, "{case}");
        }
    }

    #[test]
    fn only_failures_of_a_leader_without_other_answers_count_as_its_silence() {
        let (start, mut probes) = (Instant::now(), ServerProbes::default());
        let at = |second| start + Duration::from_secs(second);
        probes.record_failure(OTHER, call(start, 0, 0, ME));
        assert_eq!(probes.leader_silence(OTHER, at(9)), Duration::ZERO, "it was down before");
        probes.record_failure(OTHER, call(start, 10, 0, OTHER));
        assert_eq!(probes.leader_silence(OTHER, at(13)), Duration::from_secs(3));
        probes.record_traffic(OTHER, at(12));
        assert_eq!(probes.leader_silence(OTHER, at(13)), Duration::from_secs(1));
        assert!(probes.unreachable(at(13)).is_empty());
        assert_eq!(probes.unreachable(at(14)), [OTHER].into());
    }
}
