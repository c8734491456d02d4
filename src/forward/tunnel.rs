//! The connection over which requests are forwarded to a server. It is opened on demand.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::Body;
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::lifecycle::TaskContext;
use crate::net::http::TunnelSender;

/// Grace period for requests in flight once the connection is abandoned, or the agent stops.
/// Watches never end by themselves.
const DRAIN: Duration = Duration::from_millis(500);

/// An HTTP/2 connection to a server, shared by all forwarded requests.
pub struct Tunnel {
    cluster: Cluster,
    context: TaskContext,
    open: Arc<Mutex<Option<TunnelSender<Body>>>>,
    /// Held by the request that opens the connection.
    connect_lock: tokio::sync::Mutex<()>,
}

impl Tunnel {
    pub fn new(cluster: Cluster, context: TaskContext) -> Tunnel {
        let (open, connect_lock) = Default::default();
        Tunnel { cluster, context, open, connect_lock }
    }

    fn open_sender(&self) -> Option<TunnelSender<Body>> {
        let open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.clone().filter(|sender| !sender.is_closed())
    }

    /// Returns the sending side. Waits for about `within` if no server can be reached.
    pub async fn sender(&self, within: Duration) -> io::Result<TunnelSender<Body>> {
        if self.context.shutdown.has_begun() {
            return Err(io::ErrorKind::NotConnected.into());
        }
        if let Some(sender) = self.open_sender() {
            return Ok(sender);
        }
        let _guard = match self.connect_lock.try_lock() {
            Ok(guard) => guard,
            Err(_) => timeout(within, self.connect_lock.lock()).await?,
        };
        if let Some(sender) = self.open_sender() {
            return Ok(sender);
        }
        let (stream, abandoned) = self.cluster.connect_to_server(within).await?;
        let (sender, connection) = TunnelSender::open(stream).await.map_err(io::Error::other)?;
        *self.open.lock().unwrap_or_else(PoisonError::into_inner) = Some(sender.clone());
        let (stop, open) = (self.context.shutdown.clone(), self.open.clone());
        let ended = async move {
            stop.or(abandoned).await;
            // Later requests use another connection.
            open.lock().unwrap_or_else(PoisonError::into_inner).take();
            sleep(DRAIN).await;
        };
        self.context.tasks.spawn("requests to a server", async move {
            tokio::select! {
                _ = connection => {}
                () = ended => {}
            }
        });
        Ok(sender)
    }
}
