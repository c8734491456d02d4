//! One run of a cluster under faults: from its bootstrap to the final checks.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use tokio::sync::oneshot;

use remora_cluster::{Cluster, RaftRole};
use remora_identity::OfflineTokens;
use remora_lifecycle::rng;
use remora_lifecycle::rng::Rng;
use remora_model::{LeaseId, NodeId, Role};
use remora_state::{Command, Outcome, SnapshotScope, State};

use super::api::Api;
use super::clients::{Clients, at};
use super::clock::{self, Now};
use super::delays::Delays;
use super::drills;
use super::faults::{self, Fault, Faults};
use super::host::Host;
use super::leases::{Leases, MAX_LIFETIME};
use super::lockers::Lockers;
use super::net::Net;
use super::openings;
use super::tasks::{Journal, Tasks};
use super::trace::Trace;
use super::watchdog::{Watchdog, listen_for_panics};
use super::watchers::Watchers;

/// Length of a host's turn.
pub const TICK: Duration = Duration::from_millis(4);
/// Number of writes that are acknowledged before the first fault.
const WARM_UP_WRITES: usize = 50;
/// Duration of the phase with random faults, in milliseconds.
const FAULTS_DURATION: std::ops::Range<u64> = 3_000..7_000;
/// Time in which a healthy cluster has to bootstrap, or to recover.
const TIMEOUT: Duration = Duration::from_secs(40);

/// Result of a run.
pub struct Report {
    pub seed: u64,
    pub trace: Vec<String>,
    pub violations: Vec<String>,
    pub virtual_time: Duration,
    pub faults: u64,
    pub operations: usize,
    pub acknowledged: usize,
    pub renewals: u64,
    pub holds: usize,
    pub elections: u64,
    pub installed: u64,
    /// The hosts were far apart, or the disks slow.
    pub has_slow_delays: bool,
}

/// The whole simulation: hosts, network, clients, faults and checks.
pub struct World {
    pub now: Now,
    pub hosts: Vec<Host>,
    pub net: Net,
    pub faults: Faults,
    pub trace: Trace,
    pub clients: Clients,
    pub leases: Leases,
    pub lockers: Lockers,
    pub watchers: Watchers,
    pub watchdog: Watchdog,
    pub api: Api,
    pub tasks: Tasks,
    pub journal: Journal,
    tokens: OfflineTokens,
    faults_on: bool,
    delays: Delays,
    /// Member ids of the servers when the faults began.
    initial_ids: Vec<Option<NodeId>>,
}

/// Runs one seed on this thread.
pub fn run(seed: u64) -> Report {
    let mut world = World::begin(seed);
    let delays = Delays::draw(seed);
    world.set_delays(delays);
    if let Err(why) = world.run_phases(seed) {
        world.watchdog.violations.push(why);
    }
    // The drills come after these checks, because a restore discards acknowledged writes.
    world.check_history();
    if world.watchdog.violations.is_empty()
        && let Err(why) = drills::play(&mut world, seed)
    {
        world.watchdog.violations.push(why);
    }
    world.report(seed, delays)
}

impl World {
    /// Creates the hosts. None of them runs yet.
    pub fn begin(seed: u64) -> World {
        let net = World::reset(seed);
        let (standby, edge) = (Rng.random_bool(0.4), Rng.random_bool(0.5));
        World::new(net, if standby { 4 } else { 3 }, edge)
    }

    /// Like `begin`, with this many servers, which all vote, and an edge.
    pub fn with_voters(seed: u64, voters: u8) -> World {
        let mut world = World::with_servers(seed, voters);
        let edge = world.add_host(Role::Edge);
        world.hosts[edge].voters = voters;
        world
    }

    /// Like `begin`, with only this many servers, which all vote.
    pub fn with_servers(seed: u64, voters: u8) -> World {
        let mut world = World::new(World::reset(seed), voters, false);
        world.hosts.iter_mut().for_each(|host| host.voters = voters);
        world
    }

    /// Creates another cluster of three servers, on a network of its own.
    pub fn beside(&self) -> World {
        World { now: self.now, ..World::new(Net::new(rng::random()), 3, false) }
    }

    /// Resets this thread's random generator and clock, and returns a new network.
    fn reset(seed: u64) -> Net {
        rng::seed(seed);
        clock::set_world(Now::ZERO);
        listen_for_panics();
        Net::new(rng::random())
    }

    fn new(net: Net, servers: u8, edge: bool) -> World {
        let roles = (0..servers).map(|_| Role::Server).chain(edge.then_some(Role::Edge));
        let (api, journal) = (Api::default(), Journal::default());
        let mut world = World {
            now: Now::ZERO,
            hosts: Vec::new(),
            net,
            faults: Faults::default(),
            trace: Trace::new(),
            clients: Clients::new(),
            leases: Leases::default(),
            lockers: Lockers::new(&api, &journal),
            watchers: Watchers::default(),
            watchdog: Watchdog::default(),
            api,
            tasks: Tasks::default(),
            journal,
            tokens: OfflineTokens::generate().unwrap(),
            faults_on: false,
            delays: Delays::FAST,
            initial_ids: Vec::new(),
        };
        for role in roles {
            world.add_host(role);
        }
        world
    }

    /// Adds a host that does not run yet, and returns its number.
    pub fn add_host(&mut self, role: Role) -> usize {
        let index = self.hosts.len();
        let host = Host::new(index, role, &self.net, &self.tokens);
        self.api.add(host.port.clone());
        self.hosts.push(host);
        index
    }

    /// Sets the delays of the network and the disks. It ends any fault that slows a disk.
    pub fn set_delays(&mut self, delays: Delays) {
        self.trace.note(format!("{delays:?}"));
        self.net.set_latency(delays.latency);
        self.hosts.iter().for_each(|host| host.disk.set_sync_time(delays.sync));
        self.delays = delays;
    }

    pub fn boot(&mut self, host: usize) {
        if !self.hosts[host].is_running() {
            self.trace.note(format!("h{host} starts"));
            let hosts = self.hosts.len();
            self.hosts[host].boot(hosts);
        }
    }

    pub fn crash(&mut self, host: usize, power: bool) {
        if !self.hosts[host].is_running() {
            return;
        }
        self.watchdog.check_term(&self.hosts[host]);
        self.leases.host_stopped(host);
        self.hosts[host].crash(power);
    }

    /// Returns the leader of the newest term.
    pub fn leader(&self) -> Option<usize> {
        let statuses = self.hosts.iter().filter_map(|host| {
            let cluster_status = host.cluster_status()?;
            (cluster_status.raft == Some(RaftRole::Leader))
                .then_some((cluster_status.term, host.index))
        });
        statuses.max().map(|(_, index)| index)
    }

    fn step(&mut self) {
        self.now += TICK;
        for host in &mut self.hosts {
            host.run_until(self.now);
        }
        clock::set_world(self.now);
        for host in 0..self.hosts.len() {
            if self.hosts[host].is_running() && self.hosts[host].disk.is_dead() {
                self.trace.note(format!("h{host} loses power as it writes"));
                self.crash(host, true);
            }
        }
        let World { now, hosts, trace, api, .. } = self;
        self.clients.step(*now, api, trace);
        self.leases.step(*now, self.clients.open, api, hosts, trace);
        self.tasks.step();
        let entries = self.journal.take();
        entries.notes.into_iter().for_each(|note| trace.note(note));
        self.watchdog.violations.extend(entries.violations);
        self.watchdog.step(*now, hosts, trace);
        if self.faults_on {
            faults::step(self);
        }
        faults::supervise(self);
    }

    /// Runs the simulation for some time. Returns an error as soon as an invariant is violated.
    pub fn pass(&mut self, time: Duration) -> Result<(), String> {
        let end = self.now + time;
        while self.now < end {
            self.step();
            if !self.watchdog.violations.is_empty() {
                return Err("an invariant was violated".to_owned());
            }
        }
        Ok(())
    }

    pub fn until(&mut self, what: &str, holds: impl Fn(&World) -> bool) -> Result<(), String> {
        let end = self.now + TIMEOUT * self.delays.slowdown();
        while !holds(self) {
            if self.now >= end {
                let show = |host: &Host| {
                    format!("{:?} {:?}", host.cluster_status(), host.reported_problems())
                };
                let hosts: Vec<String> = self.hosts.iter().map(show).collect();
                return Err(format!("timeout while waiting for: {what}; {}", hosts.join("\n  ")));
            }
            self.pass(TICK * 10)?;
        }
        Ok(())
    }

    /// Runs the simulation until a client's task is done, and returns its output.
    pub fn perform<T: 'static>(
        &mut self,
        what: &str,
        task: impl Future<Output = T> + 'static,
    ) -> Result<T, String> {
        let output = Rc::new(RefCell::new(None));
        let slot = output.clone();
        self.tasks.spawn(async move {
            let value = task.await;
            *slot.borrow_mut() = Some(value);
        });
        self.until(what, |_| output.borrow().is_some())?;
        Ok(output.take().unwrap())
    }

    pub fn start_lockers(&mut self) {
        self.lockers.start_rivals(&mut self.tasks);
    }

    pub fn stop_lockers(&mut self) -> Result<(), String> {
        self.lockers.stop();
        self.until("all lockers end", |world| world.lockers.have_ended())
    }

    /// Waits until all watchers know the leader's keys. One that has missed a change never does.
    pub fn await_watchers(&mut self) -> Result<(), String> {
        let waited = self.until("all watchers are up to date", |world| {
            world.leader_state().is_some_and(|state| world.watchers.find_stale(&state).is_none())
        });
        let stale = self.leader_state().and_then(|state| self.watchers.find_stale(&state));
        match (waited, stale) {
            (Err(why), Some(stale)) => Err(format!("{stale}; {why}")),
            (waited, _) => waited,
        }
    }

    pub fn leader_state(&self) -> Option<Arc<State>> {
        Some(self.hosts[self.leader()?].cluster()?.snapshot())
    }

    pub fn bootstrap(&mut self) -> Result<(), String> {
        for host in 0..self.hosts.len() {
            self.boot(host);
            self.pass(Duration::from_millis(Rng.random_range(2..300)))?;
        }
        self.until("all servers are synced and enough vote", World::is_complete)
    }

    /// Runs a task in a host's runtime until it is done, and returns its output.
    pub fn perform_on<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &mut self,
        host: usize,
        what: &str,
        task: impl FnOnce(Cluster) -> F,
    ) -> Result<T, String> {
        let task = task(self.hosts[host].cluster().cloned().ok_or("the agent does not run")?);
        let (done, output) = oneshot::channel();
        self.hosts[host].spawn(async move { drop(done.send(task.await)) });
        self.perform(what, output)?.map_err(|_| format!("h{host} has stopped before: {what}"))
    }

    /// Has the leader grant leases, one after the other, which are never kept alive. Returns the
    /// leader, and its handle of the cluster.
    pub fn grant(
        &mut self,
        leases: impl IntoIterator<Item = (LeaseId, Duration)>,
    ) -> Result<(usize, Cluster), String> {
        let leader = self.leader().ok_or("there is no leader")?;
        let cluster = self.hosts[leader].cluster().cloned().ok_or("the leader does not run")?;
        let leases: Vec<_> = leases.into_iter().collect();
        self.perform_on(leader, "all leases are granted", |granter| async move {
            for (id, ttl) in leases {
                let grant = Command::LeaseGrant { id, ttl };
                assert_eq!(granter.propose(grant).await, Ok(Outcome::Done));
            }
        })?;
        Ok((leader, cluster))
    }

    fn run_phases(&mut self, seed: u64) -> Result<(), String> {
        self.bootstrap()?;
        self.watchers.start(&mut self.tasks, &self.api, &self.journal);
        self.start_lockers();
        let already = self.clients.history.acknowledged();
        self.until("the first writes", |world| {
            world.clients.history.acknowledged() >= already.max(WARM_UP_WRITES)
        })?;
        if self.delays.is_fast() {
            self.until("each lock is granted", |world| world.lockers.have_progressed(0))?;
        }
        self.initial_ids = self.ids();
        self.trace.note("faults begin");
        openings::play(self, seed)?;
        self.faults.begin(self.now);
        self.faults_on = true;
        self.pass(Duration::from_millis(Rng.random_range(FAULTS_DURATION)))?;
        self.faults_on = false;
        self.recover()?;
        self.ensure_coverage()?;
        self.clients.open = false;
        self.stop_lockers()?;
        self.until("no operation is in flight", |world| world.clients.are_idle())?;
        self.until("all replicas are equal", World::has_equal_replicas)?;
        // No host restarts or installs a snapshot from here on, so leaders keep what they know of
        // TTLs.
        let end = self.now + (MAX_LIFETIME + TIMEOUT / 8) * self.delays.slowdown();
        self.until("leases end", |world| world.leases.left().is_empty())?;
        if self.now > end {
            return Err("leases without keep-alives have outlived their TTL".to_owned());
        }
        self.await_watchers()?;
        self.until("all replicas are equal", World::has_equal_replicas)
    }

    /// Heals all faults, and waits until the cluster is complete and accepts writes.
    fn recover(&mut self) -> Result<(), String> {
        faults::heal(self);
        self.until("all servers are synced again and three vote", World::is_complete)?;
        let before = self.clients.history.acknowledged();
        self.until("writes again", |world| world.clients.history.acknowledged() >= before + 10)
    }

    /// Isolates hosts until the leader has changed and a snapshot was installed, unless random
    /// faults have caused both. A run without them would prove too little.
    fn ensure_coverage(&mut self) -> Result<(), String> {
        while self.watchdog.elections < 2 {
            let Some(leader) = self.leader() else { return Err("there is no leader".to_owned()) };
            faults::inject(self, Fault::Isolate(leader), TIMEOUT);
            self.until("another leader", |world| world.watchdog.elections > 1)?;
            self.recover()?;
        }
        // A slow run may never write enough for a snapshot, and is not required to.
        let attempts = if self.delays.is_fast() { 5 } else { 2 };
        for _ in 0..attempts {
            if self.installed() > 0 {
                break;
            }
            let leader = self.leader();
            let other = (0..3).find(|host| Some(*host) != leader).unwrap_or(0);
            faults::inject(self, Fault::Isolate(other), TIMEOUT);
            self.pass(Duration::from_secs(4))?;
            self.recover()?;
        }
        Ok(())
    }

    fn servers(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| host.is_server())
    }

    fn ids(&self) -> Vec<Option<NodeId>> {
        self.servers()
            .map(|host| host.cluster_status().map(|cluster_status| cluster_status.id))
            .collect()
    }

    /// Returns an error for each server with an unexpected member id. A server with a wiped disk
    /// has also lost its votes, so it must join with a new id. All others must keep theirs.
    fn unexpected_ids(&self) -> Vec<String> {
        let ids = self.initial_ids.iter().zip(self.ids()).enumerate();
        let odd = ids
            .filter(|(host, (before, now))| (self.faults.wiped == Some(*host)) == (*before == now));
        odd.map(|(host, (before, now))| format!("h{host} was {before:?} and is {now:?}")).collect()
    }

    fn installed(&self) -> u64 {
        self.hosts.iter().map(Host::installed).sum()
    }

    /// Returns whether all servers are synced and agree on a leader, and enough of them vote.
    pub fn is_complete(&self) -> bool {
        let statuses = self.hosts.iter().map(Host::cluster_status);
        let Some(statuses) = statuses.collect::<Option<Vec<_>>>() else { return false };
        let leader = statuses.first().and_then(|cluster_status| cluster_status.leader);
        // A server that has lost its disk votes under its old id until it is replaced.
        let is_running = |voter| statuses.iter().any(|it| it.id == voter);
        leader.is_some()
            && statuses.iter().all(|it| it.voters.iter().copied().all(is_running))
            && statuses.iter().all(|cluster_status| {
                cluster_status.synced
                    && cluster_status.leader == leader
                    && cluster_status.voters.len() == usize::from(self.hosts[0].voters)
            })
    }

    fn has_equal_replicas(&self) -> bool {
        let states: Option<Vec<_>> =
            self.hosts.iter().map(|host| Some(host.cluster()?.snapshot())).collect();
        let Some(states) = states else { return false };
        let first = &states[0];
        states.iter().all(|state| state.applied() == first.applied())
    }

    /// Checks the final state and the history of the phase with random faults.
    fn check_history(&mut self) {
        let mut violations = std::mem::take(&mut self.watchdog.violations);
        let states: Vec<_> =
            self.servers().filter_map(|host| Some(host.cluster()?.snapshot())).collect();
        if violations.is_empty() {
            let sums: Vec<u32> = self
                .hosts
                .iter()
                .filter_map(|host| Some(host.cluster()?.snapshot().checksum(SnapshotScope::Shared)))
                .collect();
            if sums.windows(2).any(|pair| pair[0] != pair[1]) {
                violations.push(format!("the replicas differ: {sums:?}"));
            }
            self.clients.history.last = states.first().map(|state| rows(state));
            if self.watchdog.elections < 2 {
                violations
                    .push("the leader never changed, so the run proves too little".to_owned());
            }
            // With distant hosts or slow disks, a run may write too little for a snapshot.
            if self.installed() == 0 && self.delays.is_fast() {
                violations
                    .push("no snapshot was installed, so the run proves too little".to_owned());
            }
        }
        self.clients.history.leases = self.leases.all();
        self.clients.history.watches = self.watchers.watches();
        violations.extend(self.clients.history.check());
        violations.extend(self.unexpected_ids());
        self.watchdog.violations = violations;
    }

    fn report(mut self, seed: u64, delays: Delays) -> Report {
        let mut violations = std::mem::take(&mut self.watchdog.violations);
        violations.extend(self.lockers.check());
        let (installed, elections) = (self.installed(), self.watchdog.elections);
        let history = self.clients.history;
        Report {
            seed,
            trace: self.trace.lines,
            violations,
            virtual_time: self.now,
            faults: self.faults.injected,
            operations: history.operations.len(),
            acknowledged: history.acknowledged(),
            renewals: self.leases.renewals,
            holds: self.lockers.holds(),
            elections,
            installed,
            has_slow_delays: !delays.is_fast(),
        }
    }
}

/// Returns the clients' keys, in the form of their history.
pub fn rows(state: &State) -> Vec<(String, String, u64)> {
    let all = state.keys_with_prefix(b"k");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    all.map(|(key, row)| (text(key), text(&row.value), at(row.modified))).collect()
}
