//! Starts upstreams: each with the watch of its instances.

use std::net::IpAddr;
use std::sync::Arc;

use remora_cluster::Cluster;
use remora_lifecycle::{Shutdown, TaskContext};
use remora_tls::TlsConnector;

use super::Upstream;
use super::discovery::{self, EndpointWatch};
use super::metrics::ProxyMetrics;
use crate::config::{self, Listen};
use crate::transport::connect::Connector;

/// Starts and stops upstreams, with the state that all upstreams of an agent share.
#[derive(Clone)]
pub(crate) struct Starter {
    pub cluster: Cluster,
    pub context: TaskContext,
    pub meters: Arc<ProxyMetrics>,
    /// Begins when the agent is told to stop.
    pub leaving: Shutdown,
}

/// A running upstream.
pub(crate) struct Started {
    pub upstream: Arc<Upstream>,
    /// Stops the watch of its instances.
    pub replaced: Shutdown,
}

impl Starter {
    /// Creates an upstream and starts the watch of its instances. `cutoff` closes the connections
    /// through it. `predecessor`: the upstream for the same instances that it replaces.
    pub(crate) fn start(
        &self,
        config: config::UpstreamConfig,
        tls: Option<Arc<TlsConnector>>,
        listen: &Listen,
        cutoff: Shutdown,
        predecessor: Option<&Upstream>,
    ) -> Started {
        let meter = self.meters.upstream(&config.label());
        let via = pseudonym(self.cluster.name().as_str(), listen);
        let connector = Connector {
            timeout: config.timeouts.connect,
            handshake_timeout: config.timeouts.handshake,
            tls,
            server_name: config.tls.as_ref().and_then(|tls| tls.server_name.clone()),
            send_proxy: config.send_proxy,
        };
        let stopping = self.context.shutdown.clone();
        let mut upstream = Upstream::new(config, via, meter, connector, cutoff, stopping);
        if let Some(predecessor) = predecessor {
            upstream.inherit(predecessor);
        }
        let upstream = Arc::new(upstream);
        let replaced = self.context.shutdown.child();
        if !upstream.config.is_for_every_service() {
            let watch = EndpointWatch::new(upstream.clone(), self, replaced.clone());
            self.context.tasks.spawn("proxy endpoints", watch.run());
        }
        Started { upstream, replaced }
    }

    /// Stops an upstream that the config does not name. Open connections may go on.
    pub(crate) fn stop(&self, started: &Started) {
        self.retire(&started.upstream, &started.replaced);
        self.forget(&started.upstream.label);
    }

    /// Ends the reports of an upstream that no longer gets new connections.
    pub(crate) fn retire(&self, upstream: &Upstream, replaced: &Shutdown) {
        replaced.begin();
        self.context.status_board.clear(&discovery::denied_fallback_subject(upstream));
    }

    /// Removes the status and the metrics of an upstream that no listener uses any more.
    pub(crate) fn forget(&self, label: &str) {
        self.context.status_board.clear(&discovery::subject(label));
        self.meters.forget(label);
    }
}

/// Returns the listener's name in `Via` (RFC 9110, section 7.6.3), in the form of a host and a
/// port.
fn pseudonym(node: &str, listen: &Listen) -> String {
    let Some(addr) = listen.addr() else { return format!("{node}-unix") };
    let ip = match addr.ip() {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => ip.to_string().replace(':', "-"),
    };
    format!("{node}-{ip}:{}", addr.port())
}
