//! HTTP/2 on a connection between two agents, for requests that one passes on to the other.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryFutureExt as _;
use http::{Request, Response};
use http_body::Body;
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper::{client, server};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use remora_lifecycle::Shutdown;
use remora_model::limits;
use remora_net::Connection;

use crate::audit_log::{AuditLog, AuditedClient, request_report, take_report};
use crate::body::in_progress::in_progress;
use crate::conn::work::Work;
use crate::handler::Handler;
use crate::response::budgeted;

/// An agent that does not answer a ping for `SILENCE` is gone.
const PING: Duration = Duration::from_secs(1);
const SILENCE: Duration = Duration::from_secs(3);

/// Applies the settings of both ends, whose builders share no trait. Many clients use one tunnel,
/// so nothing that one of them does may stall or close it.
macro_rules! configure {
    ($builder:ident) => {
        $builder
            .timer(TokioTimer::new())
            .keep_alive_interval(PING)
            .keep_alive_timeout(SILENCE)
            .initial_stream_window_size(limits::TUNNEL_STREAM_WINDOW)
            .initial_connection_window_size(limits::TUNNEL_STREAM_WINDOW * limits::HTTP2_STREAMS)
            // HTTP/2 counts more bytes for the same head, and the edge adds a token.
            .max_header_list_size(2 * limits::HTTP_HEADERS as u32)
            // Every client that hangs up resets a stream. h2 would take many resets for an attack.
            .max_pending_accept_reset_streams(limits::HTTP2_STREAMS as usize)
            .max_local_error_reset_streams(None)
    };
}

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
    /// Returns the sending side of a tunnel, and the future that drives it. That ends when the
    /// connection breaks, or when no sender and no request is left. Dropping it aborts them.
    pub async fn open(
        stream: Connection,
    ) -> hyper::Result<(TunnelSender<B>, impl Future<Output = ()> + Send)> {
        let executor = ScopedExecutor::default();
        let mut http2 = client::conn::http2::Builder::new(executor.clone());
        configure!(http2)
            .keep_alive_while_idle(true)
            .initial_max_send_streams(limits::HTTP2_STREAMS as usize);
        let (sender, connection) = http2.handshake(TokioIo::new(stream)).await?;
        let abort_on_drop = executor.aborted.clone().drop_guard();
        let driver = async move {
            let _abort_on_drop = abort_on_drop;
            if let Err(error) = connection.await {
                tracing::debug!(%error, "tunnel to a server broke");
            }
            executor.tasks.close();
            executor.tasks.wait().await;
        };
        Ok((TunnelSender(sender), driver))
    }

    /// Sends a request. Its URI needs a scheme and an authority. An error has the request if
    /// nothing of it was sent.
    pub async fn send(
        &mut self,
        mut request: Request<B>,
    ) -> Result<Response<Incoming>, Option<Box<Request<B>>>> {
        request_report(request.headers_mut());
        let mut response = self.0.try_send_request(request).await.map_err(|mut error| {
            tracing::debug!(error = %error.error(), "the server has not responded to a request");
            error.take_message().map(Box::new)
        })?;
        take_report(response.headers_mut());
        Ok(response)
    }
}

/// Runs the tasks of one connection, so that they can be awaited and aborted together. With tokio's
/// executor, open streams would outlive the future of their connection.
#[derive(Clone, Default)]
struct ScopedExecutor {
    tasks: TaskTracker,
    aborted: CancellationToken,
}

impl<F: Future<Output: Send> + Send + 'static> Executor<F> for ScopedExecutor {
    fn execute(&self, task: F) {
        self.tasks.spawn(self.aborted.clone().run_until_cancelled_owned(task));
    }
}

/// Serves the requests of one tunnel until it ends, or until the agent stops. `from` is what the
/// audit log calls the other end.
pub async fn serve_tunnel(
    stream: Connection,
    from: Arc<str>,
    handler: Handler,
    audit: Option<AuditLog>,
    shutdown: Shutdown,
) {
    let mut http2 = server::conn::http2::Builder::new(TokioExecutor::new());
    configure!(http2).max_concurrent_streams(limits::HTTP2_STREAMS);
    let audit = AuditedClient { log: audit, from, is_edge: true, routes: handler.routes() };
    let work = Work::default();
    let counted = work.clone();
    let answer = service_fn(move |request: Request<Incoming>| {
        let refusal = audit.routes.refusal(&request);
        let answering =
            audit.serve(request, |request| in_progress(counted.call(&handler, request)));
        answering.map_ok(move |response| budgeted(response, refusal, None))
    });
    let mut connection = pin!(http2.serve_connection(TokioIo::new(stream), answer));
    let ended = tokio::select! {
        ended = &mut connection => ended,
        () = shutdown.begun() => {
            connection.as_mut().graceful_shutdown();
            let Ok(ended) = timeout(limits::HTTP_DRAIN, work.finish(connection)).await else {
                tracing::warn!("forwarded requests still in flight were aborted");
                return;
            };
            ended
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "tunnel for an edge's client requests broke");
    }
}
