//! Which part of the state a replica holds.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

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

/// How much of the shared state an edge or a relay replicates, as far as its policies allow. Each
/// extent includes the ones before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Extent {
    /// Only what the agent needs to keep its own node current.
    OwnNode,
    /// The catalog too. The agent fetches the keys that it uses.
    Catalog,
    #[default]
    All,
}

/// Decides which rows an agent holds that has policies, or does not replicate everything.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    pub agent: NodeId,
    pub role: Role,
    pub policies: Option<Arc<[AclId]>>,
    /// Never `Extent::All`: a view has no keys.
    pub extent: Extent,
    pub rights: CatalogRights,
}
