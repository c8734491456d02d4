//! Links to other datacenters, through their Consul API. The other side is Remora or Consul.
//!
//! The leader reads each linked catalog with one blocking query (`fetch`), and commits the
//! differences (`diff`, `commit`). Lookups then read local memory, even while the WAN is down. Any
//! server forwards other requests (`forward`).
//!
//! Each linked datacenter is a separate catalog in the replicated state. Remote rows therefore
//! cannot displace local ones, and they reach the edges like any other change.
//! `State::in_datacenter` returns the state with that catalog in place of its own, so the frontends
//! need no second implementation of their lookups. The leader also commits the age of an outage, so
//! all agents agree on when a catalog expires without comparing their clocks.
//!
//! A Remora on the other side keeps a cursor for each link, which is the catalog that the link last
//! saw, and returns only the changes since then. A link that loses its cursor reads the whole
//! catalog again. Consul always returns the whole catalog. A query per service would transfer less,
//! but needs a connection for each, and Consul allows a client 200 by default.

mod commit;
mod cursor_losses;
mod decode;
mod denials;
mod diff;
mod fetch;
mod forward;
mod json;
mod report;
mod request;
mod rights;
mod server;
mod standby;
mod supervisor;
#[cfg(test)]
mod tests;
mod translate;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::{HeaderName, HeaderValue};
use tokio::sync::{Semaphore, watch};

use remora_cluster::Cluster;
use remora_lifecycle::TaskContext;
use remora_model::limits;
use remora_state::LinkedServices;
use remora_telemetry::Metrics;

pub use forward::{ForwardError, Forwarded, Forwarding};
pub use server::{HttpServer, InvalidServer, RemoteServer};

/// Marks a request that has crossed a link. It never crosses a second one, so links cannot loop.
pub const VIA_LINK: HeaderName = HeaderName::from_static("x-remora-via-link");
/// The `cursor` for the next query, and the id of the cluster. Only Remora sends them.
pub const CURSOR_HEADER: HeaderName = HeaderName::from_static("x-remora-cursor");
pub const CLUSTER_HEADER: HeaderName = HeaderName::from_static("x-remora-cluster");
pub const TOKEN: HeaderName = HeaderName::from_static("x-consul-token");

#[derive(Debug, Clone)]
pub struct LinkConfig {
    /// The name that the other datacenter has for itself.
    pub name: Arc<str>,
    /// Not empty. One is used until it fails.
    pub servers: Vec<Arc<dyn RemoteServer>>,
    /// Reads the catalog. Forwarded requests never have it.
    pub token: Option<HeaderValue>,
    /// `None` replicates all services that the token may read.
    pub services: Option<LinkedServices>,
    /// The same names as the config spells them, because Consul's ACL rules are case-sensitive.
    pub spellings: Vec<Arc<str>>,
    pub max_stale: Duration,
    /// True if tagged `wan` addresses replace the addresses of nodes and instances.
    pub translates_wan: bool,
    pub forwarding: Forwarding,
    /// A hash of the settings and of the files that they name.
    pub fingerprint: u64,
}

/// The links in this agent's config, nearest first. Clones share them.
#[derive(Clone, Default)]
pub struct Links(watch::Sender<Vec<Arc<Link>>>);

#[derive(Clone)]
struct Link {
    config: LinkConfig,
    /// The index of the server that is tried first.
    preferred: Arc<AtomicUsize>,
    /// Blocking queries have their own permits, so that they leave room for other requests.
    waiters: Arc<Semaphore>,
    requests: Arc<Semaphore>,
}

impl Links {
    /// Replaces the links. If any has changed, each reads its catalog again.
    pub fn configure(&self, configs: Vec<LinkConfig>) {
        self.0.send_if_modified(|links| {
            let new = configs.iter().map(|config| (&config.name, config.fingerprint));
            if new.eq(links.iter().map(|link| (&link.config.name, link.config.fingerprint))) {
                return false;
            }
            let link =
                |config: LinkConfig| match links.iter().find(|it| it.config.name == config.name) {
                    Some(old) => Link { config, ..Link::clone(old) },
                    None => Link::new(config),
                };
            *links = configs.into_iter().map(link).map(Arc::new).collect();
            true
        });
    }

    pub fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Starts the tasks that replicate while this agent is the leader, and that report the links.
    pub fn start(&self, cluster: &Cluster, context: &TaskContext, metrics: &Metrics) {
        let supervisor =
            supervisor::run(self.0.subscribe(), cluster.clone(), context.status_board.clone());
        context.spawn_until_shutdown("links", supervisor);
        let standby = standby::run(self.clone(), cluster.clone(), context.status_board.clone());
        context.spawn_until_shutdown("link probes", standby);
        let reporter = report::Reporter::new(context.status_board.clone(), metrics);
        context
            .spawn_until_shutdown("link status", reporter.run(self.0.subscribe(), cluster.clone()));
    }
}

impl Link {
    fn new(config: LinkConfig) -> Link {
        Link {
            config,
            preferred: Arc::default(),
            waiters: Arc::new(Semaphore::new(limits::LINK_WAITERS)),
            requests: Arc::new(Semaphore::new(limits::LINK_REQUESTS)),
        }
    }

    /// Returns each server once with its index, beginning with the preferred one.
    fn servers(&self) -> impl Iterator<Item = (usize, &Arc<dyn RemoteServer>)> {
        let all = self.config.servers.iter().enumerate().cycle();
        all.skip(self.preferred.load(Ordering::Relaxed)).take(self.config.servers.len())
    }

    fn prefer(&self, position: usize) {
        self.preferred.store(position, Ordering::Relaxed);
    }

    fn prefer_successor_of(&self, failed: usize) {
        self.prefer((failed + 1) % self.config.servers.len());
    }
}
