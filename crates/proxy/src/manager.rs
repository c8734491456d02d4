//! Starts, reconfigures, drains and stops upstreams while the agent runs.
//!
//! An upstream forwards the connections of a local listener to the instances of a service. Apps
//! depend on it for every call, so a reload must not refuse or break connections that it does not
//! concern, and a config that cannot be applied must change nothing. A config is therefore applied
//! in two steps:
//!
//! 1. `bind` does everything that can fail. It opens the sockets of new addresses and loads the TLS
//!    files, but does not touch what is running.
//! 2. `start` or `Proxy::apply` puts the result into service, and cannot fail.
//!
//! # Listeners and upstreams
//!
//! A listener owns a socket, and is identified by its configured address. It points to an
//! `Upstream`, which has the settings and the instances, and which a reload replaces atomically.
//! For each address, a reload does one of the following:
//!
//! | the upstream's config | listener | open connections |
//! |---|---|---|
//! | is new | starts | |
//! | is unchanged | stays | continue |
//! | has changed, but keeps its service, protocol and fallbacks | stays | continue |
//! | has changed otherwise | stays | are closed after the `drain` time |
//! | is gone | closes | are closed after the `drain` time |
//!
//! At a shutdown, `Proxy::drained` keeps serving until the clients have finished. At a handover to
//! a new process, `Proxy::hand_over` stops accepting instead. The socket store keeps the sockets
//! open, so new clients wait in the kernel's accept queue until that process serves them.
//!
//! # Example
//!
//! Port 9001 forwards to `db`, and port 9002 to `cache`. A reload points 9001 to `db-v2`, removes
//! 9002 and adds 9003. `bind` opens only 9003; if that port is taken, the reload fails and both
//! upstreams run as before. Then `apply` starts 9003, gives the listener of 9001 its new upstream,
//! and closes 9002. New connections to 9001 reach `db-v2` at once, while the open connections to
//! `db` and `cache` have their `drain` time to finish.

mod calls;
mod error;
mod manual_ejection;
mod status;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep};

use remora_admin_api::{UpstreamInstance, UpstreamTotal};
use remora_cluster::Cluster;
use remora_http::UnixSocketListener;
use remora_lifecycle::{Shutdown, TaskContext};
use remora_net::{ListenAddr, OwnListener, Privilege, SocketStore};
use remora_telemetry::{Metrics, Tracer};
use remora_tls::{ServerTls, TlsConnector};

use crate::config::{Config, Listen, UpstreamConfig};
use crate::listener::accept::ListeningSocket;
use crate::listener::services::{DnsZone, ServiceUpstreams};
use crate::listener::{Listener, udp};
use crate::upstream::Upstream;
use crate::upstream::endpoint::EndpointTarget;
use crate::upstream::metrics::ProxyMetrics;
use crate::upstream::starter::UpstreamStarter;

pub use error::Error;
pub use manual_ejection::EjectionError;

/// A stopping agent goes on serving until no client has connected for this long.
const DRAIN_QUIET_TIME: Duration = Duration::from_secs(1);
const DRAIN_POLL: Duration = Duration::from_millis(50);

/// The upstreams of a config, with the sockets of those that are new. They are not served yet.
pub struct BoundUpstreams {
    upstreams: Vec<BoundUpstream>,
    shared: ListenerResources,
}

/// Resources shared by all listeners.
#[derive(Clone, Default)]
pub struct ListenerResources {
    /// The agent's own certificate, for listeners with TLS.
    pub tls: Option<ServerTls>,
    /// Provides the sockets of the previous process, and keeps this process's sockets for the next.
    pub sockets: SocketStore,
    pub tracer: Tracer,
    /// Decides which hosts are services, for listeners that serve every service.
    pub zone: DnsZone,
}

struct BoundUpstream {
    config: UpstreamConfig,
    tls: Option<Arc<TlsConnector>>,
    /// `None` if a running listener already has this address, and keeps its socket.
    socket: Option<OpenSocket>,
    /// Keeps health checks and other upstreams from misusing this socket (see `register_listener`).
    /// A health check could connect as soon as the socket is bound, so the entry must exist before
    /// the upstream runs.
    _own: Option<Arc<OwnListener>>,
}

enum OpenSocket {
    Stream(ListeningSocket),
    Udp(UdpSocket),
}

/// The running upstreams.
#[derive(Clone)]
pub struct Proxy {
    starter: UpstreamStarter,
    shared: ListenerResources,
    /// In the order of the config.
    running: Arc<Mutex<Vec<Running>>>,
}

/// One upstream and its listener.
struct Running {
    /// The local address, with the port that the system has chosen if the config says 0.
    listen: Listen,
    listener: Listener,
    /// Keeps the address among the process's own listeners.
    own_listener: Option<Arc<OwnListener>>,
    /// Has a child of the agent's shutdown signal, so that a handover can stop this listener and
    /// its upstreams while the rest of the agent still runs.
    starter: UpstreamStarter,
    /// Begins when the last client of a TCP or unix listener has disconnected.
    closed: Shutdown,
}

/// Opens the sockets of all upstreams. Clients may connect from now on, and wait until `start`.
pub fn bind(config: Config, shared: ListenerResources) -> Result<BoundUpstreams, Error> {
    bind_missing(&[], config, &shared)
}

/// Like [`bind`], but skips the upstreams whose sockets are among `open`.
fn bind_missing(
    open: &[Listen],
    config: Config,
    shared: &ListenerResources,
) -> Result<BoundUpstreams, Error> {
    let all: Vec<Listen> = config.upstreams.iter().map(|one| one.listen.clone()).collect();
    let bound = config.upstreams.into_iter().enumerate().map(|(position, config)| {
        let setting = format!("upstreams[{position}].listen");
        let listen = &config.listen;
        if let Listen::Tcp(addr) | Listen::Udp(addr) = *listen
            && !remora_net::is_loopback(addr)
            && !config.insecure
        {
            return Err(Error::Insecure { setting, addr });
        }
        // Only the first upstream with an address may take over its open socket. A second one with
        // the same address has to bind a socket itself.
        let is_open = open.contains(listen) && !all.iter().take(position).any(|one| one == listen);
        let socket =
            if is_open { None } else { Some(open_socket(&setting, listen, &all, shared)?) };
        let tls =
            config.tls.as_ref().map(|tls| TlsConnector::new(tls.files.clone())).transpose()?;
        let _own = register_listener(listen, &config);
        Ok(BoundUpstream { tls: tls.map(Arc::new), config, socket, _own })
    });
    Ok(BoundUpstreams { upstreams: bound.collect::<Result<_, Error>>()?, shared: shared.clone() })
}

fn open_socket(
    setting: &str,
    listen: &Listen,
    all: &[Listen],
    shared: &ListenerResources,
) -> Result<OpenSocket, Error> {
    let all: Vec<SocketAddr> = all.iter().filter_map(Listen::addr).collect();
    let open = |addr: SocketAddr| shared.sockets.bind_tcp(setting, addr, &all);
    Ok(OpenSocket::Stream(match listen {
        Listen::Udp(addr) => {
            // `bind_udp` returns at least one socket, or an error.
            let socket = shared.sockets.bind_udp(setting, *addr, &all, 1)?.swap_remove(0);
            return Ok(OpenSocket::Udp(socket));
        }
        Listen::Tcp(addr) => ListeningSocket::tcp(open(*addr)?, None),
        Listen::Tls(addr) => {
            let tls = shared.tls.clone();
            let tls = tls.ok_or_else(|| Error::NoCertificate { setting: setting.to_owned() })?;
            ListeningSocket::tcp(open(*addr)?, Some(tls))
        }
        Listen::Unix(path) => {
            let socket = shared.sockets.bind_unix(setting, path)?;
            ListeningSocket::Unix(UnixSocketListener::new(socket, path.clone()))
        }
    }))
}

/// Adds the listener's address to the list of this process's own listeners, against which the
/// addresses of checks and instances are validated. Otherwise anyone who can register a check or an
/// instance could point it at this listener. The agent would then connect for them, with the
/// upstream's credentials and from inside the host. Returns `None` for a unix socket, which is
/// registered separately, and for a listener that needs no protection.
fn register_listener(listen: &Listen, config: &UpstreamConfig) -> Option<Arc<OwnListener>> {
    let addr = listen.addr()?;
    let transport =
        if matches!(listen, Listen::Udp(_)) { ListenAddr::Udp } else { ListenAddr::Tcp };
    let has_certificate = config.tls.as_ref().is_some_and(|tls| tls.files.pair.is_some());
    let has_credentials = has_certificate || !config.headers.set.is_empty();
    let privilege = if has_credentials { Privilege::Credentials } else { Privilege::Lookups };
    let targets: Vec<_> = config.configured_addrs.iter().map(|(_, it)| transport(*it)).collect();
    // A listener on the network that has neither credentials nor configured addresses gives the
    // agent nothing that any other client could not get from it.
    let is_guarded = remora_net::is_loopback(addr) || has_credentials || !targets.is_empty();
    is_guarded.then(|| transport(addr).register_upstream(privilege, targets))
}

/// Serves the upstreams until the shutdown.
pub fn start(
    bound: BoundUpstreams,
    cluster: Cluster,
    context: TaskContext,
    metrics: &Metrics,
) -> Proxy {
    let (meters, leaving) = (Arc::new(ProxyMetrics::new(metrics)), Shutdown::default());
    let starter = UpstreamStarter { cluster, context, meters, leaving, running: Arc::default() };
    let proxy = Proxy { starter, shared: bound.shared.clone(), running: Arc::default() };
    proxy.apply(bound);
    proxy
}

impl Proxy {
    /// Returns the upstream at this position of the config.
    #[cfg(test)]
    pub(crate) fn configured_upstream(&self, position: usize) -> Arc<Upstream> {
        self.running.lock()[position].listener.upstream.load_full()
    }

    /// Returns the address of each upstream's listener, in the order of the config.
    pub fn listeners(&self) -> Vec<Listen> {
        self.running.lock().iter().map(|one| one.listen.clone()).collect()
    }

    /// Returns the status of each instance.
    pub fn status(&self) -> Vec<UpstreamInstance> {
        let upstreams = self.upstreams().into_iter();
        upstreams.flat_map(|(listen, upstream)| status::instances(&listen, &upstream)).collect()
    }

    /// Returns the totals of each upstream.
    pub fn totals(&self) -> Vec<UpstreamTotal> {
        let upstreams = self.upstreams().into_iter();
        upstreams.map(|(listen, upstream)| status::total(&listen, &upstream)).collect()
    }

    /// Returns the upstreams that run now, with their listeners.
    pub(crate) fn upstreams(&self) -> Vec<(Listen, Arc<Upstream>)> {
        let running = self.running.lock();
        let all = running.iter().flat_map(|one| {
            let upstreams = status::upstreams(&one.listener).into_iter();
            upstreams.map(|upstream| (one.listen.clone(), upstream))
        });
        all.collect()
    }

    /// Opens the sockets that a new config needs in addition to the open ones. Changes nothing
    /// else. Reloads must not overlap: the result is valid only until the next `apply`. The agent's
    /// control loop runs one reload at a time.
    pub fn bind(&self, config: Config) -> Result<BoundUpstreams, Error> {
        let open: Vec<Listen> = self.running.lock().iter().map(Running::configured).collect();
        bind_missing(&open, config, &self.shared)
    }

    /// Replaces the running upstreams by these. Unchanged ones are not interrupted. If the upstream
    /// of a listener has changed, the listener stays, and the next request or connection uses the
    /// new upstream. Connections through a removed upstream have its `drain` time to end.
    pub fn apply(&self, bound: BoundUpstreams) {
        let mut running = self.running.lock();
        // Listeners that stay are moved back from this list. Those that remain in it are removed.
        let mut before = std::mem::take(&mut *running);
        let labels: Vec<String> = before.iter().map(Running::label).collect();
        for BoundUpstream { config, tls, socket, _own } in bound.upstreams {
            let same = |one: &Running| socket.is_none() && one.configured() == config.listen;
            let kept = before.iter().position(same).map(|position| before.remove(position));
            match (kept, socket) {
                (Some(kept), _) => running.push(self.change(kept, config, tls)),
                (None, Some(socket)) => running.push(self.open(socket, config, tls)),
                // Cannot happen: `bind` only leaves out the sockets of running upstreams.
                (None, None) => {}
            }
        }
        for removed in &before {
            self.starter.retire(&removed.listener.upstream.load());
            self.shared.sockets.forget(&match &removed.listen {
                Listen::Tcp(addr) | Listen::Tls(addr) => ListenAddr::Tcp(*addr),
                Listen::Udp(addr) => ListenAddr::Udp(*addr),
                Listen::Unix(path) => ListenAddr::Unix(path.clone()),
            });
            removed.listener.closing.begin();
        }
        // `forget` drops the status and metrics of a label only if no running upstream has it, so
        // it must come after the new upstreams have started.
        for label in &labels {
            self.starter.forget(label);
        }
    }

    /// Starts a listener on a new socket, and its upstream.
    fn open(
        &self,
        mut socket: OpenSocket,
        config: UpstreamConfig,
        tls: Option<Arc<TlsConnector>>,
    ) -> Running {
        // The socket store keeps each socket for the next process. The local address is read back
        // because the config may have port 0.
        let listen = match &mut socket {
            OpenSocket::Stream(ListeningSocket::Tcp(listener, server_tls)) => {
                self.shared.sockets.keep(&[&*listener]);
                let kind = if server_tls.is_some() { Listen::Tls } else { Listen::Tcp };
                listener.local_addr().ok().map(kind)
            }
            OpenSocket::Stream(ListeningSocket::Unix(listener)) => {
                listener.keep_in(&self.shared.sockets);
                // The address of a unix socket is the path in the config.
                None
            }
            OpenSocket::Udp(socket) => {
                self.shared.sockets.keep(&[&*socket]);
                socket.local_addr().ok().map(Listen::Udp)
            }
        };
        let listen = listen.unwrap_or_else(|| config.listen.clone());
        let own_listener = register_listener(&listen, &config);
        let context = &self.starter.context;
        let starter = UpstreamStarter {
            context: TaskContext { shutdown: context.shutdown.child(), ..context.clone() },
            ..self.starter.clone()
        };
        let (closing, closed) = (starter.context.shutdown.child(), Shutdown::default());
        let upstream = starter.start(config, tls, &listen, Shutdown::default(), None);
        let zone = self.shared.zone.clone();
        let services = ServiceUpstreams::new(starter.clone(), listen.clone(), zone);
        let listener = Listener::new(upstream, services, closing, self.shared.tracer.clone());
        match socket {
            OpenSocket::Stream(socket) => {
                let running = listener.clone().run(socket, context.clone());
                let closed = closed.clone();
                context.tasks.spawn("proxy listener", running.map(move |()| closed.begin()));
            }
            OpenSocket::Udp(socket) => {
                context.tasks.spawn("proxy datagrams", udp::run(listener.clone(), socket));
            }
        }
        Running { listen, listener, own_listener, starter, closed }
    }

    /// Gives a running listener the upstream of a new config. Its socket stays open.
    fn change(
        &self,
        mut running: Running,
        config: UpstreamConfig,
        tls: Option<Arc<TlsConnector>>,
    ) -> Running {
        let old = running.listener.upstream.load_full();
        if old.config == config {
            // The TLS files may have new contents under the same paths. The connector is updated in
            // place, because the upstreams of a wildcard listener all share it.
            if let (Some(current), Some(newer)) = (&old.connector.tls, &tls) {
                current.update(newer);
            }
            return running;
        }
        self.starter.retire(&old);
        running.own_listener = register_listener(&running.listen, &config);
        let changes_instances = !config.keeps_instances_of(&old.config);
        // If the old instances are all still allowed, open connections need not be closed. The new
        // upstream then shares the old one's cutoff signal, so that a later change closes the
        // connections of both. Otherwise the old connections are closed after their `drain` time.
        let cutoff = if changes_instances { Shutdown::default() } else { old.cutoff.clone() };
        let predecessor = (!changes_instances).then_some(&*old);
        let upstream = running.starter.start(config, tls, &running.listen, cutoff, predecessor);
        running.listener.upstream.store(upstream);
        if changes_instances {
            let shutdown = self.starter.context.shutdown.clone();
            self.starter.context.tasks.spawn("proxy drain", async move {
                let _ = shutdown.or(sleep(old.config.timeouts.drain)).await;
                old.cutoff.begin();
            });
        }
        running
    }

    /// From now on, an upstream that has no other instances keeps those of this agent's own node,
    /// even after the node is drained. The agent calls this before it stops its app, whose
    /// processes may still have to reach each other.
    pub fn keep_local_instances(&self) {
        self.starter.leaving.begin();
    }

    /// Stops accepting connections, which then wait for the next process. Returns once the open
    /// requests have ended, or their `drain` times have passed.
    ///
    /// An instance on this node may call other upstreams to answer an open request. So those that
    /// lead to such instances are closed first, and the others serve until then. The first group
    /// closes all at once, because a nested call cannot be told from a new request. If one of its
    /// listeners stayed open for nested calls, it would also accept new requests, which may need a
    /// listener that is already closed.
    ///
    /// The agent stops its health checks before it calls this, because an app may need the closed
    /// upstreams to pass them.
    pub async fn hand_over(&self) {
        let node = self.starter.cluster.name();
        let is_local = |target: &Arc<EndpointTarget>| target.endpoint.is_on(node.as_str());
        let has_local_instance = |one: &Running| {
            status::upstreams(&one.listener).iter().any(|it| it.targets().iter().any(is_local))
        };
        for only_local in [true, false] {
            // Datagrams have no end to wait for, so they are forwarded until the agent exits.
            let closing: Vec<Shutdown> = (self.running.lock().iter())
                .filter(|one| !matches!(one.listen, Listen::Udp(_)))
                .filter(|one| !only_local || has_local_instance(one))
                .inspect(|one| one.starter.context.shutdown.begin())
                .map(|one| one.closed.clone())
                .collect();
            for closed in closing {
                closed.begun().await;
            }
        }
    }

    /// Returns once no client uses the upstreams any more, or their `drain` times have passed. The
    /// upstreams are served meanwhile. They count as unused after `DRAIN_QUIET_TIME` without an
    /// open or a new connection. `is_expected` tells whether more calls may come, because a local
    /// app is still at work. That counts as use too.
    pub async fn drained(&self, is_expected: impl Fn() -> bool) {
        let begun = Instant::now();
        let mut quiet_since = begun;
        let mut previous_uses = None;
        loop {
            // The numbers of accepted and of open connections, for each upstream that is still
            // within its `drain` time.
            let uses: Vec<(u64, i64)> = {
                let running = self.running.lock();
                let loaded = running.iter().map(|one| one.listener.upstream.load());
                let serving = loaded.filter(|one| begun.elapsed() < one.config.timeouts.drain);
                serving.map(|one| one.meter.uses()).collect()
            };
            if uses.is_empty() {
                return;
            }
            let is_used = uses.iter().any(|(_, open)| *open > 0) || is_expected();
            // A short connection may open and close between two polls. Only the changed count of
            // accepted connections shows it.
            if is_used
                || previous_uses.replace(uses.clone()).is_some_and(|previous| previous != uses)
            {
                quiet_since = Instant::now();
            }
            if quiet_since.elapsed() >= DRAIN_QUIET_TIME {
                return;
            }
            sleep(DRAIN_POLL).await;
        }
    }
}

impl Running {
    /// Returns the listen address as configured.
    fn configured(&self) -> Listen {
        self.listener.upstream.load().config.listen.clone()
    }

    /// Returns the name of the current upstream in metrics and in the status.
    fn label(&self) -> String {
        self.listener.upstream.load().label.clone()
    }
}
