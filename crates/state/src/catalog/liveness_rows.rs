//! Finds the agents, leases, sessions and lock delays that changed between two states.
//!
//! A task that reread a table after each change would do work in proportion to the table. Instead,
//! it keeps the version that it last saw, and asks for the difference. The tables are persistent
//! maps whose versions share unchanged nodes, so the comparison skips those, and its cost follows
//! the size of the change. For example, after one grant among 100,000 leases,
//! `leases_changed_since` visits little more than the path to that lease.
//!
//! An old version keeps replaced rows in memory, so a task should keep only the tables that it
//! needs, and not for long. Backups and snapshots for edges must hold a whole state, and therefore
//! wait until there is memory for it (`lifecycle/src/memory/copies.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;

use remora_access::table_diff::changed;
use remora_model::{Folded, LeaseId, Member, NodeId, SessionId};

use super::NodeEntry;
use crate::State;
use crate::rows::{Key, LeaseRow, LockDelay, SessionRow};
use crate::tree::TreeMap;

/// One version of the tables that say what is alive. A task that follows them keeps this instead of
/// the state, which would keep overwritten keys in memory. The default has no rows.
///
/// The time of each comparison depends on the changes between the versions, not on their size.
#[derive(Clone, Default)]
pub struct LivenessRows {
    members: OrdMap<NodeId, Arc<Member>>,
    nodes: TreeMap<Folded, NodeEntry>,
    leases: OrdMap<LeaseId, LeaseRow>,
    sessions: OrdMap<SessionId, Arc<SessionRow>>,
    delays: OrdMap<Key, LockDelay>,
}

impl State {
    /// Returns the tables that say what is alive, in constant time.
    pub fn liveness_rows(&self) -> LivenessRows {
        LivenessRows {
            members: self.members.clone(),
            nodes: self.catalog.nodes.clone(),
            leases: self.leases.clone(),
            sessions: self.sessions.rows.clone(),
            delays: self.sessions.delays.clone(),
        }
    }

    /// Returns the agents whose member row or node differs from `old`. Any change of a check on a
    /// node counts, because it advances the node's index.
    pub fn agents_changed_since(&self, old: &LivenessRows) -> BTreeSet<NodeId> {
        let members = changed(&old.members, &self.members);
        let mut agents: BTreeSet<NodeId> = members.map(|(id, _)| *id).collect();
        for (name, entry) in self.catalog.nodes.changed_since(&old.nodes) {
            let versions = old.nodes.get(name).into_iter().chain(entry);
            agents.extend(versions.filter_map(|entry| entry.row.def.agent));
            agents.extend(self.ids_named(name));
        }
        agents
    }

    /// Returns the leases that were granted or have ended since `old`.
    pub fn leases_changed_since(&self, old: &LivenessRows) -> Vec<LeaseId> {
        changed(&old.leases, &self.leases).map(|(id, _)| *id).collect()
    }

    /// Returns the sessions that were created or have ended since `old`.
    pub fn sessions_changed_since(&self, old: &LivenessRows) -> Vec<SessionId> {
        changed(&old.sessions, &self.sessions.rows).map(|(id, _)| *id).collect()
    }

    /// Returns the keys whose lock delay has begun or ended since `old`.
    pub fn lock_delays_changed_since(&self, old: &LivenessRows) -> Vec<Key> {
        changed(&old.delays, &self.sessions.delays).map(|(key, _)| key.clone()).collect()
    }
}
