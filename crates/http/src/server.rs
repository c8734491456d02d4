//! The accept loop of an HTTP listener, and its graceful shutdown.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::IntoResponse as _;
use futures::future::{BoxFuture, Either, OptionFuture, ready};
use futures::{FutureExt as _, TryFutureExt as _};
use http::header::{CONNECTION, DATE, EXPECT, HOST, ORIGIN, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Version};
use hyper::body::Incoming;
use hyper::ext::ReasonPhrase;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulConnection;
use tokio::task::JoinSet;
use tokio::time::Instant;

use remora_lifecycle::{Level, TaskContext, absorb_self_wakes, only_when_woken};
use remora_model::limits;
use remora_net::{Connection, Rewind};
use remora_tls::ClientName;

use crate::audit_log::{AuditEntry, AuditLog, AuditedClient};
use crate::body::in_progress::in_progress;
use crate::conn::admission;
use crate::conn::batch_writes::batch_writes;
use crate::conn::detect_version::{DetectedVersion, detect_version};
use crate::conn::drain_body::{drain_body, drainable, linger};
use crate::conn::inline_executor::{InlineConnection, InlineExecutor};
use crate::conn::timeouts::{
    ConnectionTimeouts, ConnectionTimer, GuardedBody, TimedStream, Verdict,
};
use crate::conn::work::Work;
use crate::date::with_date;
use crate::grpc_framing::is_grpc;
use crate::handler::Handler;
use crate::http2_limits::Http2Limits;
use crate::listener::{Established, HttpListener, IncomingConnection};
use crate::origin_check::{
    FROM_CHECK, FromCheck, HostRules, OriginVerdict as Origin, TrustedLocalClient,
    has_conflicting_host,
};
use crate::response::{Backlog, Transport, budgeted};
use crate::routes::Refusal;
use crate::tunnel::ClientId;

const SUBJECT: &str = "http/connections";
/// How long to wait after a failed `accept`: most likely, the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// A connection with this many requests in flight batches its writes. Even an idle client of etcd
/// may have two: its watches and its leases.
const BUSY: usize = 3;

/// Limits and timeouts of an HTTP listener.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Open connections; more wait in the kernel's queue.
    pub connections: usize,
    /// How long a client may take to send a request's headers; enforced within twice this time.
    pub header_timeout: Duration,
    /// How long a connection is kept without a request.
    pub idle_timeout: Duration,
    /// Bytes of a request's line and headers.
    pub header_bytes: usize,
    /// How long requests in flight may take once the agent stops.
    pub drain: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            connections: limits::CONNECTIONS,
            header_timeout: limits::HTTP_HEADER_TIMEOUT,
            idle_timeout: limits::HTTP_IDLE,
            header_bytes: limits::HTTP_HEADERS,
            drain: limits::HTTP_DRAIN,
        }
    }
}

/// How long a stopping agent waits for one more request on a connection of HTTP/1, whose response then
/// announces the close. That protocol has no other way to close without losing a request.
const LAST_REQUEST_GRACE: Duration = Duration::from_millis(100);

/// Serves requests until the agent stops, then waits for those in flight.
pub fn serve(
    listener: HttpListener,
    handler: Handler,
    rules: HostRules,
    limits: Limits,
    audit: Option<AuditLog>,
    context: TaskContext,
) -> BoxFuture<'static, ()> {
    let http1 = http1(&limits);
    // Boxed, because the code of a future is compiled where it is polled.
    accept(listener, Arc::new(ServerContext { handler, http1, rules, limits, audit, context }))
        .boxed()
}

async fn accept(listener: HttpListener, server: Arc<ServerContext>) {
    let (context, limits) = (&server.context, &server.limits);
    let mut connections: JoinSet<()> = JoinSet::new();
    let mut overflow: JoinSet<()> = JoinSet::new();
    let mut warn_until = None;
    loop {
        let has_room = connections.len() < limits.connections
            && overflow.len() < admission::OVERFLOW_CONNECTIONS;
        let incoming = tokio::select! {
            biased;
            () = context.shutdown.begun() => break,
            Some(ended) = connections.join_next() => {
                log_panic(ended);
                continue;
            }
            Some(ended) = overflow.join_next() => {
                log_panic(ended);
                continue;
            }
            Some(()) = OptionFuture::from(warn_until.map(tokio::time::sleep_until)) => {
                warn_until = None;
                context.status_board.clear(SUBJECT);
                continue;
            }
            accepted = listener.accept(), if has_room => match accepted {
                Ok(incoming) => incoming,
                Err(error) => {
                    pause_after_error(&error).await;
                    continue;
                }
            },
        };
        let memory = admission::reserve_connection(connections.len());
        let served = receive(incoming, server.clone(), memory.is_some());
        if memory.is_some() {
            connections.spawn(served.map(move |()| drop(memory)));
        } else {
            warn_until = Some(Instant::now() + admission::OVERFLOW_LIFETIME);
            context.status_board.set(SUBJECT, Level::Warning, admission::NO_MEMORY);
            overflow.spawn(tokio::time::timeout(admission::OVERFLOW_LIFETIME, served).map(drop));
        }
    }
    drop(listener);
    let all = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(limits.drain, all).await.is_err() {
        tracing::warn!(left = connections.len(), "HTTP requests still in flight were aborted");
    }
    connections.shutdown().await;
}

/// State shared by all connections of a listener.
struct ServerContext {
    handler: Handler,
    http1: http1::Builder,
    rules: HostRules,
    limits: Limits,
    audit: Option<AuditLog>,
    context: TaskContext,
}

impl ServerContext {
    fn timeouts(&self) -> ConnectionTimeouts {
        ConnectionTimeouts { head: self.limits.header_timeout, idle: self.limits.idle_timeout }
    }
}

/// Performs the TLS handshake, then serves the connection.
async fn receive(incoming: IncomingConnection, server: Arc<ServerContext>, has_memory: bool) {
    let from = server.audit.as_ref().map(|_| incoming.client().into()).unwrap_or_default();
    let audit = AuditedClient {
        log: server.audit.clone(),
        from,
        is_edge: false,
        routes: server.handler.routes(),
    };
    let is_trusted = server.rules.trusts_local_clients && incoming.is_local();
    // Boxed, so that its memory is freed before the connection is served.
    let handshake = tokio::select! {
        handshake = incoming.handshake().boxed() => Some(handshake),
        () = too_late_to_begin(&server) => None,
    };
    match handshake {
        Some(Ok(Established { stream, name, revoked })) => {
            let timer = &ConnectionTimer::new(Instant::now());
            let serving =
                pin!(handle_connection(stream, timer, name, is_trusted, has_memory, audit, server));
            tokio::select! {
                biased;
                // No graceful shutdown: a stream of the client would keep the connection open.
                Some(()) = OptionFuture::from(revoked) => {
                    tracing::info!("closing a connection: its client certificate is revoked");
                }
                () = batch_writes(serving, || timer.requests() >= BUSY) => {}
            }
        }
        Some(Err(error)) => tracing::debug!(%error, "HTTP connection rejected"),
        None => {}
    }
}

/// Serves one connection to its end.
async fn handle_connection(
    stream: Connection,
    timer: &ConnectionTimer,
    name: Option<ClientName>,
    is_trusted: bool,
    has_memory: bool,
    audit: AuditedClient,
    server: Arc<ServerContext>,
) {
    let timeouts = if has_memory { server.timeouts() } else { admission::OVERFLOW_TIMEOUTS };
    let stream = TimedStream::new(stream, timer.clone());
    let Some((version, stream)) = detect_in_time(stream, timer, timeouts, &server).await else {
        return;
    };
    let work = Work::default();
    let answer = {
        let (timer, work, server) = (timer.clone(), work.clone(), server.clone());
        let backlog = matches!(version, DetectedVersion::Http2).then(Backlog::default);
        let client = ClientId::next();
        service_fn(move |mut request: Request<Incoming>| {
            let guard = timer.request();
            if let Some(name) = &name {
                request.extensions_mut().insert(name.clone());
            }
            if request.headers().contains_key(&FROM_CHECK) {
                request.extensions_mut().insert(FromCheck);
            } else if is_trusted && !request.headers().contains_key(ORIGIN) {
                request.extensions_mut().insert(TrustedLocalClient);
            }
            let refusal = audit.routes.refusal(&request);
            // Only these can be streams of events. The others are spared the allocation.
            if matches!(refusal, Refusal::Wait | Refusal::Status) {
                request.extensions_mut().insert(client);
            }
            let transport =
                backlog.clone().map_or_else(|| Transport::Http1(timer.clone()), Transport::Http2);
            let memory = backlog
                .as_ref()
                .and_then(|_| admission::reserve_stream(&request, timer.requests()));
            let is_admitted = (backlog.is_none() || memory.is_some())
                && (has_memory || admission::is_monitoring(request.uri().path()));
            let guarded = |body| GuardedBody { body, _guard: guard, _memory: memory };
            let answering =
                audit.serve(request, |request| answer(&server, &work, request, is_admitted));
            let is_last = work.is_closing();
            answering.map_ok(move |mut answered| {
                if is_last {
                    answered
                        .headers_mut()
                        .entry(CONNECTION)
                        .or_insert(HeaderValue::from_static("close"));
                }
                if matches!(transport, Transport::Http2(_)) {
                    add_date(answered.headers_mut());
                }
                budgeted(answered.map(guarded), refusal, transport)
            })
        })
    };
    let stream = TokioIo::new(stream);
    let ended = match version {
        DetectedVersion::Http1 => {
            let connection =
                pin!(server.http1.clone().keep_alive(has_memory).serve_connection(stream, answer));
            let both = InlineConnection::new(connection, None);
            run_connection(both, version, timer, timeouts, &work, &server).await
        }
        // Boxed: it is twice as large as the one for HTTP/1.
        DetectedVersion::Http2 => {
            timer.multiplex();
            let executor = InlineExecutor::default();
            let http2 = http2(&server.limits, executor.clone());
            let mut connection = Box::pin(http2.serve_connection(stream, answer));
            let both = InlineConnection::new(connection.as_mut(), Some(executor));
            run_connection(both, version, timer, timeouts, &work, &server).await
        }
    };
    // Clients cause resets, timeouts and invalid data, so operators need no warning.
    if let Err(error) = ended {
        tracing::debug!(%error, "an HTTP connection closed early");
    }
}

/// Returns once a stopping agent no longer waits for a client that has just connected. Until then, its
/// request may be on the way, and only this process can answer it.
async fn too_late_to_begin(server: &ServerContext) {
    server.context.shutdown.begun().await;
    // Boxed, because every connection's task would have the size of the timer.
    Box::pin(tokio::time::sleep(LAST_REQUEST_GRACE)).await;
}

/// Detects the HTTP version. Returns none if the client sends nothing in time, or the agent stops.
async fn detect_in_time(
    stream: TimedStream,
    timer: &ConnectionTimer,
    timeouts: ConnectionTimeouts,
    server: &ServerContext,
) -> Option<(DetectedVersion, Rewind<TimedStream>)> {
    let overdue = async {
        while let Verdict::Wait(until) = timer.check(Instant::now(), timeouts) {
            tokio::time::sleep_until(until).await;
        }
    };
    tokio::select! {
        detected = detect_version(stream) => {
            detected.inspect_err(|error| tracing::debug!(%error, "an HTTP connection broke")).ok()
        }
        () = too_late_to_begin(server) => None,
        () = overdue => None,
    }
}

/// Runs a connection until it ends, has been idle for too long, or the agent stops.
async fn run_connection<C>(
    mut both: InlineConnection<Pin<&mut C>>,
    version: DetectedVersion,
    timer: &ConnectionTimer,
    timeouts: ConnectionTimeouts,
    work: &Work,
    server: &ServerContext,
) -> hyper::Result<()>
where
    C: GracefulConnection<Error = hyper::Error>,
{
    // Each poll locks the signal, so connections on different threads must not share one.
    let shutdown = server.context.shutdown.child();
    let mut look = Instant::now();
    loop {
        let (begun, looking) = (pin!(shutdown.begun()), pin!(tokio::time::sleep_until(look)));
        tokio::select! {
            // A request that is read after the shutdown must be the last.
            biased;
            () = only_when_woken(begun) => break,
            // With `&mut both` instead of `poll_fn`, the compiler cannot prove that this is `Send`.
            ended = absorb_self_wakes(poll_fn(|cx| both.poll_unpin(cx))) => return ended,
            () = only_when_woken(looking) => {}
        }
        match timer.check(Instant::now(), timeouts) {
            Verdict::Wait(until) => look = until,
            Verdict::HalfSent => return Ok(()),
            Verdict::Idle => {
                both.connection.as_mut().graceful_shutdown();
                // A connection that the client does not close in this time is cut off.
                tokio::select! {
                    ended = &mut both => return ended,
                    () = tokio::time::sleep(timeouts.head) => return Ok(()),
                    () = shutdown.begun() => break,
                }
            }
        }
    }
    if matches!(version, DetectedVersion::Http1) {
        work.begin_closing();
        if let Ok(ended) = Box::pin(tokio::time::timeout(LAST_REQUEST_GRACE, &mut both)).await {
            return ended;
        }
    }
    timer.stop();
    both.connection.as_mut().graceful_shutdown();
    work.finish(&mut both).await
}

fn http1(limits: &Limits) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        // hyper's timeout for headers also runs between requests; `ConnectionTimer` tells the two
        // apart.
        .header_read_timeout(None)
        .max_buf_size(limits.header_bytes)
        // The size of the buffer is only approximate.
        .max_header_size(limits.header_bytes)
        // Otherwise hyper copies each frame into a buffer that never shrinks, outside the budget.
        .writev(true)
        // Some clients expect `X-Consul-Index` with Consul's capitalization.
        .title_case_headers(true);
    builder
}

fn http2(limits: &Limits, executor: InlineExecutor) -> http2::Builder<InlineExecutor> {
    let header_bytes = u32::try_from(limits.header_bytes).unwrap_or(u32::MAX);
    let mut builder = Http2Limits { header_bytes, ..Http2Limits::API }.hyper_server(executor);
    // No pings: a client that is suspended for a while is not gone, and TCP detects dead hosts.
    builder
        .timer(TokioTimer::new())
        // See `add_date`.
        .auto_date_header(false)
        .max_frame_size(limits::HTTP2_FRAME as u32);
    builder
}

/// Adds `Date` to a response of HTTP/2, except for gRPC. Its servers send none, and the field would
/// be a fiftieth of the cost of a call.
fn add_date(headers: &mut HeaderMap) {
    if !is_grpc(headers) {
        with_date(|date| _ = headers.entry(DATE).or_insert_with(|| date.clone()));
    }
}

/// Handles a failed `accept`. Ignores errors of the peer, and waits after errors of this machine.
async fn pause_after_error(error: &io::Error) {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    if matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted) {
        return;
    }
    tracing::warn!(%error, "cannot accept an HTTP connection");
    tokio::time::sleep(ACCEPT_PAUSE).await;
}

fn log_panic(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(%error, "HTTP handler panicked");
    }
}

/// Responds, and drains what the handler has not read of the request. A client that sent `Expect`
/// gets the response at once. This is no `async fn`, which would keep the request in memory beside
/// the future that handles it.
fn answer(
    server: &ServerContext,
    work: &Work,
    request: Request<Incoming>,
    is_admitted: bool,
) -> impl Future<Output = Result<Response<Body>, !>> + use<> {
    let refusal = match framing_error(&request) {
        None if is_admitted => rejection(server.rules.verdict(&request)),
        None => Some(admission::no_memory()),
        error => error,
    };
    let (head, body) = request.into_parts();
    let is_http2 = head.version == Version::HTTP_2;
    let expects_continue = head.headers.contains_key(EXPECT);
    let (body, rest) = drainable(body);
    let answering = match refusal {
        None => {
            let request = Request::from_parts(head, body);
            Either::Left(in_progress(work.call(&server.handler, request)))
        }
        Some(refused) => {
            drop(body);
            Either::Right(ready(Ok(refused)))
        }
    };
    answering.then(move |answered| match rest.back() {
        None => Either::Left(ready(answered)),
        // Rare, so its memory is allocated only if it is needed.
        Some(mut left) => Either::Right(Box::pin(async move {
            if !expects_continue {
                drain_body(&mut left).await;
            }
            if is_http2 {
                linger(left);
            }
            answered
        })),
    })
}

/// Returns the response to a rejected request; none if the request is allowed.
fn rejection(verdict: Origin) -> Option<Response<Body>> {
    let (status, text) = match verdict {
        Origin::Allowed => return None,
        Origin::Misdirected => (
            StatusCode::MISDIRECTED_REQUEST,
            "this listener answers to IP addresses, localhost and the names in http.hosts only: use \
             an IP address, or add the name to the agent's config, as in \
             http.hosts: [consul, host.docker.internal]",
        ),
        Origin::ForeignOrigin => {
            (StatusCode::FORBIDDEN, "writes from pages of another origin are refused")
        }
    };
    AuditEntry::record(AuditEntry::deny);
    Some((status, text).into_response())
}

/// Rejects an HTTP/1 request whose `Host` or `Transfer-Encoding` is invalid although hyper accepts it
/// (RFC 9112, sections 3.2 and 6.1). A proxy in front may have read such a request differently, so the
/// connection is closed. The responses are those of Go's servers.
///
/// In HTTP/2, only `Host` can be ambiguous, and the other streams of the connection are not affected.
fn framing_error(request: &Request<Incoming>) -> Option<Response<Body>> {
    if request.version() == Version::HTTP_2 {
        let text = "400 Bad Request: Host differs from :authority";
        return has_conflicting_host(request)
            .then(|| (StatusCode::BAD_REQUEST, text).into_response());
    }
    let mut hosts = request.headers().get_all(HOST).iter();
    let mut codings = request.headers().get_all(TRANSFER_ENCODING).iter();
    let is_decoded = codings.next().is_none_or(|it| it.as_bytes().eq_ignore_ascii_case(b"chunked"));
    // The characters of a host and its port (RFC 3986, section 3.2.2).
    let is_host_byte = |c: &u8| c.is_ascii_alphanumeric() || b"-._~%!$&'()*+,;=:[]".contains(c);
    let (status, text) = match hosts.next() {
        _ if hosts.next().is_some() => (StatusCode::BAD_REQUEST, "400 Bad Request"),
        _ if !is_decoded || codings.next().is_some() => {
            (StatusCode::NOT_IMPLEMENTED, "Unsupported transfer encoding")
        }
        None if request.version() == Version::HTTP_11 => {
            (StatusCode::BAD_REQUEST, "400 Bad Request: missing required Host header")
        }
        Some(host) if !host.as_bytes().iter().all(is_host_byte) => {
            (StatusCode::BAD_REQUEST, "400 Bad Request: malformed Host header")
        }
        _ => return None,
    };
    let mut response = (status, text).into_response();
    if let Some(reason) = text.strip_prefix("400 ") {
        response.extensions_mut().insert(ReasonPhrase::from_static(reason.as_bytes()));
    }
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    Some(response)
}
