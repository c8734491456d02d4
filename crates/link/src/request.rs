//! One read from a server of another datacenter, with the link's own token.

use std::io::{self, Read};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use flate2::read::GzDecoder;
use futures::TryStreamExt as _;
use http::header::{ACCEPT_ENCODING, AsHeaderName, CONTENT_ENCODING, CONTENT_TYPE};
use http::response::Parts;
use http::{HeaderValue, Method, Request, StatusCode, Uri};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};

use remora_lifecycle::memory::{Class, Reservation, budget};
use remora_state::LinkErrorKind::{Invalid, Rejected, Unreachable};
use remora_state::{LinkError, LinkErrorKind};
use remora_text::printable;

use crate::decode::{Catalog, InvalidCatalog, decode};
use crate::{LinkConfig, RemoteServer, TOKEN, VIA_LINK};

/// The longest pause within a response, and the time for all of it.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(20);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_ERROR_TEXT: usize = 300;
/// A response of this size waits for no other, so that large catalogs delay no change.
const SMALL: usize = 128 * 1024;

/// The right to the last part of the pool, which has room for any one response. So responses that
/// have filled the rest finish one after the other.
static HEADROOM: Mutex<()> = Mutex::const_new(());

struct Memory {
    reserved: Reservation,
    headroom: Option<MutexGuard<'static, ()>>,
    waited: Duration,
}

pub struct Response {
    pub head: Parts,
    /// The time that the body took, without the wait for memory.
    pub transfer: Duration,
    bytes: Vec<u8>,
    _memory: Memory,
}

/// Returns a response with the status 200 or 410. `target` has a query; `limit` is the time for its head.
pub async fn get(
    config: &LinkConfig,
    server: &dyn RemoteServer,
    target: &str,
    limit: Duration,
) -> Result<Response, LinkError> {
    let response = get_any(config, server, target, limit).await?;
    if matches!(response.head.status, StatusCode::OK | StatusCode::GONE) {
        return Ok(response);
    }
    Err(response.rejection())
}

/// Like [`get`], but returns the response whatever its status.
pub async fn get_any(
    config: &LinkConfig,
    server: &dyn RemoteServer,
    target: &str,
    limit: Duration,
) -> Result<Response, LinkError> {
    let mut request = Request::new(Bytes::new());
    // With `dc`, an agent of the wrong datacenter refuses.
    *request.uri_mut() = format!("{target}&dc={}", config.name).parse().unwrap_or_default();
    send(config, server, request, limit).await
}

/// Sends a question in JSON, and returns the response whatever its status.
pub async fn post(
    config: &LinkConfig,
    server: &dyn RemoteServer,
    route: &'static str,
    body: String,
    limit: Duration,
) -> Result<Response, LinkError> {
    let mut request = Request::new(Bytes::from(body));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static(route);
    request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    send(config, server, request, limit).await
}

async fn send(
    config: &LinkConfig,
    server: &dyn RemoteServer,
    mut request: Request<Bytes>,
    limit: Duration,
) -> Result<Response, LinkError> {
    let headers = request.headers_mut();
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
    headers.insert(VIA_LINK, HeaderValue::from_static("true"));
    headers.extend(config.token.clone().map(|token| (TOKEN, token)));
    let sent = timeout(limit, server.send(request, TRANSFER_TIMEOUT)).await.map_err(timed_out)?;
    let (head, body) = sent.map_err(|why| error(Unreachable, &why.to_string()))?.into_parts();
    let arrived = Instant::now();
    let (bytes, memory) = read_body(body).await?;
    let transfer = arrived.elapsed().saturating_sub(memory.waited);
    Ok(Response { head, transfer, bytes, _memory: memory })
}

/// Keeps the body as it was sent. Decoding it during the transfer would make all links wait for the
/// slowest, because there is memory for only one decoded catalog.
async fn read_body(body: Body) -> Result<(Vec<u8>, Memory), LinkError> {
    let (pool, max) = (Class::Transfers.pool(), budget().link_response());
    let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::new());
    let mut memory = Memory { reserved: pool.reserve(0), headroom: None, waited: Duration::ZERO };
    loop {
        let chunk = timeout(SILENCE_TIMEOUT, chunks.try_next()).await.map_err(timed_out)?;
        let chunk = chunk
            .map_err(|why| error(Unreachable, &format!("the response is incomplete: {why}")))?;
        let Some(chunk) = chunk else { return Ok((bytes, memory)) };
        let len = bytes.len() + chunk.len();
        memory.reserved.resize(len);
        if len > max {
            return Err(error(Invalid, &InvalidCatalog::TooLong(max).to_string()));
        }
        if len > SMALL && memory.headroom.is_none() && pool.used() + max > pool.allowance() {
            let begun = Instant::now();
            memory.headroom =
                Some(timeout(TRANSFER_TIMEOUT, HEADROOM.lock()).await.map_err(timed_out)?);
            memory.waited = begun.elapsed();
        }
        bytes.extend_from_slice(&chunk);
    }
}

fn timed_out(_: Elapsed) -> LinkError {
    error(Unreachable, "timed out")
}

impl Response {
    pub fn number(&self, header: impl AsHeaderName) -> Option<u64> {
        self.head.headers.get(header)?.to_str().ok()?.parse().ok()
    }

    fn content(&self) -> Box<dyn Read + '_> {
        if self.head.headers.get(CONTENT_ENCODING).is_some_and(|coding| coding == "gzip") {
            Box::new(GzDecoder::new(&self.bytes[..]))
        } else {
            Box::new(&self.bytes[..])
        }
    }

    /// Returns the first `max` bytes of the content.
    pub fn plain(&self, max: usize) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        self.content().take(max as u64).read_to_end(&mut plain)?;
        Ok(plain)
    }

    /// Returns the status and the text of a response that is an error.
    pub fn rejection(&self) -> LinkError {
        let text = self.plain(MAX_ERROR_TEXT).unwrap_or_default();
        error(Rejected, &format!("{}: {}", self.head.status, String::from_utf8_lossy(&text).trim()))
    }

    pub fn is_small(&self) -> bool {
        self.plain(SMALL).is_ok_and(|plain| plain.len() < SMALL)
    }

    pub fn decode(self, config: &LinkConfig) -> Result<Catalog, InvalidCatalog> {
        decode(&mut self.content(), config, budget().link_response())
    }
}

/// Returns an error whose text, which may be the other side's, is short and fits on one line.
pub fn error(kind: LinkErrorKind, text: &str) -> LinkError {
    LinkError { kind, text: printable(&text.chars().take(MAX_ERROR_TEXT).collect::<String>()) }
}
