//! The upstreams of a wildcard listener, which serves every service. Each upstream starts with the
//! first request that names its service.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use remora_model::limits;

use super::config::{self, Listen};
use super::failure::Failure;
use super::starter::{Started, Starter};
use super::upstream::Upstream;

/// An upstream that no request has used for this long is stopped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// The upstreams that a wildcard listener has started on demand.
pub(super) struct ServiceUpstreams {
    starter: Starter,
    listen: Listen,
    /// By service and tag, in lower case.
    running: Mutex<HashMap<ServiceName, Running>>,
}

/// A service as a request names it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ServiceName {
    service: String,
    tag: Option<String>,
}

struct Running {
    started: Started,
    /// The upstream of the listener, which has the settings.
    settings: Arc<Upstream>,
    used: Instant,
}

impl ServiceUpstreams {
    pub(super) fn new(starter: Starter, listen: Listen) -> ServiceUpstreams {
        ServiceUpstreams { starter, listen, running: Mutex::default() }
    }

    /// Returns the upstream of the service that a host name stands for. `settings`: the listener's
    /// current upstream.
    pub(super) fn find(
        &self,
        host: &str,
        settings: &Arc<Upstream>,
    ) -> Result<Arc<Upstream>, Failure> {
        let name = ServiceName::parse(host);
        let mut running = self.running.lock();
        if let Some(known) = running.get_mut(&name)
            && Arc::ptr_eq(&known.settings, settings)
        {
            known.used = Instant::now();
            return Ok(known.started.upstream.clone());
        }
        if !self.starter.cluster.cluster_status().synced {
            return Err(Failure::NotSynced);
        }
        let state = self.starter.cluster.snapshot();
        if !state.holds_service(&name.service) {
            return Err(Failure::NotHeld);
        }
        let has_tag = |tag: &String| {
            state.instances(&name.service).any(|view| view.instance.def.has_tag(tag))
        };
        if !state.has_service(&name.service) || !name.tag.iter().all(has_tag) {
            return Err(Failure::UnknownService(host.to_owned()));
        }
        running.retain(|other, one| {
            let stays = one.used.elapsed() < IDLE_TIMEOUT && *other != name;
            if !stays {
                self.starter.stop(&one.started);
            }
            stays
        });
        if running.len() >= limits::PROXY_SERVICES {
            return Err(Failure::Busy);
        }
        let config = config::UpstreamConfig {
            service: name.service.clone(),
            tag: name.tag.clone(),
            ..settings.config.clone()
        };
        let (tls, cutoff) = (settings.connector.tls.clone(), settings.cutoff.child());
        let started = self.starter.start(config, tls, &self.listen, cutoff);
        let upstream = started.upstream.clone();
        let entry = Running { started, settings: settings.clone(), used: Instant::now() };
        running.insert(name, entry);
        Ok(upstream)
    }

    /// Returns the upstreams that run now.
    pub(super) fn upstreams(&self) -> Vec<Arc<Upstream>> {
        let running = self.running.lock();
        running.values().map(|one| one.started.upstream.clone()).collect()
    }
}

impl Drop for ServiceUpstreams {
    fn drop(&mut self) {
        let running = self.running.get_mut();
        running.values().for_each(|one| self.starter.stop(&one.started));
    }
}

impl ServiceName {
    /// Parses the names that DNS has for services, `[TAG.]NAME.service[.DATACENTER][.DOMAIN]`, and
    /// bare names. A port is ignored: the catalog has it.
    fn parse(host: &str) -> ServiceName {
        let host = host.to_ascii_lowercase();
        let name = match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
            _ => &host,
        };
        let name = name.trim_end_matches('.');
        let labels: Vec<&str> = name.split('.').collect();
        match labels.iter().rposition(|label| *label == "service") {
            Some(at @ 1..) => {
                let (before, service) = (labels.get(..at - 1), labels.get(at - 1));
                let tag = before.filter(|before| !before.is_empty()).map(|tag| tag.join("."));
                ServiceName { service: service.copied().unwrap_or_default().to_owned(), tag }
            }
            _ => ServiceName { service: name.to_owned(), tag: None },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_is_named_as_in_dns_or_alone() {
        for (host, service, tag) in [
            ("web", "web", None),
            ("Web:8080", "web", None),
            ("web.service", "web", None),
            ("web.service.remora", "web", None),
            ("web.service.remora.:80", "web", None),
            ("web.service.dc1.consul", "web", None),
            ("v2.web.service.consul", "web", Some("v2")),
            ("v1.2.web.service.consul", "web", Some("v1.2")),
            ("service.service.consul", "service", None),
            ("service", "service", None),
            ("example.com:443", "example.com", None),
            ("", "", None),
        ] {
            let expected = ServiceName { service: service.to_owned(), tag: tag.map(str::to_owned) };
            assert_eq!(ServiceName::parse(host), expected, "{host}");
        }
    }
}
