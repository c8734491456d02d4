//! The result of resolving a config: what each crate is started with.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use remora_identity::ApiIssuer;
use remora_tls::TlsFiles;

use super::app::AppSpec;
use super::traces::TracesConfig;
use super::value_types::HttpListen;

/// The config of every crate, validated and consistent with each other.
#[derive(Debug)]
pub struct Resolved {
    pub cluster: remora_cluster::Config,
    pub registration: remora_registration::Config,
    pub http: HttpConfig,
    pub consul: remora_consul::Config,
    pub etcd: remora_etcd::Config,
    pub dns: remora_dns::Config,
    pub proxy: remora_proxy::Config,
    pub files: remora_files::Config,
    pub links: Vec<remora_link::LinkConfig>,
    /// The trace export. `None` if tracing is off.
    pub traces: TracesConfig,
    pub app: Option<AppSpec>,
    /// True if the advertised address was derived from a route, and not chosen by the user.
    pub has_routed_address: bool,
    /// The default address of an agent that is about to join, if later starts have to keep it.
    pub address_to_store: Option<IpAddr>,
    /// True if the agent belongs to one pod, and ends with it.
    pub sidecar: bool,
    /// The namespace of the service names that the app does not qualify.
    pub namespace: remora_model::Namespace,
    /// The bytes that the agent may use, if the config says so.
    pub memory: Option<usize>,
    /// How long the agent serves on after a stop signal, while it reports that it is not ready.
    pub shutdown_delay: std::time::Duration,
    /// The namespaces whose labelled Services the agent registers.
    pub kubernetes_sync: Option<BTreeSet<String>>,
}

/// The resolved config of the HTTP listeners.
#[derive(Debug)]
pub struct HttpConfig {
    pub listen: Vec<HttpListen>,
    pub metrics_listen: Vec<HttpListen>,
    /// Set if any of `listen` uses TLS.
    pub tls: Option<TlsFiles>,
    /// The source of the certificate in `tls`, if the server issues its own.
    pub issuer: Option<Arc<ApiIssuer>>,
    pub hosts: Vec<String>,
    /// True if the web UI is served.
    pub ui: bool,
    pub audit_log: Option<PathBuf>,
    pub control_socket: Option<PathBuf>,
    pub require_token: bool,
}
