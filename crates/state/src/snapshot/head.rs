//! The values of a state that are in no table: its position, its counters and its identity.

use serde::{Deserialize, Serialize};

use remora_model::{Applied, ClusterTime, Index, Revision};

use crate::State;
use crate::catalog::TableIndexes;
use crate::rows::Identity;

/// The first row of a snapshot. The changes of a view have it, too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub applied: Applied,
    pub stamp: ClusterTime,
    pub index: Index,
    pub revision: Revision,
    floor: Revision,
    pub identity: Identity,
    table_indexes: [Index; 7],
}

impl Head {
    pub fn of(state: &State) -> Head {
        let TableIndexes { nodes, services, checks, lost_node, lost_service } =
            state.catalog.indexes;
        let (sessions, queries) = (state.sessions.index, state.queries.index);
        Head {
            applied: state.applied,
            stamp: state.stamp,
            index: state.index,
            revision: state.revision,
            floor: state.floor,
            identity: state.identity.clone(),
            table_indexes: [nodes, services, checks, lost_node, lost_service, sessions, queries],
        }
    }

    /// Copies the values into the state. Must be called after the rows were put, because putting
    /// rows advances indexes.
    pub fn apply_to(self, state: &mut State) {
        state.applied = self.applied;
        state.stamp = self.stamp;
        state.index = self.index;
        state.revision = self.revision;
        state.floor = self.floor;
        state.identity = self.identity;
        let [catalog @ .., sessions, queries] = self.table_indexes;
        state.sessions.index = sessions;
        state.queries.index = queries;
        state.catalog.indexes = TableIndexes::from(catalog);
    }
}
