//! Serves one client connection of an HTTP upstream.
//!
//! Heads are parsed with httparse and passed on as bytes. hyper rejects request targets that
//! browsers send, and hides interim responses.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Buf as _;
use tokio::time::Instant;

use super::{Listener, http2};
use crate::config::Protocol;
use crate::exchange::http1::Http1Peer;
use crate::exchange::tunnel::Tunnel;
use crate::message::Break;
use crate::message::body::Framing;
use crate::message::failure::Failure;
use crate::message::head::{self, Destination, Recipient, Request, Version};
use crate::router::{Caller, End, forward, reject, tcp, traced};
use crate::transport::connect::ClientAddr;
use crate::transport::idle_timeout::Timer;
use crate::transport::socket::{HeadError, Socket};
use crate::transport::stream::Stream;
use crate::upstream::Upstream;

/// Grace period for one more request of a recently served client, once the listener closes. The
/// response to that request announces the close. Closing at once would lose a request that is in
/// flight.
const LAST_REQUEST_GRACE: Duration = Duration::from_millis(500);

struct Connection<'l> {
    listener: &'l Listener,
    client: Http1Peer,
    caller: Caller,
    timer: Timer,
    accepted: Instant,
    /// The end of the last request, or the start of the connection.
    idle_since: Instant,
    /// The upstream's `keep_alive` when that request or the connection began.
    max_wait: Duration,
}

/// The next step of a connection after a request.
enum Next {
    /// The connection stays open for another request.
    Request,
    /// The client has begun with the preface of HTTP/2.
    Http2,
    /// The rest of the client's data is read and discarded, without a response.
    Close,
    Reset,
    /// Both ends have switched to another protocol.
    Tunnel(Box<Tunnel>),
    /// Nothing is left to send or to read.
    Drop,
}

/// Serves one client until it disconnects, is idle for too long, or the listener closes. Each
/// request uses the current upstream of the listener. All that an idle connection does not need is
/// boxed, so that its task is small once the grace period has passed.
pub(crate) async fn serve(listener: &Listener, stream: Stream, addr: ClientAddr) {
    let caller = Caller::new(addr, matches!(stream, Stream::Tls(_)));
    let client = Http1Peer::new(Socket::new(stream));
    let now = Instant::now();
    // Also for the first request: connection pools open connections before they need them.
    let max_wait = listener.upstream.load().config.timeouts.keep_alive;
    let timer = Timer::default();
    let mut connection =
        Connection { listener, client, caller, timer, accepted: now, idle_since: now, max_wait };
    let next = loop {
        if !connection.wait_for_request().await {
            return;
        }
        match Box::pin(connection.serve_while_busy()).await {
            Next::Request => {}
            next => break next,
        }
    };
    let Connection { client: Http1Peer { socket, .. }, caller, max_wait, .. } = connection;
    match next {
        Next::Request | Next::Drop => {}
        Next::Http2 => Box::pin(http2::serve(listener, socket, caller)).await,
        Next::Close => Box::pin(socket.close(max_wait)).await,
        Next::Reset => Box::pin(socket.stream.reset()).await,
        Next::Tunnel(tunnel) => Box::pin(tunnel.run(socket)).await,
    }
}

/// Waits for the beginning of a request. Returns false if the client has closed the connection.
fn poll_request(socket: &mut Socket, cx: &mut Context<'_>) -> Poll<bool> {
    loop {
        // Some clients send an empty line after a body (RFC 9112, section 2.2).
        let blank = socket.input.iter().take_while(|byte| matches!(byte, b'\r' | b'\n'));
        socket.input.advance(blank.count());
        let may_be_preface = http2::PREFACE_BEGIN.starts_with(&socket.input);
        if !may_be_preface || socket.input.len() == http2::PREFACE_BEGIN.len() {
            return Poll::Ready(true);
        }
        if ready!(socket.poll_fill(cx)).is_err() {
            return Poll::Ready(false);
        }
    }
}

impl Connection<'_> {
    /// Returns until when the connection waits for a request even if the listener closes.
    fn end_of_grace(&self) -> Instant {
        self.idle_since + self.max_wait.min(LAST_REQUEST_GRACE)
    }

    /// Waits for the beginning of a request. Returns false if none comes.
    async fn wait_for_request(&mut self) -> bool {
        let (end_of_grace, end) = (self.end_of_grace(), self.idle_since + self.max_wait);
        let Connection { listener, client, timer, .. } = self;
        let expires = async {
            timer.past(|| end_of_grace).await;
            Box::pin(listener.closing.or(timer.past(|| end))).await;
        };
        tokio::select! {
            biased;
            has_begun = poll_fn(|cx| poll_request(&mut client.socket, cx)) => has_begun,
            () = expires => false,
        }
    }

    /// Serves requests for as long as each begins within the grace period after the last. So a busy
    /// client needs this future only once, and its task need not watch the listener. The price is that
    /// each connection keeps the future's 2 KB for that long after its last response.
    async fn serve_while_busy(&mut self) -> Next {
        loop {
            let current = self.listener.upstream.load_full();
            if current.config.protocol != Protocol::Http {
                return Next::Drop;
            }
            if self.client.socket.input.starts_with(http2::PREFACE_BEGIN) {
                return Next::Http2;
            }
            self.max_wait = current.config.timeouts.keep_alive;
            match self.serve_request(current).await {
                Next::Request => self.idle_since = Instant::now(),
                next => return next,
            }
            let end = self.end_of_grace();
            let has_begun = poll_fn(|cx| match poll_request(&mut self.client.socket, cx) {
                Poll::Pending => self.timer.poll_past(cx, end).map(|()| None),
                has_begun => has_begun.map(Some),
            });
            match has_begun.await {
                Some(true) => {}
                Some(false) => return Next::Drop,
                None => return Next::Request,
            }
        }
    }

    /// Reads one request and answers it. Returns how the connection continues.
    async fn serve_request(&mut self, mut upstream: Arc<Upstream>) -> Next {
        if upstream.config.is_for_every_service() {
            let hop = self.caller.hop(&upstream);
            let destination = self.read_head(&upstream, |input| head::destination(input, &hop));
            let Destination { host, tunnel } = match destination.await {
                Ok(destination) => destination,
                Err(next) => return next,
            };
            self.listener.services.started().await;
            upstream = match self.listener.services.find(&host, &upstream) {
                Ok(upstream) => upstream,
                Err(failure) => return self.reject(&upstream, &failure).await,
            };
            if let Some(key) = tunnel {
                return Box::pin(self.open_tunnel(&upstream, key)).await;
            }
        }
        let hop = self.caller.hop(&upstream);
        let mut request = match self.read_head(&upstream, |input| head::request(input, &hop)).await
        {
            Ok(request) => request,
            Err(next) => return next,
        };
        let is_aged =
            upstream.config.timeouts.max_age.is_some_and(|max| self.accepted.elapsed() >= max);
        request.client.keep_alive &= !is_aged && !self.listener.closing.has_begun();
        request.span = traced::begin(&self.listener.tracer, &upstream.label, &mut request.head);
        self.forward(&upstream, &mut request).await
    }

    async fn forward(&mut self, upstream: &Arc<Upstream>, request: &mut Request) -> Next {
        let Connection { client, caller, timer, .. } = self;
        client.incoming = request.body.clone();
        client.outgoing = Framing::Length(0);
        match forward(upstream, caller, request, client, timer).await {
            End::Complete if !client.incoming.is_complete() => Next::Close,
            End::Complete if client.keep_alive => Next::Request,
            End::Complete if client.socket.may_close() => Next::Drop,
            End::Complete => Next::Close,
            End::Upgraded(tunnel) => Next::Tunnel(tunnel),
            // Without a length or chunks, an orderly close would complete the body.
            End::Aborted(Break::Closed) if client.outgoing != Framing::UntilClose => Next::Close,
            End::Aborted(_) => Next::Reset,
        }
    }

    /// Reads until `parse` returns a result for the head of a request. Rejects a malformed one.
    async fn read_head<T>(
        &mut self,
        upstream: &Upstream,
        parse: impl Fn(&[u8]) -> Result<Option<(usize, T)>, Failure>,
    ) -> Result<T, Next> {
        let Connection { client, timer, .. } = self;
        let mut deadline = None;
        let read = poll_fn(|cx| {
            if let Poll::Ready(read) = client.socket.poll_head(cx, &parse) {
                return Poll::Ready(Some(read));
            }
            let timeout = upstream.config.timeouts.head;
            let deadline = deadline.get_or_insert_with(|| Instant::now() + timeout);
            timer.poll_past(cx, *deadline).map(|()| None)
        });
        let failure = match read.await {
            Some(Ok(head)) => return Ok(head),
            Some(Err(HeadError::TooLarge)) => Failure::TooLarge,
            Some(Err(HeadError::Malformed(failure))) => failure,
            Some(Err(HeadError::Broken(_))) | None => return Err(Next::Drop),
        };
        Err(self.reject(upstream, &failure).await)
    }

    /// Connects the client to an instance, for any protocol.
    async fn open_tunnel(&mut self, upstream: &Arc<Upstream>, key: u64) -> Next {
        match tcp::connect(upstream, &self.caller.addr, key).await {
            Ok(tunnel) => {
                upstream.meter.request(200);
                self.client.socket.queue(b"HTTP/1.1 200 Connection established\r\n\r\n");
                Next::Tunnel(Box::new(tunnel))
            }
            Err(failure) => self.reject(upstream, &failure).await,
        }
    }

    /// Answers a request that was not parsed to its end, so no other request can follow it.
    async fn reject(&mut self, upstream: &Upstream, failure: &Failure) -> Next {
        let recipient = Recipient {
            version: Version::Http11,
            is_head: self.client.socket.input.starts_with(b"HEAD "),
            is_grpc: false,
            keep_alive: false,
        };
        Box::pin(reject(upstream, &self.caller, failure, recipient, &mut self.client)).await;
        Next::Close
    }
}
