//! How this agent reaches the state and the leader, once it has joined.

mod slot;

use std::sync::Arc;

use crate::edge::Edge;
use crate::server::Server;
use crate::server::tasks;

pub use slot::BackendSlot;

/// How this agent reaches the state and the leader.
#[derive(Clone)]
pub enum Backend {
    Server(Arc<Server>),
    Edge(Arc<Edge>),
    #[cfg(any(test, feature = "test-util"))]
    SingleNode(Arc<crate::single_node::SingleNode>),
}

impl Backend {
    /// Returns once this agent has a state to answer from.
    pub async fn synced(&self) {
        match self {
            Backend::Server(server) => {
                tasks::synced(server).await;
            }
            Backend::Edge(edge) => edge.until_synced().await,
            #[cfg(any(test, feature = "test-util"))]
            Backend::SingleNode(_) => {}
        }
    }
}
