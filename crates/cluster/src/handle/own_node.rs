//! Chooses the state from which this agent reads its own node. `server/own_node.rs` explains why a
//! server may have two. A starting edge knows its node before it has its keys.

use std::sync::Arc;

use futures::FutureExt as _;
use tokio::time::timeout;

use remora_model::limits;
use remora_state::State;

use super::{Cluster, Consistency};
use crate::peer::error::ReadError;

impl Cluster {
    /// Returns the state from which this agent reads its own node. On a server that is behind the
    /// others, that is a view with little else, so it must not answer a lookup.
    pub fn own_node_snapshot(&self) -> Arc<State> {
        self.backend_slot.server().map_or_else(|| self.snapshot(), |it| it.own_node_snapshot())
    }

    /// Returns whether [`Cluster::own_node_snapshot`] has caught up with the cluster.
    pub fn knows_own_node(&self) -> bool {
        // In this order, so that a sync in between is not missed.
        self.own_node_view().is_some() || self.is_synced()
    }

    /// Like [`Cluster::synced`], for a request that concerns only this agent's node.
    pub async fn synced_own_node(&self) -> Result<Arc<State>, ReadError> {
        let starting = self.backend_slot.edge().filter(|edge| !edge.is_synced());
        if let Some(edge) = &starting {
            // The read below tells whether it was in time.
            let _ = timeout(limits::LEADER_TIMEOUT, edge.until_has_state()).boxed().await;
        }
        match self.own_node_view() {
            Some(view) => Ok(view),
            None if starting.is_some() => self.read(Consistency::Local).await,
            None => self.synced().await,
        }
    }

    /// Returns a current state that has this agent's node, but does not count as a sync.
    fn own_node_view(&self) -> Option<Arc<State>> {
        if let Some(edge) = self.backend_slot.edge() {
            return edge.has_catalog_first().then(|| self.snapshot());
        }
        Some(self.backend_slot.server()?.own_node_snapshot()).filter(|state| state.view().is_some())
    }
}
