//! Test agents that can be started, stopped and restarted.
//!
//! A test runs with `start_paused`, and its agents share its thread and a network in memory.
//! Time then advances only when every task waits, so a busy machine cannot cause an election or a
//! timeout. A loop that never sleeps stops the clock.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use remora_identity::OfflineTokens;
use remora_lifecycle::{TaskContext, rng};
use remora_model::NodeName;
use remora_state::{Command, KvCommand, Outcome, Settings};
use remora_telemetry::Metrics;

use super::network::TestNetwork;
use crate::{Cluster, Config, ConfiguredRole, Environment, RaftTimings, start};

/// Timeout, far longer than anything should take.
pub(super) const SOON: Duration = Duration::from_secs(30);

pub(super) const ELECTION_MIN: Duration = Duration::from_millis(500);
pub(super) const ELECTION_MAX: Duration = Duration::from_millis(900);

/// Data directories of the agents of one cluster, their join tokens and their network.
pub(super) struct World {
    dir: TempDir,
    pub tokens: OfflineTokens,
    test_network: TestNetwork,
}

pub(super) struct Agent {
    pub cluster: Cluster,
    pub context: TaskContext,
    pub config: Config,
    metrics: Metrics,
}

/// Waits until `holds` returns true.
pub(super) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + SOON;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting until: {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Returns the time of day as the agents see it. It advances with the paused clock.
pub(super) fn wall_time() -> SystemTime {
    thread_local! {
        static START: (SystemTime, Instant) = (SystemTime::now(), Instant::now());
    }
    START.with(|(wall_time, instant)| *wall_time + instant.elapsed())
}

impl World {
    pub fn new() -> World {
        // With a seed, the work of other threads runs on this one. The paused clock would not wait
        // for those threads.
        rng::seed(1);
        World::on_real_clock()
    }

    /// Creates a world for a test without `start_paused`, which needs other threads or the machine's
    /// time of day.
    pub fn on_real_clock() -> World {
        let (dir, tokens) = (TempDir::new().unwrap(), OfflineTokens::generate().unwrap());
        World { dir, tokens, test_network: TestNetwork::new() }
    }

    /// Creates a world, and returns its network too, whose links can be cut.
    pub fn with_test_network() -> (World, TestNetwork) {
        let world = World::new();
        let test_network = world.test_network.clone();
        (world, test_network)
    }

    fn environment(&self, name: &str) -> Environment {
        Environment { clock: Arc::new(wall_time), ..self.test_network.environment(name) }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn server(&self, name: &str, join: &[SocketAddr]) -> Config {
        let mut config = Config::new(NodeName::new(name).unwrap(), Some(self.path(name)));
        config.role = ConfiguredRole::Server;
        config.token = Some(self.tokens.server.clone());
        config.environment = self.environment(name);
        config.join = join.iter().map(SocketAddr::to_string).collect();
        config.settings = Settings { voters: 3, standbys: 1, ..Settings::default() };
        config.timings = RaftTimings {
            heartbeat: Duration::from_millis(100),
            election_min: ELECTION_MIN,
            election_max: ELECTION_MAX,
            stabilization_time: Duration::from_millis(300),
            replace_after: Duration::from_secs(60),
            ..RaftTimings::default()
        };
        config
    }

    pub fn edge(&self, name: &str, join: &[SocketAddr]) -> Config {
        let mut config = Config::new(NodeName::new(name).unwrap(), None);
        config.token = Some(self.tokens.edge.clone());
        config.join = join.iter().map(SocketAddr::to_string).collect();
        config.environment = self.environment(name);
        config
    }

    pub fn edge_with_disk(&self, name: &str, join: &[SocketAddr]) -> Config {
        let data_dir = Some(self.path(name));
        Config { role: ConfiguredRole::Edge, data_dir, ..self.edge(name, join) }
    }

    pub fn relay(&self, name: &str, join: &[SocketAddr]) -> Config {
        let token = Some(self.tokens.relay.clone());
        Config { role: ConfiguredRole::Relay, token, ..self.edge(name, join) }
    }

    /// Starts `count` voting servers, the first of which bootstraps the cluster.
    pub async fn servers(&self, count: usize) -> Vec<Agent> {
        let first = Agent::start(self.server("s1", &[])).await;
        let join = [first.addr()];
        let mut agents = vec![first];
        for n in 2..=count {
            agents.push(Agent::start(self.server(&format!("s{n}"), &join)).await);
        }
        until("all vote", || {
            agents.iter().all(|agent| agent.cluster.cluster_status().voters.len() == count)
        })
        .await;
        agents
    }

    /// Starts a relay that follows `server`, and an edge that follows the relay.
    pub async fn start_chain(&self, server: &Agent) -> [Agent; 2] {
        let relay = Agent::start(self.relay("r1", &[server.addr()])).await;
        relay.synced().await;
        // The server admits the edge, which prefers the relay from then on.
        let edge = Agent::start(self.edge("e1", &[relay.addr()])).await;
        edge.synced().await;
        until("it follows the relay", || {
            edge.cluster.cluster_status().upstream == Some(relay.addr())
        })
        .await;
        [relay, edge]
    }
}

impl Agent {
    pub async fn start(config: Config) -> Agent {
        let context = TaskContext::default();
        let metrics = Metrics::default();
        let cluster = start(config.clone(), context.clone(), &metrics).await.unwrap();
        Agent { cluster, context, config, metrics }
    }

    /// Returns the value of one of this agent's metrics.
    pub fn metric(&self, name: &str) -> u64 {
        let text = self.metrics.encode();
        let line = text.lines().find_map(|line| line.strip_prefix(&format!("remora_{name} ")));
        line.unwrap().trim().parse().unwrap()
    }

    pub fn name(&self) -> &str {
        self.cluster.name().as_str()
    }

    /// Returns the address at which other agents reach this one. It must be a member.
    pub fn addr(&self) -> SocketAddr {
        let id = self.cluster.cluster_status().id;
        self.cluster.snapshot().member(id).unwrap().peer_addr
    }

    /// Waits until the agent has the state, with itself as a member.
    pub async fn synced(&self) {
        let synced = || {
            let cluster_status = self.cluster.cluster_status();
            cluster_status.synced && self.cluster.snapshot().member(cluster_status.id).is_some()
        };
        until("synced", synced).await;
    }

    /// Returns all texts on the agent's status board.
    pub fn status_board(&self) -> String {
        self.context
            .status_board
            .entries()
            .into_iter()
            .map(|(_, entry)| entry.text + "\n")
            .collect()
    }

    pub fn leads(&self) -> bool {
        let cluster_status = self.cluster.cluster_status();
        cluster_status.leader == Some(cluster_status.id) && cluster_status.id.0 != 0
    }

    /// Stops the agent gracefully. Its data stays on disk.
    pub async fn stop(self) -> Config {
        self.context.shutdown.begin();
        assert!(self.context.tasks.join(SOON).await, "all tasks end");
        self.config
    }

    pub async fn put(&self, key: &str, value: &str) -> Outcome {
        let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(value.to_owned()));
        let command = KvCommand::Set { key, value, flags: 0, cas: None };
        self.cluster.propose(Command::Kv(command)).await.unwrap()
    }

    pub fn has(&self, key: &str) -> bool {
        self.cluster.snapshot().key(key.as_bytes()).is_some()
    }
}
