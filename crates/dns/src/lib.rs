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
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use tokio::net::{TcpListener, UdpSocket};
use tokio::time::sleep;

use remora_cluster::Cluster;
use remora_lifecycle::{Level, Shutdown, TaskContext};
use remora_model::limits;
use remora_net::{BindError, ListenAddr, OwnListener, Privilege, SocketStore};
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
/// The interval at which waiting queries check for the first catalog.
const STARTUP_POLL: Duration = Duration::from_millis(10);
/// How long a stopping agent waits for the servers to which it has forwarded queries. New queries
/// wait meanwhile, and glibc repeats one after 5 s.
const STOP_GRACE: Duration = Duration::from_secs(4);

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
    /// Until then, a query that needs the catalog waits for the first one.
    startup_deadline: Instant,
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

    /// Returns whether a response is an error only because this agent has just started. A resolver
    /// would pass that on to its app, which may wait but does not retry.
    fn must_wait(&self, kind: ResponseKind, state_age: StateAge<'_>) -> bool {
        matches!(state_age, StateAge::Nothing)
            && matches!(kind, ResponseKind::Answered { rcode: Rcode::ServFail, .. })
            && Instant::now() < self.startup_deadline
    }

    /// Returns once no query has to wait any more.
    async fn started(&self) {
        while Instant::now() < self.startup_deadline
            && matches!(self.state_age(&self.cluster.lookup_snapshot()), StateAge::Nothing)
        {
            sleep(STARTUP_POLL).await;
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

/// Like [`Shutdown::or`], but lets a query finish that has been taken from its socket. The next
/// process cannot answer it, and its client would wait for a timeout.
async fn or_stopped<F: Future>(shutdown: &Shutdown, query: F) -> Option<F::Output> {
    tokio::select! {
        output = query => Some(output),
        () = shutdown.begun().then(|()| sleep(STOP_GRACE)) => None,
    }
}

/// The sockets of a config. Queries wait in them until [`start`].
#[derive(Debug)]
pub struct BoundDns {
    config: Config,
    listeners: Vec<Listener>,
}

/// Binds every address for UDP and TCP, and has the sockets kept for the next process.
pub fn bind(config: Config, sockets: &SocketStore) -> Result<BoundDns, Error> {
    config.guard()?;
    let listeners = config.listen.iter().map(|addr| bind_address(*addr, &config, sockets));
    let listeners: Vec<Listener> = listeners.collect::<Result<_, _>>()?;
    for listener in &listeners {
        sockets.keep(&[&listener.tcp]);
        sockets.keep(&listener.udp);
    }
    Ok(BoundDns { config, listeners })
}

/// Answers queries until the shutdown.
pub fn start(
    BoundDns { config, listeners }: BoundDns,
    cluster: Cluster,
    context: TaskContext,
    metrics: &Metrics,
) -> Result<Handle, Error> {
    let zone = Arc::new(config.zone(cluster.name().clone())?);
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
        startup_deadline: Instant::now() + limits::LEADER_TIMEOUT,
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

#[derive(Debug)]
struct Listener {
    addr: SocketAddr,
    tcp: TcpListener,
    udp: Vec<UdpSocket>,
}

/// Binds TCP first: it fails if another program has the port, while a shared UDP port wouldn't.
fn bind_address(
    addr: SocketAddr,
    config: &Config,
    sockets: &SocketStore,
) -> Result<Listener, Error> {
    let all = &config.listen;
    let mut tries = if addr.port() == 0 { BIND_ATTEMPTS } else { 1 };
    loop {
        let tcp = sockets.bind_tcp(LISTEN, addr, all)?;
        let bound = tcp.local_addr().unwrap_or(addr);
        let udp = sockets.bind_udp(LISTEN, bound, all, config.workers.max(1));
        tries -= 1;
        match udp {
            Ok(udp) => return Ok(Listener { addr: bound, tcp, udp }),
            Err(error) if tries == 0 => return Err(error.into()),
            Err(_) => {}
        }
    }
}
