//! This agent's cluster configuration: identity, addresses, whom to join, timings.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::Deserialize;

use remora_access::AclCommand;
use remora_identity::{JoinToken, Lifetimes, PublicToken, SealingKey};
use remora_lifecycle::disk::{Disk, RealDisk};
use remora_model::{Digest, NodeName, Role, limits};
use remora_net::{PeerNetwork, Tcp};
use remora_raft::LogSizes;
use remora_state::{Admission, Extent, LEVEL, Settings};
use remora_telemetry::Tracer;

use super::configured_access::ConfiguredAccess;
use super::error::ClusterError;
use super::messages::health::SharedSettings;
use super::own_tokens::OwnTokens;
use super::settings_drift::ConfiguredSettings;

/// Role of the agent, as configured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ConfiguredRole {
    /// A server if there is a data directory and the cluster needs more servers, else an edge.
    /// Decided once, at startup, so that a role does not change with each member that joins or
    /// leaves. To fill a vacancy, an operator restarts an agent that has a data directory.
    #[default]
    Auto,
    Server,
    Edge,
    /// An edge from which other agents can replicate.
    Relay,
}

/// Configuration of this agent's part in the cluster.
#[derive(Debug, Clone)]
pub struct Config {
    pub name: NodeName,
    /// `None`: an edge, which keeps nothing on disk.
    pub data_dir: Option<PathBuf>,
    pub role: ConfiguredRole,
    /// Address on which servers and relays listen for other agents.
    pub bind: SocketAddr,
    /// Address at which other agents reach this one. Port 0: the port that was bound.
    pub advertise: SocketAddr,
    /// `host:port` of agents to join through, or `exec=` and a command that prints addresses. Both
    /// are resolved again at every attempt. Entries that turn out to be this agent are ignored. If
    /// there are no others, it bootstraps a cluster.
    pub join: Vec<String>,
    /// The most that an edge or a relay replicates. It holds less if its memory is too small.
    pub max_extent: Extent,
    /// Number of servers, this one included, that are needed to bootstrap a cluster. Any of them
    /// may do it. 1: this server bootstraps a cluster alone if `join` names no other agent.
    pub expect: u32,
    /// Token for joining as a new agent. One made offline also allows the agent to bootstrap the
    /// cluster.
    pub token: Option<JoinToken>,
    /// The tokens that a cluster knows from the start, if this agent bootstraps it with one of them.
    pub first_servers: Vec<PublicToken>,
    /// Takes the place of `token` for an edge.
    pub login: Option<JoinLogin>,
    /// This agent's URLs in etcd's member list.
    pub client_urls: Vec<String>,
    /// Lifetimes of the certificates that this agent issues.
    pub lifetimes: Lifetimes,
    /// Settings of a cluster that this agent bootstraps.
    pub settings: Settings,
    /// ACL bootstrap of such a cluster, which enforces tokens from the start.
    pub acl: Option<AclCommand>,
    /// The credentials that this agent, as a server, gives to a cluster that never had them.
    pub access: ConfiguredAccess,
    /// Encrypts the certificate authority for backups. Without it, they lack the authority.
    pub backup_key: Option<Arc<SealingKey>>,
    /// The revision of the StatefulSet that has created this server's pod.
    pub pod_revision: Option<String>,
    pub shared_settings: SharedSettings,
    pub datacenter: remora_state::OwnDatacenter,
    /// Tokens for this agent's own requests, and for requests without a token.
    pub own: OwnTokens,
    /// Cluster settings in the config file. Operators see a warning if those of the cluster differ.
    pub configured_settings: ConfiguredSettings,
    /// Highest feature level that this agent supports. Tests set others.
    pub level: u32,
    pub timings: RaftTimings,
    pub sizes: LogSizes,
    pub environment: Environment,
    /// Traces the requests of other agents.
    pub tracer: Tracer,
}

/// How an edge joins with a JWT.
#[derive(Debug, Clone)]
pub struct JoinLogin {
    pub method: String,
    /// Read for each attempt, because the kubelet replaces it.
    pub jwt_file: PathBuf,
    /// Identifies the cluster, like the digest in a join token.
    pub root: Digest,
    /// The services that the agent is configured to register.
    pub services: Vec<Arc<str>>,
}

/// Wall clock, used only for certificates and login tokens.
pub type Clock = Arc<dyn Fn() -> SystemTime + Send + Sync>;

/// Disk, clock and network: those of the machine, or their replacements in a simulation.
#[derive(Clone)]
pub struct Environment {
    pub disk: Arc<dyn Disk>,
    pub clock: Clock,
    pub network: Arc<dyn PeerNetwork>,
}

impl Default for Environment {
    fn default() -> Environment {
        Environment {
            disk: Arc::new(RealDisk),
            clock: Arc::new(SystemTime::now),
            network: Arc::new(Tcp),
        }
    }
}

impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Environment").finish_non_exhaustive()
    }
}

/// Timings of Raft, and of the tasks that manage the servers.
#[derive(Debug, Clone, Copy)]
pub struct RaftTimings {
    pub heartbeat: Duration,
    pub election_min: Duration,
    pub election_max: Duration,
    /// How long a learner must have answered without a break before it may vote.
    pub stabilization_time: Duration,
    /// A voter that has been silent for this long is replaced if there is a spare server.
    pub replace_after: Duration,
    /// A server without a vote that has been silent for this long is removed for good. The leader
    /// measures the time, and starts again after each change of the leader.
    pub retire_after: Duration,
    /// How long the leader delays the expiry of nodes if it suspects the network or the servers.
    pub max_expiry_pause: Duration,
    /// Interval at which servers compare their states, if anything has changed.
    pub compare_after: Duration,
    /// Servers also compare their states after this many log entries. 0: only at the interval.
    pub compare_entries: u64,
}

impl Default for RaftTimings {
    fn default() -> Self {
        RaftTimings {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(500),
            election_max: Duration::from_millis(1000),
            stabilization_time: Duration::from_secs(2),
            replace_after: Duration::from_secs(30),
            retire_after: Duration::from_secs(72 * 3600),
            max_expiry_pause: Duration::from_secs(120),
            compare_after: Duration::from_secs(60),
            compare_entries: 0,
        }
    }
}

impl RaftTimings {
    /// Returns the timeout of a proposal: how long a server without a quorum may take to report it.
    pub(crate) fn proposal_timeout(&self) -> Duration {
        self.election_max * 2 + Duration::from_secs(1)
    }
}

impl Config {
    /// Returns the config of a single server on loopback, with defaults for the rest.
    pub fn new(name: NodeName, data_dir: Option<PathBuf>) -> Config {
        let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
        Config {
            name,
            data_dir,
            role: ConfiguredRole::Auto,
            bind: loopback,
            advertise: loopback,
            join: Vec::new(),
            max_extent: Extent::All,
            expect: 1,
            first_servers: Vec::new(),
            token: None,
            login: None,
            client_urls: Vec::new(),
            lifetimes: Lifetimes::default(),
            settings: Settings::default(),
            acl: None,
            backup_key: None,
            pod_revision: None,
            shared_settings: SharedSettings::new(),
            datacenter: remora_state::OwnDatacenter::default(),
            access: ConfiguredAccess::default(),
            own: OwnTokens::default(),
            configured_settings: ConfiguredSettings::default(),
            level: LEVEL,
            timings: RaftTimings::default(),
            sizes: LogSizes::default(),
            environment: Environment::default(),
            tracer: Tracer::default(),
        }
    }

    pub(crate) fn check(&self) -> Result<(), ClusterError> {
        if self.advertise.ip().is_unspecified() {
            let why = format!("{} is not an address that others can reach", self.advertise.ip());
            return Err(ClusterError::Config { key: "cluster.advertise", why });
        }
        if self.expect == 0 || self.expect as usize > limits::SERVERS {
            let why = format!("from 1 to {} servers are allowed", limits::SERVERS);
            return Err(ClusterError::Config { key: "cluster.expect", why });
        }
        if self.expect > 1 && self.join.is_empty() {
            let why = format!("{} servers are expected, but cluster.join lists none", self.expect);
            return Err(ClusterError::Config { key: "cluster.expect", why });
        }
        if self.role == ConfiguredRole::Server && self.data_dir.is_none() {
            let why = "role: server keeps a log and needs a data_dir".to_owned();
            return Err(ClusterError::Config { key: "data_dir", why });
        }
        if let (ConfiguredRole::Server, Some(token)) = (self.role, &self.token)
            && token.role().follows()
        {
            let token = token.role().as_str();
            let why = format!("role: server needs a server's token, this one is for: {token}");
            return Err(ClusterError::Config { key: "cluster.token_file", why });
        }
        if let (ConfiguredRole::Relay, Some(token)) = (self.role, &self.token)
            && token.role() != Role::Relay
        {
            let token = token.role().as_str();
            let why = format!("role: relay needs a relay's token, this one is for: {token}");
            return Err(ClusterError::Config { key: "cluster.token_file", why });
        }
        if self.join.is_empty() && !self.may_serve() {
            let why = "an agent without a data_dir, an edge or a relay needs an agent to join";
            return Err(ClusterError::Config { key: "cluster.join", why: why.to_owned() });
        }
        Ok(())
    }

    pub(crate) fn admission(&self, role: Role, nonce: u128) -> Admission {
        Admission {
            name: self.name.clone(),
            nonce,
            role,
            peer_addr: self.advertise,
            // Only an edge or relay itself uses its URLs, and every agent would have to hold them.
            client_urls: if role.follows() { Vec::new() } else { self.client_urls.clone() },
            version: env!("CARGO_PKG_VERSION").to_owned(),
            level: self.level,
            token: None,
        }
    }

    /// Returns whether this agent may become a server.
    pub(crate) fn may_serve(&self) -> bool {
        let allowed = self.token.as_ref().is_none_or(|token| !token.role().follows());
        let follows = matches!(self.role, ConfiguredRole::Edge | ConfiguredRole::Relay);
        !follows && self.data_dir.is_some() && allowed
    }

    /// Returns the role of this agent if it is not a server. It is a relay if the config or the
    /// token says so.
    pub(crate) fn follower_role(&self) -> Role {
        let token = self.token.as_ref().map(JoinToken::role);
        match (self.role, token) {
            (ConfiguredRole::Relay, _) | (ConfiguredRole::Auto, Some(Role::Relay)) => Role::Relay,
            _ => Role::Edge,
        }
    }
}
