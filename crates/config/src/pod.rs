//! The pod of an injected sidecar, whose ports and readiness complete its services.
//!
//! A second check with its own rules would sooner or later disagree with the kubelet. So a service
//! without a check follows the kubelet's verdict. The sidecar has no right to read its pod's status.
//! Instead, an admission policy of the chart copies the verdict into an annotation at every update
//! of the pod, and the downward API keeps that annotation in a file.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;

use remora_model::{CheckDef, CheckKind, Target};
use remora_registration::name_checks;

use super::error::{ConfigError, Result};
use super::service::Service;

/// How often the readiness file is read. A rolling update stops the old pod as soon as the new one
/// is ready, so callers must learn of the new one quickly.
const READINESS_INTERVAL: Duration = Duration::from_millis(250);

/// What the injection tells a sidecar about its pod.
#[derive(Debug, Clone)]
pub struct Pod {
    pub ip: IpAddr,
    pub containers: Vec<Container>,
    /// The file with the pod's readiness. A pod without probes has none.
    pub readiness_file: Option<PathBuf>,
}

/// A container, with the field names and defaults of Kubernetes. Unknown fields are ignored, so that
/// a later chart can add some.
#[derive(Debug, Clone, Deserialize)]
pub struct Container {
    name: String,
    #[serde(default)]
    ports: Vec<ContainerPort>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ContainerPort {
    container_port: u16,
    protocol: Option<String>,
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

    /// Gives each service without a check one that follows the pod's readiness.
    pub(super) fn add_readiness_checks(&self, services: &mut [Service]) {
        let Some(path) = &self.readiness_file else { return };
        let target = Target::PodReadiness { path: path.clone() };
        let kind = CheckKind::probe(target, READINESS_INTERVAL, READINESS_INTERVAL);
        let check = CheckDef::new("", "Kubernetes readiness", kind);
        // A service with an address of its own does not run in this pod.
        let is_candidate = |it: &&mut Service| it.checks.is_empty() && it.def.address.is_empty();
        for service in services.iter_mut().filter(is_candidate) {
            service.checks = name_checks(&service.def, vec![check.clone()]);
        }
    }
}

impl Container {
    fn tcp_ports(&self) -> impl Iterator<Item = u16> {
        let is_tcp = |it: &&ContainerPort| it.protocol.as_deref().is_none_or(|it| it == "TCP");
        self.ports.iter().filter(is_tcp).map(|it| it.container_port)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::parse_as;

    fn pod(containers: &str) -> Pod {
        let containers = parse_as(Path::new("containers"), containers).unwrap();
        Pod { ip: [10, 0, 0, 7].into(), containers, readiness_file: Some("/ready".into()) }
    }

    #[test]
    fn only_a_service_of_this_pod_without_a_check_follows_its_readiness() {
        let (with_probes, without) = (pod("[]"), Pod { readiness_file: None, ..pod("[]") });
        for (pod, service, expected) in [
            (&with_probes, "port: 80", &["Kubernetes readiness"][..]),
            (&with_probes, "id: a", &["Kubernetes readiness"]),
            (&with_probes, "port: 80, check: {name: own, ttl: 9s}", &["own"]),
            (&with_probes, "port: 80, address: db", &[]),
            (&without, "port: 80", &[]),
        ] {
            let text = format!("{{name: web, {service}}}");
            let mut services: [Service; 1] = [parse_as(Path::new("service"), &text).unwrap()];
            pod.add_readiness_checks(&mut services);
            let names: Vec<&str> = services[0].checks.iter().map(|check| &*check.name).collect();
            assert_eq!(names, expected, "{service}");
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
