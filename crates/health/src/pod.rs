//! What the checks of a pod do beyond those of a host, to keep up with the kubelet.
//!
//! The kubelet sees the app's container start and exit, and a sidecar does not. It watches the port
//! of the probe instead.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// How often the port of a passing probe is tried, and how long one attempt may take.
const PORT_INTERVAL: Duration = Duration::from_secs(1);

/// How the checks of a pod differ. The default is for all other agents.
#[derive(Debug, Clone, Default)]
pub struct PodChecks {
    /// For how long a check that has turned critical runs every second.
    pub recovery: Duration,
    /// The configured checks that copy a readiness probe, by id.
    pub readiness_probes: BTreeMap<Arc<str>, ReadinessProbe>,
}

/// A check that copies a container's readiness probe.
///
/// It judges HTTP responses as the kubelet does. While it is critical it runs every second, because
/// a rolling update stops the old pod as soon as the kubelet finds the new one ready.
#[derive(Debug, Clone)]
pub struct ReadinessProbe {
    /// The `host:port` that the probe connects to.
    pub address: String,
    pub initial_delay: Duration,
}

impl ReadinessProbe {
    /// Returns how long the first probe has to wait. An app starts after its sidecar, so one that
    /// listens already has had its delay, and only the sidecar has restarted.
    pub(super) async fn remaining_delay(&self) -> Option<Duration> {
        (!self.initial_delay.is_zero() && self.is_refused().await).then_some(self.initial_delay)
    }

    /// Returns once the app has stopped listening. Kubernetes takes a pod out as soon as its
    /// container exits, without waiting for the probe's period and threshold.
    pub(super) async fn until_refused(&self) {
        loop {
            sleep(PORT_INTERVAL).await;
            if self.is_refused().await {
                return;
            }
        }
    }

    pub(super) async fn is_refused(&self) -> bool {
        let connected = timeout(PORT_INTERVAL, TcpStream::connect(&self.address)).await;
        matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
    }
}
