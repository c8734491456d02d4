//! HTTP/2 on a connection between two agents, for requests that one passes on to the other.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryFutureExt as _;
use http::{Request, Response};
use http_body::Body;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{client, server};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tower::{Service, ServiceExt as _};

use crate::lifecycle::Shutdown;
use crate::model::limits;
use crate::net::Connection;
use crate::net::http::AuditLog;

/// An agent that does not answer a ping for `SILENCE` is gone.
const PING: Duration = Duration::from_secs(1);
const SILENCE: Duration = Duration::from_secs(3);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Sends requests through a tunnel. Clones share the connection.
pub struct TunnelSender<B>(client::conn::http2::SendRequest<B>);

impl<B> Clone for TunnelSender<B> {
    fn clone(&self) -> Self {
        TunnelSender(self.0.clone())
    }
}

impl<B> TunnelSender<B>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Send + Unpin + 'static,
{
    /// Returns the sending side of a tunnel, and the future that drives it until it ends.
    pub async fn open(
        stream: Connection,
    ) -> hyper::Result<(TunnelSender<B>, impl Future<Output = hyper::Result<()>> + Send)> {
        let mut http2 = client::conn::http2::Builder::new(TokioExecutor::new());
        http2
            .timer(TokioTimer::new())
            .max_header_list_size(u32::try_from(limits::HTTP_HEADERS).unwrap_or(u32::MAX))
            .keep_alive_interval(PING)
            .keep_alive_timeout(SILENCE)
            .keep_alive_while_idle(true);
        let (sender, connection) = http2.handshake(TokioIo::new(stream)).await?;
        Ok((TunnelSender(sender), connection))
    }

    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Sends a request. Its URI needs a scheme and an authority.
    pub async fn send(&mut self, request: Request<B>) -> hyper::Result<Response<Incoming>> {
        self.0.ready().await?;
        self.0.send_request(request).await
    }
}

/// Serves the requests of one tunnel until it ends, or until the agent stops. `from` is what the
/// audit log calls the other end.
pub async fn serve_tunnel<S, B>(
    stream: Connection,
    from: Arc<str>,
    service: S,
    audit: Option<AuditLog>,
    shutdown: Shutdown,
) where
    S: Service<Request<Incoming>, Response = Response<B>, Error = Infallible>,
    S: Clone + Send + 'static,
    S::Future: Send,
    B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    let mut http2 = server::conn::http2::Builder::new(TokioExecutor::new());
    http2
        .timer(TokioTimer::new())
        .max_header_list_size(u32::try_from(limits::HTTP_HEADERS).unwrap_or(u32::MAX))
        .keep_alive_interval(PING)
        .keep_alive_timeout(SILENCE)
        .max_concurrent_streams(limits::HTTP2_STREAMS);
    let answer = service_fn(move |mut request| {
        let entry = audit.as_ref().map(|log| log.entry(&from, &mut request));
        service.clone().oneshot(request).inspect_ok(move |response| {
            if let Some(entry) = entry {
                entry.write(response);
            }
        })
    });
    let mut connection = pin!(http2.serve_connection(TokioIo::new(stream), answer));
    let ended = tokio::select! {
        ended = &mut connection => ended,
        () = shutdown.begun() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "tunnel for an edge's client requests broke");
    }
}
