//! A simulated host: a disk and, while the host is up, a runtime with an agent and its own clock.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::runtime::{Builder, RngSeed, Runtime};
use tokio::time::{Instant, advance, sleep};

use remora_cluster::{Cluster, ClusterStatus, Config, ConfiguredRole, Environment};
use remora_identity::{JoinToken, OfflineTokens};
use remora_lifecycle::{TaskContext, rng};
use remora_model::{NodeName, Role};
use remora_raft::{LogSizes, SimDisk};
use remora_state::Settings;
use remora_telemetry::Metrics;

use super::agent::{Agent, Site};
use super::api::Port;
use super::clock::{self, Now, Wall, now};
use super::net::{Net, dns_name};

/// Small sizes, so that segments fill up and snapshots are sent within seconds.
const SIZES: LogSizes = LogSizes {
    segment_bytes: 64 * 1024,
    snapshot_bytes: 12 * 1024,
    keep_entries: 24,
    keep_bytes: 64 * 1024,
    cache_bytes: 1024,
    snapshot_chunk: 1024,
};

/// One machine, which keeps its disk when its agent restarts.
pub struct Host {
    pub index: usize,
    pub role: Role,
    /// The role in its configuration.
    pub configured_role: ConfiguredRole,
    /// The number of voters in its configuration.
    pub voters: u8,
    /// The host that comes first in the agent's `join`.
    pub joins_first: usize,
    pub disk: SimDisk,
    pub has_data_dir: bool,
    pub wall: Wall,
    pub port: Port,
    pub site: Site,
    net: Net,
    pub token: JoinToken,
    /// How often its agent was started.
    pub boots: u64,
    running: Option<Running>,
    /// The host's tasks don't run.
    pub paused: bool,
    /// The host's disk was replaced by an empty one.
    wiped: bool,
    installed_before: u64,
}

struct Running {
    runtime: Runtime,
    origin: Instant,
    began: Now,
    context: TaskContext,
    metrics: Metrics,
    agent: Arc<OnceLock<Result<Agent, String>>>,
    has_exited: Arc<AtomicBool>,
}

impl Host {
    pub fn new(index: usize, role: Role, net: &Net, tokens: &OfflineTokens) -> Host {
        let disk = SimDisk::new(rng::random());
        let net = net.clone();
        let (configured_role, token) = match role {
            Role::Server => (ConfiguredRole::Server, &tokens.server),
            Role::Relay => (ConfiguredRole::Relay, &tokens.relay),
            Role::Edge => (ConfiguredRole::Edge, &tokens.edge),
        };
        let token = token.clone();
        Host {
            index,
            role,
            configured_role,
            voters: 3,
            joins_first: 0,
            disk,
            has_data_dir: role == Role::Server,
            wall: Wall::default(),
            port: Port::default(),
            site: Site::default(),
            net,
            token,
            boots: 0,
            running: None,
            paused: false,
            wiped: false,
            installed_before: 0,
        }
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub fn is_server(&self) -> bool {
        self.role == Role::Server
    }

    pub fn name(&self) -> NodeName {
        NodeName::new(&format!("h{}", self.index)).unwrap()
    }

    /// Returns the agent's configuration. The first host bootstraps the cluster, unless its disk
    /// was wiped. Every other host joins any of its peers.
    fn config(&self, hosts: usize) -> Config {
        let data_dir = self.has_data_dir.then(|| PathBuf::from("/data"));
        let mut config = Config::new(self.name(), data_dir);
        config.role = self.configured_role;
        config.bind = self.net.address(self.index);
        config.advertise = config.bind;
        if self.index > 0 || self.wiped {
            let all = (self.joins_first..hosts).chain(0..self.joins_first);
            let others = all.filter(|host| *host != self.index);
            config.join = others.map(dns_name).collect();
        }
        config.token = Some(self.token.clone());
        config.settings =
            Settings { voters: self.voters.into(), standbys: 1, ..Settings::default() };
        config.sizes = SIZES;
        let wall = self.wall.clone();
        config.environment = Environment {
            disk: Arc::new(self.disk.clone()),
            clock: Arc::new(move || wall.read()),
            network: self.net.seen_from(self.index),
        };
        config
    }

    pub fn boot(&mut self, hosts: usize) {
        let seed = RngSeed::from_bytes(&rng::random::<u64>().to_le_bytes());
        let mut builder = Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).rng_seed(seed).build().unwrap();
        self.boots += 1;
        self.net.host_started(self.index);
        let began = now();
        let (context, metrics, agent) =
            (TaskContext::default(), Metrics::default(), Arc::default());
        let config = self.config(hosts);
        let origin = {
            let _inside = runtime.enter();
            Instant::now()
        };
        let slot: Arc<OnceLock<_>> = Arc::clone(&agent);
        let (own, registry, port) = (context.clone(), metrics.clone(), self.port.clone());
        let site = self.site.clone();
        runtime.spawn(async move {
            let _ = slot.set(Agent::start(config, own, &registry, &port, site).await);
        });
        self.paused = false;
        let has_exited = Arc::default();
        self.running =
            Some(Running { runtime, origin, began, context, metrics, agent, has_exited });
    }

    /// Runs the host until the world's time `until`. After a pause, its clock jumps over the missed
    /// time.
    pub fn run_until(&mut self, until: Now) {
        let Some(running) = &self.running else { return };
        if self.paused {
            return;
        }
        let Running { runtime, origin, began, .. } = running;
        let begun = *began;
        runtime.block_on(async {
            clock::set_host(*origin, begun);
            let behind = until.saturating_sub(now());
            if behind > super::run::TICK * 2 {
                advance(behind - super::run::TICK).await;
            }
            let rest = until.saturating_sub(now());
            if !rest.is_zero() {
                sleep(rest).await;
            }
        });
        clock::set_world(until);
    }

    /// Returns the agent once it has started, or the error that prevented the start.
    pub fn agent(&self) -> Option<Result<&Cluster, &String>> {
        Some(self.running.as_ref()?.agent.get()?.as_ref().map(|agent| &agent.cluster))
    }

    pub fn cluster(&self) -> Option<&Cluster> {
        self.agent()?.ok()
    }

    /// Returns the agent's own status, by the host's clock.
    pub fn cluster_status(&self) -> Option<ClusterStatus> {
        let cluster = self.cluster()?;
        let _inside = self.running.as_ref()?.runtime.enter();
        Some(cluster.cluster_status())
    }

    /// Returns the problems that the agent reports.
    pub fn reported_problems(&self) -> Vec<String> {
        let entries =
            self.running.iter().flat_map(|running| running.context.status_board.entries());
        entries.map(|(subject, entry)| format!("{subject}: {}", entry.text)).collect()
    }

    /// Runs a task in the host's runtime.
    pub fn spawn(&self, call: impl Future<Output = ()> + Send + 'static) {
        if let Some(running) = &self.running {
            drop(running.runtime.spawn(call));
        }
    }

    /// Stops the agent as a signal does. One that has not started yet exits at once.
    pub fn begin_clean_stop(&self) {
        let Some(running) = &self.running else { return };
        let agent = running.agent.get().and_then(|started| started.as_ref().ok()).cloned();
        let has_exited = running.has_exited.clone();
        self.spawn(async move {
            if let Some(agent) = agent {
                agent.stop().await;
            }
            has_exited.store(true, Ordering::SeqCst);
        });
    }

    /// Returns whether a clean stop is complete.
    pub fn has_exited(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.has_exited.load(Ordering::SeqCst))
    }

    /// Shuts all parts of the agent down at once.
    pub fn begin_stop(&self) {
        if let Some(running) = &self.running {
            running.context.shutdown.begin();
        }
    }

    /// Returns whether the agent is shutting down, for whatever reason, or failed to start.
    pub fn ends(&self) -> bool {
        let ends =
            self.running.as_ref().is_some_and(|running| running.context.shutdown.has_begun());
        ends || matches!(self.agent(), Some(Err(_)))
    }

    /// Stops the host at once. With `power`, the disk loses unsynced data and peers are not
    /// notified.
    pub fn crash(&mut self, power: bool) {
        self.installed_before = self.installed();
        if power {
            self.disk.lose_power();
        } else {
            self.disk.end_process();
        }
        self.net.host_stopped(self.index, power);
        *self.port.lock().unwrap() = None;
        if let Some(running) = self.running.take() {
            running.runtime.shutdown_background();
        }
        self.paused = false;
    }

    /// Replaces the disk of a stopped host by an empty one.
    pub fn wipe(&mut self) {
        self.disk.wipe();
        self.wiped = true;
    }

    /// Empties the disk of a stopped host, which then takes part in the bootstrap of a new cluster.
    pub fn reinstall(&mut self) {
        self.disk.wipe();
        self.wiped = false;
    }

    /// Returns the number of snapshots installed from a leader, including those before restarts.
    pub fn installed(&self) -> u64 {
        let Some(running) = &self.running else { return self.installed_before };
        let text = running.metrics.encode();
        let line =
            text.lines().find_map(|l| l.strip_prefix("remora_raft_snapshots_installed_total "));
        self.installed_before + line.and_then(|count| count.parse::<u64>().ok()).unwrap_or(0)
    }
}
