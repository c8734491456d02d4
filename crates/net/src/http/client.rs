//! HTTP health checks: 2xx passes, 429 warns, everything else is critical.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::io::{self, Write as _};
use std::ops::ControlFlow;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use flate2::write::GzDecoder;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, timeout_at};
use url::Url;

use remora_lifecycle::process::Tail;
use remora_model::{Health, HttpTarget};
use remora_net::http::url::decode;
use remora_net::os_error_text;

use super::address::with_default_host;
use super::tcp_udp::{Tls, while_driven};

/// Most redirects to follow, as in Go's clients, and so in Consul's.
const REDIRECTS: usize = 10;
const TIMEOUT_TEXT: &str = "no response within the timeout";

/// Runs an HTTP check. The status has to arrive by `until`. The output has what arrived of the body
/// by then, up to the last `keep` bytes.
pub(super) async fn run(
    tls: &Tls,
    target: &HttpTarget,
    keep: usize,
    until: Instant,
) -> Result<(Health, String), String> {
    let fetched = fetch(tls, target, keep, until, Downgrade::Allowed).await;
    let (status, body) = fetched.map_err(|why| failed(target, &why))?;
    let health = match status.as_u16() {
        200..=299 => Health::Passing,
        429 => Health::Warning,
        _ => Health::Critical,
    };
    let reason = status.canonical_reason().unwrap_or_default();
    let (method, url) = (method(target), target.shown_url());
    let code = status.as_u16();
    Ok((health, format!("HTTP {method} {url}: {code} {reason} Output: {body}")))
}

/// Fetches a document of at most `max` bytes. The server's certificate must be issued by an
/// authority in `ca` (PEM), or without `ca` by one of the system's.
pub async fn document(
    url: &str,
    ca: Option<&str>,
    max: usize,
    within: Duration,
) -> Result<String, String> {
    let tls = ca.map_or_else(Tls::new, Tls::with_authorities).map_err(|error| error.to_string())?;
    let mut target = HttpTarget::get(url);
    target.redirects = true;
    let headers = [("User-Agent", "remora"), ("Accept", "application/json")];
    let headers = headers.map(|(name, value)| (name.to_owned(), vec![value.to_owned()]));
    target.headers = headers.into();
    let fetched = fetch(&tls, &target, max + 1, Instant::now() + within, Downgrade::Refused).await;
    match fetched.map_err(|why| failed(&target, &why))? {
        (StatusCode::OK, body) if body.len() <= max => Ok(body),
        (StatusCode::OK, _) => Err(format!("{url} has more than {max} bytes")),
        (status, _) => Err(format!("{url} answers {status}")),
    }
}

/// The handling of a redirect from `https` to `http`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Downgrade {
    Allowed,
    Refused,
}

async fn fetch(
    tls: &Tls,
    target: &HttpTarget,
    keep: usize,
    until: Instant,
    downgrade: Downgrade,
) -> Result<(StatusCode, String), String> {
    let mut current = ProbeRequest::of(target)?;
    for _ in 0..=REDIRECTS {
        // Each request has a connection of its own: connecting is part of the check.
        let with = (current.url.scheme() == "https").then_some(&target.tls);
        let io = timeout_at(until, tls.open(&current.address(), with, &[])).await;
        let io = io.map_err(|_| TIMEOUT_TEXT.to_owned())??;
        let (mut client, connection) = http1::Builder::new()
            // Header names are capitalized as in Go's clients: an app may look for `X-Token` and
            // not for `x-token`.
            .title_case_headers(true)
            .handshake(TokioIo::new(io))
            .await
            .map_err(|error| why(&error))?;
        let request = current.request()?;
        let exchange = async {
            let answer = timeout_at(until, client.send_request(request)).await;
            let answer =
                answer.map_err(|_| TIMEOUT_TEXT.to_owned())?.map_err(|error| why(&error))?;
            if target.redirects
                && let Some(next) = current.redirected(&answer)
            {
                if downgrade == Downgrade::Refused && with.is_some() && next.url.scheme() != "https"
                {
                    return Err("it redirects to a URL without TLS".to_owned());
                }
                return Ok::<_, String>(ControlFlow::Continue(next));
            }
            Ok(ControlFlow::Break((answer.status(), text(answer, keep, until).await)))
        };
        match while_driven(connection, exchange).await? {
            ControlFlow::Break(answer) => return Ok(answer),
            ControlFlow::Continue(next) => current = next,
        }
    }
    Err(format!("stopped after {REDIRECTS} redirects"))
}

/// Returns the end of the body. The status counts even if the body breaks off or never ends.
async fn text(answer: Response<Incoming>, keep: usize, until: Instant) -> String {
    let coding = answer.headers().get(header::CONTENT_ENCODING);
    let mut tail = BodyTail::new(keep, coding.is_some_and(|coding| coding == "gzip"));
    let mut body = answer.into_body();
    while let Ok(Some(Ok(frame))) = timeout_at(until, body.frame()).await {
        tail.push(frame.data_ref().map_or(&[], |data| data));
    }
    tail.into_text()
}

/// A request. A redirect turns it into another one.
#[derive(Clone)]
struct ProbeRequest {
    method: Method,
    url: Url,
    headers: HeaderMap,
    body: Bytes,
}

impl ProbeRequest {
    fn of(target: &HttpTarget) -> Result<ProbeRequest, String> {
        let scheme = target.url.split_once("://").map_or("", |(scheme, _)| scheme);
        if !["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known)) {
            return Err(format!("unsupported protocol scheme {scheme:?}"));
        }
        let url = Url::parse(&with_default_host(&target.url)).map_err(|error| error.to_string())?;
        let method = Method::from_bytes(method(target).as_bytes());
        let method = method.map_err(|_| format!("invalid method {:?}", target.method))?;
        let mut headers = headers(&target.headers)?;
        if !url.username().is_empty() && !headers.contains_key(header::AUTHORIZATION) {
            let pair = format!("{}:{}", url.username(), url.password().unwrap_or_default());
            let pair = decode(&pair, false).unwrap_or(pair.as_bytes().into());
            let shown = HeaderValue::from_str(&format!("Basic {}", BASE64.encode(pair)));
            headers.insert(header::AUTHORIZATION, shown.map_err(|error| error.to_string())?);
        }
        if target.body.is_empty() && matches!(method, Method::POST | Method::PUT | Method::PATCH) {
            headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        Ok(ProbeRequest { method, url, headers, body: Bytes::from(target.body.clone()) })
    }

    /// Returns `host:port`, to which the request is sent.
    fn address(&self) -> String {
        let port = self.url.port_or_known_default().unwrap_or_default();
        format!("{}:{port}", self.url.host_str().unwrap_or_default())
    }

    fn request(&self) -> Result<Request<Full<Bytes>>, String> {
        let ProbeRequest { method, url, headers, body } = self;
        let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
        let host = url.host_str().unwrap_or_default();
        let host = url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
        let mut request = Request::builder().method(method).uri(format!("{}{query}", url.path()));
        if !headers.contains_key(header::HOST) {
            request = request.header(header::HOST, host);
        }
        let request = request.body(Full::new(body.clone()));
        let mut request = request.map_err(|error| error.to_string())?;
        request.headers_mut().extend(headers.clone());
        Ok(request)
    }

    /// Returns the request that follows a redirect, as Go's clients do; none if the response isn't
    /// to be followed.
    fn redirected(&self, answer: &Response<Incoming>) -> Option<ProbeRequest> {
        let status = answer.status().as_u16();
        let keeps_method = match status {
            301..=303 => matches!(self.method, Method::GET | Method::HEAD),
            307 | 308 => true,
            _ => return None,
        };
        let to = answer.headers().get(header::LOCATION)?.to_str().ok()?;
        let mut next = self.clone();
        next.url = self.url.join(to).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
        if next.address() != self.address() {
            // These headers were meant for the first host.
            for name in [header::HOST, header::AUTHORIZATION, header::COOKIE] {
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

/// The end of a body, compressed or not.
enum BodyTail {
    Plain(Tail),
    Gzip(Box<GzDecoder<Tail>>),
}

impl BodyTail {
    fn new(keep: usize, gzip: bool) -> BodyTail {
        let tail = Tail::new(keep);
        if gzip { BodyTail::Gzip(Box::new(GzDecoder::new(tail))) } else { BodyTail::Plain(tail) }
    }

    fn push(&mut self, chunk: &[u8]) {
        match self {
            BodyTail::Plain(tail) => tail.push(chunk),
            // Invalid gzip data ends the output. What was decoded before is kept.
            BodyTail::Gzip(decoder) => {
                let _ = decoder.write_all(chunk);
            }
        }
    }

    fn into_text(self) -> String {
        match self {
            BodyTail::Plain(tail) => tail.into_text(),
            BodyTail::Gzip(mut decoder) => {
                let _ = decoder.try_finish();
                std::mem::replace(decoder.get_mut(), Tail::new(0)).into_text()
            }
        }
    }
}

fn method(target: &HttpTarget) -> String {
    if target.method.is_empty() { "GET".to_owned() } else { target.method.to_uppercase() }
}

/// Returns the output for a target that didn't respond, in the format of Go's clients.
fn failed(target: &HttpTarget, why: &str) -> String {
    let method = method(target).to_lowercase();
    let mut chars = method.chars();
    let first = chars.next().map(|c| c.to_ascii_uppercase());
    let method: String = first.into_iter().chain(chars).collect();
    format!("{method} {:?}: {why}", target.shown_url())
}

/// Returns Consul's own headers, unless the check sets them.
fn headers(wanted: &BTreeMap<String, Vec<String>>) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    headers.insert(header::USER_AGENT, HeaderValue::from_static("Consul Health Check"));
    headers.insert(header::ACCEPT, HeaderValue::from_static("text/plain, text/*, */*"));
    headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    for (name, values) in wanted {
        let name: HeaderName =
            name.parse().map_err(|_| format!("{name:?} is not a valid header name"))?;
        headers.remove(&name);
        for value in values {
            let value = HeaderValue::from_str(value)
                .map_err(|_| format!("header {name} cannot have the value {value:?}"))?;
            headers.append(name.clone(), value);
        }
    }
    Ok(headers)
}

/// Returns the reason why there was no response, for the check's output.
fn why(error: &hyper::Error) -> String {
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
        let mut tail = BodyTail::new(keep, gzip);
        sent.chunks(7).for_each(|chunk| tail.push(chunk));
        tail.into_text()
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
