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

use crate::{ConnectError, Connection, ListenAddr, Privilege, ResolveError, connect, resolve};

pub use address::{normalize_address, with_default_host};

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
    #[error(
        "dial tcp {0}: it is an upstream of this agent that adds credentials or leads to its listeners"
    )]
    OwnUpstream(String),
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

/// An open connection.
pub struct Dialed {
    pub stream: Connection,
    /// The peer has chosen HTTP/2 in the TLS handshake.
    pub is_http2: bool,
    /// The peer is this agent's API, and the request must not get a local client's rights.
    pub is_own_api: bool,
}

/// Opens connections. With TLS, it verifies the server with the system's authorities, unless the
/// target turns that off.
#[derive(Clone)]
pub struct Dialer {
    /// Made when it is first needed: most agents never have to read the system's authorities.
    verifying: Arc<OnceLock<Result<ClientConfig, rustls::Error>>>,
    unverified: Arc<ClientConfig>,
    /// The addresses are from the agent's config, so they may use its own listeners.
    pub is_configured: bool,
}

impl Dialer {
    pub fn new() -> Result<Dialer, rustls::Error> {
        let unverified = Arc::new(client_tls(Trust::Anything)?);
        Ok(Dialer { verifying: Arc::default(), unverified, is_configured: false })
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
            is_configured: self.is_configured,
        }
    }

    /// Connects to `address`, with TLS if `with` is set.
    pub async fn open(
        &self,
        address: &str,
        with: Option<&TlsTarget>,
        protocols: &[&[u8]],
    ) -> Result<Dialed, DialError> {
        let address = &normalize_address(address)?;
        let addrs = lookup(address).await?;
        let privilege = addrs.iter().filter_map(|addr| ListenAddr::Tcp(*addr).privilege()).max();
        let privilege = privilege.filter(|_| !self.is_configured);
        // Without a protocol, no request is sent.
        if privilege == Some(Privilege::Credentials) && !protocols.is_empty() {
            return Err(DialError::OwnUpstream(address.to_string()));
        }
        let is_own_api = privilege == Some(Privilege::Api);
        let stream = connect(&addrs).await.map_err(DialError::Connect)?;
        let Some(with) = with else {
            return Ok(Dialed { stream: Box::new(stream), is_http2: false, is_own_api });
        };
        let stream = self.handshake(stream, address, with, protocols).await?;
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        Ok(Dialed { stream: Box::new(stream), is_http2, is_own_api })
    }

    /// Completes the TLS handshake. `protocols` are offered as ALPN.
    async fn handshake(
        &self,
        stream: TcpStream,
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
