//! Builds the agent bottom-up from its config, starts it, and stops it in reverse.

mod app;
#[cfg(test)]
mod chart_defaults;
mod config_watch;
mod control_loop;
mod frontends;
mod insecure_listeners;
mod listeners;
mod memory_watch;
mod port_users;
mod published_address;
mod reload_result;
mod shutdown;
mod signals;
mod temp_data_dir;
mod token_gate;
mod unit_state;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::Router;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use remora_admin::ui;
use remora_admin_api::ListenerInfo;
use remora_cluster::{Cluster, wait_for_successor};
use remora_config::Resolved;
use remora_files::Files;
use remora_forward::Forwarder;
use remora_http::HttpMetrics;
use remora_identity::DataDir;
use remora_kubernetes::ApiServer;
use remora_lifecycle::disk::RealDisk;
use remora_lifecycle::memory;
use remora_lifecycle::{
    AgentControl, Gate, PendingRequest, Shutdown, Signal, TaskContext, process, run_blocking,
};
use remora_link::Links;
use remora_net::SocketStore;
use remora_proxy::{Listen, Proxy};
use remora_registration::{KubernetesSync, Registration};
use remora_telemetry::{Logs, Metrics, register_output_metrics};
use remora_trace_exporter::TraceExporter;

use app::{ForwardedSignals, Listing};
use control_loop::{Stop, app_port_warning, report_app_port};
use frontends::Frontends;
use insecure_listeners::InsecureListeners;
use listeners::{Listeners, METRICS};
use unit_state::UnitState;

pub use app::StartError;
pub use control_loop::ConfigSource;
pub use reload_result::request_reload;
pub use signals::Signals;
pub use temp_data_dir::TempDataDir;

/// How long a start may continue after a signal, so that it ends with an orderly stop.
const START_GRACE: Duration = Duration::from_millis(250);

/// Set for an agent that has restarted to join reinstalled servers.
const REJOINING: &str = "REMORA_REJOINING";
/// The time for the other sidecars to do the same. Before, their services would seem to be empty.
const REJOIN_PAUSE: Duration = Duration::from_secs(5);

/// A running agent. [`Agent::stop`] shuts it down in order. Dropping it is like a crash.
pub struct Agent {
    /// The context of the cluster's tasks, which end last.
    core: TaskContext,
    /// The context of heartbeats, checks and registrations. It outlasts the requests that need them.
    presence: TaskContext,
    /// The context of DNS. It ends after the other frontends, because resolvers wait only for seconds.
    dns: TaskContext,
    /// The context of everything else that serves clients. It ends first.
    frontends: TaskContext,
    /// Makes `/readyz` fail before anything ends.
    delayed_shutdown: Shutdown,
    cluster: Cluster,
    registration: Registration,
    listing: Listing,
    upstreams: Proxy,
    sockets: SocketStore,
    files: Files,
    links: Links,
    listeners: ListenerStatus,
    traces: TraceExporter,
    unit_state: UnitState,
    /// Requests of clients to reload the config or to leave the cluster.
    control_requests: mpsc::Receiver<PendingRequest>,
    /// False if a stop leaves the catalog as it is, for example because the agent has left.
    withdraws: bool,
    /// The agent belongs to one pod, and ends with it.
    is_sidecar: bool,
}

/// Runs an agent, and the app beside it if the config has one. Returns the exit code.
pub async fn run(resolved: Resolved, source: &ConfigSource) -> Result<u8> {
    let app = resolved.app.clone();
    let mut signals = Signals::listen().context("cannot listen for signals")?;
    let has_command = app.as_ref().is_some_and(|app| app.once || !app.command.is_empty());
    // A signal for the app must not end the agent, even before the app runs.
    let forwarded = app.as_ref().map(|_| ForwardedSignals::listen()).transpose()?;
    let (config, shutdown_delay) = (resolved.cluster.clone(), resolved.shutdown_delay);
    let may_restart = resolved.sidecar && config.data_dir.is_none() && source.is_repeatable();
    let Some(mut agent) = Agent::start(resolved, &mut signals).await? else {
        return Ok(if has_command { process::exit_code_of(Signal::TERM) } else { 0 });
    };
    if let Some((app, forwarded)) = app.zip(forwarded) {
        return agent.run_app(&app, source, &mut signals, forwarded).await;
    }
    let (cluster, core) = (agent.cluster.clone(), agent.core.clone());
    let result = tokio::select! {
        result = agent.run(source, &mut signals) => result,
        Ok(()) = wait_for_successor(&config, &cluster, &core), if may_restart => {
            return agent.restart(&mut signals).await;
        }
    };
    let result = match result {
        Ok(Stop::Signal) if !shutdown_delay.is_zero() => {
            agent.run_unready(shutdown_delay, source, &mut signals).await
        }
        result => result.map(drop),
    };
    agent.stop().await;
    // A failed agent exits with an error, so that its supervisor restarts it.
    result.map(|()| 0)
}

/// A worker takes no more I/O events than it serves before it looks again (61 tasks). The others
/// wait in the kernel, in order. In the worker's queue of 256 they would overflow, and be overtaken.
const IO_EVENTS_PER_TICK: usize = 56;

/// Runs the agent's future on a runtime of its own. `limit` is the memory that the config allows.
pub fn block_on<T>(limit: Option<usize>, future: impl Future<Output = Result<T>>) -> Result<T> {
    memory::set_up(memory::Setup { limit, release: crate::allocator::release });
    process::save_inherited();
    process::raise_file_limit();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(memory::budget().worker_threads())
        .enable_all()
        .on_thread_park(crate::allocator::collect)
        .max_io_events_per_tick(IO_EVENTS_PER_TICK)
        .build()
        .context("cannot start the runtime")?;
    let done = runtime.block_on(async {
        process::reap_orphans().context("cannot listen for signals")?;
        future.await
    });
    runtime.shutdown_timeout(Duration::from_secs(1));
    process::stop_all_trees();
    done
}

impl Agent {
    /// Starts the agent. Returns none if a signal stops the process before that is done. The
    /// started tasks then end as in a crash, which the files on disk and other agents tolerate.
    pub async fn start(resolved: Resolved, signals: &mut Signals) -> Result<Option<Agent>> {
        // Replaying the log blocks the thread, and signals have to be handled meanwhile.
        let runtime = Handle::current();
        let mut building = Box::pin(run_blocking(move || {
            let sockets = SocketStore::of_this_process();
            let built = runtime.block_on(Agent::build(resolved, sockets.clone()));
            built.inspect_err(|_| sockets.forget_all())
        }));
        let Some(built) = signals.or(&mut building).await else {
            tracing::info!("stopping during the start");
            // An agent serves requests shortly before its start is complete.
            if let Ok(Ok(Ok(agent))) = timeout(START_GRACE, building).await {
                agent.stop().await;
            }
            return Ok(None);
        };
        built?.map(Some)
    }

    /// Binds the listeners, starts the cluster and what depends on it, then serves clients.
    async fn build(mut resolved: Resolved, sockets: SocketStore) -> Result<Agent> {
        let core = TaskContext::default();
        let [presence, dns_context, frontends] = [(); 3].map(|()| core.child());
        report_app_port(&core.status_board, app_port_warning(&resolved));
        core.spawn_until_shutdown("memory", memory_watch::run(core.status_board.clone()));
        let metrics = Metrics::default();
        register_output_metrics(&metrics);
        let (traces, tracer) = TraceExporter::start(resolved.traces, &metrics)?;
        resolved.cluster.tracer = tracer.clone();
        let peer = resolved.cluster.advertise;
        let api_issuer = resolved.http.issuer.clone();
        // Sockets are bound early, so that local apps wait while the agent restarts instead of being
        // refused.
        let http = Listeners::bind(resolved.http, resolved.sidecar, &sockets, &metrics)?;
        let shared = remora_proxy::ListenerResources {
            tls: http.tls(),
            sockets: sockets.clone(),
            tracer: tracer.clone(),
            zone: remora_proxy::DnsZone::new(&resolved.dns.domains, resolved.namespace.clone()),
        };
        let upstreams = remora_proxy::bind(resolved.proxy, shared)?;
        let dns = remora_dns::bind(resolved.dns, &sockets)?;
        sockets.forget_rest();

        if let (Some(address), Some(dir)) = (resolved.address_to_store, &resolved.cluster.data_dir)
        {
            // Before the join, or a crash could leave a member that returns with another address.
            DataDir::new(Arc::new(RealDisk), dir.clone()).store_address(address)?;
        }
        let cluster = remora_cluster::start(resolved.cluster, core.clone(), &metrics).await?;
        if let Some(issuer) = &api_issuer {
            cluster.share_authority(issuer);
        }
        let is_routed = resolved.has_routed_address;
        let address = published_address::watch(peer.ip(), is_routed, cluster.clone(), core.clone());
        frontends.spawn_until_shutdown("published address", address);
        let is_sync = resolved.kubernetes_sync.is_some();
        if is_sync {
            resolved.registration.meta.insert(remora_admin::SYNC_META.into(), "true".into());
        }
        let (own, context) = (cluster.clone(), presence.clone());
        let registration =
            remora_registration::start(resolved.registration, own, context, &metrics)?;
        if let Some(namespaces) = resolved.kubernetes_sync {
            let api_server = ApiServer::of_this_pod().context("kubernetes_sync")?;
            let (cluster, registration, context) =
                (cluster.clone(), registration.clone(), frontends.clone());
            let sync = KubernetesSync {
                api_server,
                namespaces,
                separates_namespaces: resolved.namespace.name().is_some(),
                cluster,
                registration,
                context,
            };
            frontends.tasks.spawn("kubernetes sync", sync.run());
        }
        if std::env::var_os(REJOINING).is_some() {
            // This thread may block. A timer would panic if a signal ended the runtime.
            std::thread::sleep(REJOIN_PAUSE);
        }
        let links = Links::default();
        links.configure(resolved.links);
        links.start(&cluster, &frontends, &metrics);
        let dns = remora_dns::start(dns, cluster.clone(), dns_context.clone(), &metrics)?;
        let upstreams =
            remora_proxy::start(upstreams, cluster.clone(), frontends.clone(), &metrics);
        let files = remora_files::start(resolved.files, &cluster, &frontends, &metrics)?;

        let exposed = InsecureListeners::new(&core.status_board, &metrics);
        let listeners = ListenerStatus::new(peer, &http, &dns.addrs, exposed, &upstreams);

        let requests = HttpMetrics::new(&metrics);
        let forwarder = Forwarder::new(&cluster, &frontends);
        let listing = Listing {
            cluster: cluster.clone(),
            registration: registration.clone(),
            gates: core.readiness_gates.clone(),
        };
        let delayed_shutdown = Shutdown::default();
        let pages = remora_admin::AdminParts {
            delayed_shutdown: delayed_shutdown.clone(),
            forwarder: forwarder.clone(),
            cluster: cluster.clone(),
            context: frontends.clone(),
            metrics: metrics.clone(),
            requests: requests.clone(),
            listeners: listeners.published.subscribe(),
            frontends: Box::new(Frontends {
                upstreams: upstreams.clone(),
                renders: files.renders(),
                files: files.progress(),
                registration: registration.clone(),
                dns: dns.clone(),
                listing: listing.clone(),
                was_healthy: false.into(),
            }),
            has_ui: http.has_ui,
            api_issuer,
            is_sync,
        };
        let (agent_control, control_requests) = AgentControl::new();
        let consul = with_addresses(resolved.consul, &http, &dns);
        let handles = remora_consul::Handles {
            cluster: cluster.clone(),
            forwarder,
            links: links.clone(),
            registration: registration.clone(),
            requests,
            metrics,
            logs: Logs::of_this_process(),
            agent_control,
            context: frontends.clone(),
        };
        let max_body = consul.max_body().max(resolved.etcd.max_body());
        let router = api_router(remora_consul::router(consul, handles), resolved.etcd, pages);
        http.serve(&router, max_body, &cluster, &tracer, &frontends);
        tracing::info!(node = %cluster.name(), "agent is listening");
        let has_app = resolved.app.is_some_and(|app| !app.command.is_empty());
        Ok(Agent {
            unit_state: UnitState::start(has_app, &listing, &frontends),
            core,
            presence,
            dns: dns_context,
            frontends,
            delayed_shutdown,
            cluster,
            registration,
            listing,
            upstreams,
            sockets,
            files,
            links,
            listeners,
            traces,
            control_requests,
            // The synced pods outlive the agent. Its successor adopts their instances.
            withdraws: !is_sync,
            is_sidecar: resolved.sidecar,
        })
    }

    /// Returns the listeners of this agent, each with its purpose.
    pub fn listeners(&self) -> Vec<ListenerInfo> {
        self.listeners.published.borrow().clone()
    }

    /// Returns once every gate is open: listening, synced, registered, rendered.
    pub async fn ready(&self) {
        for gate in Gate::ALL {
            self.core.readiness_gates.wait(gate).await;
        }
    }
}

/// The agent's listeners, published for the status.
struct ListenerStatus {
    /// The address at which peers reach this agent.
    peer: SocketAddr,
    /// The listeners that stay as long as the agent runs.
    fixed: Vec<ListenerInfo>,
    exposed: InsecureListeners,
    published: watch::Sender<Vec<ListenerInfo>>,
}

impl ListenerStatus {
    fn new(
        peer: SocketAddr,
        http: &Listeners,
        dns: &[SocketAddr],
        exposed: InsecureListeners,
        upstreams: &Proxy,
    ) -> ListenerStatus {
        let fixed =
            http.infos().chain(dns.iter().map(|addr| plaintext_listener("dns", *addr))).collect();
        let mut status =
            ListenerStatus { peer, fixed, exposed, published: watch::Sender::default() };
        status.publish(upstreams);
        status
    }

    /// Publishes the listeners. Has to be called after every change of the upstreams.
    fn publish(&mut self, upstreams: &Proxy) {
        let mut all = self.fixed.clone();
        for (i, listen) in upstreams.listeners().iter().enumerate() {
            let insecure = matches!(listen, Listen::Tcp(addr) | Listen::Udp(addr) if !remora_net::is_loopback(*addr));
            all.push(ListenerInfo::new(&format!("upstreams[{i}]"), listen.to_string(), insecure));
        }
        self.exposed.announce(&all);
        all.push(ListenerInfo::new(remora_admin::CLUSTER, self.peer.to_string(), false));
        self.published.send_replace(all);
    }
}

/// Adds this agent's listen addresses to the config, because Consul clients can query them.
fn with_addresses(
    mut config: remora_consul::Config,
    http: &Listeners,
    dns: &remora_dns::Handle,
) -> remora_consul::Config {
    let apis = http.infos().filter(|listener| listener.name != METRICS);
    config.agent_settings.http = apis.map(|listener| listener.address).collect();
    config.agent_settings.dns.clone_from(&dns.addrs);
    config
}

/// Adds etcd's API, the agent's own endpoints and, unless it is disabled, the web UI.
fn api_router(
    consul: Router,
    etcd: remora_etcd::Config,
    parts: remora_admin::AdminParts,
) -> remora_etcd::GrpcRouter {
    let (gateway, rpc) = remora_etcd::routers(
        etcd,
        parts.cluster.clone(),
        parts.forwarder.clone(),
        parts.requests.clone(),
        &parts.metrics,
        parts.context.clone(),
    );
    let ui = if parts.has_ui { ui::router(&parts.requests) } else { Router::new() };
    rpc.before(consul.merge(gateway).merge(ui).merge(remora_admin::router(parts)))
}

/// Returns a listener without TLS.
fn plaintext_listener(name: &str, addr: SocketAddr) -> ListenerInfo {
    ListenerInfo::new(name, addr.to_string(), !remora_net::is_loopback(addr))
}
