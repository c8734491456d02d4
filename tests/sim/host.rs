//! A simulated host: a disk and, while the host is up, a runtime with an agent and its own clock.

use std::path::PathBuf;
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

use super::clock::{self, Now, Wall, now};
use super::net::{Net, address};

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
    pub disk: SimDisk,
    pub wall: Wall,
    net: Net,
    token: JoinToken,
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
    cluster: Arc<OnceLock<Result<Cluster, String>>>,
}

impl Host {
    pub fn new(index: usize, role: Role, net: &Net, tokens: &OfflineTokens) -> Host {
        let disk = SimDisk::new(rng::random());
        let net = net.clone();
        let token = if role == Role::Server { &tokens.server } else { &tokens.edge };
        let token = token.clone();
        Host {
            index,
            role,
            configured_role: if role == Role::Server {
                ConfiguredRole::Server
            } else {
                ConfiguredRole::Edge
            },
            voters: 3,
            disk,
            wall: Wall::default(),
            net,
            token,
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

    /// Returns the agent's configuration. The first host bootstraps the cluster, unless its disk
    /// was wiped. Every other host joins any of its peers.
    fn config(&self, hosts: usize) -> Config {
        let name = NodeName::new(&format!("h{}", self.index)).unwrap();
        let data_dir = self.is_server().then(|| PathBuf::from("/data"));
        let mut config = Config::new(name, data_dir);
        config.role = self.configured_role;
        (config.bind, config.advertise) = (address(self.index), address(self.index));
        if self.index > 0 || self.wiped {
            let others = (0..hosts).filter(|host| *host != self.index);
            config.join = others.map(|host| address(host).to_string()).collect();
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
        self.net.host_started(self.index);
        let began = now();
        let (context, metrics, cluster) =
            (TaskContext::default(), Metrics::default(), Arc::default());
        let config = self.config(hosts);
        let origin = {
            let _inside = runtime.enter();
            Instant::now()
        };
        let slot: Arc<OnceLock<_>> = Arc::clone(&cluster);
        let (own, registry) = (context.clone(), metrics.clone());
        runtime.spawn(async move {
            let started = remora_cluster::start(config, own, &registry).await;
            let _ = slot.set(started.map_err(|error| error.to_string()));
        });
        self.paused = false;
        self.running = Some(Running { runtime, origin, began, context, metrics, cluster });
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
        Some(self.running.as_ref()?.cluster.get()?.as_ref())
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

    /// Runs a client's call in the host's runtime.
    pub fn spawn(&self, call: impl Future<Output = ()> + Send + 'static) {
        if let Some(running) = &self.running {
            drop(running.runtime.spawn(call));
        }
    }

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

    /// Returns the number of snapshots installed from a leader, including those before restarts.
    pub fn installed(&self) -> u64 {
        let Some(running) = &self.running else { return self.installed_before };
        let text = running.metrics.encode();
        let line =
            text.lines().find_map(|l| l.strip_prefix("remora_raft_snapshots_installed_total "));
        self.installed_before + line.and_then(|count| count.parse::<u64>().ok()).unwrap_or(0)
    }
}
