//! Which members answer, and whether this agent reaches the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use remora_model::NodeId;

use super::Cluster;
use crate::server::liveness::{reaches_quorum, silent};

/// Interval at which a stopping agent checks whether the cluster is reachable.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

impl Cluster {
    /// Returns the members that do not answer, as this agent or its upstream sees it.
    pub async fn silent(&self) -> BTreeSet<NodeId> {
        if let Some(server) = self.backend_slot.server() {
            return silent(&server);
        }
        if let Some(edge) = self.backend_slot.edge() {
            return edge.silent().await;
        }
        let state = self.snapshot();
        state.members().filter(|member| !state.is_alive(member)).map(|member| member.id).collect()
    }

    /// Returns once this agent cannot report that it leaves: no quorum of voters answers, or no
    /// upstream.
    pub async fn until_cut_off(&self) {
        loop {
            let cut_off = match self.backend_slot.server() {
                Some(server) => !reaches_quorum(&server).await,
                None => self.backend_slot.edge().is_some_and(|edge| edge.is_cut_off()),
            };
            if cut_off {
                return;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}
