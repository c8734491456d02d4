//! The connection over which requests are forwarded to a server. It is opened on demand.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep};

use remora_cluster::{Cluster, ServerConnection};
use remora_http::TunnelSender;
use remora_lifecycle::{Backoff, TaskContext};
use remora_model::{CallError, limits};

use super::position::{Position, is_refusal};
use super::{ForwardError, Lifetime};

/// Grace period for requests in flight once their server has failed, or the agent stops.
const GRACE: Duration = Duration::from_millis(500);
/// The same for watches and waiters when the agent stops. They do not end by themselves, and their
/// error has to reach the client within `limits::HTTP_STOP_GRACE`.
const STREAM_GRACE: Duration = Duration::from_millis(100);

/// The connection that new requests use.
enum Current {
    Closed,
    Connecting,
    Open(TunnelSender),
}

/// An HTTP/2 connection to a server, shared by forwarded requests.
pub struct Tunnel {
    cluster: Cluster,
    context: TaskContext,
    lifetime: Lifetime,
    current: watch::Sender<Current>,
    /// Permits for open requests. More would queue behind those that never end.
    requests: Arc<Semaphore>,
    /// Permits for replaced connections whose requests are still open.
    draining: Semaphore,
}

impl Tunnel {
    pub fn new(cluster: Cluster, context: TaskContext, lifetime: Lifetime) -> Tunnel {
        Tunnel {
            cluster,
            context,
            lifetime,
            current: watch::Sender::new(Current::Closed),
            requests: Arc::new(Semaphore::new(limits::HTTP2_STREAMS as usize)),
            draining: Semaphore::new(limits::TUNNELS_DRAINING),
        }
    }

    /// Sends a request until a server accepts it or `deadline` passes, and tries at least one time.
    pub async fn send(
        self: &Arc<Self>,
        mut request: impl FnMut() -> Request<Body>,
        deadline: Instant,
    ) -> Result<Response<Body>, ForwardError> {
        let permit = self.requests.clone().try_acquire_owned().map_err(|_| ForwardError::Busy)?;
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(200));
        while !self.context.shutdown.has_begun() {
            if let Some(mut sender) = self.sender().await {
                let mut request = request();
                Position::write(&self.cluster, request.headers_mut());
                match sender.send(request).await {
                    // This agent soon leaves such a server, unless it catches up.
                    Ok(response) if is_refusal(&response) => {}
                    Ok(response) => {
                        // The body owns the permit, because the request is open until it ends.
                        let holding = move |error| {
                            let _ = &permit;
                            error
                        };
                        return Ok(response.map(|body| Body::new(body.map_err(holding))));
                    }
                    Err(CallError::NotSent(_)) => {}
                    Err(lost) => return Err(lost.into()),
                }
            }
            if Instant::now() >= deadline {
                break;
            }
            sleep(backoff.next_delay()).await;
        }
        Err(ForwardError::unreachable())
    }

    pub fn is_open(&self) -> bool {
        matches!(*self.current.borrow(), Current::Open(_))
    }

    /// Returns whether the connection is open, or opens at the first attempt.
    pub async fn connects(self: &Arc<Self>) -> bool {
        !self.context.shutdown.has_begun() && self.sender().await.is_some()
    }

    /// Returns the sending side, or `None` if connecting fails. Callers share one attempt.
    async fn sender(self: &Arc<Self>) -> Option<TunnelSender> {
        let must_connect = self.current.send_if_modified(|current| {
            let is_closed = matches!(current, Current::Closed);
            if is_closed {
                *current = Current::Connecting;
            }
            is_closed
        });
        if must_connect {
            let tunnel = self.clone();
            self.context.tasks.spawn("requests to a server", async move {
                if let Err(error) = tunnel.run_connection().await {
                    tracing::debug!(%error, "cannot connect to a server to forward requests");
                    tunnel.current.send_replace(Current::Closed);
                }
            });
        }
        let mut current = self.current.subscribe();
        match &*current.wait_for(|current| !matches!(current, Current::Connecting)).await.ok()? {
            Current::Open(sender) => Some(sender.clone()),
            Current::Closed | Current::Connecting => None,
        }
    }

    /// Opens a connection and drives it to its end. Fails only if it cannot be opened.
    async fn run_connection(&self) -> io::Result<()> {
        let shutdown = &self.context.shutdown;
        let connected = shutdown.or(self.cluster.connect_to_server()).await;
        let ServerConnection { stream, superseded, failed } =
            connected.ok_or(io::ErrorKind::Interrupted)??;
        let (sender, connection) = TunnelSender::open(stream).await.map_err(io::Error::other)?;
        self.current.send_replace(Current::Open(sender));
        let mut connection = std::pin::pin!(connection);
        let mut failed = std::pin::pin!(shutdown.or(failed));
        let replaceable = async {
            superseded.await;
            self.draining.acquire().await
        };
        let draining_permit = tokio::select! {
            () = &mut connection => {
                self.current.send_replace(Current::Closed);
                return Ok(());
            }
            _ = &mut failed => None,
            permit = replaceable => permit.ok(),
        };
        self.current.send_replace(Current::Closed);
        // Open requests keep a healthy server: watches and waiting locks cannot move.
        let aborted = async {
            if draining_permit.is_some() {
                failed.await;
            }
            let ends_streams = self.lifetime == Lifetime::Long && shutdown.has_begun();
            sleep(if ends_streams { STREAM_GRACE } else { GRACE }).await;
        };
        tokio::select! {
            () = connection => {}
            () = aborted => {}
        }
        Ok(())
    }
}
