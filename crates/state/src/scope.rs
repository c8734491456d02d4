//! Which part of the state a replica holds.

use std::sync::Arc;

use remora_access::CatalogRights;
use remora_model::{AclId, NodeId, Role};

/// The part of the state that a snapshot contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotScope {
    /// The part that all agents have: keys, catalog, leases, members.
    Shared,
    /// The shared part, and what only servers have: the history, the join tokens and other secrets.
    Server,
}

/// Decides which rows an agent with policies holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    pub agent: NodeId,
    pub role: Role,
    pub policies: Arc<[AclId]>,
    pub rights: CatalogRights,
}
