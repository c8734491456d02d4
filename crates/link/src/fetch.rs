//! Reads the catalog of another datacenter whenever it changes.

use std::convert::Infallible;
use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use flate2::read::GzDecoder;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING};
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use remora_lifecycle::memory::budget;
use remora_lifecycle::{Backoff, run_blocking};
use remora_state::LinkErrorKind::{Invalid, Rejected, Unreachable};
use remora_state::{LinkError, LinkErrorKind};
use remora_text::printable;
use remora_text::units::human_bytes;

use crate::decode::{Catalog, decode};
use crate::{Link, LinkConfig, RemoteServer, TOKEN, VIA_LINK};

/// The route of Consul's web UI. No other returns nodes, instances and checks at one index.
const ROUTE: &str = "/v1/internal/ui/nodes";
/// Each query ends with the whole catalog. A longer wait would save traffic, but Consul reports a
/// changed policy only then.
const WAIT: Duration = Duration::from_secs(30);
/// The time for a response after the wait.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(20);
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The pause after a response as a multiple of its decoding time, which bounds a link's CPU share.
const PAUSE_FACTOR: u32 = 3;
const MAX_ERROR_TEXT: usize = 300;

/// The latest that the leader knows of a datacenter.
#[derive(Debug, Clone, Default)]
pub enum Observation {
    #[default]
    Pending,
    Catalog(Arc<Catalog>),
    Failing(Outage),
}

#[derive(Debug, Clone)]
pub struct Outage {
    pub error: LinkError,
    pub since: Instant,
    /// How long it had lasted at `since`.
    pub inherited: Duration,
}

impl Observation {
    pub fn outage(&self) -> Option<Outage> {
        let Observation::Failing(outage) = self else { return None };
        Some(outage.clone())
    }

    /// Begins an outage, or replaces its error.
    pub fn fail(&mut self, error: LinkError) {
        let inherited = self.outage().map_or(Duration::ZERO, |outage| outage.age());
        *self = Observation::Failing(Outage { error, since: Instant::now(), inherited });
    }
}

impl Outage {
    pub fn age(&self) -> Duration {
        self.inherited + self.since.elapsed()
    }
}

pub async fn run(link: &Link, observed: &watch::Sender<Observation>) -> Infallible {
    let mut backoff = Backoff::new(MIN_PAUSE, MAX_RETRY_DELAY);
    loop {
        for (position, server) in link.servers() {
            let error = follow(&link.config, &**server, observed, &mut backoff).await;
            link.prefer_successor_of(position);
            observed.send_modify(|observation| observation.fail(error));
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Publishes the catalogs of one server until it fails.
async fn follow(
    config: &LinkConfig,
    server: &dyn RemoteServer,
    observed: &watch::Sender<Observation>,
    backoff: &mut Backoff,
) -> LinkError {
    let failure = |kind, text: String| error(kind, &format!("{}: {text}", server.address()));
    // Whatever the server returns counts, also a lower index after a restore.
    let mut index = 0;
    loop {
        let wait = if index == 0 { Duration::ZERO } else { WAIT };
        let response = match server.send(request(config, index), wait + TRANSFER_TIMEOUT).await {
            Ok(response) => response,
            Err(why) => return failure(Unreachable, why.to_string()),
        };
        let arrived = Instant::now();
        let (body, new_index) = match read(response).await {
            Ok(read) => read,
            Err((kind, text)) => return failure(kind, text),
        };
        let (transferred, config) = (Instant::now(), config.clone());
        let decoded = run_blocking(move || body.decode(&config)).await;
        let pause =
            sleep((transferred - arrived + transferred.elapsed() * PAUSE_FACTOR).max(MIN_PAUSE));
        match decoded.unwrap_or_else(|why| Err(why.to_string())) {
            Ok(catalog) => observed.send_replace(Observation::Catalog(Arc::new(catalog))),
            Err(text) => {
                let error = failure(Invalid, text);
                observed.send_modify(|observation| observation.fail(error.clone()));
                pause.await;
                return error;
            }
        };
        index = new_index;
        backoff.reset();
        pause.await;
    }
}

fn request(config: &LinkConfig, index: u64) -> Request<Bytes> {
    // With `dc`, an agent of the wrong datacenter refuses. With `consistent`, so does a stale one.
    let (name, wait) = (&config.name, WAIT.as_secs());
    let target = format!("{ROUTE}?dc={name}&consistent&index={index}&wait={wait}s");
    let mut request = Request::default();
    *request.uri_mut() = target.parse().unwrap_or_default();
    let headers = request.headers_mut();
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
    headers.insert(VIA_LINK, HeaderValue::from_static("true"));
    headers.extend(config.token.clone().map(|token| (TOKEN, token)));
    request
}

struct EncodedBody {
    bytes: Bytes,
    is_gzip: bool,
}

/// Returns the body of a successful response, and its index.
async fn read(response: Response<Body>) -> Result<(EncodedBody, u64), (LinkErrorKind, String)> {
    let (parts, body) = response.into_parts();
    let bytes = match Limited::new(body, budget().link_response()).collect().await {
        Ok(body) => body.to_bytes(),
        Err(why) if why.is::<LengthLimitError>() => return Err((Invalid, too_large())),
        Err(why) => return Err((Unreachable, format!("the response is incomplete: {why}"))),
    };
    let is_gzip = parts.headers.get(CONTENT_ENCODING).is_some_and(|coding| coding == "gzip");
    let body = EncodedBody { bytes, is_gzip };
    if parts.status != http::StatusCode::OK {
        let text = body.plain(MAX_ERROR_TEXT).unwrap_or_default();
        return Err((
            Rejected,
            format!("{}: {}", parts.status, String::from_utf8_lossy(&text).trim()),
        ));
    }
    let index = parts.headers.get("x-consul-index").and_then(|it| it.to_str().ok()?.parse().ok());
    let index: u64 = index.ok_or((Invalid, "the response has no X-Consul-Index".to_owned()))?;
    Ok((body, index.max(1)))
}

impl EncodedBody {
    /// Returns the first `max` bytes of the content.
    fn plain(&self, max: usize) -> std::io::Result<Bytes> {
        if !self.is_gzip {
            return Ok(self.bytes.slice(..max.min(self.bytes.len())));
        }
        let mut plain = Vec::new();
        GzDecoder::new(&self.bytes[..]).take(max as u64).read_to_end(&mut plain)?;
        Ok(plain.into())
    }

    fn decode(self, config: &LinkConfig) -> Result<Catalog, String> {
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
