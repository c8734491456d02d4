//! Translates an agent's role, its address for other agents, and the servers that it joins.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use remora_model::limits;

use super::config::Config;
use super::listeners::{parse_ip, port};
use super::settings::{Found, Settings};

const SERVER_PORT: u16 = 8300;
/// Remora's default for `cluster.voters`.
const VOTERS: usize = 3;
/// Stands in for unknown servers, because a server without any would bootstrap a cluster. The name
/// never resolves (RFC 6761).
const PLACEHOLDER: &str = "remora-server.invalid";

/// Returns whether the agent is a server.
pub(super) fn translate(settings: &mut Settings, config: &mut Config) -> bool {
    let mut is_server = settings.is_enabled("server");
    for key in ["read_replica", "non_voting_server"] {
        if let Some(Found { place, value: true }) = settings.flag(key, true) {
            settings.note(&place, "becomes an edge, which serves reads locally and never votes");
            is_server = false;
        }
    }
    config.set("role", if is_server { "server" } else { "edge" });
    config.set("data_dir", "/var/lib/remora");
    let port = port(settings, "ports.server", Some(SERVER_PORT)).unwrap_or(SERVER_PORT);
    addresses(settings, config, is_server, port);
    let expect = if is_server { expected_servers(settings) } else { None };
    // Such a server bootstraps immediately, which Remora's does only without `cluster.join`.
    if expect != Some(1) {
        join(settings, config, port);
    }
    if let Some(expect @ 2..) = expect {
        config.set("cluster.expect", expect);
        if expect > VOTERS {
            config.set("cluster.voters", expect);
        }
    }
    is_server
}

/// Returns how many servers bootstrap the cluster, or `None` if this one only joins.
fn expected_servers(settings: &mut Settings) -> Option<usize> {
    let bootstrap = settings.is_enabled("bootstrap").then_some(1);
    let Some(found) = settings.number("bootstrap_expect") else { return bootstrap };
    match usize::try_from(found.value) {
        Ok(0) => bootstrap,
        Ok(expect) if expect <= limits::SERVERS => Some(expect),
        _ => {
            settings.note(&found.place, format!("ignored: must be 0 to {}", limits::SERVERS));
            None
        }
    }
}

fn addresses(settings: &mut Settings, config: &mut Config, is_server: bool, port: u16) {
    let bind = settings.text("bind_addr");
    let bind_ip = match &bind {
        Some(found) => parse_ip(&found.value),
        None => Some(Ipv4Addr::UNSPECIFIED.into()),
    };
    if is_server {
        let ip = bind_ip.unwrap_or(Ipv4Addr::LOCALHOST.into());
        config.set("cluster.bind", SocketAddr::new(ip, port).to_string());
    }
    let advertise = settings.text("advertise_addr");
    if let Some(found) = &advertise {
        match parse_ip(&found.value).filter(|ip| !ip.is_unspecified()) {
            Some(ip) => config.set("cluster.advertise", ip.to_string()),
            None => settings.note(&found.place, UNKNOWN_ADVERTISE),
        }
    }
    let Some(bind) = bind else { return };
    match bind_ip {
        None if is_server => settings.note(&bind.place, UNKNOWN_BIND),
        None => settings.note(&bind.place, UNKNOWN_ADVERTISE),
        Some(_) if is_server => {}
        Some(ip) if advertise.is_none() && !ip.is_unspecified() => {
            config.set("cluster.advertise", ip.to_string());
        }
        Some(_) => settings.note(&bind.place, "not needed: an edge does not listen for agents"),
    }
}

const UNKNOWN_BIND: &str = "not an IP address, and templates are not evaluated: the server \
    listens on loopback until you set `cluster.bind` to this host's address";
const UNKNOWN_ADVERTISE: &str = "not an IP address of a host, and templates are not evaluated: set \
    `cluster.advertise` to an address or interface if the default route's is wrong";

fn join(settings: &mut Settings, config: &mut Config, port: u16) {
    let mut servers = Vec::new();
    for Found { place, value } in settings.list(&["retry_join", "start_join"]) {
        // The value is not shown: that of a cloud auto-join may contain credentials.
        let Some(host) = join_host(&value) else {
            let reason = "cloud auto-join (`provider=`) and templates are not supported: list the \
                          servers, a DNS name for them, or `exec=` and a command that prints \
                          them in `cluster.join`";
            settings.note(&place, reason);
            continue;
        };
        let reason = format!("`cluster.join` must list Remora's servers; port {port} is assumed");
        settings.note(&place, reason);
        let server = format!("{host}:{port}");
        if !servers.contains(&server) {
            servers.push(server);
        }
    }
    if servers.is_empty() {
        let reason = format!("no server to join is known: replace {PLACEHOLDER} in `cluster.join`");
        settings.note_key("retry_join", reason);
        servers.push(format!("{PLACEHOLDER}:{port}"));
    }
    config.set("cluster.join", servers);
}

/// Returns the host of a join address, without its gossip port.
fn join_host(address: &str) -> Option<String> {
    let ip = parse_ip(address).or_else(|| address.parse().ok().map(|it: SocketAddr| it.ip()));
    if let Some(ip) = ip {
        return Some(match ip {
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => format!("[{ip}]"),
        });
    }
    let host = match address.rsplit_once(':') {
        Some((host, port)) => port.parse::<u16>().ok().map(|_| host)?,
        None => address,
    };
    let is_name = host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    (is_name && !host.is_empty()).then(|| host.to_owned())
}
