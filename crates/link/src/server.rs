//! One address of another datacenter, and the HTTP client that reaches it.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryStreamExt as _};
use http::{Request, Response};
use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use rustls::ClientConfig;

use remora_http::url;
use remora_model::CallError;
use remora_text::errors::without_errno;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A blocking query is silent, so only these probes detect a broken WAN before its timeout.
const KEEPALIVE_TIME: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The time without an acknowledgement of data or probes after which a connection fails.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(11);
/// Shorter than a server's, because a write on a connection that is being closed has an unknown outcome.
const POOL_IDLE: Duration = Duration::from_secs(20);

/// An agent of another datacenter. The simulation replaces the network behind it.
pub trait RemoteServer: fmt::Debug + Send + Sync {
    /// Returns the address for messages.
    fn address(&self) -> &str;

    /// Sends a request once. The timeout also covers the body of the response.
    fn send(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Response<Body>, CallError>>;
}

#[derive(Debug, thiserror::Error)]
pub enum InvalidServer {
    #[error("expected https://HOST:PORT, without a path")]
    Address,
    #[error("server_name is not a DNS name")]
    ServerName,
    #[error("cannot set up the HTTP client: {0}")]
    Client(#[from] reqwest::Error),
}

#[derive(Debug)]
pub struct HttpServer {
    address: String,
    /// The address, with the name in the certificate as its host.
    base: Url,
    client: reqwest::Client,
}

/// Resolves every name as this host.
struct FixedHost(String);

impl Resolve for FixedHost {
    fn resolve(&self, _: Name) -> Resolving {
        let host = self.0.clone();
        Box::pin(async move {
            let addresses = tokio::net::lookup_host((host, 0)).await?;
            Ok(Box::new(addresses) as Addrs)
        })
    }
}

impl HttpServer {
    /// `server_name` is the name in the server's certificate, if that is not its host.
    pub fn new(
        address: &str,
        server_name: Option<&str>,
        tls: ClientConfig,
    ) -> Result<HttpServer, InvalidServer> {
        let mut base = Url::parse(address).map_err(|_| InvalidServer::Address)?;
        let address = base.origin().ascii_serialization();
        if !matches!(base.scheme(), "http" | "https") || base.as_str() != format!("{address}/") {
            return Err(InvalidServer::Address);
        }
        let host = base.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        // An IP address is never resolved, so the connection would go there instead.
        if let Some(name) = server_name
            && (base.set_host(Some(name)).is_err() || base.domain().is_none())
        {
            return Err(InvalidServer::ServerName);
        }
        let client = remora_http::client_builder(tls)
            .dns_resolver(FixedHost(host))
            .http1_only()
            .retry(reqwest::retry::never())
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_keepalive(KEEPALIVE_TIME)
            .tcp_keepalive_interval(KEEPALIVE_INTERVAL)
            .tcp_user_timeout(SILENCE_TIMEOUT)
            .pool_idle_timeout(POOL_IDLE)
            .build()?;
        Ok(HttpServer { address, base, client })
    }

    async fn exchange(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
    ) -> Result<Response<Body>, CallError> {
        let (parts, body) = request.into_parts();
        let mut target = self.base.clone();
        target.set_path(parts.uri.path());
        target.set_query(parts.uri.query());
        // A URL resolves `..`, which would turn a key into another key or route.
        if url::decode(target.path(), false).ok() != url::decode(parts.uri.path(), false).ok() {
            return Err(CallError::NotSent("a path with . or .. cannot be forwarded".to_owned()));
        }
        let request = self.client.request(parts.method, target).headers(parts.headers);
        let remote = request.body(body).timeout(timeout).send().await.map_err(classify)?;
        let mut response = Response::default();
        *response.status_mut() = remote.status();
        response.headers_mut().clone_from(remote.headers());
        *response.body_mut() = Body::from_stream(remote.bytes_stream().map_err(classify));
        Ok(response)
    }
}

impl RemoteServer for HttpServer {
    fn address(&self) -> &str {
        &self.address
    }

    fn send(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Response<Body>, CallError>> {
        self.exchange(request, timeout).boxed()
    }
}

fn classify(error: reqwest::Error) -> CallError {
    // The URL may have a token.
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn Error), |&cause| cause.source());
    let text = match remora_tls::tls_error_text(&error) {
        _ if remora_tls::is_not_tls(&error) => "the port does not use TLS".to_owned(),
        Some(text) => text,
        None if error.is_timeout() => "timed out".to_owned(),
        None => without_errno(causes.last().map(ToString::to_string).unwrap_or_default()),
    };
    if error.is_connect() { CallError::NotSent(text) } else { CallError::Lost(text) }
}
