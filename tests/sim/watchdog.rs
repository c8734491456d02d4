//! Invariants that are checked at every step of a run.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Once;
use std::time::Duration;

use remora_cluster::{ClusterStatus, RaftRole};
use remora_model::{Folded, NodeId, Revision};
use remora_state::{SnapshotScope, State};

use super::clock::Now;
use super::host::Host;
use super::trace::Trace;

const CHECK_INTERVAL: Duration = Duration::from_millis(10);
const CHECKSUM_INTERVAL: Duration = Duration::from_millis(400);

thread_local! {
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Records panics on this thread, because tokio catches those of tasks.
pub fn listen_for_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICS.with_borrow_mut(|panics| panics.push(info.to_string()));
            before(info);
        }));
    });
    PANICS.take();
}

/// Nodes that must not be marked as failed, because their agents run.
struct LiveNodes {
    nodes: Vec<Folded>,
    /// The log index from which this holds. A restarted server replays older states.
    since: u64,
    /// What happens meanwhile.
    during: String,
}

/// Checks the invariants, and collects their violations.
#[derive(Default)]
pub struct Watchdog {
    next: Now,
    next_checksums: Now,
    leaders: BTreeMap<u64, usize>,
    /// The last term that each host reported, by its member id.
    terms: BTreeMap<(usize, NodeId), u64>,
    /// The last revision of each process, by its host and the number of its start.
    revisions: BTreeMap<(usize, u64), Revision>,
    members: BTreeMap<u64, (String, u128)>,
    checksums: BTreeMap<u64, (u32, usize)>,
    voters: Vec<u64>,
    live_nodes: Option<LiveNodes>,
    pub violations: Vec<String>,
    /// Number of terms that had a leader.
    pub elections: u64,
}

impl Watchdog {
    /// Requires that the nodes of the hosts in `live` are not marked as failed from now on.
    pub fn protect_nodes(&mut self, hosts: &[Host], live: &[usize], during: &str) {
        let applied =
            hosts.iter().filter_map(Host::cluster).map(|it| it.snapshot().applied().index);
        self.live_nodes = Some(LiveNodes {
            nodes: live.iter().map(|host| hosts[*host].name().folded()).collect(),
            since: applied.max().unwrap_or(0),
            during: during.to_owned(),
        });
    }

    pub fn release_nodes(&mut self) {
        self.live_nodes = None;
    }

    /// Forgets the terms, members and states of a cluster that a new one replaces.
    pub fn forget_cluster(&mut self) {
        let violations = std::mem::take(&mut self.violations);
        *self = Watchdog { violations, elections: self.elections, ..Watchdog::default() };
    }

    pub fn step(&mut self, now: Now, hosts: &[Host], trace: &mut Trace) {
        if now < self.next {
            return;
        }
        self.next = now + CHECK_INTERVAL;
        for host in hosts {
            self.check_host(host, trace);
        }
        if self.next_checksums <= now {
            self.next_checksums = now + CHECKSUM_INTERVAL;
            hosts
                .iter()
                .filter(|host| host.is_server())
                .for_each(|host| self.compare_checksum(host));
        }
        self.violations.extend(PANICS.take().into_iter().map(|panic| format!("a panic: {panic}")));
    }

    fn check_host(&mut self, host: &Host, trace: &mut Trace) {
        match host.agent() {
            // The agent reports its disk's fault, and is restarted once the disk works again.
            Some(Err(_)) if !host.disk.is_healthy() => return,
            Some(Err(why)) => {
                self.violations.push(format!("h{} does not start: {why}", host.index))
            }
            None => return,
            Some(Ok(_)) => {}
        }
        let Some(cluster) = host.cluster() else { return };
        let Some(cluster_status) = host.cluster_status() else { return };
        self.compare_term(host.index, &cluster_status);
        self.check_live_nodes(host.index, &cluster.snapshot());
        self.compare_revision(host, cluster.snapshot().revision());
        if cluster_status.raft == Some(RaftRole::Leader) {
            let led = self.leaders.entry(cluster_status.term).or_insert_with(|| {
                self.elections += 1;
                trace.note(format!("h{} leads in term {}", host.index, cluster_status.term));
                host.index
            });
            if *led != host.index {
                let both = format!("h{led} and h{}", host.index);
                self.violations
                    .push(format!("term {} has two leaders: {both}", cluster_status.term));
            }
            let voters: Vec<u64> = cluster_status.voters.iter().map(|id| id.0).collect();
            if voters != self.voters {
                trace.note(format!("voters: {voters:?}"));
                self.voters = voters;
            }
        }
        for member in cluster.snapshot().members() {
            let (name, nonce) = (member.name.to_string(), member.nonce);
            let known = self.members.entry(member.id.0).or_insert_with(|| {
                trace.note(format!("{name} is member {}", member.id.0));
                (name.clone(), nonce)
            });
            if *known != (name.clone(), nonce) {
                let (id, before) = (member.id.0, &known.0);
                self.violations.push(format!("id {id} was {before}'s and is {name}'s"));
                *known = (name, nonce);
            }
        }
    }

    /// Checks that an agent never returns to an older state, of its own history or an earlier one.
    fn compare_revision(&mut self, host: &Host, revision: Revision) {
        let before = self.revisions.insert((host.index, host.boots), revision);
        if let Some(before) = before.filter(|before| *before > revision) {
            let host = host.index;
            self.violations
                .push(format!("the revision of h{host} falls: {before}, then {revision}"));
        }
    }

    fn check_live_nodes(&mut self, host: usize, state: &State) {
        let Some(LiveNodes { nodes, since, during }) = &self.live_nodes else { return };
        if state.applied().index < *since {
            return;
        }
        for node in nodes.iter().filter(|node| state.is_failed(node)) {
            let node = node.as_str();
            let why = format!("the live node {node} is marked as failed on h{host}: {during}");
            self.violations.push(why);
        }
    }

    /// Checks the term of a host between two steps, such as just before it crashes.
    pub fn check_term(&mut self, host: &Host) {
        if let Some(cluster_status) = host.cluster_status() {
            self.compare_term(host.index, &cluster_status);
        }
    }

    /// Checks that a server's term never decreases, not even in a restart. A server reports the
    /// term of a vote once its storage has confirmed the vote, which is also when it answers. If it
    /// forgot the vote, it could vote twice in one term.
    fn compare_term(&mut self, host: usize, cluster_status: &ClusterStatus) {
        // The status has neither voters nor a term until Raft has reported for the first time.
        if cluster_status.raft.is_none() || cluster_status.voters.is_empty() {
            return;
        }
        let term = cluster_status.term;
        let before = self.terms.insert((host, cluster_status.id), term);
        if let Some(before) = before.filter(|before| *before > term) {
            self.violations.push(format!("h{host} forgot its vote: term {before}, then {term}"));
        }
    }

    /// Checks that hosts with the same applied index have the same state.
    fn compare_checksum(&mut self, host: &Host) {
        let Some(cluster) = host.cluster() else { return };
        let state = cluster.snapshot();
        let (index, sum) = (state.applied().index, state.checksum(SnapshotScope::Server));
        let (other, first) = *self.checksums.entry(index).or_insert((sum, host.index));
        if other != sum {
            self.violations.push(format!("h{first} and h{} differ at entry {index}", host.index));
        }
    }
}
