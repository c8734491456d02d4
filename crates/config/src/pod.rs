//! The containers of an injected pod, whose ports and readiness probes complete its services.
//!
//! A second check with its own rules would sooner or later disagree with the kubelet. So a service
//! without a check gets a copy of its container's readiness probe. The sidecar runs that copy
//! itself, because it has no right to read its pod's status from the API server.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;

use remora_model::{CheckDef, CheckKind, Flaps, HttpTarget, Target, TlsTarget};
use remora_registration::{ReadinessProbe, name_checks};

use super::error::{ConfigError, Result};
use super::service::Service;

/// Apps recognize the kubelet by this prefix, and then skip redirects, logins or their access log.
const USER_AGENT: &str = "kube-probe/remora";

/// What the injection tells a sidecar about its pod.
#[derive(Debug, Clone)]
pub struct Pod {
    pub ip: IpAddr,
    pub containers: Vec<Container>,
}

/// A container, with the field names and defaults of Kubernetes. Unknown fields are ignored, so that
/// a later chart can add some.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Container {
    name: String,
    #[serde(default)]
    ports: Vec<ContainerPort>,
    readiness_probe: Option<Probe>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ContainerPort {
    name: Option<String>,
    container_port: u16,
    protocol: Option<String>,
}

/// An exec probe has none of the three handlers. As in Kubernetes, 0 stands for a default.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Probe {
    http_get: Option<Handler>,
    tcp_socket: Option<Handler>,
    grpc: Option<Handler>,
    initial_delay_seconds: u32,
    period_seconds: u32,
    timeout_seconds: u32,
    success_threshold: u32,
    failure_threshold: u32,
}

/// The fields of all three handlers.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Handler {
    host: String,
    /// A number, or the name of one of the container's ports.
    port: serde_json::Value,
    scheme: String,
    path: String,
    http_headers: Vec<Header>,
    service: String,
}

#[derive(Debug, Clone, Deserialize)]
struct Header {
    name: String,
    value: String,
}

impl Pod {
    /// Returns the port of a service whose annotation specifies none: the only TCP port of the pod,
    /// or else that of the container with the service's name.
    pub fn port_of(&self, service: &str) -> Result<u16> {
        let all: BTreeSet<u16> = self.containers.iter().flat_map(Container::tcp_ports).collect();
        let namesake = self.containers.iter().find(|container| container.name == service);
        let of_namesake = namesake.into_iter().flat_map(Container::tcp_ports).collect();
        let only = [&all, &of_namesake].into_iter().find(|ports| ports.len() == 1);
        only.and_then(|ports| ports.first().copied()).ok_or_else(|| {
            let found = match all.first() {
                None => "no TCP port: add one".to_owned(),
                Some(_) => format!("the TCP ports {:?}: choose one", Vec::from_iter(&all)),
            };
            let example = all.first().unwrap_or(&8080);
            let why = format!("the pod's containers declare {found}, as in {service}:{example}");
            ConfigError::setting("port", why)
        })
    }

    /// Returns whether the container that serves a port has a readiness probe.
    pub fn has_probe(&self, port: u16) -> bool {
        self.container_of(port).is_some_and(|container| container.readiness_probe.is_some())
    }

    /// Gives each service without a check the readiness probe of its container. Returns what the
    /// runner needs to know about each new check, by its id.
    pub(super) fn add_probes(
        &self,
        services: &mut [Service],
    ) -> Result<BTreeMap<Arc<str>, ReadinessProbe>> {
        let mut added = BTreeMap::new();
        // A service with an address of its own does not run in this pod.
        let is_candidate = |it: &&mut Service| it.checks.is_empty() && it.def.address.is_empty();
        for service in services.iter_mut().filter(is_candidate) {
            let Ok(port @ 1..) = u16::try_from(service.def.port) else { continue };
            let Some(container) = self.container_of(port) else { continue };
            let Some(probe) = &container.readiness_probe else { continue };
            let (host, port) = match probe.handler() {
                Some(handler) => (&*handler.host, container.probed_port(handler)?),
                None => ("", port),
            };
            let address = self.address(host, port);
            service.checks = name_checks(&service.def, vec![probe.to_check(container, &address)]);
            let initial_delay = Duration::from_secs(probe.initial_delay_seconds.into());
            added.insert(service.checks[0].id.clone(), ReadinessProbe { port, initial_delay });
        }
        Ok(added)
    }

    /// Returns the container that serves a port. Kubernetes does not require it to declare that.
    ///
    /// It does not guess among several: with the probe of a helper, a dead app would stay healthy.
    fn container_of(&self, port: u16) -> Option<&Container> {
        let declares = |it: &&Container| it.ports.iter().any(|it| it.container_port == port);
        let probes = |container: &&Container| {
            let handler = container.readiness_probe.as_ref().and_then(Probe::handler);
            handler.and_then(|handler| container.probed_port(handler).ok()) == Some(port)
        };
        let only = self.containers.first().filter(|_| self.containers.len() == 1);
        self.containers.iter().find(declares).or(self.containers.iter().find(probes)).or(only)
    }

    /// Returns the `host:port` that the kubelet would connect to.
    fn address(&self, host: &str, port: u16) -> String {
        match host.parse() {
            Ok(ip) => SocketAddr::new(ip, port).to_string(),
            Err(_) if host.is_empty() => SocketAddr::new(self.ip, port).to_string(),
            Err(_) => format!("{host}:{port}"),
        }
    }
}

impl Container {
    fn tcp_ports(&self) -> impl Iterator<Item = u16> {
        let is_tcp = |it: &&ContainerPort| it.protocol.as_deref().is_none_or(|it| it == "TCP");
        self.ports.iter().filter(is_tcp).map(|it| it.container_port)
    }

    fn probed_port(&self, handler: &Handler) -> Result<u16> {
        let port = match handler.port.as_str() {
            Some(text) => {
                let named = self.ports.iter().find(|it| it.name.as_deref() == Some(text));
                named.map(|it| it.container_port).or_else(|| text.parse().ok())
            }
            None => handler.port.as_u64().and_then(|number| number.try_into().ok()),
        };
        port.ok_or_else(|| {
            let why = format!("the container {} has no port {}", self.name, handler.port);
            ConfigError::setting("readinessProbe", why)
        })
    }
}

impl Probe {
    fn to_check(&self, container: &Container, address: &str) -> CheckDef {
        let target = if let Some(handler) = &self.http_get {
            Target::Http(http_target(address, handler))
        } else if let Some(Handler { service, .. }) = &self.grpc {
            Target::Grpc { address: address.to_owned(), service: service.clone(), tls: None }
        } else {
            Target::Tcp { address: address.to_owned(), tls: None }
        };
        let name = match self.handler() {
            Some(_) => format!("Readiness probe of {}", container.name),
            None => format!("Open port, in place of the exec probe of {}", container.name),
        };
        let or_default = |value: u32, default| if value == 0 { default } else { value };
        let interval = Duration::from_secs(or_default(self.period_seconds, 10).into());
        let timeout = Duration::from_secs(or_default(self.timeout_seconds, 1).into());
        let flaps = Flaps {
            rise: or_default(self.success_threshold, 1),
            warn: None,
            fall: or_default(self.failure_threshold, 3),
        };
        let kind = CheckKind::probe(target, interval, timeout);
        CheckDef { flaps, ..CheckDef::new("", &name, kind) }
    }

    fn handler(&self) -> Option<&Handler> {
        self.http_get.as_ref().or(self.grpc.as_ref()).or(self.tcp_socket.as_ref())
    }
}

/// Returns the kubelet's request, which verifies no certificate.
fn http_target(address: &str, handler: &Handler) -> HttpTarget {
    let mut headers = BTreeMap::<String, Vec<String>>::new();
    for Header { name, value } in &handler.http_headers {
        headers.entry(name.to_ascii_lowercase()).or_default().push(value.clone());
    }
    for (name, value) in [("user-agent", USER_AGENT), ("accept", "*/*")] {
        headers.entry(name.to_owned()).or_insert_with(|| vec![value.to_owned()]);
    }
    let scheme = if handler.scheme == "HTTPS" { "https" } else { "http" };
    let path = handler.path.strip_prefix('/').unwrap_or(&handler.path);
    HttpTarget {
        headers,
        tls: TlsTarget { server_name: None, skip_verify: true },
        ..HttpTarget::get(&format!("{scheme}://{address}/{path}"))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::parse_as;

    fn pod(containers: &str) -> Pod {
        let containers = parse_as(Path::new("containers"), containers).unwrap();
        Pod { ip: [10, 0, 0, 7].into(), containers }
    }

    /// Returns the checks of a service, and the initial delays.
    fn checks(containers: &str, service: &str) -> (Vec<CheckDef>, Vec<Duration>) {
        let mut services: [Service; 1] = [parse_as(Path::new("service"), service).unwrap()];
        let delays = pod(containers).add_probes(&mut services).unwrap();
        let [service] = services;
        (service.checks, delays.into_values().map(|it| it.initial_delay).collect())
    }

    fn target(containers: &str) -> Option<String> {
        let (checks, _) = checks(containers, "{name: web, port: 80}");
        let CheckKind::Probe { target, .. } = &checks.first()?.kind else { panic!("{checks:?}") };
        Some(match &**target {
            Target::Http(http) => http.url.clone(),
            Target::Tcp { address, .. } => format!("tcp {address}"),
            Target::Grpc { address, service, .. } => format!("grpc {address}/{service}"),
            other => panic!("{other:?}"),
        })
    }

    #[test]
    fn each_kind_of_probe_becomes_a_check_of_what_the_kubelet_would_call() {
        for (probe, expected) in [
            ("httpGet: {port: 81}", "http://10.0.0.7:81/"),
            ("httpGet: {port: '81', path: 'up?a=b'}", "http://10.0.0.7:81/up?a=b"),
            ("httpGet: {port: admin, path: /up, scheme: HTTPS}", "https://10.0.0.7:82/up"),
            ("httpGet: {port: 81, host: '::1'}", "http://[::1]:81/"),
            ("tcpSocket: {port: admin, host: localhost}", "tcp localhost:82"),
            ("grpc: {port: 81, service: a.B}", "grpc 10.0.0.7:81/a.B"),
            ("exec: {}", "tcp 10.0.0.7:80"),
        ] {
            let ports = "[{name: admin, containerPort: 82}]";
            let containers =
                format!("[{{name: app, ports: {ports}, readinessProbe: {{{probe}}}}}]");
            assert_eq!(target(&containers).as_deref(), Some(expected), "{probe}");
        }
    }

    #[test]
    fn the_probe_is_that_of_the_container_which_serves_the_port() {
        let other = "{name: logs, readinessProbe: {tcpSocket: {port: 9}}}";
        for (app, expected) in [
            ("ports: [{containerPort: 80}], readinessProbe: {tcpSocket: {port: 81}}", Some(81)),
            ("readinessProbe: {tcpSocket: {port: 80}}", Some(80)),
            ("readinessProbe: {tcpSocket: {port: 81}}", None),
            ("ports: [{containerPort: 80}]", None),
        ] {
            let expected = expected.map(|port| format!("tcp 10.0.0.7:{port}"));
            assert_eq!(target(&format!("[{other}, {{name: app, {app}}}]")), expected, "{app}");
        }
        assert_eq!(target(&format!("[{other}, {{name: app}}]")), None);
    }

    #[test]
    fn the_check_has_the_timing_of_the_probe_and_replaces_no_other() {
        let timing = "initialDelaySeconds: 7, periodSeconds: 5, timeoutSeconds: 4, \
                      successThreshold: 2, failureThreshold: 6";
        for (timing, expected) in [("", [0, 10, 1, 1, 3]), (timing, [7, 5, 4, 2, 6])] {
            let containers = format!("[{{name: app, readinessProbe: {{{timing}}}}}]");
            let (found, delays) = checks(&containers, "{name: web, port: 80}");
            let CheckKind::Probe { interval, timeout, .. } = found[0].kind else { panic!() };
            let [delay, interval, timeout] = [delays[0], interval, timeout].map(|it| it.as_secs());
            let Flaps { rise, fall, .. } = found[0].flaps;
            assert_eq!([delay, interval, timeout, rise.into(), fall.into()], expected);

            for (service, count) in
                [("port: 80, check: {ttl: 9s}", 1), ("port: 80, address: db", 0), ("id: a", 0)]
            {
                let (found, delays) = checks(&containers, &format!("{{name: web, {service}}}"));
                assert_eq!((found.len(), delays.len()), (count, 0), "{service}");
            }
        }
    }

    #[test]
    fn a_service_without_a_port_needs_one_candidate() {
        let udp = "{containerPort: 53, protocol: UDP}";
        let one = pod(&format!("[{{name: app, ports: [{udp}, {{containerPort: 80}}]}}]"));
        assert_eq!(one.port_of("web").unwrap(), 80);

        let two =
            pod("[{name: a, ports: [{containerPort: 1}]}, {name: b, ports: [{containerPort: 2}]}]");
        assert_eq!(two.port_of("b").unwrap(), 2);
        assert!(two.port_of("web").unwrap_err().to_string().contains("[1, 2]: choose one"));
        assert!(pod("[{name: a}]").port_of("web").unwrap_err().to_string().contains("no TCP port"));
    }
}
