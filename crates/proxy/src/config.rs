//! Configuration of upstreams.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;

use remora_model::{Folded, ServiceDef, host_of, limits};
use remora_tls::ClientFiles;

use crate::balance::Policy;

/// The configuration of the proxy.
#[derive(Debug, Clone, Default)]
pub struct Config {
    pub upstreams: Vec<UpstreamConfig>,
}

/// One local listener in front of a service's healthy instances.
#[derive(Debug, Clone, PartialEq)]
pub struct UpstreamConfig {
    /// The name of the service. [`EVERY_SERVICE`]: each request names its own.
    pub service: String,
    /// Only instances with this tag are used.
    pub tag: Option<String>,
    /// The linked datacenter of the service. None: the own one.
    pub datacenter: Option<String>,
    /// Each gets traffic only while those before it have no usable instance.
    pub fallback: Vec<Target>,
    pub listen: Listen,
    pub protocol: Protocol,
    pub balance: Policy,
    /// The part of a request that [`Policy::RingHash`] hashes.
    pub hash_on: HashOn,
    /// Has to be set for a listener beyond loopback without TLS.
    pub insecure: bool,
    /// TLS to the instances. None: they are reached without it.
    pub tls: Option<InstanceTls>,
    /// Clients begin with a header of the PROXY protocol, which has their address.
    pub accept_proxy: bool,
    /// Connections to instances begin with a header of the PROXY protocol, version 2.
    pub send_proxy: bool,
    /// The maximum number of open client connections.
    pub connections: usize,
    /// The maximum number of requests, or connections over TCP, that one instance handles at once.
    pub instance_requests: u32,
    /// The maximum number of requests that wait while all instances are at `instance_requests`.
    pub pending: usize,
    /// How often a failed request is sent again.
    pub retries: usize,
    pub retry_on: RetryOn,
    pub headers: HeaderRules,
    /// The time over which a new instance's share of the traffic rises to its full weight.
    pub slow_start: Duration,
    /// Open connections are closed as soon as a check of their instance fails.
    pub close_on_failed_check: bool,
    /// Every request is logged.
    pub access_log: bool,
    /// The addresses at which the agent's own config has these services. The operator has
    /// chosen them, so they may be listeners of the agent.
    pub configured_addrs: Vec<(Folded, SocketAddr)>,
    pub timeouts: Timeouts,
}

/// The instances of a service, or those of them that have a tag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub service: String,
    pub tag: Option<String>,
    /// A linked datacenter. None: the own one.
    pub datacenter: Option<String>,
}

impl Target {
    pub(crate) fn contains(&self, instance: &ServiceDef) -> bool {
        Folded::new(&instance.name) == Folded::new(&self.service) && self.matches_tags(instance)
    }

    pub(crate) fn matches_tags(&self, instance: &ServiceDef) -> bool {
        self.tag.as_ref().is_none_or(|tag| instance.has_tag(tag))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = self.datacenter.as_ref().map(|name| format!("@{name}")).unwrap_or_default();
        match &self.tag {
            Some(tag) => write!(f, "{tag}.{}{suffix}", self.service),
            None => write!(f, "{}{suffix}", self.service),
        }
    }
}

/// What the user declares safe to retry, besides the defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetryOn {
    pub methods: Vec<String>,
    pub statuses: Vec<u16>,
    /// Paths of gRPC calls. One that ends with a slash stands for a whole service.
    pub grpc_paths: Vec<String>,
    pub grpc_statuses: Vec<&'static str>,
    /// In bytes. A request with a larger body is not retried.
    pub max_body: usize,
}

/// Changes to the headers of each request. Names and values are valid, and none concerns framing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HeaderRules {
    /// The value of `Host`, or [`INSTANCE_HOST`].
    pub host: Option<String>,
    pub set: Vec<(String, String)>,
    pub remove: Vec<String>,
}

/// Stands for the host and the port of the instance that gets the request.
pub const INSTANCE_HOST: &str = "{instance}";

/// The service name of a wildcard upstream, which serves every service.
pub const EVERY_SERVICE: &str = "*";

/// Where an upstream listens.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Listen {
    Tcp(SocketAddr),
    /// TLS with the agent's own certificate.
    Tls(SocketAddr),
    Udp(SocketAddr),
    Unix(PathBuf),
}

impl Listen {
    /// Returns the address; none for a unix socket.
    pub fn addr(&self) -> Option<SocketAddr> {
        match self {
            Listen::Tcp(addr) | Listen::Tls(addr) | Listen::Udp(addr) => Some(*addr),
            Listen::Unix(_) => None,
        }
    }
}

impl fmt::Display for Listen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Listen::Tcp(addr) => write!(f, "{addr}"),
            Listen::Tls(addr) => write!(f, "https://{addr}"),
            Listen::Udp(addr) => write!(f, "udp://{addr}"),
            Listen::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// The part of a request that decides which instance gets it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum HashOn {
    /// The client's address.
    #[default]
    Source,
    /// The value of this header field.
    Header(String),
    /// The value of this cookie. A client without it gets one.
    Cookie(String),
}

/// TLS to the instances of a service.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct InstanceTls {
    pub files: ClientFiles,
    /// The name in the instances' certificates. None: the host that the instance is registered
    /// with.
    pub server_name: Option<String>,
}

impl UpstreamConfig {
    /// Records a service of the agent's config, if this upstream serves it. `node` is the address of
    /// an instance without its own.
    pub fn add_configured(&mut self, service: &ServiceDef, node: IpAddr) {
        let ips: Vec<IpAddr> = match host_of(&service.address) {
            "" => vec![node],
            "localhost" => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
            host => host.parse().into_iter().collect(),
        };
        let name = Folded::new(&service.name);
        if let Some(port) = u16::try_from(service.port).ok().filter(|_| self.serves(&name)) {
            self.configured_addrs
                .extend(ips.into_iter().map(|ip| (name.clone(), (ip, port).into())));
        }
    }

    pub(crate) fn serves(&self, service: &Folded) -> bool {
        self.service == EVERY_SERVICE
            || self.targets().iter().any(|it| Folded::new(&it.service) == *service)
    }

    pub fn new(service: &str, listen: Listen, protocol: Protocol) -> UpstreamConfig {
        UpstreamConfig {
            service: service.to_owned(),
            tag: None,
            datacenter: None,
            fallback: Vec::new(),
            retry_on: RetryOn::default(),
            headers: HeaderRules::default(),
            listen,
            protocol,
            balance: Policy::default(),
            hash_on: HashOn::default(),
            insecure: false,
            tls: None,
            accept_proxy: false,
            send_proxy: false,
            connections: limits::CONNECTIONS,
            instance_requests: u32::MAX,
            pending: limits::PROXY_PENDING,
            retries: limits::PROXY_TRIES - 1,
            slow_start: Duration::ZERO,
            close_on_failed_check: false,
            access_log: false,
            configured_addrs: Vec::new(),
            timeouts: Timeouts::default(),
        }
    }

    fn primary(&self) -> Target {
        Target {
            service: self.service.clone(),
            tag: self.tag.clone(),
            datacenter: self.datacenter.clone(),
        }
    }

    /// Returns this config for an agent in the datacenter `own`, whose targets are then local.
    pub(crate) fn in_datacenter(&self, own: &str) -> UpstreamConfig {
        let mut config = self.clone();
        let names = config.fallback.iter_mut().map(|target| &mut target.datacenter);
        for name in names.chain([&mut config.datacenter]) {
            name.take_if(|name| name == own);
        }
        config
    }

    /// Returns the targets in the order of their priority.
    pub(crate) fn targets(&self) -> Vec<Target> {
        [self.primary()].into_iter().chain(self.fallback.iter().cloned()).collect()
    }

    /// Returns whether this upstream may still connect to all instances of the one that it replaces.
    pub(crate) fn keeps_instances_of(&self, old: &UpstreamConfig) -> bool {
        (self.primary(), self.protocol) == (old.primary(), old.protocol)
            && old.fallback.iter().all(|target| self.fallback.contains(target))
    }

    /// Returns whether each request names its service.
    pub(crate) fn is_for_every_service(&self) -> bool {
        self.service == EVERY_SERVICE
    }

    /// Returns the name in logs and error responses: the service, or `tag.service@datacenter`.
    pub fn label(&self) -> String {
        self.primary().to_string()
    }
}

/// The protocol that an upstream forwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// HTTP/1, HTTP/2 and gRPC.
    Http,
    #[default]
    Tcp,
    Udp,
}

/// How long each step of a request or a connection may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// Time to resolve an instance's host and connect to it. Each attempt has its own timeout.
    pub connect: Duration,
    /// Time for a TLS handshake, or for room in the backlog of a unix socket. Both wait for a free
    /// worker of the instance, as a response does.
    pub handshake: Duration,
    /// Time to wait for the response headers once the request makes no more progress, for all
    /// attempts together. Also the longest wait for an instance with capacity.
    pub response: Duration,
    /// Time to wait for the response headers of one attempt, if the request can be retried.
    pub attempt: Option<Duration>,
    /// Longest time between two bytes, in either direction, of a connection that is in use.
    pub idle: Duration,
    /// Time for a client to send the rest of a request's headers.
    pub head: Duration,
    /// Time for a client to begin a request.
    pub keep_alive: Duration,
    /// Time for which an idle connection to an instance stays in the pool.
    pub pool_idle: Duration,
    /// The time for open connections to end if the agent stops, their instance has left, or their
    /// upstream has changed. Without a socket store, a stopping agent also accepts clients that long.
    pub drain: Duration,
    /// The age at which an HTTP connection gets no further request, and any other one is closed.
    pub max_age: Option<Duration>,
    /// For this long after the last instance has failed, each client waits up to `connect` for one.
    pub recovery: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Timeouts {
            connect: Duration::from_secs(2),
            handshake: Duration::from_secs(60),
            response: Duration::from_secs(60),
            attempt: None,
            recovery: Duration::ZERO,
            // Connection pools of databases keep idle connections for a long time.
            idle: Duration::from_secs(3600),
            head: limits::HTTP_HEADER_TIMEOUT,
            keep_alive: Duration::from_secs(75),
            pool_idle: Duration::from_secs(30),
            // Docker kills a container that has not stopped after 10 seconds.
            drain: Duration::from_secs(8),
            max_age: None,
        }
    }
}
