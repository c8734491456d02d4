//! HTTP health checks: 2xx passes, 429 warns, everything else is critical.
//!
//! The client behaves as Go's does, because Consul uses that one: in its headers, its redirects and
//! its error texts.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::io::{self, Write};
use std::ops::ControlFlow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use flate2::write::GzDecoder;
use futures::future::{BoxFuture, FutureExt as _};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, header,
};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout_at};
use url::Url;

use remora_http::mark_from_check;
use remora_http::url::decode;
use remora_lifecycle::process::Tail;
use remora_model::{Health, HttpTarget};
use remora_net::dial::{DialError, Dialer, with_default_host};
use remora_text::errors::os_error_text;

/// Most redirects to follow, as in Go's clients, and so in Consul's.
const REDIRECTS: usize = 10;
const HTTP_VERSIONS: &[&[u8]] = &[b"http/1.1", b"h2"];

/// A request got no response. The text has the format of Go's clients.
#[derive(Debug, thiserror::Error)]
#[error("{method} {url:?}: {cause}")]
pub struct FetchError {
    method: String,
    /// The URL with its password masked.
    url: String,
    cause: Box<RequestError>,
}

impl FetchError {
    pub(super) fn is_timeout(&self) -> bool {
        matches!(*self.cause, RequestError::Timeout)
    }
}

#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("unsupported protocol scheme {0:?}")]
    Scheme(String),
    #[error(transparent)]
    Url(#[from] url::ParseError),
    #[error("invalid method {0:?}")]
    Method(String),
    #[error("{0:?} is not a valid header name")]
    HeaderName(String),
    /// The value may be a credential, and every reader of the check sees its output.
    #[error("header {0} has an invalid value")]
    HeaderValue(HeaderName),
    #[error(transparent)]
    Credentials(#[from] header::InvalidHeaderValue),
    #[error(transparent)]
    Malformed(#[from] http::Error),
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("no response within the timeout")]
    Timeout,
    #[error("{}", describe_http_error(.0))]
    Http(#[from] hyper::Error),
    #[error("stopped after {} redirects", REDIRECTS)]
    TooManyRedirects,
}

/// Runs an HTTP check. The status has to arrive by `until`. The output has what arrived of the body
/// by then, up to the last `keep` bytes.
pub(super) async fn run(
    dialer: &Dialer,
    target: &HttpTarget,
    keep: usize,
    until: Instant,
) -> Result<(Health, String), FetchError> {
    let response = follow_redirects(dialer, target, keep, until).await;
    let (status, body) = response.map_err(|cause| FetchError {
        method: capitalize_method(target),
        url: match (&cause, target.url.rsplit_once('@')) {
            // A slash in a password makes the URL invalid, and the password a part of its path.
            (RequestError::Url(_), Some((_, host))) => format!("***@{host}"),
            _ => target.shown_url().into_owned(),
        },
        cause: Box::new(cause),
    })?;
    let code = status.as_u16();
    let health = match code {
        200..=299 => Health::Passing,
        429 => Health::Warning,
        _ => Health::Critical,
    };
    let reason = status.canonical_reason().unwrap_or_default();
    let method = method(target);
    let url = target.shown_url();
    Ok((health, format!("HTTP {method} {url}: {code} {reason} Output: {body}")))
}

async fn follow_redirects(
    dialer: &Dialer,
    target: &HttpTarget,
    keep: usize,
    until: Instant,
) -> Result<(StatusCode, String), RequestError> {
    let mut current = ClientRequest::of(target)?;
    let mut dialer = dialer.clone();
    for _ in 0..=REDIRECTS {
        // Each request has a connection of its own: connecting is part of a health check.
        let with = (current.url.scheme() == "https").then_some(&target.tls);
        let dialed = timeout_at(until, dialer.open(&current.address(), with, HTTP_VERSIONS)).await;
        let dialed = dialed.map_err(|_| RequestError::Timeout)??;
        let mut request = current.request()?;
        if dialed.is_own_api {
            mark_from_check(request.headers_mut());
        }
        let (response, connection) = send(dialed.stream, dialed.is_http2, request).await?;
        let exchange = async {
            let answer = timeout_at(until, response).await;
            let answer = answer.map_err(|_| RequestError::Timeout)??;
            if target.redirects
                && let Some(next) = current.redirected(&answer)
            {
                return Ok::<_, RequestError>(ControlFlow::Continue(next));
            }
            Ok(ControlFlow::Break((answer.status(), text(answer, keep, until).await)))
        };
        match while_driven(connection, exchange).await? {
            ControlFlow::Break(answer) => return Ok(answer),
            ControlFlow::Continue(next) => {
                // The checked app has chosen this address.
                dialer.is_configured &= next.address() == current.address();
                current = next;
            }
        }
    }
    Err(RequestError::TooManyRedirects)
}

/// A response to come, and the connection that must be driven for it.
type Pending =
    (BoxFuture<'static, hyper::Result<Response<Incoming>>>, BoxFuture<'static, hyper::Result<()>>);

/// Boxed, because the compiler cannot prove `Send` for hyper's futures over a trait object.
fn send(
    io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    is_http2: bool,
    request: Request<Full<Bytes>>,
) -> BoxFuture<'static, Result<Pending, RequestError>> {
    let io = TokioIo::new(io);
    Box::pin(async move {
        if is_http2 {
            let request = for_http2(request)?;
            let (mut client, connection) = http2::handshake(TokioExecutor::new(), io).await?;
            return Ok((
                async move { client.send_request(request).await }.boxed(),
                connection.boxed(),
            ));
        }
        // Header names are capitalized as in Go's clients: an app may look for `X-Token` and not
        // for `x-token`.
        let (mut client, connection) = http1::Builder::new()
            .title_case_headers(true)
            // With hyper's 408 KiB, the checks in flight could exceed a sidecar's memory.
            .max_buf_size(remora_model::limits::HTTP_HEADERS)
            .handshake(io)
            .await?;
        Ok((async move { client.send_request(request).await }.boxed(), connection.boxed()))
    })
}

/// Moves the `Host` header into the URI, where HTTP/2 has it.
fn for_http2<B>(mut request: Request<B>) -> Result<Request<B>, http::Error> {
    let host = request.headers_mut().remove(header::HOST);
    let authority = host.as_ref().map(HeaderValue::as_bytes).unwrap_or_default();
    let uri = Uri::builder().scheme("https").authority(authority);
    *request.uri_mut() = uri.path_and_query(request.uri().to_string()).build()?;
    Ok(request)
}

/// Drives an HTTP connection while `exchange` runs on it.
pub(super) async fn while_driven<T>(
    connection: impl Future,
    exchange: impl Future<Output = T>,
) -> T {
    tokio::pin!(exchange);
    tokio::select! {
        biased;
        done = &mut exchange => done,
        // The exchange fails, too, when the connection ends, and has the better error.
        _ = connection => exchange.await,
    }
}

/// Returns the end of the body. The status counts even if the body breaks off or never ends.
async fn text(answer: Response<Incoming>, keep: usize, until: Instant) -> String {
    let coding = answer.headers().get(header::CONTENT_ENCODING);
    let mut tail = Tail::new(keep);
    let mut decoder = body_decoder(&mut tail, coding.is_some_and(|coding| coding == "gzip"));
    let mut body = answer.into_body();
    while let Ok(Some(Ok(frame))) = timeout_at(until, body.frame()).await {
        // Invalid gzip data ends the output. What was decoded before is kept.
        let _ = decoder.write_all(&frame.into_data().unwrap_or_default());
    }
    drop(decoder);
    tail.into_text()
}

/// A request. A redirect turns it into another one.
#[derive(Clone)]
struct ClientRequest {
    method: Method,
    url: Url,
    headers: HeaderMap,
    body: Bytes,
}

impl ClientRequest {
    fn of(target: &HttpTarget) -> Result<ClientRequest, RequestError> {
        let scheme = target.url.split_once("://").map_or("", |(scheme, _)| scheme);
        if !["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known)) {
            return Err(RequestError::Scheme(scheme.to_owned()));
        }
        let url = Url::parse(&with_default_host(&target.url))?;
        let method = Method::from_bytes(method(target).as_bytes());
        let method = method.map_err(|_| RequestError::Method(target.method.clone()))?;
        let mut headers = headers(&target.headers)?;
        if !url.username().is_empty() && !headers.contains_key(header::AUTHORIZATION) {
            let pair = format!("{}:{}", url.username(), url.password().unwrap_or_default());
            let pair = decode(&pair, false).unwrap_or(pair.as_bytes().into());
            let shown = HeaderValue::from_str(&format!("Basic {}", BASE64.encode(pair)));
            headers.insert(header::AUTHORIZATION, shown?);
        }
        if target.body.is_empty() && matches!(method, Method::POST | Method::PUT | Method::PATCH) {
            headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        Ok(ClientRequest { method, url, headers, body: Bytes::from(target.body.clone()) })
    }

    /// Returns `host:port`, to which the request is sent.
    fn address(&self) -> String {
        let port = self.url.port_or_known_default().unwrap_or_default();
        format!("{}:{port}", self.url.host_str().unwrap_or_default())
    }

    fn request(&self) -> Result<Request<Full<Bytes>>, RequestError> {
        let ClientRequest { method, url, headers, body } = self;
        let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
        let host = url.host_str().unwrap_or_default();
        let host = url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
        let mut request = Request::builder().method(method).uri(format!("{}{query}", url.path()));
        if !headers.contains_key(header::HOST) {
            request = request.header(header::HOST, host);
        }
        let mut request = request.body(Full::new(body.clone()))?;
        request.headers_mut().extend(headers.clone());
        Ok(request)
    }

    /// Returns the request that follows a redirect, as Go's clients do; none if the response isn't
    /// to be followed.
    fn redirected(&self, answer: &Response<Incoming>) -> Option<ClientRequest> {
        let status = answer.status().as_u16();
        let keeps_method = match status {
            301..=303 => matches!(self.method, Method::GET | Method::HEAD),
            307 | 308 => true,
            _ => return None,
        };
        let to = str::from_utf8(answer.headers().get(header::LOCATION)?.as_bytes()).ok()?;
        let mut next = self.clone();
        next.url = self.url.join(to).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
        if next.address() != self.address() {
            // These headers were meant for the first host.
            for name in ["host", "authorization", "cookie", "x-consul-token"] {
                next.headers.remove(name);
            }
        }
        if !keeps_method {
            (next.method, next.body) = (Method::GET, Bytes::new());
            next.headers.remove(header::CONTENT_TYPE);
            next.headers.remove(header::CONTENT_LENGTH);
        }
        Some(next)
    }
}

/// Returns the writer for a body, compressed or not. Dropping it writes the last decoded bytes.
fn body_decoder(tail: &mut Tail, is_gzip: bool) -> Box<dyn Write + Send + '_> {
    if is_gzip { Box::new(GzDecoder::new(tail)) } else { Box::new(tail) }
}

/// Returns the method of a target in upper case. The default is GET.
fn method(target: &HttpTarget) -> String {
    if target.method.is_empty() { "GET".to_owned() } else { target.method.to_uppercase() }
}

/// Returns the method as Go's clients write it in errors: `Get`.
fn capitalize_method(target: &HttpTarget) -> String {
    let method = method(target).to_lowercase();
    let mut chars = method.chars();
    let first = chars.next().map(|c| c.to_ascii_uppercase());
    first.into_iter().chain(chars).collect()
}

/// Returns Consul's own headers, unless the target sets them.
fn headers(wanted: &BTreeMap<String, Vec<String>>) -> Result<HeaderMap, RequestError> {
    let mut headers = HeaderMap::new();
    headers.insert(header::USER_AGENT, HeaderValue::from_static("Consul Health Check"));
    headers.insert(header::ACCEPT, HeaderValue::from_static("text/plain, text/*, */*"));
    headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    for (name, values) in wanted {
        let name: HeaderName = name.parse().map_err(|_| RequestError::HeaderName(name.clone()))?;
        headers.remove(&name);
        for value in values {
            let value = HeaderValue::from_bytes(value.as_bytes())
                .map_err(|_| RequestError::HeaderValue(name.clone()))?;
            headers.append(name.clone(), value);
        }
    }
    Ok(headers)
}

/// Returns the reason why there was no response.
fn describe_http_error(error: &hyper::Error) -> String {
    let io = error.source().and_then(|source| source.downcast_ref::<io::Error>());
    match io {
        Some(io) => os_error_text(io),
        None if error.is_incomplete_message() => "EOF".to_owned(),
        None if error.is_parse() => "malformed HTTP response".to_owned(),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn tail_of(sent: &[u8], gzip: bool, keep: usize) -> String {
        let mut tail = Tail::new(keep);
        let mut decoder = body_decoder(&mut tail, gzip);
        sent.chunks(7).for_each(|chunk| _ = decoder.write_all(chunk));
        drop(decoder);
        tail.into_text()
    }

    #[tokio::test]
    async fn an_invalid_request_is_reported_in_gos_format() {
        let get = || HttpTarget::get("http://u:secret@127.0.0.1:1/");
        let with_header = |name: &str, value: &str| HttpTarget {
            headers: [(name.to_owned(), vec![value.to_owned()])].into(),
            ..get()
        };
        let cases = [
            (HttpTarget::get("ftp://127.0.0.1/"), "Get", r#"unsupported protocol scheme "ftp""#),
            (HttpTarget::get("http://127.0.0.1:x/"), "Get", "invalid port number"),
            (HttpTarget { method: "a B".to_owned(), ..get() }, "A b", r#"invalid method "a B""#),
            (with_header("a b", "c"), "Get", r#""a b" is not a valid header name"#),
            (with_header("A", "\n"), "Get", "header a has an invalid value"),
        ];
        let dialer = Dialer::new().unwrap();
        for (target, method, cause) in cases {
            let fetched = run(&dialer, &target, 1, Instant::now()).await;
            let text = fetched.unwrap_err().to_string();
            assert_eq!(text, format!("{method} {:?}: {cause}", target.shown_url()));
            assert!(!text.contains("secret"), "{text}");
        }
    }

    #[test]
    fn the_tail_of_a_plain_or_gzip_body_is_kept() {
        let text = "all is well, ".repeat(1000) + "but for the disk";
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(text.as_bytes()).unwrap();
        let sent = encoder.finish().unwrap();
        assert!(sent.len() < text.len() / 10);
        assert_eq!(tail_of(&sent, true, 8), "the disk");
        assert_eq!(tail_of(&sent, true, 1 << 20), text);
        assert_eq!(tail_of(text.as_bytes(), false, 8), "the disk");
        // A wrong header costs only the output.
        assert_eq!(tail_of(b"no gzip at all, whatever the header says", true, 8), "");
        let torn = tail_of(&sent[..sent.len() - 9], true, 1 << 20);
        assert!(text.starts_with(&torn), "{torn}");
    }
}
