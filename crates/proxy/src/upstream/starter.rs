//! Starts upstreams: each with the watch of its instances.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use remora_cluster::Cluster;
use remora_lifecycle::{Shutdown, TaskContext};
use remora_tls::TlsConnector;

use super::Upstream;
use super::discovery::{self, EndpointWatch};
use super::metrics::ProxyMetrics;
use crate::config::{self, Listen};
use crate::message::head::Via;
use crate::transport::connect::Connector;

/// Starts and stops upstreams, with the state that all upstreams of an agent share.
#[derive(Clone)]
pub(crate) struct UpstreamStarter {
    pub cluster: Cluster,
    pub context: TaskContext,
    pub meters: Arc<ProxyMetrics>,
    /// Begins when the agent stops the app that it supervises.
    pub leaving: Shutdown,
    /// The number of running upstreams by label. Those with the same label share their series and
    /// their status entry, which must stay until the last one stops.
    pub running: Arc<Mutex<HashMap<String, usize>>>,
}

impl UpstreamStarter {
    /// Creates an upstream and starts the watch of its instances. `cutoff` closes the connections
    /// through it. `predecessor`: the upstream for the same instances that it replaces.
    pub(crate) fn start(
        &self,
        config: config::UpstreamConfig,
        tls: Option<Arc<TlsConnector>>,
        listen: &Listen,
        cutoff: Shutdown,
        predecessor: Option<&Upstream>,
    ) -> Arc<Upstream> {
        *self.running.lock().entry(config.label()).or_default() += 1;
        let meter = self.meters.upstream(&config.label());
        let via = Via::new(&pseudonym(self.cluster.name().as_str(), listen));
        let configured = config.configured_addrs.iter().filter(|(name, _)| config.serves(name));
        let connector = Connector {
            configured_addrs: configured.map(|(_, addr)| *addr).collect(),
            listener: listen.addr(),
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
        if upstream.config.is_for_every_service() {
            // It never has instances of its own, and a gauge of 0 would report an outage.
            self.meters.forget(&upstream.label);
        } else {
            let watch = EndpointWatch::new(upstream.clone(), self.clone());
            self.context.tasks.spawn("proxy endpoints", watch.run());
        }
        upstream
    }

    /// Stops an upstream that the config does not name. Open connections may go on.
    pub(crate) fn stop(&self, upstream: &Upstream) {
        self.retire(upstream);
        let label = &upstream.label;
        self.forget(label);
        let running = self.running.lock();
        if !running.contains_key(label) {
            self.meters.forget_traffic(label);
        }
    }

    /// Ends the reports of an upstream that no longer gets new connections.
    pub(crate) fn retire(&self, upstream: &Upstream) {
        upstream.replaced.begin();
        self.context.status_board.clear(&discovery::denied_fallback_subject(upstream));
        let mut running = self.running.lock();
        match running.get_mut(&upstream.label) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = running.remove(&upstream.label),
        }
    }

    /// Removes the status and the gauge of instances of a label, unless an upstream still has it.
    pub(crate) fn forget(&self, label: &str) {
        let running = self.running.lock();
        if !running.contains_key(label) {
            self.context.status_board.clear(&discovery::subject(label));
            self.meters.forget(label);
        }
    }
}

/// Returns the listener's name in `Via` (RFC 9110, section 7.6.3), in the form of a host and a
/// port.
fn pseudonym(node: &str, listen: &Listen) -> String {
    let Some(addr) = listen.addr() else { return format!("{node}-unix") };
    let ip = addr.ip().to_string().replace(':', "-");
    format!("{node}-{ip}:{}", addr.port())
}
