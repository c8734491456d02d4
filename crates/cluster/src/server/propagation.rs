//! Waits until a change has been replicated to all other agents.

use std::time::Duration;

use futures::future::join_all;

use remora_model::Member;

use super::Server;
use crate::peer::calls;
use crate::replication::propagation::is_sent;

/// Timeout of the request to one agent.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns whether this server and all others, and all relays, have sent the entry in time.
pub async fn is_sent_everywhere(server: &Server, index: u64) -> bool {
    let state = server.replica.snapshot();
    let others = state
        .servers_and_relays()
        .filter(|member| member.id != server.id() && state.is_alive(member));
    let others = join_all(others.map(|other| confirms(server, other, index)));
    let (own, others) = tokio::join!(is_sent(&server.replica, index), others);
    own && others.into_iter().all(|confirmed| confirmed)
}

async fn confirms(server: &Server, other: &Member, index: u64) -> bool {
    let addr = server.peer_addresses.addr(other.id).unwrap_or(other.peer_addr);
    calls::wait_replicated(index, false).send(&server.pool, addr, TIMEOUT).await.unwrap_or(false)
}
