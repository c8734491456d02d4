//! Detects two listeners, or a sidecar and its app, on the same port of the same address. Pure.

use std::net::SocketAddr;

use http::Uri;

use remora_cluster::ConfiguredRole;
use remora_model::{CheckDef, CheckKind, ServiceDef, Target};

use super::error::{ConfigError, Result};
use super::resolved::Resolved;
use super::value_types::HttpListen;

/// A listener with its config key. The kernel chooses a port in place of 0.
type NamedListener = (String, SocketAddr);

pub(super) fn check_conflicts(config: &Resolved) -> Result<()> {
    // Released sidecars with a join token start with such a config, so they only warn.
    if config.cluster.login.is_some() {
        check_app_ports(config)?;
    }
    find(listeners(config))
}

fn listeners(config: &Resolved) -> Vec<NamedListener> {
    let http = [("listen", &config.http.listen), ("metrics_listen", &config.http.metrics_listen)];
    let http = http.into_iter().flat_map(|(key, all)| {
        let addrs = all.iter().map(HttpListen::addr).enumerate();
        addrs.filter_map(move |(i, addr)| Some((format!("http.{key}[{i}]"), addr?)))
    });
    let dns = config.dns.listen.iter().enumerate();
    let dns = dns.map(|(i, addr)| (format!("dns.listen[{i}]"), *addr));
    let upstreams = config.proxy.upstreams.iter().enumerate();
    let upstreams = upstreams.filter_map(|(i, upstream)| {
        Some((format!("upstreams[{i}].listen"), upstream.listen.addr()?))
    });
    // An edge listens there only until it knows its role.
    let serves = config.cluster.join.is_empty() || config.cluster.role == ConfiguredRole::Server;
    let own = serves.then(|| ("cluster.bind".to_owned(), config.cluster.bind));
    own.into_iter().chain(http).chain(dns).chain(upstreams).collect()
}

/// An app whose port its sidecar has taken cannot start, and its check would pass at the sidecar.
/// A listener beyond loopback is exempt, because it may itself be the service.
pub fn check_app_ports(config: &Resolved) -> Result<()> {
    let listeners = listeners(config);
    for (service, checks) in &config.registration.services {
        let probed = checks.iter().filter_map(probed_address);
        for addr in probed.filter(|it| it.ip().is_loopback() && has_port(service, it.port())) {
            if let Some((key, _)) = listeners.iter().find(|(_, listener)| *listener == addr) {
                let name = &service.name;
                let message = format!("{addr} is the port of the service {name}: choose another");
                return Err(ConfigError::setting(key, message));
            }
        }
    }
    Ok(())
}

fn has_port(service: &ServiceDef, port: u16) -> bool {
    service.port == i32::from(port) || service.ports().iter().any(|named| named.port == port)
}

fn probed_address(check: &CheckDef) -> Option<SocketAddr> {
    let CheckKind::Probe { target, .. } = &check.kind else { return None };
    let address = match &**target {
        Target::Http(http) => http.url.parse::<Uri>().ok()?.authority()?.to_string(),
        Target::Tcp { address, .. }
        | Target::Grpc { address, .. }
        | Target::H2Ping { address, .. } => address.clone(),
        Target::Udp { .. } | Target::Exec { .. } | Target::PodReadiness { .. } => return None,
    };
    address.replace("localhost:", "127.0.0.1:").parse().ok()
}

fn find(listeners: Vec<NamedListener>) -> Result<()> {
    for (i, (key, addr)) in listeners.iter().enumerate() {
        if let Some((other, _)) = listeners.iter().take(i).find(|(_, other)| overlap(*addr, *other))
        {
            let message = format!("{addr} is taken by {other}: give one of them another port");
            return Err(ConfigError::setting(key, message));
        }
    }
    Ok(())
}

/// Returns whether two listeners conflict. An unspecified address includes all of its family.
fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let everywhere = one.ip().is_unspecified() || other.ip().is_unspecified();
    one.port() == other.port()
        && one.port() != 0
        && one.is_ipv4() == other.is_ipv4()
        && (everywhere || one.ip() == other.ip())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use remora_cluster::JoinLogin;
    use remora_model::Digest;

    use super::*;
    use crate::Flags;

    #[test]
    fn only_a_sidecar_with_a_login_refuses_the_loopback_port_of_its_app() {
        for (port, check, is_refused) in [
            (8500, "tcp: 'localhost:8500'", true),
            (81, "http: 'http://127.0.0.1:81/'", true),
            (80, "tcp: '127.0.0.1:80'", false),
            (80, "tcp: '127.0.0.1:81'", false),
        ] {
            let text = format!(
                "services: [{{ name: web, port: {port}, checks: [{{ {check}, interval: 1s }}] }}]\n\
                 upstreams: [{{ service: db, listen: '127.0.0.1:81' }}]\n\
                 cluster: {{ bind: '127.0.0.1:8300' }}\n\
                 data_dir: data"
            );
            let file = crate::parse(Path::new("remora.yaml"), &text).unwrap();
            let mut config = crate::resolve(file, &Flags::default()).unwrap();
            config.sidecar = true;
            assert!(check_conflicts(&config).is_ok(), "{text}");
            assert_eq!(check_app_ports(&config).is_err(), is_refused, "{text}");
            config.cluster.login = Some(JoinLogin {
                method: "m".into(),
                jwt_file: "jwt".into(),
                root: Digest::parse(&"0".repeat(64)).unwrap(),
                services: Vec::new(),
            });
            assert_eq!(check_conflicts(&config).is_err(), is_refused, "{text}");
        }
    }

    #[test]
    fn conflicting_listeners_are_reported() {
        let check = |text: &str| {
            let all = text.split(' ').enumerate();
            find(all.map(|(i, addr)| (i.to_string(), addr.parse().unwrap())).collect())
                .map_err(|error| error.to_string())
        };
        for apart in ["1.1.1.1:1 1.1.1.2:1", "1.1.1.1:0 1.1.1.1:0", "0.0.0.0:1 [::1]:1"] {
            assert_eq!(check(apart), Ok(()), "{apart}");
        }
        for (together, key) in
            [("1.1.1.1:1 1.1.1.1:2 1.1.1.1:2", "2: "), ("0.0.0.0:1 1.1.1.1:1", "1: ")]
        {
            let error = check(together).unwrap_err();
            assert!(error.starts_with(key) && error.contains("is taken by"), "{error}");
        }
    }
}
