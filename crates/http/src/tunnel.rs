//! HTTP/2 on a connection between two agents, for requests that one passes on to the other.

mod events;
mod receive;

use std::convert::identity;
use std::error::Error as _;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::{BoxFuture, join};
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use http::{HeaderName, HeaderValue, Request, Response};
use http_body::{Body, Frame};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client;
use hyper::client::conn::TrySendError;
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use remora_lifecycle::Shutdown;
use remora_model::{CallError, limits};
use remora_net::Connection;

use crate::audit_log::{AuditLog, AuditedClient, request_report, take_report};
use crate::body::in_progress::in_progress;
use crate::conn::work::Work;
use crate::handler::Handler;
use crate::http2_limits::Http2Limits;
use crate::response::{Backlogs, Transport, budgeted, refusal};

/// An agent that does not answer a ping for `SILENCE` is gone.
const PING: Duration = Duration::from_secs(1);
const SILENCE: Duration = Duration::from_secs(3);

/// Marks a request that is not [`Streamed`]. No client can delay its body, so a stopping server
/// waits for that. It waits for the response only while that moves: an edge whose buffer is full
/// reads at its client's pace.
const BUFFERED: HeaderName = HeaderName::from_static("x-remora-buffered");

/// The [`ClientId`] of a request.
const CLIENT: HeaderName = HeaderName::from_static("x-remora-client");

/// The extension that tells which of an edge's connections a request has come from.
#[derive(Clone, Copy)]
pub(crate) struct ClientId(u64);

impl ClientId {
    pub(crate) fn next() -> ClientId {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        ClientId(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The extension of a request whose body or response lasts as long as a client wants. The edge has
/// the whole body of any other request, and reads its whole response before it passes that on. A
/// streamed response may end with an error for lack of memory: see [`crate::prefetch`].
#[derive(Debug, Clone, Copy)]
pub struct Streamed;

/// The extension of a request that changes nothing. If there is no memory for its response, its client
/// gets a refusal. The outcome of any other request is then unknown.
#[derive(Debug, Clone, Copy)]
pub struct ReadOnly;

/// Sends requests through a tunnel. Clones share the connection.
#[derive(Clone)]
pub struct TunnelSender(client::conn::http2::SendRequest<axum::body::Body>);

/// The sending side of a tunnel, and the future that drives it.
type Opened = (TunnelSender, BoxFuture<'static, ()>);

impl TunnelSender {
    /// Returns the sending side of a tunnel, and the future that drives it. That ends when the
    /// connection breaks, or when no sender and no request is left. Dropping it aborts them.
    ///
    /// Both futures are boxed, so that the client of h2 is compiled here, and not by each caller.
    pub fn open(stream: Connection) -> BoxFuture<'static, hyper::Result<Opened>> {
        let (executor, tasks) = mpsc::unbounded();
        let mut http2 = Http2Limits::tunnel_client().hyper_client(DriverExecutor(executor));
        http2
            .timer(TokioTimer::new())
            .keep_alive_interval(PING)
            .keep_alive_timeout(SILENCE)
            .keep_alive_while_idle(true);
        Box::pin(async move {
            let (sender, connection) = http2.handshake(TokioIo::new(stream)).await?;
            let connection = connection
                .unwrap_or_else(|error| tracing::debug!(%error, "tunnel to a server broke"));
            let driver = join(tasks.for_each_concurrent(None, identity).boxed(), connection);
            Ok((TunnelSender(sender), driver.map(drop).boxed()))
        })
    }

    /// Sends a request. Its URI needs a scheme and an authority.
    pub async fn send(
        &mut self,
        mut request: Request<axum::body::Body>,
    ) -> Result<Response<axum::body::Body>, CallError> {
        request_report(request.headers_mut());
        request.headers_mut().remove(BUFFERED);
        match request.extensions().get::<ClientId>().copied() {
            Some(ClientId(id)) => request.headers_mut().insert(CLIENT, id.into()),
            None => request.headers_mut().remove(CLIENT),
        };
        let is_read_only = request.extensions().get::<ReadOnly>().is_some();
        let is_buffered = request.extensions().get::<Streamed>().is_none();
        if is_buffered {
            request.headers_mut().insert(BUFFERED, HeaderValue::from_static("true"));
        }
        let response = self.0.try_send_request(request).map_err(why_no_response);
        let response = response.map_ok(|response| response.map(axum::body::Body::new));
        let has_length = |it: &Response<axum::body::Body>| it.body().size_hint().exact().is_some();
        let mut response = if is_buffered {
            response.await?
        } else {
            // The caller may be a stalled client's stream, which is not polled when events arrive.
            let response = response
                .map_ok(move |it| if has_length(&it) { it } else { events::prefetched(it) });
            AbortOnDropHandle::new(tokio::spawn(response)).await.map_err(lost)??
        };
        take_report(response.headers_mut());
        if response.body().is_end_stream() || !(is_buffered || has_length(&response)) {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        match receive::receive(body).await.map_err(lost)? {
            Some(body) => Ok(Response::from_parts(head, body)),
            None if is_read_only => Ok(refusal(head)),
            None => Err(lost("this agent has no memory for the response")),
        }
    }
}

fn lost(error: impl std::fmt::Display) -> CallError {
    CallError::Lost(error.to_string())
}

fn why_no_response<B>(mut error: TrySendError<Request<B>>) -> CallError {
    tracing::debug!(error = %error.error(), "the server has not responded to a request");
    let cause = error.error().source().and_then(|it| it.downcast_ref::<h2::Error>());
    // The request has crossed the GOAWAY of a stopping server. Those that the server has accepted
    // outlive its GOAWAY (RFC 9113, section 6.8).
    let is_refused = cause.is_some_and(|it| it.is_remote() && it.is_go_away());
    if is_refused || error.take_message().is_some() {
        CallError::NotSent(error.error().to_string())
    } else {
        lost(error.error())
    }
}

/// Hands hyper's tasks, at most two for each open request, to the future that drives the tunnel.
/// With tokio's executor, open streams would outlive that future. And if another thread read a
/// GOAWAY while hyper opens a stream, hyper would report it for a request that may still be handled.
#[derive(Clone)]
struct DriverExecutor(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for DriverExecutor {
    fn execute(&self, task: F) {
        // Without its driver, the tunnel is closed.
        let _ = self.0.unbounded_send(task.boxed());
    }
}

/// Serves the requests of one tunnel until it ends, or until the agent stops. `from` is what the
/// audit log calls the other end. Boxed, so that the caller does not compile h2's codec again.
pub fn serve_tunnel(
    stream: Connection,
    from: Arc<str>,
    handler: Handler,
    audit: Option<AuditLog>,
    shutdown: Shutdown,
) -> BoxFuture<'static, ()> {
    let audit = AuditedClient { log: audit, from, is_edge: true, routes: handler.routes() };
    serve(stream, handler, audit, shutdown).boxed()
}

async fn serve(stream: Connection, handler: Handler, audit: AuditedClient, shutdown: Shutdown) {
    let mut http2 = Http2Limits::TUNNEL.hyper_server(TokioExecutor::new());
    http2.timer(TokioTimer::new()).keep_alive_interval(PING).keep_alive_timeout(SILENCE);
    let work = Work::default();
    let counted = work.clone();
    let backlogs = Backlogs::default();
    let answer = service_fn(move |request: Request<Incoming>| {
        let when_full = audit.routes.refusal(&request);
        let client = request.headers().get(CLIENT).and_then(|id| id.to_str().ok()?.parse().ok());
        let share = request.headers().contains_key(BUFFERED).then(|| counted.begin());
        let answering =
            audit.serve(request, |request| in_progress(counted.call(&handler, request)));
        let (counted, transport) = (counted.clone(), Transport::Http2(backlogs.of(client)));
        answering.map_ok(move |response| {
            let work = share.map(|_| counted);
            let note_progress = move |frame: Frame<Bytes>| {
                work.iter().for_each(Work::note_progress);
                frame
            };
            budgeted(response, when_full, transport).map(|body| body.map_frame(note_progress))
        })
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

#[cfg(test)]
mod tests {

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;

    /// Reads the head of a request, sends a GOAWAY if it has a last stream id, and ends its output.
    async fn leave(server: &mut DuplexStream, last_stream: Option<u32>) {
        const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
        const GOAWAY: &[u8] = b"\0\0\x08\x07\0\0\0\0\0";
        const HEADERS: u8 = 1;
        server.write_all(SETTINGS).await.unwrap();
        let mut preface = [0; 24];
        server.read_exact(&mut preface).await.unwrap();
        let mut head = [0; 9];
        while head[3] != HEADERS {
            server.read_exact(&mut head).await.unwrap();
            server.read_exact(&mut vec![0; head[2].into()]).await.unwrap();
        }
        if let Some(id) = last_stream {
            server.write_all(&[GOAWAY, &id.to_be_bytes(), &[0; 4]].concat()).await.unwrap();
        }
        server.shutdown().await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_fails_if_its_stream_is_reset_for_any_reason() {
        let (bodies, mut received) = mpsc::unbounded();
        let service = tower::service_fn(move |request: Request<axum::body::Body>| {
            bodies.unbounded_send(request.into_body()).unwrap();
            std::future::pending::<Result<Response<axum::body::Body>, !>>()
        });
        let handler = Handler::new(service, crate::Routes(&[]));
        let (client, server) = duplex(4096);
        let shutdown = Shutdown::default();
        tokio::spawn(serve_tunnel(Box::new(server), "edge".into(), handler, None, shutdown));
        let (mut sender, connection) = h2::client::handshake(client).await.unwrap();
        tokio::spawn(connection);
        for reset in [None, Some(h2::Reason::CANCEL), Some(h2::Reason::NO_ERROR)] {
            let request = Request::put("http://localhost/").body(()).unwrap();
            let (_response, mut upload) = sender.send_request(request, false).unwrap();
            upload.send_data(Bytes::from("half"), false).unwrap();
            let body = received.next().await.unwrap();
            match reset {
                Some(reason) => upload.send_reset(reason),
                None => upload.send_trailers(http::HeaderMap::new()).unwrap(),
            }
            assert_eq!(body.collect().await.is_err(), reset.is_some(), "{reset:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stopping_server_waits_for_buffered_bodies_on_a_slow_link() {
        let shutdown = Shutdown::default();
        let stop = shutdown.clone();
        let service = tower::service_fn(move |request: Request<axum::body::Body>| {
            stop.begin();
            async move {
                request.into_body().collect().await.unwrap();
                Ok::<_, !>(Response::new(axum::body::Body::from(vec![0; 1 << 20])))
            }
        });
        let handler = Handler::new(service, crate::Routes(&[]));
        let (client, server) = duplex(64 << 10);
        tokio::spawn(serve_tunnel(Box::new(server), "edge".into(), handler, None, shutdown));
        let (mut sender, driver) = TunnelSender::open(Box::new(client)).await.unwrap();
        // Each poll moves at most the 64 KiB that the link holds, so each body takes about a second.
        tokio::spawn(async move {
            let mut driver = pin!(driver);
            while futures::poll!(&mut driver).is_pending() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        let request =
            Request::put("http://localhost/").body(axum::body::Body::from(vec![0; 1 << 20]));
        let response = sender.send(request.unwrap()).await.unwrap();
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes().len(), 1 << 20);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stopping_server_does_not_wait_for_a_stalled_response() {
        let service = tower::service_fn(async |_: Request<axum::body::Body>| {
            Ok::<_, !>(Response::new(axum::body::Body::from(vec![0; 4 << 20])))
        });
        let handler = Handler::new(service, crate::Routes(&[]));
        let (client, server) = duplex(4096);
        let shutdown = Shutdown::default();
        let serving =
            serve_tunnel(Box::new(server), "edge".into(), handler, None, shutdown.clone());
        let serving = tokio::spawn(serving);
        let (mut sender, connection) = h2::client::handshake(client).await.unwrap();
        tokio::spawn(connection);
        let request = Request::get("http://localhost/").header(BUFFERED, "true").body(()).unwrap();
        let _unread = sender.send_request(request, true).unwrap().0.await.unwrap();
        shutdown.begin();
        timeout(2 * limits::HTTP_STOP_GRACE, serving).await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_request_that_the_server_has_not_accepted_may_be_retried() {
        for (last_stream, may_retry) in
            [(Some(0), true), (Some(1), false), (Some(u32::MAX >> 1), false), (None, false)]
        {
            let (client, mut server) = duplex(4096);
            let (mut sender, driver) = TunnelSender::open(Box::new(client)).await.unwrap();
            let request =
                || Request::delete("http://localhost/").body(axum::body::Body::empty()).unwrap();
            let (sent, (), ()) =
                tokio::join!(sender.send(request()), leave(&mut server, last_stream), driver);
            assert_eq!(
                matches!(sent.unwrap_err(), CallError::NotSent(_)),
                may_retry,
                "{last_stream:?}"
            );
            assert!(matches!(sender.send(request()).await, Err(CallError::NotSent(_))));
        }
    }
}
