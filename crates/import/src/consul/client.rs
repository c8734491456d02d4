//! Client of the Consul agent that is the source of an import.

use std::cell::Cell;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use reqwest::Url;
use serde::de::DeserializeOwned;

use remora_client::{Endpoint, TransportFailure, retry_delays};
use remora_text::printable;
use remora_tls::ClientFiles;

use crate::{usage, with_hint};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a request. It covers a blocking query, and a list of all keys.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(360);
/// Maximum number of characters of Consul's error text that are shown.
const MAX_ERROR_TEXT: usize = 200;

tokio::task_local! {
    static RECEIVED: Cell<usize>;
}

/// Runs `work`, and returns how many bytes it has downloaded from Consul.
pub(super) async fn count_bytes<T>(work: impl Future<Output = T>) -> (T, usize) {
    RECEIVED.scope(Cell::new(0), async { (work.await, RECEIVED.with(Cell::get)) }).await
}

/// Selects a Consul agent, and authenticates to it.
pub struct Connection {
    pub endpoint: Endpoint,
    pub tls: ClientFiles,
    pub token: Option<HeaderValue>,
    /// The host name to expect in Consul's certificate.
    pub server_name: Option<String>,
    /// `USER:PASSWORD`, for a proxy in front of Consul.
    pub basic_auth: Option<String>,
}

pub struct Consul {
    client: reqwest::Client,
    base: String,
    /// The address as messages show it.
    pub(super) label: String,
    basic_auth: Option<String>,
}

/// A response of Consul.
pub(super) struct Response {
    pub(super) status: StatusCode,
    pub(super) body: Bytes,
    /// The index for the next blocking query, or 0.
    pub(super) index: u64,
}

impl Response {
    /// Returns whether this release, edition or config of Consul lacks the requested feature.
    pub(super) fn is_unsupported(&self) -> bool {
        let text = String::from_utf8_lossy(&self.body);
        match self.status.as_u16() {
            400 | 404 | 405 | 501 => true,
            500 => ["config entry kind", "must be enabled", "Enterprise"]
                .iter()
                .any(|part| text.contains(part)),
            _ => false,
        }
    }

    fn is_transient(&self) -> bool {
        self.status == StatusCode::TOO_MANY_REQUESTS
            || self.status.is_server_error() && !self.is_unsupported()
    }
}

/// Returns the URL with `name` as its host, and the addresses of the host that it had.
fn with_server_name(base: &str, name: &str) -> Result<(String, Vec<SocketAddr>)> {
    let mut url = Url::parse(base)?;
    let addresses = url.socket_addrs(|| None).map_err(|_| anyhow!("cannot resolve {base}"))?;
    // An IP address is never resolved, so the connection would go there instead.
    let is_elsewhere = |ip: IpAddr| addresses.iter().all(|address| address.ip() != ip);
    if name.parse().is_ok_and(is_elsewhere) || url.set_host(Some(name)).is_err() {
        return Err(usage(format!("the TLS server name {name:?} is not a host name")));
    }
    Ok((url.as_str().trim_end_matches('/').to_owned(), addresses))
}

impl Consul {
    pub fn new(connection: Connection) -> Result<Consul> {
        let Connection { endpoint, tls, token, server_name, basic_auth } = connection;
        let Endpoint { mut base, label, socket } = endpoint;
        let token = token.map(|token| (HeaderName::from_static("x-consul-token"), token));
        let mut builder = remora_http::client_builder(tls.config().map_err(usage)?)
            .default_headers(token.into_iter().collect())
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT);
        if let Some(socket) = socket {
            builder = builder.unix_socket(socket);
        }
        if let Some(name) = server_name.filter(|_| base.starts_with("https:")) {
            let (renamed, addresses) = with_server_name(&base, &name)?;
            builder = builder.resolve_to_addrs(&name, &addresses);
            base = renamed;
        }
        let client = builder.build().context("cannot set up the HTTP client")?;
        Ok(Consul { client, base, label, basic_auth })
    }

    /// Returns the JSON of a successful response, and its index. `path` includes the query.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<(T, u64)> {
        let response = self.send(path).await?;
        Ok((self.decode(path, &response)?, response.index))
    }

    /// Returns the response, whatever its status. One that ACLs have filtered is an error.
    pub(super) async fn send(&self, path: &str) -> Result<Response> {
        self.request(Method::GET, path, Bytes::new()).await
    }

    /// Like [`Consul::send`], with a body. Repeats the request after a 429 or a 5xx.
    pub(super) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Response> {
        let mut delays = retry_delays();
        loop {
            let request = self.client.request(method.clone(), format!("{}{path}", self.base));
            let response = self.exchange(path, request.body(body.clone())).await?;
            match delays.next().filter(|_| response.is_transient()) {
                Some(delay) => tokio::time::sleep(delay).await,
                None => return Ok(response),
            }
        }
    }

    async fn exchange(&self, path: &str, mut request: reqwest::RequestBuilder) -> Result<Response> {
        if let Some(auth) = &self.basic_auth {
            let (user, password) = auth.split_once(':').unwrap_or((auth, ""));
            request = request.basic_auth(user, Some(password));
        }
        let response = request.send().await.map_err(|error| self.failure(&error))?;
        let header = |name| response.headers().get(name)?.to_str().ok();
        let is_filtered = header("x-consul-results-filtered-by-acls") == Some("true");
        ensure!(!is_filtered, "Consul hides results of {}: {USE_MANAGEMENT}", route(path));
        let index = header("x-consul-index").and_then(|index| index.parse().ok()).unwrap_or(0);
        let status = response.status();
        let body = response.bytes().await.map_err(|error| self.failure(&error))?;
        // Outside `count_bytes`, nobody counts.
        let _ = RECEIVED.try_with(|total| total.set(total.get() + body.len()));
        Ok(Response { status, body, index })
    }

    /// Decodes a successful response. Any other is an error with Consul's text.
    pub(super) fn decode<T: DeserializeOwned>(&self, path: &str, response: &Response) -> Result<T> {
        self.check(path, response)?;
        serde_json::from_slice(&response.body).map_err(|_| {
            let label = &self.label;
            anyhow!("the response of {label} to {} is damaged or not Consul's", route(path))
        })
    }

    /// Fails with Consul's text unless the response is successful.
    pub(super) fn check(&self, path: &str, response: &Response) -> Result<()> {
        let status = response.status;
        if status.is_success() {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&response.body);
        let text = printable(&text.trim().chars().take(MAX_ERROR_TEXT).collect::<String>());
        let error =
            anyhow!("Consul at {} responds to {} with {status}: {text}", self.label, route(path));
        Err(if status == StatusCode::FORBIDDEN { with_hint(error, USE_MANAGEMENT) } else { error })
    }

    fn failure(&self, error: &reqwest::Error) -> anyhow::Error {
        let why = match TransportFailure::classify(error) {
            TransportFailure::Unresolved => "its host name does not resolve; check --from".into(),
            TransportFailure::Connect(kind) => format!("{kind}; check --from"),
            TransportFailure::NotTls => "this port does not use TLS; try http://".into(),
            TransportFailure::NotHttp => "the response is not HTTP; try https://".into(),
            TransportFailure::UnknownCa => {
                "its certificate is signed by an unknown authority; specify --from-ca-file".into()
            }
            TransportFailure::AgentCertificate(why) => format!("{why}; see --from-server-name"),
            TransportFailure::ClientCertificateRequired
            | TransportFailure::ClientCertificateRejected => {
                "it requires a valid client certificate; specify --from-cert-file and \
                 --from-key-file"
                    .into()
            }
            TransportFailure::Handshake => "the TLS handshake failed".into(),
            TransportFailure::Timeout => "the request timed out".into(),
            TransportFailure::Closed => "it closed the connection".into(),
        };
        anyhow!("cannot read from Consul at {}: {why}", self.label)
    }
}

/// The remedy for a token that cannot read everything.
pub(super) const USE_MANAGEMENT: &str =
    "specify Consul's management token in CONSUL_HTTP_TOKEN or --from-token-file";

fn route(path: &str) -> &str {
    path.split_once('?').map_or(path, |(route, _)| route)
}
