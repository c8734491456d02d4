//! Waits until a change has been replicated to all other agents.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use remora_model::Member;
use remora_net::rpc::RpcChannel;
use remora_replica::Replica;

use super::Server;
use crate::backend::Backend;
use crate::edge::Edge;
use crate::handle::Cluster;
use crate::peer::messages::{self, PeerRequest, PeerResponse};

/// How long an agent waits until its receivers have been sent an entry.
const WAIT: Duration = Duration::from_secs(2);
/// Timeouts of the request to one agent, and of the request that covers all agents.
const TIMEOUT: Duration = Duration::from_secs(3);
const TIMEOUT_FOR_ALL: Duration = Duration::from_secs(4);
/// Polling interval. Replicating a change takes milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns whether this agent has applied the entry at `index` in time, and has sent it to all
/// agents that replicate from it.
pub async fn is_sent(replica: &Replica, index: u64) -> bool {
    let sent = async {
        replica.wait_for(index).await;
        while !(replica.feed().is_sent(index) && replica.views().is_sent(index)) {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(WAIT, sent).await.is_ok()
}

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
    let request = messages::encode(&PeerRequest::WaitReplicated { index, everywhere: false });
    let response = server.pool.call(addr, RpcChannel::Control, request, TIMEOUT).await;
    let response = response.ok().and_then(|response| messages::decode(&response).ok());
    matches!(response, Some(PeerResponse::Replicated(true)))
}

/// Asks a server whether all servers and relays have sent the entry at `index`.
pub async fn ask_upstream(edge: &Edge, index: u64) -> bool {
    let request = PeerRequest::WaitReplicated { index, everywhere: true };
    let response = edge.call_upstream(&request, TIMEOUT_FOR_ALL).await;
    matches!(response, Some(PeerResponse::Replicated(true)))
}

impl Cluster {
    /// Waits until all that this agent has applied has reached the other agents: every server and
    /// relay has applied it, and has sent it to the agents that replicate from it. Returns false if
    /// one of them does not confirm that in time.
    pub async fn reached_all(&self) -> bool {
        let index = self.snapshot().applied().index;
        match self.backend_slot.backend() {
            Some(Backend::Server(server)) => is_sent_everywhere(server, index).await,
            Some(Backend::Edge(edge)) => ask_upstream(edge, index).await,
            #[cfg(any(test, feature = "test-util"))]
            Some(Backend::SingleNode(_)) => true,
            None => false,
        }
    }
}
