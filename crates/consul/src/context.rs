//! The settings and the data that all requests share.

pub mod cursors;
mod leader_loss;
pub mod user_events;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use prometheus_client::metrics::gauge::Gauge;
use rand::RngExt as _;
use tokio::sync::{Notify, Semaphore};

use remora_cluster::Cluster;
use remora_forward::Forwarder;
use remora_http::HttpMetrics;
use remora_lifecycle::rng::Rng;
use remora_lifecycle::{AgentControl, Shutdown, TaskContext};
use remora_link::Links;
use remora_model::limits;
use remora_registration::Registration;
use remora_telemetry::{Logs, Metrics};

use crate::cache::ResponseCache;
use cursors::Cursors;
use user_events::UserEvents;

/// The settings of the Consul API.
#[derive(Debug, Clone)]
pub struct Config {
    /// Largest value of a key in bytes.
    pub kv_value_limit: usize,
    /// Largest body of a transaction in bytes, unless a value may be larger.
    pub txn_body_limit: usize,
    /// Operations in one transaction.
    pub txn_ops: usize,
    /// The shortest TTL that a session may have.
    pub session_ttl_min: Duration,
    /// Prefixes of paths that are rejected.
    pub blocked: Vec<String>,
    pub agent_settings: AgentSettings,
}

impl Config {
    /// Returns the size in bytes of the largest body that is accepted, except for a restore.
    pub fn max_body(&self) -> usize {
        limits::HTTP_BODY.max(self.kv_value_limit).max(self.txn_body_limit)
    }
}

/// The settings of this agent that `agent/self` and `agent/host` show.
#[derive(Debug, Clone)]
pub struct AgentSettings {
    pub data_dir: Option<PathBuf>,
    /// The first DNS domain.
    pub domain: String,
    /// The address at which other agents reach this one.
    pub peer: SocketAddr,
    pub dns: Vec<SocketAddr>,
    /// The addresses in the format of `status`.
    pub http: Vec<String>,
}

impl Default for AgentSettings {
    fn default() -> Self {
        let peer = SocketAddr::from((Ipv4Addr::LOCALHOST, 8300));
        let domain = "consul".to_owned();
        AgentSettings { data_dir: None, domain, peer, dns: Vec::new(), http: Vec::new() }
    }
}

impl Default for Config {
    fn default() -> Self {
        Config {
            kv_value_limit: limits::KV_VALUE,
            txn_body_limit: limits::KV_TXN,
            txn_ops: limits::TXN_OPS,
            session_ttl_min: limits::SESSION_TTL.0,
            blocked: Vec::new(),
            agent_settings: AgentSettings::default(),
        }
    }
}

/// The parts of the agent that the API uses.
pub struct Handles {
    pub cluster: Cluster,
    pub forwarder: Forwarder,
    pub links: Links,
    pub registration: Registration,
    pub requests: HttpMetrics,
    pub metrics: Metrics,
    pub logs: Logs,
    /// Controls the agent as a whole.
    pub agent_control: AgentControl,
    pub context: TaskContext,
}

/// The data that all requests share.
pub struct ConsulContext {
    pub config: Config,
    pub cluster: Cluster,
    pub forwarder: Forwarder,
    pub links: Links,
    pub registration: Registration,
    pub requests: HttpMetrics,
    pub telemetry: Telemetry,
    pub agent_control: AgentControl,
    pub shutdown: Shutdown,
    pub limits: RequestLimits,
    pub user_events: Arc<UserEvents>,
    /// The cache of recent queries and their responses.
    pub cache: ResponseCache,
    pub cursors: Cursors,
}

/// The sources of `agent/metrics` and `agent/monitor`.
pub struct Telemetry {
    pub metrics: Metrics,
    pub logs: Logs,
    /// The time since which the metrics count.
    pub started: SystemTime,
}

/// Limits and counts of long requests, and the signal that ends them early.
pub struct RequestLimits {
    /// Permits for restores of snapshots.
    pub restores: Semaphore,
    /// The number of open event streams.
    pub streams: Gauge,
    /// Notifies waiting queries that need a leader of its loss.
    pub leader_loss: Arc<Notify>,
}

pub fn frontend(config: Config, handles: Handles) -> Arc<ConsulContext> {
    let Handles { cluster, metrics, logs, context, .. } = handles;
    let cache = ResponseCache::new(cluster.clone(), &metrics);
    context.spawn_until_shutdown("response cache", cache.clone().clear_on_permission_change());
    let help = "Open streams of /v1/watch";
    let streams = metrics.register("consul_streams", help, Gauge::default());
    let user_events = Arc::new(UserEvents::default());
    let follow = user_events.clone().follow(cluster.clone(), context.readiness_gates.clone());
    context.spawn_until_shutdown("events", follow);
    let leader_loss = Arc::new(Notify::default());
    let watch = leader_loss::watch(leader_loss.clone(), cluster.clone());
    context.spawn_until_shutdown("leader lookout", watch);
    let cursors = Cursors::default();
    context.spawn_until_shutdown("link cursors", cursors.clone().maintain(cluster.clone()));
    Arc::new(ConsulContext {
        cursors,
        config,
        cluster,
        forwarder: handles.forwarder,
        links: handles.links,
        registration: handles.registration,
        requests: handles.requests,
        telemetry: Telemetry { metrics, logs, started: SystemTime::now() },
        agent_control: handles.agent_control,
        shutdown: context.shutdown,
        limits: RequestLimits { restores: Semaphore::new(limits::RESTORES), streams, leader_loss },
        user_events,
        cache,
    })
}

/// Returns a random UUID, for the id of a new item.
pub fn random_uuid() -> u128 {
    uuid::Builder::from_random_bytes(Rng.random()).into_uuid().as_u128()
}
