//! Connection pool: one connection per address and channel.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use remora_lifecycle::{Shutdown, Tasks};
use remora_model::{CallError, limits};
use remora_net::{PeerNetwork, ResolveError};

use crate::auth::tls::PeerTls;
use crate::connection::{self, Call, CallState};
use crate::frame::{self, OpenConnection};
use crate::{BareConnection, DedicatedConnection, RpcChannel, StreamReceiver};

/// The pool of connections to peers. Clones share the connections.
#[derive(Clone)]
pub struct ConnectionPool {
    shared: Arc<Shared>,
}

struct Shared {
    tasks: Tasks,
    shutdown: Shutdown,
    network: Arc<dyn PeerNetwork>,
    peer_tls: PeerTls,
    connections: Mutex<BTreeMap<(SocketAddr, RpcChannel), PooledConnection>>,
}

#[derive(Clone)]
struct PooledConnection {
    queue: mpsc::Sender<Call>,
    permits: Arc<Semaphore>,
}

/// A queued call, with the channel for its answer.
struct QueuedCall {
    stage: Arc<CallState>,
    answer: oneshot::Receiver<Result<Bytes, CallError>>,
}

impl ConnectionPool {
    /// Creates a pool. `peer_tls` secures its connections, which end when `shutdown` begins.
    pub fn new(
        tasks: &Tasks,
        shutdown: &Shutdown,
        network: Arc<dyn PeerNetwork>,
        peer_tls: &PeerTls,
    ) -> ConnectionPool {
        let (tasks, shutdown, peer_tls) = (tasks.clone(), shutdown.clone(), peer_tls.clone());
        let connections = Mutex::default();
        ConnectionPool {
            shared: Arc::new(Shared { tasks, shutdown, network, peer_tls, connections }),
        }
    }

    pub fn peer_tls(&self) -> &PeerTls {
        &self.shared.peer_tls
    }

    /// Returns a pool with connections of its own over another network.
    pub fn with_network(&self, network: Arc<dyn PeerNetwork>) -> ConnectionPool {
        let Shared { tasks, shutdown, peer_tls, .. } = &*self.shared;
        ConnectionPool::new(tasks, shutdown, network, peer_tls)
    }

    /// Returns the network without TLS, for bytes that are not this agent's.
    pub fn network(&self) -> &Arc<dyn PeerNetwork> {
        &self.shared.network
    }

    /// Makes later calls use new connections. The present ones close once their calls are answered.
    pub fn reconnect(&self) {
        self.shared.connections.lock().clear();
    }

    /// Resolves `host:port` to all its addresses, anew at every call.
    pub async fn resolve(&self, name: &str) -> Result<Vec<SocketAddr>, ResolveError> {
        self.shared.network.resolve(name).await
    }

    /// Opens a stream from the agent at `to`.
    pub async fn open_stream(
        &self,
        to: SocketAddr,
        channel: RpcChannel,
        request: Bytes,
    ) -> io::Result<StreamReceiver> {
        let open = self.open(to, channel).await?;
        StreamReceiver::request(open, request).await
    }

    /// Opens a dedicated connection, for calls that must all be made on one.
    pub async fn exchange(
        &self,
        to: SocketAddr,
        channel: RpcChannel,
    ) -> io::Result<DedicatedConnection> {
        Ok(DedicatedConnection::new(self.open(to, channel).await?))
    }

    /// Opens a dedicated connection on the join channel with this agent's certificate, even if that
    /// was rejected before: a clock may have been corrected since.
    pub async fn exchange_for_renewal(&self, to: SocketAddr) -> io::Result<DedicatedConnection> {
        let peer_tls = self.shared.peer_tls.for_renewal();
        let open = frame::connect(&*self.shared.network, &peer_tls, to, RpcChannel::Join).await?;
        Ok(DedicatedConnection::new(open))
    }

    /// Opens a connection without frames.
    pub async fn open_bare(
        &self,
        to: SocketAddr,
        channel: RpcChannel,
    ) -> io::Result<BareConnection> {
        Ok(BareConnection::new(self.open(to, channel).await?))
    }

    async fn open(&self, to: SocketAddr, channel: RpcChannel) -> io::Result<OpenConnection> {
        frame::connect(&*self.shared.network, &self.shared.peer_tls, to, channel).await
    }

    /// Calls the agent at `to`. The call is queued before this returns: calls to one peer on one
    /// channel are written in the order in which they were made, no matter when the futures are
    /// polled.
    pub fn call(
        &self,
        to: SocketAddr,
        channel: RpcChannel,
        body: Bytes,
        within: Duration,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send + use<> {
        let queued = self.queue(to, channel, body);
        async move {
            let QueuedCall { stage, answer } = queued?;
            match timeout(within, answer).await {
                Ok(Ok(answer)) => answer,
                // The connection's task ended with the call still queued, or the timeout passed.
                Ok(Err(_)) if stage.abandon() => {
                    Err(CallError::NotSent(format!("the connection to {to} was closed")))
                }
                Ok(Err(_)) => Err(CallError::Lost(format!("the connection to {to} was closed"))),
                Err(_) if stage.abandon() => Err(CallError::NotSent(format!(
                    "the agent at {to} could not be reached within {within:?}"
                ))),
                Err(_) => Err(CallError::Lost(format!(
                    "the agent at {to} did not respond within {within:?}"
                ))),
            }
        }
    }

    fn queue(
        &self,
        to: SocketAddr,
        channel: RpcChannel,
        body: Bytes,
    ) -> Result<QueuedCall, CallError> {
        if !frame::fits(&body) {
            let (len, max) = (body.len(), limits::PEER_FRAME);
            return Err(CallError::NotSent(format!("a call of {len} bytes, {max} are allowed")));
        }
        if self.shared.shutdown.has_begun() {
            return Err(CallError::NotSent("this agent is stopping".to_owned()));
        }
        let connection = self.connection(to, channel);
        let busy = |_| CallError::NotSent(format!("too many calls to {to} are in flight"));
        let permit = connection.permits.clone().try_acquire_owned().map_err(busy)?;
        let (reply, answer) = oneshot::channel();
        let stage = Arc::new(CallState::default());
        let call = Call { body, stage: stage.clone(), reply, permit };
        match connection.queue.try_send(call) {
            Ok(()) => Ok(QueuedCall { stage, answer }),
            Err(_) => Err(CallError::NotSent(format!("the connection to {to} was just closed"))),
        }
    }

    fn connection(&self, to: SocketAddr, channel: RpcChannel) -> PooledConnection {
        let mut connections = self.shared.connections.lock();
        if let Some(connection) =
            connections.get(&(to, channel)).filter(|connection| !connection.queue.is_closed())
        {
            return connection.clone();
        }
        connections.retain(|_, connection| !connection.queue.is_closed());
        let (queue, calls) = mpsc::channel(limits::PEER_IN_FLIGHT);
        let Shared { shutdown, network, peer_tls, .. } = &*self.shared;
        let (shutdown, network, peer_tls) = (shutdown.clone(), network.clone(), peer_tls.clone());
        self.shared.tasks.spawn("peer link", async move {
            shutdown.or(connection::run(network, peer_tls, to, channel, calls)).await;
        });
        let connection =
            PooledConnection { queue, permits: Arc::new(Semaphore::new(limits::PEER_IN_FLIGHT)) };
        connections.insert((to, channel), connection.clone());
        connection
    }
}
