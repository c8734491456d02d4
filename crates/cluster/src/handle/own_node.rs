//! Chooses the state from which this agent reads its own node. `server/own_node.rs` explains why a
//! server may have two.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::timeout;

use remora_state::State;

use super::{Cluster, Consistency};
use crate::peer::error::ReadError;
use crate::peer::retry::{self, LeaderClient as _};

/// How long a read of the own node waits for replication. The results of checks wait meanwhile.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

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
        match self.own_node_view() {
            Some(view) => Ok(view),
            None => self.synced().await,
        }
    }

    /// Returns [`Cluster::own_node_snapshot`] once it has all that the leader has acknowledged. Fails
    /// with `ReadError::NotSynced` if there is a leader, but this agent does not catch up with it.
    pub async fn read_own_node(&self) -> Result<Arc<State>, ReadError> {
        let caught_up = if let Some(server) = self.backend_slot.server() {
            let index = retry::read_index(&*server).boxed().await?;
            timeout(CATCH_UP_TIMEOUT, server.until_own_node_has(index)).boxed().await
        } else if let Some(edge) = self.backend_slot.edge() {
            let index = retry::read_index(&*edge).boxed().await?;
            timeout(CATCH_UP_TIMEOUT, edge.catch_up(&edge.replica, index)).boxed().await
        } else {
            return self.read(Consistency::Linearizable).await;
        };
        caught_up.map(|()| self.own_node_snapshot()).map_err(|_| ReadError::NotSynced)
    }

    /// Returns a current state that has this agent's node, but does not count as a sync.
    fn own_node_view(&self) -> Option<Arc<State>> {
        Some(self.backend_slot.server()?.own_node_snapshot()).filter(|state| state.view().is_some())
    }
}
