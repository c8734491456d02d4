//! Connects to an instance.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ppp::v2::{Builder, Command, Protocol, Version};
use rustix::io::Errno;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsStream;
use tokio_rustls::rustls::{AlertDescription, Error as TlsError};

use remora_model::{Endpoint, limits};
use remora_net::{ListenAddr, Privilege, connect, resolve};
use remora_text::errors::os_error_text;
use remora_tls::{HandshakeError, TlsConnector};

use super::stream::Stream;

/// After this much silence the kernel sends keepalive probes, to detect a host that has vanished.
/// Otherwise the other end of its connection would wait until the idle timeout.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(5))
    .with_retries(3);
const BACKLOG_POLL: Duration = Duration::from_millis(10);

/// Opens connections to the instances of an upstream.
pub(crate) struct Connector {
    /// Timeout of the connect. Name resolution has its own limit, `limits::PROXY_RESOLVE`.
    pub timeout: Duration,
    pub handshake_timeout: Duration,
    pub tls: Option<Arc<TlsConnector>>,
    /// The name in the instances' certificates. None: the host that an instance is registered with.
    pub server_name: Option<String>,
    /// Connections begin with the client's address (PROXY protocol, version 2).
    pub send_proxy: bool,
    /// The upstream's own address. A client that is sent there again gains nothing.
    pub listener: Option<SocketAddr>,
    pub configured_addrs: Vec<SocketAddr>,
}

/// The protocols that are offered to an instance over TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Alpn {
    /// A TCP upstream offers none, because the client's protocol is unknown.
    None,
    Http1,
    Http2OrHttp1,
}

impl Alpn {
    fn protocols(self) -> &'static [&'static [u8]] {
        match self {
            Alpn::None => &[],
            Alpn::Http1 => &[b"http/1.1"],
            Alpn::Http2OrHttp1 => &[b"h2", b"http/1.1"],
        }
    }
}

/// The two ends of a client's connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientAddr {
    pub client: SocketAddr,
    pub listener: SocketAddr,
}

/// Why no connection was made.
#[derive(Debug, Clone)]
pub(crate) struct ConnectError {
    pub kind: ConnectErrorKind,
    /// A text for users.
    pub reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectErrorKind {
    Unreachable,
    /// Nothing listens at the instance's address.
    Refused,
    /// This host has run out of descriptors or memory, which is no fault of the instance.
    Local,
    /// The instance supports none of the protocols that ALPN has offered.
    NoProtocol,
}

impl ConnectError {
    pub(crate) fn unreachable(reason: String) -> ConnectError {
        ConnectError { kind: ConnectErrorKind::Unreachable, reason }
    }

    fn of_io(error: &io::Error, reason: String) -> ConnectError {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        let kind = match (Errno::from_io_error(error), cause) {
            (Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM), _) => {
                ConnectErrorKind::Local
            }
            (Some(Errno::CONNREFUSED), _) => ConnectErrorKind::Refused,
            (_, Some(TlsError::AlertReceived(AlertDescription::NoApplicationProtocol))) => {
                ConnectErrorKind::NoProtocol
            }
            _ => ConnectErrorKind::Unreachable,
        };
        ConnectError { kind, reason }
    }
}

impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> ConnectError {
        ConnectError::of_io(&error, os_error_text(&error))
    }
}

impl Connector {
    /// Whoever registers an instance must not be able to lead the upstream's clients into this agent.
    pub(crate) fn refuse_own_listener(&self, target: &ListenAddr) -> Result<(), ConnectError> {
        let is_allowed = match target {
            ListenAddr::Tcp(addr) | ListenAddr::Udp(addr) => {
                Some(*addr) == self.listener || self.configured_addrs.contains(addr)
            }
            ListenAddr::Unix(_) => false,
        };
        // A gateway or DNS on the network may be an instance: it adds no right of this agent.
        let harmless = (!target.is_private()).then_some(Privilege::Lookups);
        if is_allowed || target.privilege() <= harmless {
            return Ok(());
        }
        Err(ConnectError::unreachable("it is a listener of this agent".to_owned()))
    }

    /// Connects to an instance.
    pub(crate) async fn connect(
        &self,
        endpoint: &Endpoint,
        client: &ClientAddr,
        alpn: Alpn,
    ) -> Result<Stream, ConnectError> {
        if let Some(path) = &endpoint.socket {
            let mut stream =
                within(self.handshake_timeout, "connection", connect_unix(path)).await??;
            if let Some(bound) = stream.peer_addr()?.as_pathname() {
                self.refuse_own_listener(&ListenAddr::Unix(bound.to_owned()))?;
            }
            self.begin(&mut stream, client).await?;
            return Ok(Stream::Unix(stream));
        }
        let addrs = addresses(endpoint).await.map_err(ConnectError::unreachable)?;
        for addr in &addrs {
            self.refuse_own_listener(&ListenAddr::Tcp(*addr))?;
        }
        let connected = within(self.timeout, "connection", connect(&addrs)).await?;
        let mut stream =
            connected.map_err(|error| ConnectError::of_io(&error.source, error.to_string()))?;
        set_options(SockRef::from(&stream));
        self.begin(&mut stream, client).await?;
        let Some(tls) = &self.tls else { return Ok(Stream::Tcp(stream)) };
        let name = self.server_name.as_deref().unwrap_or(&endpoint.host);
        // Boxed, because the state of TLS is several times larger than the rest of this future.
        let handshake = Box::pin(tls.connect(name, alpn.protocols(), stream));
        match within(self.handshake_timeout, "TLS handshake", handshake).await? {
            Ok(stream) => Ok(Stream::Tls(Box::new(TlsStream::Client(stream)))),
            Err(ref error @ HandshakeError::Failed(ref cause)) => {
                Err(ConnectError::of_io(cause, error.to_string()))
            }
            Err(error) => Err(ConnectError::unreachable(error.to_string())),
        }
    }

    /// Sends the header of the PROXY protocol if `send_proxy` is set.
    async fn begin(
        &self,
        stream: &mut (impl AsyncWrite + Unpin),
        client: &ClientAddr,
    ) -> io::Result<()> {
        if self.send_proxy {
            stream.write_all(&proxy_header(client)?).await?;
        }
        Ok(())
    }
}

async fn within<F: Future>(time: Duration, what: &str, step: F) -> Result<F::Output, ConnectError> {
    let expired = |_| ConnectError::unreachable(format!("no {what} within {time:?}"));
    timeout(time, step).await.map_err(expired)
}

/// Connects to a unix socket. While its backlog is full, a blocking connect would wait. This one
/// fails at once, and the kernel has no event for a free place.
async fn connect_unix(path: &str) -> io::Result<UnixStream> {
    loop {
        match UnixStream::connect(path).await {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => sleep(BACKLOG_POLL).await,
            result => return result,
        }
    }
}

/// Resolves the addresses of an instance without a unix socket. The error is a text for users.
pub(crate) async fn addresses(endpoint: &Endpoint) -> Result<Vec<SocketAddr>, String> {
    if let Some(ip) = endpoint.ip() {
        return Ok(vec![SocketAddr::new(ip, endpoint.port)]);
    }
    let found = timeout(limits::PROXY_RESOLVE, resolve(&address(endpoint))).await;
    let found = found.map_err(|_| "the name servers do not answer".to_owned())?;
    found.map_err(|error| error.to_string())
}

pub(crate) fn set_options(socket: SockRef<'_>) {
    // The connection works without these options too, so errors are ignored.
    let _ = socket.set_tcp_nodelay(true);
    let _ = socket.set_tcp_keepalive(&KEEPALIVE);
}

fn proxy_header(ClientAddr { client, listener }: &ClientAddr) -> io::Result<Vec<u8>> {
    Builder::with_addresses(Version::Two | Command::Proxy, Protocol::Stream, (*client, *listener))
        .build()
}

/// Returns `host:port` or `unix:PATH`.
pub(crate) fn address(endpoint: &Endpoint) -> String {
    match (&endpoint.socket, endpoint.ip()) {
        (Some(path), _) => format!("unix:{path}"),
        (None, Some(ip)) => SocketAddr::new(ip, endpoint.port).to_string(),
        (None, None) => format!("{}:{}", endpoint.host, endpoint.port),
    }
}
