//! A connection to an instance, over HTTP/2 or, where the instance has nothing newer, HTTP/1.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use h2::client;
use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, Version as HttpVersion, header,
};
use http_body::Body as _;
use hyper::client::conn::{TrySendError, http1};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use remora_model::limits;

use super::request_body::RequestBody;
use super::response_body::InstanceBody;
use super::stream_body::{ReceivedBody, send_body};
use super::{CONNECTION_WINDOW, STREAM_WINDOW};
use crate::retry::{AttemptError, Stage};
use crate::stream::Stream;

pub(super) type Http1Sender = http1::SendRequest<RequestBody>;
pub(super) type Http2Sender = client::SendRequest<Bytes>;

/// The client's preface and an empty SETTINGS frame (RFC 9113, sections 3.4 and 6.5).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The type of a SETTINGS frame, with which every server begins.
const SETTINGS: u8 = 4;
/// Time for an instance to respond to the preface. Every server does so at once.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(2);

/// The HTTP version of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    Http1,
    Http2,
}

/// A connection with room for one more request.
pub(super) enum Sender {
    Http1(Http1Sender),
    /// With a token that counts the request until it has ended.
    Http2(Http2Sender, Arc<()>),
}

impl Stream {
    /// Returns the version that the TLS handshake has chosen.
    pub(super) fn negotiated(&self) -> Option<Version> {
        let Stream::Tls(stream) = self else { return None };
        let chosen = stream.get_ref().1.alpn_protocol();
        Some(if chosen == Some(b"h2") { Version::Http2 } else { Version::Http1 })
    }
}

/// Detects the HTTP version of an instance. The connection cannot be used afterwards.
pub(super) async fn detect_version(mut stream: Stream) -> io::Result<Version> {
    let asking = async {
        stream.write_all(PREFACE).await?;
        let mut frame = [0; 9];
        // A silent instance may still be starting behind its port.
        stream.read_exact(&mut frame).await?;
        Ok(if frame[3] == SETTINGS { Version::Http2 } else { Version::Http1 })
    };
    timeout(PREFACE_TIMEOUT, asking).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()))
}

/// Performs the HTTP handshake. The connection's task ends when the last sender is dropped.
pub(super) async fn open(stream: Stream, version: Version) -> Result<Sender, String> {
    Ok(match version {
        Version::Http1 => {
            let mut builder = http1::Builder::new();
            let handshake = builder.preserve_header_case(true).handshake(TokioIo::new(stream));
            let (sender, connection) = handshake.await.map_err(|error| error.to_string())?;
            tokio::spawn(connection);
            Sender::Http1(sender)
        }
        Version::Http2 => {
            let mut builder = client::Builder::new();
            builder
                .enable_push(false)
                .max_header_list_size(u32::try_from(limits::HTTP_HEADERS).unwrap_or(u32::MAX))
                .initial_window_size(STREAM_WINDOW)
                .initial_connection_window_size(CONNECTION_WINDOW);
            let handshake = builder.handshake(stream).await;
            let (sender, connection) = handshake.map_err(|error| error.to_string())?;
            tokio::spawn(connection);
            Sender::Http2(sender, Arc::new(()))
        }
    })
}

/// Returns whether a connection takes another request.
pub(super) fn is_open(sender: &Http2Sender) -> bool {
    let ready = sender.clone().poll_ready(&mut Context::from_waker(Waker::noop()));
    !matches!(ready, Poll::Ready(Err(_)))
}

impl Sender {
    /// Sends a request and waits until the final response begins. Calls `interim` with status and
    /// headers of each response before it.
    pub(super) async fn send(
        &mut self,
        request: Request<RequestBody>,
        interim: impl Fn(StatusCode, &HeaderMap) + Send + Sync + 'static,
    ) -> Result<Response<InstanceBody>, AttemptError> {
        match self {
            Sender::Http1(sender) => send_http1(sender, request, interim).await,
            Sender::Http2(sender, _) => send_http2(sender.clone(), request, interim).await,
        }
    }
}

async fn send_http1(
    sender: &mut Http1Sender,
    request: Request<RequestBody>,
    interim: impl Fn(StatusCode, &HeaderMap) + Send + Sync + 'static,
) -> Result<Response<InstanceBody>, AttemptError> {
    let mut request = into_http1(request);
    hyper::ext::on_informational(&mut request, move |response| {
        interim(response.status(), response.headers());
    });
    let sent = sender.try_send_request(request).await;
    let response = sent.map_err(|mut error: TrySendError<_>| {
        let is_unsent = error.take_message().is_some();
        let stage = if is_unsent { Stage::Unsent } else { Stage::Sent { got_bytes: false } };
        AttemptError { stage, reason: describe(error.error()) }
    })?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let reason = "it switched protocols without an Upgrade request".to_owned();
        return Err(AttemptError { stage: Stage::Sent { got_bytes: true }, reason });
    }
    Ok(response.map(InstanceBody::Http1))
}

async fn send_http2(
    sender: Http2Sender,
    request: Request<RequestBody>,
    interim: impl Fn(StatusCode, &HeaderMap),
) -> Result<Response<InstanceBody>, AttemptError> {
    let unsent =
        |error: h2::Error| AttemptError { stage: Stage::Unsent, reason: error.to_string() };
    let mut sender = sender.ready().await.map_err(unsent)?;
    let (head, body) = request.into_parts();
    let is_end = body.is_end_stream();
    let request = Request::from_parts(head, ());
    let (mut response, stream) = sender.send_request(request, is_end).map_err(unsent)?;
    if !is_end {
        let mut sending = Box::pin(send_body(body, stream));
        // Most bodies are there already, and need no task.
        if futures::poll!(sending.as_mut()).is_pending() {
            tokio::spawn(sending);
        }
    }
    let response = poll_fn(|cx| {
        while let Poll::Ready(Some(Ok(response))) = response.poll_informational(cx) {
            interim(response.status(), response.headers());
        }
        Pin::new(&mut response).poll(cx)
    });
    let response = response.await;
    let response = response
        .map_err(|error| AttemptError { stage: stage(&error), reason: error.to_string() })?;
    let (head, body) = response.into_parts();
    let body = InstanceBody::Http2(ReceivedBody::new(body, &head.headers));
    Ok(Response::from_parts(head, body))
}

/// Returns the stage of a request whose stream has ended with this error.
fn stage(error: &h2::Error) -> Stage {
    match error.reason() {
        // Streams that the server has processed outlive its GOAWAY (RFC 9113, section 6.8).
        _ if error.is_remote() && error.is_go_away() => Stage::Unsent,
        Some(h2::Reason::REFUSED_STREAM) if error.is_remote() => Stage::Refused,
        _ => Stage::Sent { got_bytes: false },
    }
}

/// Returns the cause, which hyper's own texts leave out.
fn describe(error: &hyper::Error) -> String {
    let source = std::error::Error::source(error);
    source.map_or_else(|| error.to_string(), |source| format!("{error}: {source}"))
}

/// Moves the host from the target to a header, where HTTP/1 has it.
fn into_http1(mut request: Request<RequestBody>) -> Request<RequestBody> {
    *request.version_mut() = HttpVersion::HTTP_11;
    let uri = request.uri();
    let host = uri.authority().and_then(|host| HeaderValue::from_str(host.as_str()).ok());
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let path = path.parse::<Uri>().unwrap_or_default();
    *request.uri_mut() = path;
    if let Some(host) = host {
        request.headers_mut().insert(header::HOST, host);
    }
    join_cookies(request.headers_mut());
    request
}

/// HTTP/2 may split the cookies into several fields, which HTTP/1 does not allow (RFC 9113, section
/// 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<&[u8]> =
        headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(header::COOKIE, joined);
    }
}
