//! The HTTP listeners: bound before anything starts, served once everything runs.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use axum::Extension;
use axum::extract::Request;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use futures::FutureExt as _;
use http::StatusCode;
use tower::Layer as _;

use remora_admin_api::ListenerInfo;
use remora_cluster::Cluster;
use remora_config::{HttpConfig, HttpListen};
use remora_etcd::GrpcRouter;
use remora_http::{
    AuditLog, ControlSocket, Handler, HostRules, HttpListener, Limits, Routes, Traced,
    UnixSocketListener, serve,
};
use remora_lifecycle::{Gate, TaskContext};
use remora_net::{ListenAddr, OwnListener, Privilege, SocketStore};
use remora_telemetry::{Metrics, Tracer};
use remora_tls::ServerTls;

use super::token_gate::{require_token, require_token_of_checks};

/// The name of a listener that serves only metrics and probes.
pub(super) const METRICS: &str = "metrics";
const ROUTES: Routes =
    Routes(&[remora_admin::ROUTE_RULES, remora_consul::ROUTE_RULES, remora_etcd::ROUTE_RULES]);

/// The bound HTTP listeners, with their shared settings.
pub(super) struct Listeners {
    bound: Vec<BoundListener>,
    tls: Option<ServerTls>,
    hosts: Vec<String>,
    audit: Option<AuditLog>,
    /// True if the listeners serve the web UI.
    pub(super) has_ui: bool,
    /// True if local programs may drain the agent without a token.
    trusts_local_clients: bool,
    requires_token: bool,
    /// True if a service manager keeps the local sockets while the agent restarts.
    has_socket_store: bool,
}

struct BoundListener {
    socket: HttpListener,
    /// The listener's entry in the status.
    listener: ListenerInfo,
    audience: Audience,
    /// A unix socket has its own entry.
    own: Option<Arc<OwnListener>>,
}

/// Who can connect to a listener.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Audience {
    Network,
    /// Only this host, which includes web pages in a local browser.
    Loopback,
    /// The agent's user and group, through a unix socket.
    Group,
    /// The same, and they control the agent without a token.
    Control,
}

impl Listeners {
    pub(super) fn bind(
        config: HttpConfig,
        is_sidecar: bool,
        sockets: &SocketStore,
        metrics: &Metrics,
    ) -> Result<Listeners> {
        let tls = config.tls.map(|files| ServerTls::open(files, metrics)).transpose()?;
        let all = config.listen.iter().chain(&config.metrics_listen);
        let all: Vec<SocketAddr> = all.filter_map(HttpListen::addr).collect();
        let bind = |setting, listen| match listen {
            HttpListen::Plain(addr) => bind_tcp(setting, addr, &all, None, sockets),
            HttpListen::Secure(addr) => {
                let tls = tls.clone().ok_or_else(|| anyhow!("{setting}: needs http.tls"))?;
                bind_tcp(setting, addr, &all, Some(tls), sockets)
            }
            HttpListen::Unix(path) => bind_unix(setting, path, Audience::Group, sockets),
        };
        let mut bound = Vec::new();
        for listen in config.listen {
            bound.push(bind("http.listen", listen)?);
        }
        for listen in config.metrics_listen {
            let mut metrics = bind("http.metrics_listen", listen)?;
            METRICS.clone_into(&mut metrics.listener.name);
            bound.push(metrics);
        }
        if let Some(path) = config.control_socket {
            bound.push(bind_unix("http.control_socket", path, Audience::Control, sockets)?);
        }
        let audit = config.audit_log.map(|path| {
            AuditLog::open(&path, metrics)
                .map_err(|error| anyhow!("http.audit_log: {}: {error}", path.display()))
        });
        let audit = audit.transpose()?;
        Ok(Listeners {
            bound,
            tls,
            hosts: config.hosts,
            audit,
            has_ui: config.ui,
            trusts_local_clients: is_sidecar,
            requires_token: config.require_token,
            has_socket_store: sockets.is_available(),
        })
    }

    /// Returns the agent's certificate, if it has one.
    pub(super) fn tls(&self) -> Option<ServerTls> {
        self.tls.clone()
    }

    pub(super) fn infos(&self) -> impl Iterator<Item = ListenerInfo> {
        self.bound.iter().map(|bound| bound.listener.clone())
    }

    /// Serves the APIs on every listener until the shutdown.
    pub(super) fn serve(
        self,
        router: &GrpcRouter,
        max_body: usize,
        cluster: &Cluster,
        tracer: &Tracer,
        context: &TaskContext,
    ) {
        let audit = self.audit.map(|log| {
            let cluster = cluster.clone();
            log.with_tokens(cluster.redactor(), move |entry, token| {
                cluster.audit_token(entry, token)
            })
        });
        let for_edges =
            Traced::new(tracer.clone(), cluster.redactor(), ROUTES, "https", router.clone());
        remora_forward::serve_edges(
            cluster,
            Handler::new(for_edges, ROUTES),
            max_body,
            audit.clone(),
            context,
        );
        if let Some(tls) = self.tls {
            context.tasks.spawn("http tls", tls.follow(context.clone()));
        }
        let caught_up = cluster.clone().catch_up_after_start().shared();
        for BoundListener { socket, audience, listener, own } in self.bound {
            let loopback = audience == Audience::Loopback;
            let rules = HostRules {
                loopback,
                names: self.hosts.clone(),
                trusts_local_clients: self.trusts_local_clients,
            };
            let mut router = router.clone();
            if loopback {
                // An address without a scheme is plain HTTP.
                let plain = if listener.address.contains("://") { "" } else { "http://" };
                router = router.on_loopback(&format!("{plain}{}", listener.address));
            }
            let is_secure = matches!(socket, HttpListener::Secure(..));
            let scheme = if is_secure { "https" } else { "http" };
            let router = Traced::new(tracer.clone(), cluster.redactor(), ROUTES, scheme, router);
            let handler = match audience {
                _ if listener.name == METRICS => {
                    Handler::new(from_fn(only_metrics).layer(router), ROUTES)
                }
                Audience::Network if self.requires_token => {
                    let gate = from_fn_with_state((cluster.clone(), ROUTES), require_token);
                    Handler::new(gate.layer(router), ROUTES)
                }
                Audience::Loopback if self.requires_token => {
                    let gate =
                        from_fn_with_state((cluster.clone(), ROUTES), require_token_of_checks);
                    Handler::new(gate.layer(router), ROUTES)
                }
                Audience::Control => Handler::new(Extension(ControlSocket).layer(router), ROUTES),
                Audience::Network | Audience::Loopback | Audience::Group => {
                    Handler::new(router, ROUTES)
                }
            };
            let serving =
                serve(socket, handler, rules, Limits::default(), audit.clone(), context.clone());
            let is_kept = self.has_socket_store && audience != Audience::Network;
            let (caught_up, shutdown) = (caught_up.clone(), context.shutdown.clone());
            context.tasks.spawn("http", async move {
                // Clients have queued here during the restart. Until the agent has caught up, many
                // routes would answer them with an error or an empty result.
                if is_kept {
                    shutdown.or(caught_up).await;
                }
                serving.await;
                drop(own);
            });
        }
        context.readiness_gates.open(Gate::Listening);
    }
}

async fn only_metrics(request: Request, next: Next) -> Response {
    match request.uri().path().split('/').nth(1) {
        Some("metrics" | "health" | "livez" | "readyz") => next.run(request).await,
        _ => (StatusCode::NOT_FOUND, "404 page not found\n").into_response(),
    }
}

fn bind_tcp(
    setting: &str,
    addr: SocketAddr,
    all: &[SocketAddr],
    tls: Option<ServerTls>,
    sockets: &SocketStore,
) -> Result<BoundListener> {
    let socket = sockets.bind_tcp(setting, addr, all)?;
    let addr = socket.local_addr()?;
    let loopback = remora_net::is_loopback(addr);
    // A local app has no other agent to turn to. A remote client does, as soon as it is refused.
    if loopback {
        sockets.keep(&[&socket]);
    }
    let (socket, address, insecure) = match tls {
        Some(tls) => (HttpListener::Secure(socket, tls), format!("https://{addr}"), false),
        None => (HttpListener::Plain(socket), addr.to_string(), !loopback),
    };
    let audience = if loopback { Audience::Loopback } else { Audience::Network };
    let listener = ListenerInfo::new("http", address, insecure);
    let own = Some(ListenAddr::Tcp(addr).register(Privilege::Api));
    Ok(BoundListener { socket, listener, audience, own })
}

fn bind_unix(
    setting: &str,
    path: PathBuf,
    audience: Audience,
    sockets: &SocketStore,
) -> Result<BoundListener> {
    let listener = ListenerInfo::new("http", format!("unix:{}", path.display()), false);
    let mut socket = UnixSocketListener::new(sockets.bind_unix(setting, &path)?, path);
    socket.keep_in(sockets);
    Ok(BoundListener { socket: HttpListener::Unix(socket), listener, audience, own: None })
}
