//! One read from a server of another datacenter, with the link's own token.

use std::io::Read as _;
use std::time::Duration;

use bytes::Bytes;
use flate2::read::GzDecoder;
use futures::TryStreamExt as _;
use http::header::{ACCEPT_ENCODING, AsHeaderName, CONTENT_ENCODING};
use http::response::Parts;
use http::{HeaderValue, Request, StatusCode};
use tokio::time::{Instant, timeout};

use remora_lifecycle::memory::budget;
use remora_state::LinkErrorKind::{Invalid, Rejected, Unreachable};
use remora_state::{LinkError, LinkErrorKind};
use remora_text::printable;
use remora_text::units::human_bytes;

use crate::decode::{Catalog, decode};
use crate::{LinkConfig, RemoteServer, TOKEN, VIA_LINK};

/// The longest pause within a response, and the time for all of it.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(20);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_ERROR_TEXT: usize = 300;

pub struct Response {
    pub head: Parts,
    pub arrived: Instant,
    bytes: Bytes,
}

/// Returns a response with the status 200 or 410. `target` has a query; `limit` is the time for its head.
pub async fn get(
    config: &LinkConfig,
    server: &dyn RemoteServer,
    target: &str,
    limit: Duration,
) -> Result<Response, LinkError> {
    let mut request = Request::default();
    // With `dc`, an agent of the wrong datacenter refuses.
    *request.uri_mut() = format!("{target}&dc={}", config.name).parse().unwrap_or_default();
    let headers = request.headers_mut();
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
    headers.insert(VIA_LINK, HeaderValue::from_static("true"));
    headers.extend(config.token.clone().map(|token| (TOKEN, token)));
    let timed_out = |_| error(Unreachable, "timed out");
    let sent = timeout(limit, server.send(request, TRANSFER_TIMEOUT)).await.map_err(timed_out)?;
    let (head, body) = sent.map_err(|why| error(Unreachable, &why.to_string()))?.into_parts();
    let arrived = Instant::now();
    let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::new());
    loop {
        match timeout(SILENCE_TIMEOUT, chunks.try_next()).await.map_err(timed_out)? {
            Ok(Some(chunk)) if bytes.len() + chunk.len() > budget().link_response() => {
                return Err(error(Invalid, &too_large()));
            }
            Ok(Some(chunk)) => bytes.extend_from_slice(&chunk),
            Ok(None) => break,
            Err(why) => {
                return Err(error(Unreachable, &format!("the response is incomplete: {why}")));
            }
        }
    }
    let status = head.status;
    let response = Response { head, arrived, bytes: bytes.into() };
    if matches!(status, StatusCode::OK | StatusCode::GONE) {
        return Ok(response);
    }
    let text = response.plain(MAX_ERROR_TEXT).unwrap_or_default();
    Err(error(Rejected, &format!("{status}: {}", String::from_utf8_lossy(&text).trim())))
}

impl Response {
    pub fn number(&self, header: impl AsHeaderName) -> Option<u64> {
        self.head.headers.get(header)?.to_str().ok()?.parse().ok()
    }

    /// Returns the first `max` bytes of the content.
    pub fn plain(&self, max: usize) -> std::io::Result<Bytes> {
        if self.head.headers.get(CONTENT_ENCODING).is_none_or(|coding| coding != "gzip") {
            return Ok(self.bytes.slice(..max.min(self.bytes.len())));
        }
        let mut plain = Vec::new();
        GzDecoder::new(&self.bytes[..]).take(max as u64).read_to_end(&mut plain)?;
        Ok(plain.into())
    }

    pub fn decode(self, config: &LinkConfig) -> Result<Catalog, String> {
        let plain =
            self.plain(budget().link_response() + 1).map_err(|why| format!("gzip: {why}"))?;
        if plain.len() > budget().link_response() {
            return Err(too_large());
        }
        drop(self.bytes);
        decode(&plain, config, budget().link_response()).map_err(|why| why.to_string())
    }
}

fn too_large() -> String {
    let max = human_bytes(budget().link_response() as u64);
    format!(
        "the catalog exceeds {max}, the limit for this server's memory: narrow the policy of the link's token"
    )
}

/// Returns an error whose text, which may be the other side's, is short and fits on one line.
pub fn error(kind: LinkErrorKind, text: &str) -> LinkError {
    LinkError { kind, text: printable(&text.chars().take(MAX_ERROR_TEXT).collect::<String>()) }
}
