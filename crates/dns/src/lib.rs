//! The DNS frontend: answers from the state, and forwards other names.
//!
//! `responder` and the modules that it uses are pure, and so are `forward_response`,
//! `forward_cache`, `rate_limit` and the classification in `staleness`. `udp`, `tcp` and `forward`
//! do I/O.

mod answer_cache;
mod cname;
mod compression;
mod config;
mod dual_stack;
mod forward;
mod forward_cache;
mod forward_response;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod lookup;
mod message;
mod metrics;
mod name;
mod parse;
mod rate_limit;
mod record_set;
mod responder;
mod service_answers;
mod service_records;
mod staleness;
mod tcp;
mod txt;
mod udp;
mod udp_recv_batch;
mod udp_send_batch;
mod weighted_shuffle;
mod wire;
mod zone;

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use tokio::net::{TcpListener, UdpSocket};

use remora_cluster::Cluster;
use remora_lifecycle::{Level, TaskContext};
use remora_net::{BindError, ListenAddr, OwnListener, Privilege, bind_tcp, bind_udp};
use remora_state::State;
use remora_telemetry::Metrics;

use forward::{ClientQuery, Forwarder};
use metrics::DnsMetrics;
use staleness::{Freshness, Staleness};

pub use config::{Config, Forward};
pub use metrics::QueryTotals;
pub use responder::{Channel, Responder, ResponseKind, StateAge};
pub use service_answers::ServiceAnswers;
pub use wire::Rcode;
pub use zone::{Soa, Zone, seconds};

const LISTEN: &str = "dns.listen";
/// Attempts to find a port that is free for both TCP and UDP.
const BIND_ATTEMPTS: usize = 16;

/// Why the DNS frontend cannot start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error("dns.domains: {domain:?} is not a valid domain name: labels have 1 to 63 bytes")]
    Domain { domain: String },
    #[error("dns.domains: at least one domain is needed")]
    NoDomain,
    #[error(
        "dns.listen: {addr} is beyond loopback, and DNS is not encrypted: set dns.insecure: true"
    )]
    Insecure { addr: SocketAddr },
}

/// The running listeners.
#[derive(Debug, Clone)]
pub struct Handle {
    /// In the order of `Config::listen`, the same for UDP and TCP.
    pub addrs: Vec<SocketAddr>,
    pub answers: ServiceAnswers,
    _own: Vec<Arc<OwnListener>>,
}

impl Handle {
    pub fn totals(&self) -> QueryTotals {
        self.answers.0.counts.totals()
    }
}

/// State shared by all workers and connections.
#[derive(Clone)]
struct DnsContext {
    zone: Arc<Zone>,
    cluster: Cluster,
    forwarder: Forwarder,
    counts: DnsMetrics,
    staleness: Staleness,
    /// Queries a second over UDP from one source beyond loopback.
    rate_limit: u32,
}

impl DnsContext {
    /// Returns the state together with its freshness.
    fn state_age<'s>(&self, state: &'s State) -> StateAge<'s> {
        match self.staleness.now(|| self.cluster.catalog_age()) {
            // The first catalog may have arrived since the caller has taken its state.
            _ if !state.has_catalog() => StateAge::Nothing,
            Freshness::Nothing => StateAge::Nothing,
            Freshness::Current => StateAge::Current(state),
            Freshness::Stale => StateAge::Stale(state),
            Freshness::Expired => StateAge::Expired,
        }
    }

    /// Returns the response to a query that needs other servers. `ours` is what the responder
    /// wrote: a refusal, or an answer that lacks the addresses of outside names.
    async fn forward(&self, kind: ResponseKind, query: ClientQuery<'_>, ours: Vec<u8>) -> Vec<u8> {
        let begun = Instant::now();
        let answer = match kind {
            ResponseKind::Forward { .. } => self.forwarder.forward(query, ours).await,
            _ => self.forwarder.complete(query, ours).await,
        };
        self.counts.forwards.observe(begun.elapsed().as_secs_f64());
        answer
    }
}

/// Binds every address for UDP and TCP, then answers queries until shutdown.
pub async fn start(
    config: Config,
    cluster: Cluster,
    context: TaskContext,
    metrics: &Metrics,
) -> Result<Handle, Error> {
    let zone = Arc::new(config.zone(cluster.name().clone())?);
    config.guard()?;
    let workers = config.workers.max(1);
    let mut listeners = Vec::new();
    for addr in &config.listen {
        listeners.push(bind(*addr, &config.listen, workers)?);
    }
    let addrs: Vec<SocketAddr> = listeners.iter().map(|listener| listener.addr).collect();
    let forwarder = Forwarder::new(&config.forward, &addrs);
    if config.forward != Forward::Off {
        let watch = forwarder.clone().watch(context.status_board.clone());
        context.spawn_until_shutdown("dns resolvers", watch);
    }
    if config.forward != Forward::Off && forwarder.is_empty() {
        let text = "no DNS server to forward to: queries for other names are refused";
        context.status_board.set("dns/forward", Level::Warning, text);
    }
    let front = DnsContext {
        zone,
        cluster,
        forwarder,
        counts: DnsMetrics::register(metrics),
        staleness: Staleness::new(config.max_stale),
        rate_limit: config.rate_limit,
    };
    for Listener { tcp, udp, .. } in listeners {
        context.tasks.spawn("dns tcp", tcp::serve(front.clone(), tcp, context.clone()));
        for socket in udp {
            context.tasks.spawn("dns udp", udp::serve(front.clone(), socket, context.clone()));
        }
    }
    let answers = ServiceAnswers(front.clone());
    let watch = staleness::watch(front, context.status_board.clone());
    context.spawn_until_shutdown("dns staleness", watch);
    let own = addrs.iter().flat_map(|addr| [ListenAddr::Tcp(*addr), ListenAddr::Udp(*addr)]);
    let _own = own.map(|addr| addr.register(Privilege::Lookups)).collect();
    Ok(Handle { addrs, answers, _own })
}

struct Listener {
    addr: SocketAddr,
    tcp: TcpListener,
    udp: Vec<UdpSocket>,
}

/// Binds TCP first: it fails if another program has the port, while a shared UDP port wouldn't.
fn bind(addr: SocketAddr, all: &[SocketAddr], workers: usize) -> Result<Listener, Error> {
    let mut tries = if addr.port() == 0 { BIND_ATTEMPTS } else { 1 };
    loop {
        let tcp = bind_tcp(LISTEN, addr, all)?;
        let bound = tcp.local_addr().unwrap_or(addr);
        let udp: Result<Vec<UdpSocket>, BindError> =
            (0..workers).map(|_| bind_udp(LISTEN, bound, all, workers > 1)).collect();
        tries -= 1;
        match udp {
            Ok(udp) => return Ok(Listener { addr: bound, tcp, udp }),
            Err(error) if tries == 0 => return Err(error.into()),
            Err(_) => {}
        }
    }
}
