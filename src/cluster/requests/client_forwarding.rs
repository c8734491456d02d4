//! Connections on which an edge with policies passes its clients' requests on to a server.

use std::io;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::cluster::{Backend, Cluster};
use crate::net::Connection;
use crate::net::rpc::{BareService, RpcChannel};

impl Cluster {
    /// Returns whether some requests may have to go to a server: this agent has policies, or does
    /// not know yet whether it has.
    pub fn may_forward(&self) -> bool {
        match self.backend_slot.backend() {
            Some(Backend::Edge(edge)) => edge.has_policies(),
            _ => false,
        }
    }

    /// Opens a connection to a server. Waits for at most `within` while none can be reached. Also
    /// returns a future that ends once another connection should be used instead.
    pub async fn connect_to_server(
        &self,
        within: Duration,
    ) -> io::Result<(Connection, BoxFuture<'static, ()>)> {
        let Some(Backend::Edge(edge)) = self.backend_slot.backend().cloned() else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        let (addr, connection) = edge.open_bare(RpcChannel::Client, within).await?;
        let (stream, revoked) = connection.split();
        let permissions_changed = self.permissions_changed();
        let is_left = async move {
            tokio::select! {
                _ = revoked => {}
                () = edge.server_left(addr) => {}
                // The buffers of the connection may have what this agent may no longer read.
                () = permissions_changed => {}
            }
        };
        Ok((stream, is_left.boxed()))
    }

    /// Serves the requests that edges pass on. Called once, when the APIs are there.
    pub fn serve_edges(&self, service: BareService) {
        if let Some(prober) = self.backend_slot.prober() {
            let _ = prober.peer_service.client_service.set(service);
        }
    }
}
