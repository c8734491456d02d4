//! Merges flags, config file and defaults, and checks them against each other.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use remora_cluster::ConfiguredRole;
use remora_identity::Lifetimes;
use remora_model::{DEFAULT_PEER_PORT, NAMESPACE_META, Namespace, NodeName, SortedMap, limits};
use remora_raft::LogSizes;
use remora_state::{DEFAULT_DATACENTER, Extent, LEVEL, OwnDatacenter, Settings};
use remora_telemetry::Tracer;

use super::acl;
use super::backup_key;
use super::client_urls;
use super::default_address::{self, Choice, History, Host};
use super::error::{ConfigError, Result, check_count};
use super::file_output::file_outputs;
use super::join_route;
use super::kubernetes::{LoginSection, SyncSection};
use super::listeners;
use super::name::name;
use super::pod::Pod;
use super::ports::check_conflicts;
use super::previous_run::PreviousRun;
use super::resolved::Resolved;
use super::run::RunSection;
use super::schema::{
    ClusterSection, File, HttpSection, KeysSetting, LimitsSection, TemplateSection,
};
use super::service::Service;
use super::token;
use super::upstream::{UpstreamSection, upstreams};
use super::value_types::{Advertise, HttpListen, Listen};

/// The default address for other agents. It is on all interfaces, because each peer has to
/// authenticate with a certificate of the cluster.
const PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), DEFAULT_PEER_PORT);
const PRESENCE_TTL: Duration = Duration::from_secs(5);
/// Kubernetes restarts a crashed app, and its Service may notice that before a regular check does. So
/// for this long, the app's sidecar probes often, and those of its callers wait for the result.
const POD_RECOVERY: Duration = Duration::from_mins(1);
/// A drain that precedes a stop is no problem. A pod's lasts for its grace period.
const LASTING_DRAIN: Duration = Duration::from_secs(15);
const LASTING_POD_DRAIN: Duration = Duration::from_mins(10);
/// The loss of a sync says nothing about the pods that it has registered.
const SYNC_PRESENCE_TTL: Duration = Duration::from_hours(24);

/// The settings of the command line and of the environment. They take precedence over the file.
#[derive(Debug, Clone, Default)]
pub struct Flags {
    pub node: Option<NodeName>,
    pub datacenter: Option<String>,
    pub data_dir: Option<PathBuf>,
    pub join: Vec<String>,
    /// `-` is standard input.
    pub token_file: Option<PathBuf>,
    pub login: Option<LoginSection>,
    pub role: Option<ConfiguredRole>,
    pub bind: Option<Listen>,
    pub advertise: Option<Advertise>,
    /// Replaces `http.listen`.
    pub http: Vec<HttpListen>,
    pub control_socket: Option<PathBuf>,
    /// Replaces `dns.listen`.
    pub dns: Vec<Listen>,
    /// Added to those of the file. Each replaces the file's service with its id.
    pub services: Vec<Service>,
    /// Likewise, by listener.
    pub upstreams: Vec<UpstreamSection>,
    /// Likewise, by destination.
    pub templates: Vec<TemplateSection>,
    pub sidecar: bool,
    /// The namespace of the services whose names the config and the app do not qualify.
    pub namespace: Namespace,
    /// The Kubernetes namespace that a sidecar runs in, whether or not it qualifies names.
    pub pod_namespace: Option<String>,
    /// The revision of the StatefulSet that has created a server's pod.
    pub pod_revision: Option<String>,
    /// The pod of an injected sidecar.
    pub pod: Option<Pod>,
    pub run: Option<RunSection>,
    /// True if the agent is about to start with the result. Only then is the default address chosen
    /// by the route to the cluster, and may a command of `cluster.join` run for that.
    pub is_start: bool,
}

/// Merges the flags into the config file's settings, fills in defaults, and validates the result.
pub fn resolve(mut file: File, flags: &Flags) -> Result<Resolved> {
    if !flags.http.is_empty() {
        file.http.listen = Some(flags.http.clone());
    }
    file.http.control_socket = flags.control_socket.clone().or(file.http.control_socket);
    overlay(&mut file.services, &flags.services, |a, b| a.def.id == b.def.id);
    overlay(&mut file.upstreams, &flags.upstreams, |a, b| a.listen == b.listen);
    overlay(&mut file.templates, &flags.templates, |a, b| a.destination == b.destination);
    qualify_names(&mut file, &flags.namespace);
    if let Some(pod) = &flags.pod {
        pod.add_readiness_checks(&mut file.services);
    }
    let data_dir = flags.data_dir.as_ref().or(file.data_dir.as_ref());
    let previous = PreviousRun::load(data_dir.map(PathBuf::as_path));
    let node = name(flags.node.as_ref().or(file.node.as_ref()), previous.as_ref())?;
    let datacenter = datacenter(&file, flags).map(str::to_owned);
    listeners::check(&file.http, &file.upstreams)?;
    let etcd = etcd(&file.limits)?;
    let mut dns = super::dns::dns(file.dns.clone(), &flags.dns)?;
    let (cluster, mut registration, address_to_store) =
        members(&file, flags, node, previous.as_ref())?;
    dns.datacenter = cluster.datacenter.clone();
    dns.namespace = flags.namespace.clone();
    let http = listeners::resolve(&file.http, &cluster)?;
    let may_be_server = cluster.data_dir.is_some()
        && !matches!(cluster.role, ConfiguredRole::Edge | ConfiguredRole::Relay);
    let mut app = super::run::app(file.run.take(), flags.run.clone(), &http.listen)?;
    if let Some(app) = &mut app {
        app.qualify_names(&flags.namespace);
    }
    registration.supervises_app = app.as_ref().is_some_and(|app| !app.command.is_empty());
    let recovery = registration.recovery;
    let own = datacenter.as_deref().unwrap_or_default();
    let resolved = Resolved {
        address_to_store,
        has_routed_address: cluster.bind.ip().is_unspecified()
            && matches!(advertise_setting(&file.cluster, flags), None | Some(Advertise::Join)),
        links: file.datacenters.resolve(own, file.translate_wan_addrs, may_be_server)?,
        app,
        registration,
        consul: remora_consul::Config {
            kv_value_limit: file.limits.value.map_or(limits::KV_VALUE, |size| size.0),
            txn_body_limit: file.limits.txn.map_or(limits::KV_TXN, |size| size.0),
            txn_ops: etcd.txn_ops,
            session_ttl_min: session_ttl_min(&file)?,
            blocked: blocked(&file.http)?,
            agent_settings: remora_consul::AgentSettings {
                data_dir: flags.data_dir.clone().or_else(|| file.data_dir.clone()),
                domain: dns.domains.first().cloned().unwrap_or_default(),
                peer: cluster.advertise,
                ..remora_consul::AgentSettings::default()
            },
        },
        etcd,
        dns,
        proxy: proxy(&file, own, cluster.advertise.ip(), recovery)?,
        files: remora_files::Config {
            data_dir: data_dir.cloned(),
            datacenter,
            namespace: flags.namespace.clone(),
            ..file_outputs(file.templates, file.files, file.reloads)?
        },
        traces: super::traces::traces(file.traces, cluster.name.to_string()),
        cluster,
        http,
        sidecar: flags.sidecar,
        namespace: flags.namespace.clone(),
        memory: file.limits.memory.map(|size| size.0),
        shutdown_delay: file.shutdown_delay.map_or(Duration::ZERO, |delay| delay.0),
        kubernetes_sync: file.kubernetes_sync.as_ref().map(SyncSection::resolve).transpose()?,
    };
    if resolved.app.is_some() && !resolved.shutdown_delay.is_zero() {
        let why = "cannot be combined with an app, whose drain delays the shutdown";
        return Err(ConfigError::setting("shutdown_delay", why));
    }
    check_conflicts(&resolved)?;
    Ok(resolved)
}

/// Replaces the names of services by those of the catalog. The ids of instances stay.
fn qualify_names(file: &mut File, namespace: &Namespace) {
    for Service { def, .. } in &mut file.services {
        def.name = namespace.qualify(&def.name).into();
    }
    for upstream in &mut file.upstreams {
        upstream.qualify_names(namespace);
    }
    for name in file.check_tls.iter_mut().filter_map(|section| section.service.as_mut()) {
        *name = namespace.qualify(name).into_owned();
    }
    // A pattern such as `web*` matches the qualified names as it is.
    let ttls = std::mem::take(&mut file.dns.ttl.services).into_iter().map(|(name, ttl)| {
        (if name.ends_with('*') { name } else { namespace.qualify(&name).into_owned() }, ttl)
    });
    file.dns.ttl.services = ttls.collect();
}

fn proxy(file: &File, own: &str, node: IpAddr, recovery: Duration) -> Result<remora_proxy::Config> {
    let mut upstreams = upstreams(file.upstreams.clone(), own)?;
    for upstream in &mut upstreams {
        upstream.timeouts.recovery = recovery;
        file.services.iter().for_each(|service| upstream.add_configured(&service.def, node));
    }
    Ok(remora_proxy::Config { upstreams })
}

/// Adds the entries of flags to those of the file, whose positions stay the same for errors.
fn overlay<T: Clone>(entries: &mut Vec<T>, flags: &[T], is_same: impl Fn(&T, &T) -> bool) {
    let mut added = flags.to_vec();
    for entry in entries.iter_mut() {
        if let Some(at) = added.iter().position(|flag| is_same(flag, entry)) {
            *entry = added.remove(at);
        }
    }
    entries.append(&mut added);
}

fn etcd(section: &LimitsSection) -> Result<remora_etcd::Config> {
    let default = remora_etcd::Config::default();
    let txn_ops = section.txn_ops.unwrap_or(default.txn_ops);
    check_count("limits.txn_ops", txn_ops, limits::TXN_OPS_MAX, " operations")?;
    let request_limit = section.request.map_or(default.request_limit, |size| size.0);
    Ok(remora_etcd::Config { request_limit, txn_ops, ..default })
}

/// Returns the paths of Consul's API that are blocked.
fn blocked(section: &HttpSection) -> Result<Vec<String>> {
    for (i, path) in section.block.iter().enumerate() {
        if !path.starts_with("/v1/") {
            let key = format!("http.block[{i}]");
            return Err(ConfigError::setting(key, format!("{path:?} does not begin with /v1/")));
        }
    }
    Ok(section.block.clone())
}

/// Returns none if the agent inherits the name. A server with links must know which entry is its own.
fn datacenter<'a>(file: &'a File, flags: &'a Flags) -> Option<&'a str> {
    let implied = (!file.datacenters.0.is_empty()).then_some(DEFAULT_DATACENTER);
    flags.datacenter.as_deref().or(file.datacenter.as_deref()).or(implied)
}

fn session_ttl_min(file: &File) -> Result<Duration> {
    let (default, most) = limits::SESSION_TTL;
    let least = file.sessions.ttl_min.map_or(default, |period| period.0);
    if least > most {
        let message = format!("at most {} are allowed", humantime::format_duration(most));
        return Err(ConfigError::setting("sessions.ttl_min", message));
    }
    Ok(least)
}

/// Returns the initial settings of a cluster that this agent bootstraps.
fn settings(file: &File) -> Result<Settings> {
    let default = Settings::default();
    let voters = file.cluster.voters.unwrap_or(default.voters);
    let standbys = file.cluster.standbys.unwrap_or(default.standbys);
    if voters == 0 {
        return Err(ConfigError::setting("cluster.voters", "a cluster needs a voter"));
    }
    let quota = file.limits.quota.map_or(default.quota, |quota| quota.0);
    let history = file.limits.history.map_or(default.history, |period| period.0);
    let (least, most) = limits::HISTORY_AGE_RANGE;
    if !(least..=most).contains(&history) {
        let [least, most] = [least, most].map(humantime::format_duration);
        let message = format!("from {least} to {most} are allowed");
        return Err(ConfigError::setting("limits.history", message));
    }
    let session_factor = file.sessions.ttl_factor.unwrap_or(default.session_factor);
    let (least, most) = limits::SESSION_FACTOR;
    if !(least..=most).contains(&session_factor) {
        let message = format!("from {least} to {most} are allowed");
        return Err(ConfigError::setting("sessions.ttl_factor", message));
    }
    Ok(Settings { voters, standbys, quota, history, session_factor, ..default })
}

fn join_names(join: &[String]) -> Result<()> {
    for (i, target) in join.iter().enumerate() {
        let key = format!("cluster.join[{i}]");
        if let Some(command) = target.strip_prefix(remora_cluster::JOIN_COMMAND_PREFIX) {
            if command.trim().is_empty() {
                return Err(ConfigError::setting(key, "exec= needs a command"));
            }
            continue;
        }
        let (host, port) = target.rsplit_once(':').unwrap_or_default();
        if host.is_empty() || port.parse::<u16>().is_err() {
            let message = format!("{target:?} is not host:port or exec=COMMAND");
            return Err(ConfigError::setting(key, message));
        }
    }
    Ok(())
}

fn advertise_setting<'a>(section: &'a ClusterSection, flags: &'a Flags) -> Option<&'a Advertise> {
    flags.advertise.as_ref().or(section.advertise.as_ref())
}

/// Returns the address to listen on for other agents, and the one at which they reach this agent.
/// `alone`: no other agent has to reach it yet.
fn peer(
    section: &ClusterSection,
    flags: &Flags,
    join: &[String],
    alone: bool,
    route: impl FnOnce() -> Result<IpAddr, remora_net::RouteError>,
) -> Result<(SocketAddr, SocketAddr)> {
    let configured = flags.bind.or(section.bind).map(|listen| listen.0);
    let bind = configured.unwrap_or(PEER);
    let is_here = |target: &String| {
        target.starts_with("localhost:") || target.parse().is_ok_and(remora_net::is_loopback)
    };
    // The default listener has to accept connections at the advertised address.
    let bind_for = |ip: IpAddr| match configured {
        None if ip.is_ipv6() => SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), PEER.port()),
        _ => bind,
    };
    let ip = match advertise_setting(section, flags).cloned() {
        Some(Advertise::Addr(addr)) => return Ok((bind_for(addr.ip()), addr)),
        Some(Advertise::Ip(ip)) => ip,
        Some(Advertise::Interface(name)) => remora_net::interface_ip(&name)?,
        // If all agents to join are on this host, loopback is enough.
        None | Some(Advertise::Join)
            if configured.is_none() && !join.is_empty() && join.iter().all(is_here) =>
        {
            Ipv4Addr::LOCALHOST.into()
        }
        None | Some(Advertise::Join) if bind.ip().is_unspecified() => match route() {
            Ok(ip) if ip.is_ipv6() && bind_for(ip).is_ipv4() => {
                if !alone {
                    // Transient, because IPv4 may come up after IPv6.
                    let message = format!(
                        "{bind} accepts only IPv4, but the only default route is that of {ip}: \
                         write \"*:{}\"",
                        bind.port()
                    );
                    return Err(ConfigError::Missing { key: "cluster.bind".to_owned(), message });
                }
                Ipv4Addr::LOCALHOST.into()
            }
            Err(_) if alone => Ipv4Addr::LOCALHOST.into(),
            ip => ip?,
        },
        None | Some(Advertise::Join) => bind.ip(),
    };
    Ok((bind_for(ip), SocketAddr::new(ip, bind.port())))
}

/// Checks that an agent with these settings can have the role.
fn check_role(role: ConfiguredRole, keeps_data: bool, join: &[String]) -> Result<()> {
    if !keeps_data && role == ConfiguredRole::Server {
        return Err(ConfigError::setting("role", "a server needs a data_dir"));
    }
    if !keeps_data && join.is_empty() {
        return Err(ConfigError::setting(
            "cluster.join",
            "an agent without a data_dir is an edge and needs a server to join; \
             with a data_dir it bootstraps a cluster",
        ));
    }
    if matches!(role, ConfiguredRole::Edge | ConfiguredRole::Relay) && join.is_empty() {
        let why = "an edge or a relay needs another agent to join";
        return Err(ConfigError::setting("cluster.join", why));
    }
    Ok(())
}

/// Chooses the address of an agent that needs one from a route.
fn choose_address(
    file: &File,
    flags: &Flags,
    join: &[String],
    previous: Option<&PreviousRun>,
) -> Choice {
    let known = previous.map(PreviousRun::peers).unwrap_or_default();
    let source = || join_route::source(join, known, flags.is_start);
    if advertise_setting(&file.cluster, flags) == Some(&Advertise::Join) {
        return source().map_or(Choice::DefaultRoute, Choice::Use);
    }
    // Kubernetes knows a pod by the address of its default route.
    let is_pod = flags.sidecar || flags.pod_revision.is_some() || flags.pod_namespace.is_some();
    match flags.data_dir.as_ref().or(file.data_dir.as_ref()) {
        Some(dir) if flags.is_start && !is_pod => {
            default_address::choose(History::load(dir), &Host::current(), source)
        }
        _ => Choice::DefaultRoute,
    }
}

/// Also returns the address that the agent has to store, if any.
fn members(
    file: &File,
    flags: &Flags,
    node: NodeName,
    previous: Option<&PreviousRun>,
) -> Result<(remora_cluster::Config, remora_registration::Config, Option<IpAddr>)> {
    let section = &file.cluster;
    let join = if flags.join.is_empty() { &section.join } else { &flags.join };
    join_names(join)?;
    // The agent that bootstraps a cluster names no agent to join. It is not alone once others have
    // joined.
    let alone = join.is_empty() && !previous.is_some_and(PreviousRun::has_peers);
    let mut address_to_store = None;
    let route = || match choose_address(file, flags, join, previous) {
        Choice::DefaultRoute => remora_net::default_route_ip(),
        Choice::Use(ip) => Ok(ip),
        Choice::Store(ip) => {
            address_to_store = Some(ip);
            Ok(ip)
        }
    };
    let (bind, advertise) = peer(section, flags, join, alone, route)?;
    let data_dir = flags.data_dir.clone().or(file.data_dir.clone());
    let is_member = previous.is_some_and(PreviousRun::is_member);
    let variable = std::env::var(token::VARIABLE).ok();
    let token_file = section.token_file.as_ref();
    let token = token::join_token(flags.token_file.as_ref(), variable, token_file, is_member)?;
    let role = flags.role.or(file.role).unwrap_or_default();
    let login = flags.login.as_ref().or(section.login.as_ref());
    let login =
        login.map(|login| login.resolve(&file.services, role, token.is_some())).transpose()?;
    let role = match role {
        // The token that it joined with did not allow it to be a server, so it keeps its role.
        ConfiguredRole::Auto if token.is_none() => {
            previous.and_then(PreviousRun::previous_role).unwrap_or(ConfiguredRole::Auto)
        }
        role => role,
    };
    if login.is_some() && data_dir.is_some() {
        let why = "cannot be combined with a data_dir, which would keep an earlier pod's rights";
        return Err(ConfigError::setting("cluster.login", why));
    }
    check_role(role, data_dir.is_some(), join)?;
    let expect = expect(section, join)?;
    let default_ttl = if file.kubernetes_sync.is_some() { SYNC_PRESENCE_TTL } else { PRESENCE_TTL };
    let presence_ttl = section.presence_ttl.map_or(default_ttl, |period| period.0);
    if presence_ttl < Duration::from_secs(1) {
        return Err(ConfigError::setting("cluster.presence_ttl", "must be at least 1s"));
    }
    let services =
        file.services.iter().map(|service| (service.def.clone(), service.checks.clone()));
    let registration = remora_registration::Config {
        node: node.clone(),
        node_id: file.node_id.map(|id| id.0),
        address: advertise.ip().to_string(),
        address_route: (bind.ip().is_unspecified()
            && advertise_setting(section, flags) == Some(&Advertise::Join))
        .then(|| join_route::addresses(join)),
        wan_address: section.advertise_wan,
        meta: node_meta(file, flags)?,
        presence_ttl,
        services: services.collect(),
        checks: file.checks.iter().map(|check| check.0.clone()).collect(),
        peer_port: advertise.port(),
        check_tls: super::check_tls::resolve(&file.check_tls)?,
        exec_checks: file.exec_checks,
        supervises_app: false,
        recovery: if flags.sidecar { POD_RECOVERY } else { Duration::ZERO },
        lasting_drain: if flags.sidecar { LASTING_POD_DRAIN } else { LASTING_DRAIN },
        data_dir: data_dir.clone(),
    };
    let mut shared_settings = shared_settings(file, flags)?;
    let backup_key = backup_key::resolve(file)?;
    // A server without a key is not compared: that is valid, and `status` shows it without a warning.
    if let Some(key) = &backup_key {
        shared_settings.insert(backup_key::SETTING.to_owned(), backup_key::fingerprint(key)?);
    }
    let cluster = remora_cluster::Config {
        name: node,
        data_dir,
        role,
        bind,
        advertise,
        join: join.clone(),
        max_extent: max_extent(file),
        expect,
        token,
        first_servers: token::first_servers(&section.first_servers)?,
        login,
        client_urls: client_urls(&file.http, advertise.ip()),
        lifetimes: lifetimes(section.certificate_ttl.map(|period| period.0))?,
        settings: settings(file)?,
        acl: acl::enable_command(&file.acl),
        access: acl::configured_access(file)?,
        pod_revision: flags.pod_revision.clone(),
        backup_key: backup_key.map(Into::into),
        shared_settings,
        datacenter: datacenter(file, flags).map(OwnDatacenter::named).unwrap_or_default(),
        own: acl::own_tokens(file)?,
        configured_settings: remora_cluster::ConfiguredSettings {
            voters: section.voters,
            standbys: section.standbys,
            quota: file.limits.quota.map(|quota| quota.0),
            history: file.limits.history.map(|period| period.0),
        },
        level: LEVEL,
        timings: timings(section)?,
        sizes: LogSizes::default(),
        environment: remora_cluster::Environment::default(),
        tracer: Tracer::default(),
    };
    Ok((cluster, registration, address_to_store))
}

/// Returns the settings on which agents must agree. A key is represented by its fingerprint.
fn shared_settings(file: &File, flags: &Flags) -> Result<BTreeMap<String, String>> {
    let mut settings = BTreeMap::new();
    if let Some(name) = flags.datacenter.as_ref().or(file.datacenter.as_ref()) {
        settings.insert("datacenter".to_owned(), name.to_lowercase());
    }
    if let Some(tls) = file.http.tls.as_ref().filter(|tls| tls.auto) {
        let authority = tls.ca_key.as_deref().map(listeners::read_authority).transpose()?;
        let fingerprint = authority.map_or("unset".to_owned(), |it| it.fingerprint());
        settings.insert("http.tls.ca_key".to_owned(), fingerprint);
    }
    Ok(settings)
}

fn max_extent(file: &File) -> Extent {
    // A sync reads no key, and must not run out of memory because of them.
    let default =
        if file.kubernetes_sync.is_some() { KeysSetting::InUse } else { KeysSetting::All };
    match file.cluster.keys.unwrap_or(default) {
        KeysSetting::All => Extent::All,
        KeysSetting::InUse => Extent::Catalog,
    }
}

fn expect(section: &ClusterSection, join: &[String]) -> Result<u32> {
    let expect = section.expect.unwrap_or(1);
    check_count("cluster.expect", expect as usize, limits::SERVERS, " servers")?;
    if expect > 1 && join.is_empty() {
        let message = format!("{expect} servers are expected, but cluster.join lists none of them");
        return Err(ConfigError::setting("cluster.expect", message));
    }
    Ok(expect)
}

fn timings(section: &ClusterSection) -> Result<remora_cluster::RaftTimings> {
    let default = remora_cluster::RaftTimings::default();
    let replace_after = section.replace_after.map_or(default.replace_after, |period| period.0);
    let retire_after = section.retire_after.map_or(default.retire_after, |period| period.0);
    if replace_after < Duration::from_secs(1) {
        return Err(ConfigError::setting("cluster.replace_after", "must be at least 1s"));
    }
    if retire_after < replace_after {
        let message = format!(
            "{} is less than cluster.replace_after ({}): a server is replaced before it is retired",
            humantime::format_duration(retire_after),
            humantime::format_duration(replace_after),
        );
        return Err(ConfigError::setting("cluster.retire_after", message));
    }
    let max_expiry_pause = section.max_expiry_pause.map_or(default.max_expiry_pause, |span| span.0);
    Ok(remora_cluster::RaftTimings { replace_after, retire_after, max_expiry_pause, ..default })
}

/// Returns the lifetimes of certificates. The grace period for a renewal is as long as the TTL.
fn lifetimes(ttl: Option<Duration>) -> Result<Lifetimes> {
    let default = Lifetimes::default();
    let Some(leaf) = ttl else { return Ok(default) };
    if !(Duration::from_secs(5)..=Duration::from_secs(90 * 24 * 3600)).contains(&leaf) {
        let why = "from 5s to 2160h (90 days) are allowed";
        return Err(ConfigError::setting("cluster.certificate_ttl", why));
    }
    Ok(Lifetimes { leaf, grace: leaf, skew: default.skew.min(leaf / 10) })
}

fn client_urls(section: &HttpSection, agent: IpAddr) -> Vec<String> {
    match &*section.advertise {
        [] => client_urls::of_clients(&listeners::addresses(section), agent),
        configured => configured.to_vec(),
    }
}

/// Returns the metadata of this node, which includes its locality.
fn node_meta(file: &File, flags: &Flags) -> Result<SortedMap<String>> {
    let mut meta = file.meta.clone();
    // The servers warn of a service with instances in several namespaces. If a pod has joined by
    // login, they know its namespace already, and every agent is spared the entry.
    if let Some(namespace) = &flags.pod_namespace
        && flags.sidecar
        && flags.login.is_none()
    {
        meta.insert(NAMESPACE_META.into(), namespace.clone());
    }
    if let Some(locality) = &file.locality {
        locality.check().map_err(|message| ConfigError::setting("locality", message))?;
        locality.put(&mut meta);
    }
    Ok(meta)
}

#[cfg(test)]
mod tests {
    use std::io;

    use crate::resolve::*;

    #[test]
    fn only_an_agent_without_peers_starts_without_a_route() {
        let route =
            || Err(remora_net::RouteError::NoRoute(io::ErrorKind::NetworkUnreachable.into()));
        let (section, flags) = (ClusterSection::default(), Flags::default());
        let (_, advertise) = peer(&section, &flags, &[], true, route).unwrap();
        assert_eq!(advertise, SocketAddr::from((Ipv4Addr::LOCALHOST, 8300)));
        let error = peer(&section, &flags, &[], false, route).unwrap_err();
        assert!(matches!(error, ConfigError::Address(_)), "{error}");
    }

    #[test]
    fn the_listener_for_agents_accepts_the_family_of_the_advertised_address() {
        let addresses = |bind: Option<&str>, advertise: Option<&str>, route: &str| {
            let flags = Flags {
                bind: bind.map(|text| text.parse().unwrap()),
                advertise: advertise.map(|text| text.parse().unwrap()),
                ..Flags::default()
            };
            let route = || Ok(route.parse().unwrap());
            match peer(&ClusterSection::default(), &flags, &[], false, route) {
                Ok((bind, advertise)) => format!("{bind} {advertise}"),
                Err(error) => error.to_string(),
            }
        };
        for (bind, advertise, route, expected) in [
            (None, None, "10.0.0.2", "0.0.0.0:8300 10.0.0.2:8300"),
            (None, None, "fd00::2", "[::]:8300 [fd00::2]:8300"),
            (None, Some("fd00::3"), "10.0.0.2", "[::]:8300 [fd00::3]:8300"),
            (None, Some("[fd00::3]:1"), "10.0.0.2", "[::]:8300 [fd00::3]:1"),
            (Some("[::]:1"), None, "10.0.0.2", "[::]:1 10.0.0.2:1"),
            (Some("[::]:1"), None, "fd00::2", "[::]:1 [fd00::2]:1"),
            (Some(":1"), None, "fd00::2", "cluster.bind: 0.0.0.0:1 accepts only IPv4"),
        ] {
            let found = addresses(bind, advertise, route);
            assert!(found.starts_with(expected), "{bind:?} {advertise:?} {route}: {found}");
        }
    }
}
