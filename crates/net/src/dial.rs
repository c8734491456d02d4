//! TCP and UDP health checks, and connections for the others.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustls::{ClientConfig, InvalidMessage};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use remora_model::TlsTarget;
use remora_net::{ConnectError, Trust, client_tls, os_error_text, tls_error_text};
use rustls::pki_types::ServerName;

use super::address::normalize;

/// A connection to an app, with or without TLS.
pub(super) type Io = remora_net::Connection;

/// The payload of a UDP probe. The target need not understand it.
const HELLO: &[u8] = b"remora health check\n";
const NO_TLS: &str = "tls: first record does not look like a TLS handshake";
/// Part of the timeout for which a UDP probe waits for an error.
const ERROR_WAIT: f64 = 0.9;

pub(super) async fn tcp(address: &str) -> Result<TcpStream, String> {
    let connected = remora_net::connect(&resolve(address).await?).await;
    connected.map_err(|ConnectError { addr, source }| {
        format!("dial tcp {addr}: connect: {}", os_error_text(&source))
    })
}

/// Probes the addresses within the timeout, whatever their number is. If all of them fail, the
/// first error is returned.
pub(super) async fn udp(address: &str, timeout: Duration) -> Result<(), String> {
    let until = Instant::now() + timeout.mul_f64(ERROR_WAIT);
    let mut first = None;
    for to in resolve(&normalize(address)?).await? {
        match probe_udp(to, until).await {
            Ok(()) => return Ok(()),
            Err(why) => _ = first.get_or_insert(why),
        }
    }
    Err(first.unwrap_or_default())
}

/// Sends a datagram. A missing reply is as good as a reply: only an error from the network, such as
/// an unreachable port, is a failure.
async fn probe_udp(to: SocketAddr, until: Instant) -> Result<(), String> {
    let failed = |error: io::Error| format!("dial udp {to}: connect: {}", os_error_text(&error));
    let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(any).await.map_err(failed)?;
    socket.connect(to).await.map_err(failed)?;
    socket.send(HELLO).await.map_err(failed)?;
    let mut reply = [0; 1];
    match timeout_at(until, socket.recv(&mut reply)).await {
        Ok(Ok(_)) | Err(_) => Ok(()),
        Ok(Err(error)) => Err(format!("read udp {to}: read: {}", os_error_text(&error))),
    }
}

async fn resolve(address: &str) -> Result<Vec<SocketAddr>, String> {
    let found = remora_net::resolve(address).await.map_err(|error| format!("dial tcp: {error}"))?;
    match found.is_empty() {
        true => Err(format!("dial tcp: lookup {address}: no such host")),
        false => Ok(found),
    }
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

/// TLS for connections to apps: verified with the system's authorities, or without verification.
#[derive(Clone)]
pub(super) struct Tls {
    /// Made when a check first needs it: most agents never have to read the system's authorities.
    verifying: Arc<OnceLock<Result<ClientConfig, rustls::Error>>>,
    unverified: Arc<ClientConfig>,
}

impl Tls {
    pub(super) fn new() -> Result<Tls, rustls::Error> {
        Ok(Tls { verifying: Arc::default(), unverified: Arc::new(client_tls(Trust::Anything)?) })
    }

    /// Returns TLS that verifies with the authorities in a PEM text instead.
    pub(super) fn with_authorities(authorities: &str) -> Result<Tls, rustls::Error> {
        let verifying = Arc::new(OnceLock::from(Ok(client_tls(Trust::Only(authorities))?)));
        Ok(Tls { verifying, ..Tls::new()? })
    }

    /// Connects to `address`, with TLS if `with` is set.
    pub(super) async fn open(
        &self,
        address: &str,
        with: Option<&TlsTarget>,
        protocols: &[&[u8]],
    ) -> Result<Io, String> {
        let address = &normalize(address)?;
        Ok(match with {
            None => Box::new(tcp(address).await?),
            Some(with) => Box::new(self.connect(address, with, protocols).await?),
        })
    }

    /// Connects and completes the TLS handshake. `protocols` are offered as ALPN.
    async fn connect(
        &self,
        address: &str,
        target: &TlsTarget,
        protocols: &[&[u8]],
    ) -> Result<TlsStream<TcpStream>, String> {
        let mut config = if target.skip_verify {
            (*self.unverified).clone()
        } else {
            let verifying = self.verifying.get_or_init(|| client_tls(Trust::System));
            verifying.clone().map_err(|error| error.to_string())?
        };
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let name = target.server_name.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name.clone())
            .map_err(|_| format!("tls: {name:?} is not a valid host name"))?;
        let stream = tcp(address).await?;
        let connector = TlsConnector::from(Arc::new(config));
        let connected = connector.connect(name, stream).await;
        connected.map_err(|error| match &error {
            error if is_no_tls(error) => NO_TLS.to_owned(),
            error => {
                format!("tls: {}", tls_error_text(error).unwrap_or_else(|| os_error_text(error)))
            }
        })
    }
}

/// Returns whether the peer doesn't speak TLS.
fn is_no_tls(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(error, Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}
