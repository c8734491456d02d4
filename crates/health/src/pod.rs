//! What the checks of a pod do beyond those of a host, to keep up with the kubelet.
//!
//! The kubelet sees the app's container start and exit, and a sidecar does not. But it shares the
//! app's network, so it sees the sockets that listen on the probe's port. Connecting to the port
//! would not do: a container can restart between two attempts, and many apps log each of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

/// How often the listeners of a passing probe are read.
const LISTENER_INTERVAL: Duration = Duration::from_secs(1);
/// The state `LISTEN` in the kernel's tables of TCP sockets.
const LISTEN: &str = "0A";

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
    /// The port that the probe connects to.
    pub port: u16,
    pub initial_delay: Duration,
}

impl ReadinessProbe {
    /// Returns how long the first probe has to wait. An app starts after its sidecar, so if it
    /// listens already, only the sidecar has restarted.
    pub(super) fn remaining_delay(&self) -> Option<Duration> {
        let is_starting = Listeners::on(self.port).inodes.is_empty();
        Some(self.initial_delay).filter(|delay| is_starting && !delay.is_zero())
    }
}

/// The sockets that listened on a port at one moment. They end with the app's process.
pub(super) struct Listeners {
    port: u16,
    inodes: BTreeSet<String>,
}

impl Listeners {
    /// Finds none if the kernel's tables cannot be read. The probe then works with its timing alone.
    pub(super) fn on(port: u16) -> Listeners {
        let suffix = format!(":{port:04X}");
        let mut inodes = BTreeSet::new();
        for table in ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().flat_map(File::open) {
            for line in BufReader::new(table).lines().map_while(Result::ok).skip(1) {
                let fields: Vec<&str> = line.split_whitespace().collect();
                // Listeners come first, so the app's many connections are not read.
                let [_, local, _, LISTEN, _, _, _, _, _, inode, ..] = fields[..] else { break };
                if local.ends_with(&suffix) {
                    inodes.insert(inode.to_owned());
                }
            }
        }
        Listeners { port, inodes }
    }

    /// Returns whether all of them have closed, even if others have taken their place.
    pub(super) fn are_gone(&self) -> bool {
        !self.inodes.is_empty() && self.inodes.is_disjoint(&Listeners::on(self.port).inodes)
    }

    pub(super) async fn until_gone(&self) {
        loop {
            sleep(LISTENER_INTERVAL).await;
            if self.are_gone() {
                return;
            }
        }
    }
}
