//! Chooses the state from which this agent reads its own node. `server/own_node.rs` explains why a
//! server may have two.

use std::sync::Arc;

use futures::FutureExt as _;

use remora_state::State;

use super::Cluster;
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
        self.own_node_view().is_some() || self.has_state()
    }

    /// Like [`Cluster::synced`], for a request that concerns only this agent's node.
    pub async fn synced_own_node(&self) -> Result<Arc<State>, ReadError> {
        if let Some(view) = self.own_node_view() {
            return Ok(view);
        }
        // A server that stalls at its start never syncs, and gets its view only a moment later.
        tokio::select! {
            biased;
            state = self.synced() => state,
            Some(view) = self.first_own_node_view() => Ok(view),
        }
    }

    async fn first_own_node_view(&self) -> Option<Arc<State>> {
        self.backend_slot.server()?.until_has_own_node().boxed().await;
        self.own_node_view()
    }

    /// Returns a current state that has this agent's node, but does not count as a sync.
    fn own_node_view(&self) -> Option<Arc<State>> {
        Some(self.backend_slot.server()?.own_node_snapshot()).filter(|state| state.view().is_some())
    }
}
