//! The upstreams of a wildcard listener, which serves every service. Each upstream starts with the
//! first request that names its service.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use remora_model::dns_name::{self, NameTarget};
use remora_model::{Namespace, limits};
use remora_state::{NotHeld, Unavailable};

use crate::config::{self, Listen};
use crate::message::failure::Failure;
use crate::upstream::starter::UpstreamStarter;
use crate::upstream::{STARTUP_POLL, Upstream};

/// An upstream that no request has used for this long is stopped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// The interval of [`ServiceUpstreams::stop_idle`].
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// The domains for which this agent's DNS answers, and the namespace of its unqualified names.
#[derive(Debug, Clone)]
pub struct DnsZone {
    /// In lower case, with a leading dot and without a trailing one.
    suffixes: Vec<String>,
    namespace: Namespace,
}

impl DnsZone {
    pub fn new(domains: &[String], namespace: Namespace) -> DnsZone {
        let suffix =
            |domain: &String| format!(".{}", domain.trim_end_matches('.').to_ascii_lowercase());
        DnsZone { suffixes: domains.iter().map(suffix).collect(), namespace }
    }

    /// Returns the meaning of a name in lower case. The domain may be omitted after `.service`.
    fn target(&self, name: &str, datacenter: &str) -> NameTarget {
        let prefixes = self.suffixes.iter().filter_map(|suffix| name.strip_suffix(suffix.as_str()));
        // Of nested domains the innermost counts.
        let prefix = prefixes.min_by_key(|prefix| prefix.len());
        let Some(prefix) = prefix.or_else(|| name.ends_with(".service").then_some(name)) else {
            return NameTarget::Unknown;
        };
        let labels: Vec<&str> = prefix.split('.').collect();
        dns_name::target(&labels, datacenter).in_namespace(&self.namespace)
    }
}

impl Default for DnsZone {
    fn default() -> DnsZone {
        DnsZone::new(&["remora".to_owned(), "consul".to_owned()], Namespace::default())
    }
}

/// The upstreams that a wildcard listener has started on demand.
pub(crate) struct ServiceUpstreams {
    starter: UpstreamStarter,
    listen: Listen,
    zone: DnsZone,
    opened: Instant,
    /// By service and tag, in lower case.
    running: Mutex<HashMap<ServiceName, Running>>,
}

/// A service as a request names it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ServiceName {
    service: String,
    tag: Option<String>,
    /// A linked datacenter.
    datacenter: Option<String>,
}

struct Running {
    upstream: Arc<Upstream>,
    /// The upstream of the listener, which has the settings.
    settings: Arc<Upstream>,
    used: Instant,
}

impl ServiceUpstreams {
    pub(crate) fn new(starter: UpstreamStarter, listen: Listen, zone: DnsZone) -> ServiceUpstreams {
        ServiceUpstreams {
            starter,
            listen,
            zone,
            opened: Instant::now(),
            running: Mutex::default(),
        }
    }

    /// Returns once the agent has a catalog, or has run for too long without one. Clients that have
    /// waited through a restart come before it.
    pub(crate) async fn started(&self) {
        while self.opened.elapsed() < limits::LEADER_TIMEOUT
            && self.starter.cluster.catalog_age().is_none()
        {
            Box::pin(sleep(STARTUP_POLL)).await;
        }
    }

    /// Returns the upstream of the service that a host name stands for. `settings`: the listener's
    /// current upstream.
    pub(crate) fn find(
        &self,
        host: &str,
        settings: &Arc<Upstream>,
    ) -> Result<Arc<Upstream>, Failure> {
        let cluster = &self.starter.cluster;
        let links = || {
            let state = cluster.lookup_snapshot();
            state.links().into_iter().map(|(name, _)| name.to_string()).collect()
        };
        let name = ServiceName::parse(host, &self.zone, cluster.datacenter(), links);
        let mut running = self.running.lock();
        if let Some(known) = running.get_mut(&name)
            && Arc::ptr_eq(&known.settings, settings)
        {
            known.used = Instant::now();
            return Ok(known.upstream.clone());
        }
        if self.starter.cluster.catalog_age().is_none() {
            return Err(Failure::NotSynced);
        }
        let own = cluster.lookup_snapshot();
        let linked =
            name.datacenter.as_ref().map(|datacenter| own.catalog_for(datacenter, &name.service));
        let linked = match linked.transpose() {
            Ok(linked) => linked,
            // The service may well exist there.
            Err(Unavailable::NotHeld(_, NotHeld::NotLinked(_))) => return Err(Failure::NoPath),
            Err(Unavailable::NotHeld(..)) => return Err(Failure::NotHeld),
            Err(_) => return Err(Failure::NoPath),
        };
        let state = linked.as_ref().map_or(&*own, |(remote, _)| remote);
        if !state.holds_service(&name.service) && !name.may_be_foreign() {
            return Err(Failure::NotHeld);
        }
        let has_tag = |tag: &String| {
            state.instances(&name.service).any(|view| view.instance.def.has_tag(tag))
        };
        let exists = state.holds_service(&name.service) && state.has_service(&name.service);
        let predecessor = running.get(&name).map(|one| one.upstream.clone());
        // A service that has lost its instances is in an outage, also after a reload.
        if predecessor.is_none() && !(exists && name.tag.iter().all(has_tag)) {
            return Err(Failure::UnknownService(host.to_owned()));
        }
        if let Some(Running { upstream, .. }) = running.remove(&name) {
            self.starter.retire(&upstream);
        }
        if running.len() >= limits::PROXY_SERVICES {
            return Err(Failure::Busy);
        }
        let config = config::UpstreamConfig {
            service: name.service.clone(),
            tag: name.tag.clone(),
            datacenter: name.datacenter.clone().or_else(|| settings.config.datacenter.clone()),
            ..settings.config.clone()
        };
        let (tls, cutoff) = (settings.connector.tls.clone(), settings.cutoff.child());
        let upstream =
            self.starter.start(config, tls, &self.listen, cutoff, predecessor.as_deref());
        // A reload may have changed the label. If not, the counters continue.
        if let Some(predecessor) = &predecessor {
            self.starter.forget(&predecessor.label);
        }
        let settings = settings.clone();
        let entry = Running { upstream: upstream.clone(), settings, used: Instant::now() };
        running.insert(name, entry);
        Ok(upstream)
    }

    /// Stops the idle upstreams, and removes their series and status entries.
    pub(super) fn stop_idle(&self) {
        self.running.lock().retain(|_, one| {
            // A request or a tunnel holds the upstream, besides this table and the watch.
            let is_in_use = Arc::strong_count(&one.upstream) > 2;
            let stays = one.used.elapsed() < IDLE_TIMEOUT || is_in_use;
            if !stays {
                self.starter.stop(&one.upstream);
            }
            stays
        });
    }

    /// Returns the upstreams that run now.
    pub(crate) fn upstreams(&self) -> Vec<Arc<Upstream>> {
        let running = self.running.lock();
        running.values().map(|one| one.upstream.clone()).collect()
    }
}

impl Drop for ServiceUpstreams {
    fn drop(&mut self) {
        let running = self.running.get_mut();
        running.values().for_each(|one| self.starter.stop(&one.upstream));
    }
}

impl ServiceName {
    /// Parses a name for which this agent's DNS has the addresses of a service, or
    /// `[TAG.]NAME.service`. Any other host is a bare name as a whole, because the name of a
    /// service may contain dots. A port is ignored: the catalog has it.
    fn parse(
        host: &str,
        zone: &DnsZone,
        datacenter: &str,
        links: impl FnOnce() -> Vec<String>,
    ) -> ServiceName {
        let host = host.to_ascii_lowercase();
        let name = match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
            _ => &host,
        };
        let name = name.strip_suffix('.').unwrap_or(name);
        let in_datacenter = |datacenter: &str| match zone.target(name, datacenter) {
            NameTarget::Service { name: service, tag, srv_only: false, port: None } => {
                Some(ServiceName { service, tag, datacenter: None })
            }
            _ => None,
        };
        let linked = || {
            // Most hosts are bare names, which need not look at the state.
            let links = if name.contains('.') { links() } else { Vec::new() };
            links.into_iter().find_map(|link| {
                in_datacenter(&link).map(|name| ServiceName { datacenter: Some(link), ..name })
            })
        };
        let bare = || {
            let service = zone.namespace.qualify(name).into_owned();
            ServiceName { service, tag: None, datacenter: None }
        };
        in_datacenter(datacenter).or_else(linked).unwrap_or_else(bare)
    }

    /// Returns whether this looks like another domain's host or an IP address. An agent with
    /// policies must not report those as services that it may not read.
    fn may_be_foreign(&self) -> bool {
        self.service.contains(['.', ':'])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(service: &str, tag: Option<&str>) -> ServiceName {
        ServiceName { service: service.to_owned(), tag: tag.map(str::to_owned), datacenter: None }
    }

    #[test]
    fn a_service_is_named_as_in_dns_or_alone() {
        for (host, service, tag) in [
            ("web", "web", None),
            ("Web:8080", "web", None),
            ("web.service", "web", None),
            ("v2.web.service", "web", Some("v2")),
            ("web.service.remora", "web", None),
            ("WEB.Service.Remora.:80", "web", None),
            ("web.service.dc1.consul", "web", None),
            ("web.service.dc1.dc.consul", "web", None),
            ("v2.web.service.consul", "web", Some("v2")),
            ("v1.2.web.service.consul", "web", Some("v1.2")),
            ("_web._v2.service.consul", "web", Some("v2")),
            ("service.service.consul", "service", None),
            ("service", "service", None),
            ("consul", "consul", None),
            ("", "", None),
        ] {
            let parsed = ServiceName::parse(host, &DnsZone::default(), "dc1", Vec::new);
            assert_eq!(parsed, name(service, tag), "{host}");
            assert!(!parsed.may_be_foreign(), "{host}");
        }
    }

    #[test]
    fn a_name_may_have_a_linked_datacenter() {
        for (host, service, datacenter) in [
            ("web.service.dc2.consul", "web", Some("dc2")),
            ("web.service.DC3.dc.remora:80", "web", Some("dc3")),
            ("web.service.dc1.consul", "web", None),
            ("web.service.dc4.consul", "web.service.dc4.consul", None),
        ] {
            let links = || vec!["dc2".to_owned(), "dc3".to_owned()];
            let parsed = ServiceName::parse(host, &DnsZone::default(), "dc1", links);
            assert_eq!((&*parsed.service, parsed.datacenter.as_deref()), (service, datacenter));
        }
    }

    #[test]
    fn no_part_of_another_host_names_a_service() {
        for host in [
            "example.com",
            "web.service.example.com",
            "web.service.gov.uk",
            "web.service.com",
            "web.service.dc1",
            "web.service.dc2.consul",
            "web.service.dc2.dc.consul",
            "web.service.dc1.dc1.consul",
            "web.service.consul.example.com",
            "web.service.notconsul",
            "web.service.consul..",
            "web.consul",
            "web.node.consul",
            "web.service.node.consul",
            "web.query.consul",
            "_web._tcp.consul",
            "10.0.0.1",
            "[::1]",
        ] {
            let parsed =
                ServiceName::parse(&format!("{host}:80"), &DnsZone::default(), "dc1", Vec::new);
            assert_eq!(parsed, name(host.strip_suffix('.').unwrap_or(host), None), "{host}");
            assert!(parsed.may_be_foreign(), "{host}");
        }
    }

    #[test]
    fn the_configured_domains_and_datacenter_count() {
        let zone =
            DnsZone::new(&["example".to_owned(), "Corp.Example.".to_owned()], Namespace::default());
        for (host, is_service) in [
            ("web.service.example", true),
            ("web.service.corp.example", true),
            ("web.service.east.corp.example", true),
            ("web.service", true),
            ("web.service.dc1.corp.example", false),
            ("web.service.other.example", false),
            ("web.service.consul", false),
            ("web.service.remora", false),
        ] {
            assert_eq!(
                ServiceName::parse(host, &zone, "East", Vec::new) == name("web", None),
                is_service,
                "{host}"
            );
        }
    }
}
