//! Invariants that are checked at every step of a run.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Once;
use std::time::Duration;

use remora_cluster::RaftRole;
use remora_state::SnapshotScope;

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

/// Checks the invariants, and collects their violations.
#[derive(Default)]
pub struct Watchdog {
    next: Now,
    next_checksums: Now,
    leaders: BTreeMap<u64, usize>,
    members: BTreeMap<u64, (String, u128)>,
    checksums: BTreeMap<u64, (u32, usize)>,
    voters: Vec<u64>,
    pub violations: Vec<String>,
    /// Number of terms that had a leader.
    pub elections: u64,
}

impl Watchdog {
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
