//! Chooses the state from which this agent reads its own node. `server/own_node.rs` explains why a
//! server may have two. A starting edge knows its node before it has its keys.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::timeout;

use remora_model::limits;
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
        if let Some(edge) = self.backend_slot.edge() {
            return edge.has_catalog_first().then(|| self.snapshot());
        }
        Some(self.backend_slot.server()?.own_node_snapshot()).filter(|state| state.view().is_some())
    }
}
