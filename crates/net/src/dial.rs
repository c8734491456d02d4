//! Connects to `host:port`, with or without TLS. Errors have Go's texts, which Consul's users know
//! from the output of health checks.

mod address;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, InvalidMessage};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use remora_model::TlsTarget;
use remora_text::errors::os_error_text;
use remora_tls::{Trust, client_tls, tls_error_text};

use crate::{ConnectError, Connection, ResolveError, connect, resolve};

pub use address::normalize_address;
pub use address::with_default_host;

const HTTP_VERSIONS: &[&[u8]] = &[b"http/1.1", b"h2"];

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    #[error("dial tcp: address {0}: missing port in address")]
    MissingPort(String),
    #[error("dial tcp: lookup tcp/{0}: unknown port")]
    UnknownPort(String),
    #[error("dial tcp: {0}")]
    Resolve(ResolveError),
    #[error("dial tcp: lookup {0}: no such host")]
    NoSuchHost(String),
    #[error("dial tcp {}: connect: {}", .0.addr, os_error_text(&.0.source))]
    Connect(ConnectError),
    #[error(transparent)]
    TlsConfig(rustls::Error),
    #[error("tls: {0:?} is not a valid host name")]
    ServerName(String),
    #[error("tls: first record does not look like a TLS handshake")]
    NotTls,
    #[error("tls: {}", describe_handshake_error(.0))]
    Handshake(io::Error),
}

/// Returns the addresses of `host:port`: at least one.
pub async fn lookup(address: &str) -> Result<Vec<SocketAddr>, DialError> {
    let found = resolve(address).await.map_err(DialError::Resolve)?;
    if found.is_empty() {
        return Err(DialError::NoSuchHost(address.to_owned()));
    }
    Ok(found)
}

async fn connect_tcp(address: &str) -> Result<TcpStream, DialError> {
    connect(&lookup(address).await?).await.map_err(DialError::Connect)
}

/// Opens connections. With TLS, it verifies the server with the system's authorities, unless the
/// target turns that off.
#[derive(Clone)]
pub struct Dialer {
    /// Made when it is first needed: most agents never have to read the system's authorities.
    verifying: Arc<OnceLock<Result<ClientConfig, rustls::Error>>>,
    unverified: Arc<ClientConfig>,
}

impl Dialer {
    pub fn new() -> Result<Dialer, rustls::Error> {
        let unverified = Arc::new(client_tls(Trust::Anything)?);
        Ok(Dialer { verifying: Arc::default(), unverified })
    }

    /// Returns a dialer with the authorities and the client certificate of `config`.
    pub fn with_config(&self, config: &ClientConfig) -> Dialer {
        let mut unverified = ClientConfig::clone(&self.unverified);
        unverified.client_auth_cert_resolver = config.client_auth_cert_resolver.clone();
        let mut verifying = config.clone();
        verifying.resumption = unverified.resumption.clone();
        Dialer {
            verifying: Arc::new(OnceLock::from(Ok(verifying))),
            unverified: Arc::new(unverified),
        }
    }

    /// Connects to `address`, with TLS if `with` is set.
    pub async fn open(
        &self,
        address: &str,
        with: Option<&TlsTarget>,
        protocols: &[&[u8]],
    ) -> Result<Connection, DialError> {
        let address = &normalize_address(address)?;
        Ok(match with {
            None => Box::new(connect_tcp(address).await?),
            Some(with) => Box::new(self.connect_tls(address, with, protocols).await?),
        })
    }

    /// Like [`Dialer::open`], but offers both versions of HTTP. Returns true if the peer chose HTTP/2.
    pub async fn open_http(
        &self,
        address: &str,
        with: Option<&TlsTarget>,
    ) -> Result<(Connection, bool), DialError> {
        let Some(with) = with else { return Ok((self.open(address, None, &[]).await?, false)) };
        let stream = self.connect_tls(&normalize_address(address)?, with, HTTP_VERSIONS).await?;
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        Ok((Box::new(stream), is_http2))
    }

    /// Connects and completes the TLS handshake. `protocols` are offered as ALPN.
    async fn connect_tls(
        &self,
        address: &str,
        target: &TlsTarget,
        protocols: &[&[u8]],
    ) -> Result<TlsStream<TcpStream>, DialError> {
        let mut config = if target.skip_verify {
            (*self.unverified).clone()
        } else {
            let verifying = self.verifying.get_or_init(|| client_tls(Trust::System));
            verifying.clone().map_err(DialError::TlsConfig)?
        };
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let name = target.server_name.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name.clone()).map_err(|_| DialError::ServerName(name))?;
        let stream = connect_tcp(address).await?;
        let connector = TlsConnector::from(Arc::new(config));
        let connected = connector.connect(name, stream).await;
        connected.map_err(|error| {
            if is_no_tls(&error) { DialError::NotTls } else { DialError::Handshake(error) }
        })
    }
}

fn describe_handshake_error(error: &io::Error) -> String {
    tls_error_text(error).unwrap_or_else(|| os_error_text(error))
}

/// Returns whether the peer doesn't speak TLS.
fn is_no_tls(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(error, Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}
