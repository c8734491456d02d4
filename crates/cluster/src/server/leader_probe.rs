//! Probes the leader's address after its connection has closed.

use std::io::ErrorKind;
use std::sync::Arc;

use tokio::time::timeout;

use remora_model::{NodeId, limits};

use super::Server;

/// Tells Raft that the connection of another server has closed.
pub async fn connection_closed(server: Arc<Server>, peer: NodeId) {
    server.raft.connection_closed(peer, || is_refused(&server, peer)).await;
}

/// Returns true if the peer's host answers that nothing listens at its address. Any other error,
/// or none in time, says nothing about its process.
async fn is_refused(server: &Server, peer: NodeId) -> bool {
    let Some(addr) = server.peer_addresses.addr(peer) else { return false };
    let connected = timeout(limits::PEER_CONNECT, server.pool.network().connect(addr)).await;
    matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}
