//! Connections on which an edge with policies passes its clients' requests on to a server.

use std::io;

use futures::FutureExt;
use futures::future::BoxFuture;

use remora_lifecycle::Shutdown;
use remora_net::Connection;
use remora_rpc::{BareService, RpcChannel};

use super::Cluster;

/// A connection to a server for clients' requests.
pub struct ServerConnection {
    pub stream: Connection,
    /// Ends once new requests should use another connection.
    pub superseded: BoxFuture<'static, ()>,
    /// Ends once the server was removed, is unreachable, or has fallen behind the cluster.
    pub failed: BoxFuture<'static, ()>,
}

impl Cluster {
    /// Returns whether some requests may have to go to a server: this agent has policies, or does
    /// not know yet whether it has.
    pub fn may_forward(&self) -> bool {
        match self.backend_slot.backend() {
            Some(backend) => backend.edge().is_some_and(|edge| edge.has_policies()),
            None => true,
        }
    }

    /// Makes one attempt to connect to a server.
    pub async fn connect_to_server(&self) -> io::Result<ServerConnection> {
        let edge = self.backend_slot.edge().ok_or(io::ErrorKind::Unsupported)?;
        let (addr, connection) = edge.open_bare(RpcChannel::Client).await?;
        let (stream, revoked) = connection.split();
        let permissions_changed = self.permissions_changed();
        let server_changed = edge.clone().server_changed(addr);
        let superseded = async move {
            tokio::select! {
                () = server_changed => {}
                // The buffers of the connection may have what this agent may no longer read.
                () = permissions_changed => {}
            }
        };
        let failed = async move {
            tokio::select! {
                _ = revoked => {}
                () = edge.server_fell_behind(addr) => {}
            }
        };
        Ok(ServerConnection { stream, superseded: superseded.boxed(), failed: failed.boxed() })
    }

    /// Returns once this agent has no server to forward requests to.
    pub async fn until_no_server(&self) {
        if let Some(edge) = self.backend_slot.edge() {
            edge.until_server(|addr| addr.is_none()).await;
        }
    }

    /// Serves the requests that edges pass on. Called once, when the APIs are there. Once `until`
    /// has begun, edges get no new connection, and send their requests elsewhere.
    pub fn serve_edges(&self, until: Shutdown, service: BareService) {
        self.peer_service.serve_clients(service, until);
    }
}
