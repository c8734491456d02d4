//! Serves one HTTP/2 client connection. Each request, and so each gRPC call, is balanced
//! separately.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::server::{self, SendResponse};
use h2::{Reason, RecvStream};
use http::request::Parts;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::io::{InspectReader, InspectWriter};

use remora_http::{EscapePaths, Http2Limits, batch_writes};
use remora_model::limits;
use remora_net::{Connection, Rewind};

use super::Listener;
use crate::exchange::convert;
use crate::exchange::http2::Http2Peer;
use crate::message::failure::Failure;
use crate::message::head::Request;
use crate::message::{Break, Peer as _};
use crate::router::{Caller, End, forward, reject, traced};
use crate::transport::idle_timeout::{IdleTimeout, Timer, aged};
use crate::transport::socket::Socket;
use crate::transport::stream::RESET_TIMEOUT;
use crate::upstream::Upstream;

/// The start of an HTTP/2 client's preface (RFC 9113, section 3.4).
pub(crate) const PREFACE_BEGIN: &[u8] = b"PRI ";

/// Time limit for reading the rest of a body that no instance takes.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

type Accepted = Result<(http::Request<RecvStream>, SendResponse<Bytes>), h2::Error>;

/// State shared by all requests of a connection. Each of them holds a reference.
struct Session {
    listener: Listener,
    caller: Caller,
}

/// Serves a client until it disconnects, is idle for too long, or the listener closes.
pub(crate) async fn serve(listener: &Listener, socket: Socket, caller: Caller) {
    let activity = Arc::new(IdleTimeout::new());
    let session = Arc::new(Session { listener: listener.clone(), caller });
    let touched = activity.clone();
    let touch = move |_: &[u8]| touched.touch();
    let stream = InspectWriter::new(InspectReader::new(socket.stream, touch.clone()), touch);
    // Connections to instances have the same type, so h2's codec is compiled once.
    let stream: Connection = Box::new(EscapePaths::new(Rewind::new(socket.input, stream)));
    let timeouts = listener.upstream.load().config.timeouts;
    let handshake = Http2Limits::PROXY_CLIENT.h2_server().handshake(stream);
    let Ok(Ok(mut connection)) = timeout(timeouts.head, handshake).await else { return };
    let end = listener.closing.or(async {
        tokio::select! {
            () = session.idle(&activity, timeouts.keep_alive) => {}
            () = aged(timeouts.max_age) => {}
        }
    });
    if !session.accept_until(&mut connection, end).await {
        return;
    }
    // Tells the client to send no more requests here. Those under way may end.
    connection.graceful_shutdown();
    activity.touch();
    let cutoff = listener.upstream.load().cutoff.clone();
    session.accept_until(&mut connection, cutoff.or(session.idle(&activity, timeouts.head))).await;
}

impl Session {
    /// Serves requests until `end` returns. Returns false if the connection ends first.
    async fn accept_until(
        self: &Arc<Session>,
        connection: &mut server::Connection<Connection, Bytes>,
        end: impl Future,
    ) -> bool {
        let accepting = pin!(async { while self.begin(connection.accept().await) {} });
        tokio::select! {
            biased;
            () = batch_writes(accepting, || true) => false,
            _ = end => true,
        }
    }

    /// Returns once the connection has had no request for `keep_alive`, or no byte for `idle`.
    async fn idle(self: &Arc<Session>, activity: &IdleTimeout, keep_alive: Duration) {
        loop {
            let idle = self.listener.upstream.load().config.timeouts.idle;
            let deadline = activity.touched() + if self.requests() > 0 { idle } else { keep_alive };
            if deadline <= Instant::now() {
                return;
            }
            sleep_until(deadline.min(Instant::now() + keep_alive)).await;
        }
    }

    fn requests(self: &Arc<Session>) -> usize {
        Arc::strong_count(self) - 1
    }

    /// Starts to serve an accepted request. Returns false if the client sends no more requests.
    fn begin(self: &Arc<Session>, accepted: Option<Accepted>) -> bool {
        match accepted {
            // A reset frees its stream at once, but not its task.
            Some(Ok((_, mut responder))) if self.requests() >= limits::HTTP2_STREAMS as usize => {
                responder.send_reset(Reason::REFUSED_STREAM);
                true
            }
            Some(Ok((request, responder))) => {
                let (head, body) = request.into_parts();
                // Boxed, because tokio would copy its 2 KB several times.
                tokio::spawn(Box::pin(
                    self.clone().respond(head, Http2Peer::of_client(body, responder)),
                ));
                true
            }
            Some(Err(error)) => {
                tracing::debug!(%error, "an HTTP/2 connection of a client ended early");
                false
            }
            None => false,
        }
    }

    /// Answers one request, until the client has the whole response or cancels the request.
    async fn respond(self: Arc<Session>, head: Parts, mut client: Http2Peer) {
        let mut upstream = self.listener.upstream.load_full();
        if upstream.config.is_for_every_service() {
            self.listener.services.started().await;
        }
        let end = match self.route(&head, client.has_frames(), &mut upstream) {
            Ok(mut request) => {
                drop(head);
                let mut timer = Timer::default();
                forward(&upstream, &self.caller, &mut request, &mut client, &mut timer).await
            }
            Err(failure) => {
                let recipient = convert::recipient(&head);
                Box::pin(reject(&upstream, &self.caller, &failure, recipient, &mut client)).await
            }
        };
        match end {
            End::Complete if client.has_frames() => {
                // Dropping the stream resets it, and some clients, such as curl 7.88, would lose
                // the response if they are still sending.
                let draining = async {
                    while poll_fn(|cx| client.poll_frame(cx)).await.is_ok_and(|one| !one.is_end()) {
                    }
                };
                let _ = Box::pin(timeout(DRAIN_TIMEOUT, draining)).await;
            }
            End::Complete => {}
            End::Aborted(cause) => {
                // A reset discards the frames that the connection's task has not written yet.
                let _ =
                    Box::pin(timeout(RESET_TIMEOUT, poll_fn(|cx| client.poll_window(cx)))).await;
                tokio::task::yield_now().await;
                client.reset(match cause {
                    Break::StreamReset(code) => code,
                    _ => Reason::INTERNAL_ERROR,
                });
            }
            End::Upgraded(_) => client.reset(Reason::INTERNAL_ERROR),
        }
    }

    /// Returns the request to forward. On a wildcard listener, replaces the upstream by that of the
    /// request's service.
    fn route(
        &self,
        head: &Parts,
        has_frames: bool,
        upstream: &mut Arc<Upstream>,
    ) -> Result<Request, Failure> {
        if head.method == http::Method::CONNECT {
            return Err(Failure::Unsupported("CONNECT needs HTTP/1"));
        }
        if upstream.config.is_for_every_service() {
            let host = String::from_utf8_lossy(convert::host(head).unwrap_or_default());
            *upstream = self.listener.services.find(&host, upstream)?;
        }
        let mut request = convert::from_request(head, has_frames, &self.caller.hop(upstream))?;
        request.span = traced::begin(&self.listener.tracer, &upstream.label, &mut request.head);
        Ok(request)
    }
}
