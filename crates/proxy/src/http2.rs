//! Serves one HTTP/2 client connection. Each request, and so each gRPC call, is balanced
//! separately.

mod forward;
mod grpc;
mod instance_connection;
mod pool;
mod request_body;
mod responder;
mod response_body;
mod stream_body;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use h2::RecvStream;
use h2::server::{self, SendResponse};
use http::{HeaderMap, Method, Request, header};
use http_body::Body as _;
use tokio::time::{Instant, sleep_until, timeout};

use remora_model::limits;
use remora_net::http::Rewind;

use super::connect::ClientAddr;
use super::idle_timeout::{ActivityStream, IdleTimeout};
use super::listener::Listener;
use super::socket::Socket;
use super::stream::Stream;

use responder::Responder;
use stream_body::{ReceivedBody, send_body};

pub(super) use pool::Http2Pool;

/// The start of an HTTP/2 client's preface (RFC 9113, section 3.4). No HTTP/1 method begins with
/// it.
pub(super) const PREFACE_BEGIN: &[u8] = b"PRI";

/// The flow-control window of one stream, in bytes.
const STREAM_WINDOW: u32 = 256 * 1024;
/// The flow-control window of a connection: enough for a hundred stalled streams.
const CONNECTION_WINDOW: u32 = 100 * STREAM_WINDOW;

type Accepted = Result<(Request<RecvStream>, SendResponse<Bytes>), h2::Error>;

/// State shared by all requests of a connection.
struct Session {
    listener: Listener,
    addr: ClientAddr,
    is_secure: bool,
    /// Requests whose responses have not ended yet.
    open: AtomicUsize,
}

/// A request, counted until its response has ended or the client has cancelled it.
struct OpenRequest(Arc<Session>);

impl OpenRequest {
    fn new(session: Arc<Session>) -> OpenRequest {
        session.open.fetch_add(1, Ordering::Relaxed);
        OpenRequest(session)
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Serves a client until it disconnects, is idle for too long, or the listener closes.
pub(super) async fn serve(listener: &Listener, socket: Socket, addr: ClientAddr) {
    let activity = IdleTimeout::new();
    let session = Arc::new(Session {
        listener: listener.clone(),
        addr,
        is_secure: matches!(socket.stream, Stream::Tls(_)),
        open: AtomicUsize::new(0),
    });
    let stream =
        Rewind::new(socket.input, ActivityStream { stream: socket.stream, activity: &activity });
    let timeouts = listener.upstream.load().config.timeouts;
    let handshake = server::Builder::new()
        .max_header_list_size(u32::try_from(limits::HTTP_HEADERS).unwrap_or(u32::MAX))
        .max_concurrent_streams(limits::HTTP2_STREAMS)
        // An upload that an instance does not read must not block the other streams.
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .handshake(stream);
    let Ok(Ok(mut connection)) = timeout(timeouts.head, handshake).await else { return };
    let mut look = Instant::now() + timeouts.keep_alive;
    loop {
        tokio::select! {
            accepted = connection.accept() => {
                if !session.begin(accepted) {
                    return;
                }
            }
            () = listener.closing.begun() => break,
            () = sleep_until(look) => {
                let is_idle = session.open.load(Ordering::Relaxed) == 0;
                let most = if is_idle { timeouts.keep_alive } else { timeouts.idle };
                look = activity.touched() + most;
                if look <= Instant::now() {
                    break;
                }
            }
        }
    }
    // Tells the client to send no more requests here. Those under way may end.
    connection.graceful_shutdown();
    let cutoff = listener.upstream.load().cutoff.clone();
    let _ = cutoff.or(async { while session.begin(connection.accept().await) {} }).await;
}

impl Session {
    /// Starts to serve an accepted request. Returns false if the client sends no more requests.
    fn begin(self: &Arc<Session>, accepted: Option<Accepted>) -> bool {
        match accepted {
            Some(Ok((request, client))) => {
                tokio::spawn(respond(OpenRequest::new(self.clone()), request, client));
                true
            }
            Some(Err(error)) => {
                tracing::debug!(%error, "an HTTP/2 connection of a client ended early");
                false
            }
            None => false,
        }
    }
}

/// Answers one request, until the client has the whole response or cancels the request.
async fn respond(open: OpenRequest, request: Request<RecvStream>, client: SendResponse<Bytes>) {
    let is_head = *request.method() == Method::HEAD;
    let (head, body) = request.into_parts();
    let body = ReceivedBody::new(body, &head.headers);
    let responder = Responder::new(client);
    let response = tokio::select! {
        response = open.0.answer(Request::from_parts(head, body), &responder) => response,
        () = responder.cancelled() => return,
    };
    let (head, body) = response.into_parts();
    let is_end = is_head || body.is_end_stream();
    if let Some(stream) = responder.respond(http::Response::from_parts(head, ()), is_end)
        && !is_end
    {
        send_body(body, stream).await;
    }
}

/// Removes the fields that concern one connection of HTTP/1 only. HTTP/2 forbids them.
fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let lists = headers.get_all(header::CONNECTION).iter().filter_map(|list| list.to_str().ok());
    let named: Vec<String> = lists.flat_map(|list| list.split(',')).map(str::to_owned).collect();
    named.iter().for_each(|name| drop(headers.remove(name.trim())));
    for name in
        ["connection", "keep-alive", "proxy-connection", "te", "transfer-encoding", "upgrade"]
    {
        headers.remove(name);
    }
}
