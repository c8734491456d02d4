//! Accepts clients: over TCP, TLS or a unix socket, with or without the PROXY protocol.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use ppp::{HeaderResult, v1, v2};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio_rustls::TlsStream;

use remora_net::http::{ServerTls, UnixSocketListener};

use super::config::Listen;
use super::connect::ClientAddr;
use super::stream::Stream;

/// The longest header of the PROXY protocol that is accepted, in bytes: its addresses, and the TLVs
/// that cloud load balancers add.
const MAX_PROXY_HEADER: usize = 4096;
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The longest header of version 1, in bytes.
const V1_MAX_LEN: usize = 107;

/// Clients of a unix socket count as local.
const LOCAL: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A socket on which an upstream accepts connections.
pub(super) enum ListeningSocket {
    Tcp(TcpListener),
    /// TLS with the agent's certificate.
    Tls(TcpListener, ServerTls),
    Unix(UnixSocketListener),
}

/// A client that has just connected.
pub(super) struct Accepted {
    pub stream: Stream,
    pub addr: ClientAddr,
    tls: Option<ServerTls>,
}

impl ListeningSocket {
    /// Returns the local address; none for a unix socket, whose path is in the config.
    pub(super) fn listen(&self) -> Option<Listen> {
        match self {
            ListeningSocket::Tcp(listener) => listener.local_addr().ok().map(Listen::Tcp),
            ListeningSocket::Tls(listener, _) => listener.local_addr().ok().map(Listen::Tls),
            ListeningSocket::Unix(_) => None,
        }
    }

    pub(super) async fn accept(&self) -> io::Result<Accepted> {
        let (listener, tls) = match self {
            ListeningSocket::Tcp(listener) => (listener, None),
            ListeningSocket::Tls(listener, tls) => (listener, Some(tls.clone())),
            ListeningSocket::Unix(socket) => {
                let stream = Stream::Unix(socket.accept().await?);
                let addr = ClientAddr { client: LOCAL, listener: LOCAL };
                return Ok(Accepted { stream, addr, tls: None });
            }
        };
        let (stream, client) = listener.accept().await?;
        // Without the option only the latency is higher.
        let _ = stream.set_nodelay(true);
        let listener = stream.local_addr().unwrap_or(LOCAL);
        Ok(Accepted { stream: Stream::Tcp(stream), addr: ClientAddr { client, listener }, tls })
    }
}

impl Accepted {
    /// Reads the header of the PROXY protocol if `has_header`, then performs the TLS handshake if
    /// the listener has TLS. The error is a text for the log.
    pub(super) async fn prepare(self, has_header: bool) -> Result<(Stream, ClientAddr), String> {
        let Accepted { mut stream, mut addr, tls } = self;
        if has_header {
            let read = read_header(&mut stream).await.map_err(|error| error.to_string())?;
            addr = read.unwrap_or(addr);
        }
        let (tls, stream) = match (tls, stream) {
            (Some(tls), Stream::Tcp(stream)) => (tls, stream),
            (_, stream) => return Ok((stream, addr)),
        };
        let (stream, _name) = tls.accept(stream).await.map_err(|error| error.to_string())?;
        Ok((Stream::Tls(Box::new(TlsStream::Server(stream))), addr))
    }
}

/// Reads the PROXY protocol header and nothing after it. Returns none for a header without
/// addresses, such as that of the sending proxy's own health check.
async fn read_header(stream: &mut Stream) -> io::Result<Option<ClientAddr>> {
    let invalid = |error: String| {
        let text = format!("it does not begin with a header of the PROXY protocol: {error}");
        io::Error::new(io::ErrorKind::InvalidData, text)
    };
    // Both versions have more bytes than the signature of version 2.
    let mut header = vec![0; V2_SIGNATURE.len()];
    stream.read_exact(&mut header).await?;
    if header == V2_SIGNATURE {
        let mut rest = [0; 4];
        stream.read_exact(&mut rest).await?;
        header.extend(rest);
        let length = usize::from(u16::from_be_bytes([rest[2], rest[3]]));
        if length > MAX_PROXY_HEADER {
            return Err(invalid("it is too long".to_owned()));
        }
        let begin = header.len();
        header.resize(begin + length, 0);
        stream.read_exact(header.get_mut(begin..).unwrap_or_default()).await?;
    } else {
        while header.starts_with(b"PROXY ") && !header.ends_with(b"\n") && header.len() < V1_MAX_LEN
        {
            header.push(stream.read_u8().await?);
        }
    }
    match HeaderResult::parse(&header) {
        HeaderResult::V1(Ok(header)) => Ok(addresses_v1(&header.addresses)),
        HeaderResult::V2(Ok(header)) => Ok(addresses_v2(&header.addresses)),
        HeaderResult::V1(Err(error)) => Err(invalid(error.to_string())),
        HeaderResult::V2(Err(error)) => Err(invalid(error.to_string())),
    }
}

fn addresses_v1(addresses: &v1::Addresses) -> Option<ClientAddr> {
    let (client, listener) = match addresses {
        v1::Addresses::Tcp4(of) => (
            (of.source_address, of.source_port).into(),
            (of.destination_address, of.destination_port).into(),
        ),
        v1::Addresses::Tcp6(of) => (
            (of.source_address, of.source_port).into(),
            (of.destination_address, of.destination_port).into(),
        ),
        v1::Addresses::Unknown => return None,
    };
    Some(ClientAddr { client, listener })
}

fn addresses_v2(addresses: &v2::Addresses) -> Option<ClientAddr> {
    let (client, listener) = match addresses {
        v2::Addresses::IPv4(of) => (
            (of.source_address, of.source_port).into(),
            (of.destination_address, of.destination_port).into(),
        ),
        v2::Addresses::IPv6(of) => (
            (of.source_address, of.source_port).into(),
            (of.destination_address, of.destination_port).into(),
        ),
        v2::Addresses::Unix(_) | v2::Addresses::Unspecified => return None,
    };
    Some(ClientAddr { client, listener })
}
