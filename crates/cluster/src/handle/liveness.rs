//! Which members answer, and whether this agent reaches the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use remora_model::NodeId;

use super::Cluster;
use crate::backend::Backend;
use crate::server::liveness::{reaches_quorum, silent};

/// Interval at which a stopping agent checks whether the cluster is reachable.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

impl Cluster {
    /// Returns the members that do not answer, as this agent or its upstream sees it.
    pub async fn silent(&self) -> BTreeSet<NodeId> {
        match self.backend_slot.backend() {
            Some(Backend::Server(server)) => silent(server, &self.server_stability.contacts),
            Some(Backend::Edge(edge)) => edge.silent().await,
            _ => {
                let state = self.snapshot();
                let silent = state.members().filter(|member| !state.is_alive(member));
                silent.map(|member| member.id).collect()
            }
        }
    }

    /// Returns once this agent cannot report that it leaves: no quorum of voters answers, or no
    /// upstream.
    pub async fn until_cut_off(&self) {
        loop {
            let cut_off = match self.backend_slot.backend() {
                Some(Backend::Server(server)) => !reaches_quorum(server).await,
                Some(Backend::Edge(edge)) => edge.is_cut_off(),
                _ => false,
            };
            if cut_off {
                return;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}
