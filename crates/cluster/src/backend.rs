//! How this agent reaches the state and the leader, once it has joined.

pub mod operations;
mod slot;

use std::ops::Deref;
use std::sync::Arc;

use crate::edge::Edge;
use crate::edge::relay::Relay;
use crate::server::Server;
use operations::Operations;

pub use slot::{BackendSlot, Phase};

/// What this agent is in its cluster. It dereferences to the operations that all kinds have.
#[derive(Clone)]
pub enum Backend {
    Server(Arc<Server>),
    Edge(Arc<Edge>),
    Relay(Arc<Relay>),
    #[cfg(any(test, feature = "test-util"))]
    SingleNode(Arc<crate::single_node::SingleNode>),
}

impl Backend {
    /// Returns the edge of an agent without a log. A relay has one too.
    pub fn edge(&self) -> Option<&Arc<Edge>> {
        match self {
            Backend::Edge(edge) => Some(edge),
            Backend::Relay(relay) => Some(&relay.edge),
            _ => None,
        }
    }
}

impl Deref for Backend {
    type Target = dyn Operations;

    fn deref(&self) -> &Self::Target {
        match self {
            Backend::Server(server) => &**server,
            Backend::Edge(edge) => &**edge,
            Backend::Relay(relay) => &*relay.edge,
            #[cfg(any(test, feature = "test-util"))]
            Backend::SingleNode(single_node) => &**single_node,
        }
    }
}
