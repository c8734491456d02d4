//! Connections on which an edge with a view, or a server that has stopped applying, passes its
//! clients' requests on to a server.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::sleep;

use remora_lifecycle::Shutdown;
use remora_model::{CallError, Revision};
use remora_net::Connection;
use remora_rpc::{BareConnection, BareService, RpcChannel};

use super::{Cluster, Consistency};
use crate::backend::Backend;
use crate::edge::Edge;
use crate::edge::selector::Selector;
use crate::peer::calls::RequestError;
use crate::peer::delivery::Recipient;
use crate::peer::error::ReadError;
use crate::server::Server;

/// How often a server that forwards checks whether another server should get the requests.
const DEPUTY_INTERVAL: Duration = Duration::from_millis(500);

/// Why a server for which [`Cluster::has_deputy`] holds refuses what it cannot forward.
pub const STOPPED_APPLYING: &str =
    "this server lacks the memory or the disk to follow the others: use another server";

/// A connection to a server for clients' requests.
pub struct ServerConnection {
    pub stream: Connection,
    /// Ends once new requests should use another connection.
    pub superseded: BoxFuture<'static, ()>,
    /// Ends once the server was removed, is unreachable, or has fallen behind the cluster.
    pub failed: BoxFuture<'static, ()>,
}

impl Cluster {
    /// Returns whether some requests may have to go to a server. That holds for every agent but a
    /// working server: an edge that holds everything now may lack the memory for it at any time.
    pub fn may_forward(&self) -> bool {
        self.backend_slot.with_backend(|backend| backend.edge().is_some()).unwrap_or(true)
            || self.has_deputy()
            // A server that has dropped its keys may have no deputy, and must not answer without them.
            || self.replica.snapshot().view().is_some()
    }

    /// Returns whether this is a server that has stopped applying the log, while another one works.
    pub fn has_deputy(&self) -> bool {
        let has_deputy =
            |backend: &Backend| matches!(backend, Backend::Server(it) if it.deputy().is_some());
        self.backend_slot.with_backend(has_deputy).unwrap_or(false)
    }

    /// Returns once [`Cluster::has_deputy`] holds. A stream of this server's own state then has to end,
    /// or it would stay silent for good. Its client connects again, and is forwarded.
    pub async fn until_deputy(&self) {
        match self.backend_slot.server() {
            Some(server) => server.deputy_found.notified().await,
            None => pending().await,
        }
    }

    /// Makes one attempt to connect to a server.
    pub fn connect_to_server(&self) -> BoxFuture<'_, io::Result<ServerConnection>> {
        Box::pin(async move {
            if let Some(server) = self.backend_slot.server() {
                return connect_to_deputy(server).await;
            }
            let edge = self.backend_slot.edge().ok_or(io::ErrorKind::Unsupported)?;
            let opened = edge.selector.connect_to_server(|addr| open(&edge, addr)).await;
            let (addr, connection) = opened.map_err(io::Error::other)?;
            let (stream, revoked) = connection.split();
            let permissions_changed = self.permissions_changed();
            let server_changed = until_server_changed(edge.selector.clone(), addr);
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
                    () = edge.selector.until_server_fails(&edge.pool, addr) => {}
                }
            };
            Ok(ServerConnection { stream, superseded: superseded.boxed(), failed: failed.boxed() })
        })
    }

    /// Returns once this agent has no server to forward requests to.
    pub async fn until_no_server(&self) {
        if let Some(edge) = self.backend_slot.edge() {
            edge.selector.until_choice(Recipient::Server, |addr| addr.is_none()).await;
        }
        while self.has_deputy() {
            sleep(DEPUTY_INTERVAL).await;
        }
    }

    /// Returns a revision that covers every write which was acknowledged before the call.
    pub async fn current_revision(&self) -> Result<Revision, ReadError> {
        let state = match self.backend_slot.server().filter(|it| it.deputy().is_some()) {
            Some(server) => server.read_own_node().await?,
            None => self.read(Consistency::Linearizable).await?,
        };
        Ok(state.revision())
    }

    /// Returns once this agent has applied the log entry at `index`.
    pub async fn until_applied(&self, index: u64) {
        self.replica.wait_for(index).await;
    }

    /// Serves the requests that edges pass on. Called once, when the APIs are there. Once `until`
    /// has begun, edges get no new connection, and send their requests elsewhere.
    pub fn serve_edges(&self, until: Shutdown, service: BareService) {
        self.peer_service.serve_clients(service, until);
    }
}

async fn connect_to_deputy(server: Arc<Server>) -> io::Result<ServerConnection> {
    let addr = server.deputy().ok_or(io::ErrorKind::NotConnected)?;
    let (stream, revoked) = server.pool.open_bare(addr, RpcChannel::Client).await?.split();
    let superseded = async move {
        while server.deputy() == Some(addr) {
            sleep(DEPUTY_INTERVAL).await;
        }
    };
    Ok(ServerConnection {
        stream,
        superseded: superseded.boxed(),
        failed: revoked.map(drop).boxed(),
    })
}

async fn open(edge: &Edge, addr: SocketAddr) -> Result<(SocketAddr, BareConnection), RequestError> {
    edge.selector.require_leader_at(&edge.pool, addr).await?;
    let opened = edge.pool.open_bare(addr, RpcChannel::Client).await;
    Ok((addr, opened.map_err(|error| CallError::NotSent(error.to_string()))?))
}

/// Returns once this agent asks another server than the one at `addr`, or has lost the relay
/// through which its connections may lead.
async fn until_server_changed(selector: Arc<Selector>, addr: SocketAddr) {
    let relay = selector.relay();
    let is_other_server = |now: Option<SocketAddr>| now.is_some_and(|now| now != addr);
    tokio::select! {
        () = selector.until_choice(Recipient::Server, is_other_server) => {}
        () = selector.until_choice(Recipient::Source, |now| now != relay), if relay.is_some() => {}
    }
}
