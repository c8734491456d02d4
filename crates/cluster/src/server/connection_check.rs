//! Checks that this server can still open connections to the others.
//!
//! A stateful firewall keeps open connections working. Its new rule would show only at the next
//! election or restart, when a server needs a connection that it did not have before.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use remora_model::NodeId;
use remora_rpc::RpcChannel;

use super::Server;

const INTERVAL: Duration = Duration::from_secs(5);
/// One failure may be a lost packet, or a server that stops.
const ATTEMPTS: usize = 2;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub async fn run(server: Arc<Server>) {
    loop {
        sleep(INTERVAL).await;
        let others = server.peer_addresses.others(server.id());
        join_all(others.into_iter().map(|(id, _)| check(&server, id))).await;
    }
}

async fn check(server: &Server, id: NodeId) {
    for attempt in 1..=ATTEMPTS {
        // The regular calls already report a server that does not answer.
        let addr = server.peer_addresses.addr(id).filter(|_| server.probes.lock().answers(id));
        let Some(addr) = addr else { return };
        let is_possible = server.pool.exchange(addr, RpcChannel::Control).await.is_ok();
        if is_possible || attempt == ATTEMPTS {
            return server.probes.lock().record_connection(id, is_possible);
        }
        sleep(RETRY_PAUSE).await;
    }
}
