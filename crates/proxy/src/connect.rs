//! Connects to an instance.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ppp::v2::{Builder, Command, Protocol, Version};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_rustls::TlsStream;

use remora_model::{Endpoint, limits};
use remora_net::{TlsConnector, connect, os_error_text, resolve};

use super::endpoint::address;
use super::stream::Stream;

/// After this much silence the kernel sends keepalive probes, to detect a host that has vanished.
/// Otherwise clients would wait until the idle timeout.
const KEEPALIVE_TIME: Duration = Duration::from_secs(15);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_RETRIES: u32 = 3;

/// Opens connections to the instances of an upstream.
pub(super) struct Connector {
    /// Timeout of the connect, and of the TLS handshake. Name resolution has its own limit,
    /// `limits::PROXY_RESOLVE`.
    pub timeout: Duration,
    pub tls: Option<Arc<TlsConnector>>,
    /// The name in the instances' certificates. None: the host that an instance is registered with.
    pub server_name: Option<String>,
    /// Connections begin with the client's address (PROXY protocol, version 2).
    pub send_proxy: bool,
}

/// The protocols that are offered to an instance over TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Alpn {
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
pub(super) struct ClientAddr {
    pub client: SocketAddr,
    pub listener: SocketAddr,
}

impl Connector {
    /// Connects to an instance. The error is a text for users.
    pub(super) async fn connect(
        &self,
        endpoint: &Endpoint,
        client: &ClientAddr,
        alpn: Alpn,
    ) -> Result<Stream, String> {
        let limit = self.timeout;
        if let Some(path) = &endpoint.socket {
            let connected = timeout(limit, UnixStream::connect(&**path)).await;
            let connected = connected.map_err(|_| timeout_text(limit))?;
            let mut stream = Stream::Unix(connected.map_err(|error| os_error_text(&error))?);
            self.begin(&mut stream, client).await?;
            return Ok(stream);
        }
        let addrs = addresses(endpoint).await?;
        let connected = timeout(limit, connect(&addrs)).await.map_err(|_| timeout_text(limit))?;
        let mut stream = connected.map_err(|error| error.to_string())?;
        set_options(&stream);
        self.begin(&mut stream, client).await?;
        let Some(tls) = &self.tls else { return Ok(Stream::Tcp(stream)) };
        let name = self.server_name.as_deref().unwrap_or(&endpoint.host);
        let secured = timeout(limit, tls.connect(name, alpn.protocols(), stream)).await;
        let secured = secured.map_err(|_| format!("no TLS handshake within {limit:?}"))?;
        let secured = secured.map_err(|error| error.to_string())?;
        Ok(Stream::Tls(Box::new(TlsStream::Client(secured))))
    }

    /// Sends the header of the PROXY protocol if `send_proxy` is set.
    async fn begin(
        &self,
        stream: &mut (impl AsyncWrite + Unpin),
        client: &ClientAddr,
    ) -> Result<(), String> {
        if self.send_proxy {
            let header = proxy_header(client).map_err(|error| error.to_string())?;
            stream.write_all(&header).await.map_err(|error| os_error_text(&error))?;
        }
        Ok(())
    }
}

/// Resolves the addresses of an instance without a unix socket. The error is a text for users.
pub(super) async fn addresses(endpoint: &Endpoint) -> Result<Vec<SocketAddr>, String> {
    if let Some(ip) = endpoint.ip() {
        return Ok(vec![SocketAddr::new(ip, endpoint.port)]);
    }
    let found = timeout(limits::PROXY_RESOLVE, resolve(&address(endpoint))).await;
    let found = found.map_err(|_| "the name servers do not answer".to_owned())?;
    found.map_err(|error| error.to_string())
}

fn timeout_text(limit: Duration) -> String {
    format!("no connection within {limit:?}")
}

fn set_options(stream: &TcpStream) {
    // The connection works without these options too, so errors are ignored.
    let _ = stream.set_nodelay(true);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_TIME)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_RETRIES);
    let _ = SockRef::from(stream).set_tcp_keepalive(&keepalive);
}

fn proxy_header(ClientAddr { client, listener }: &ClientAddr) -> std::io::Result<Vec<u8>> {
    Builder::with_addresses(Version::Two | Command::Proxy, Protocol::Stream, (*client, *listener))
        .build()
}
