//! Accepts clients: over TCP, TLS or a unix socket, with or without the PROXY protocol.

pub(crate) mod proxy_header;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use socket2::SockRef;
use tokio::net::TcpListener;
use tokio_rustls::TlsStream;

use remora_http::UnixSocketListener;
use remora_tls::ServerTls;

use crate::config::{Protocol, UpstreamConfig};
use crate::transport::connect::{ClientAddr, set_options};
use crate::transport::stream::Stream;

/// The protocols that an HTTP listener offers over TLS (ALPN), the preferred one first.
const HTTP_PROTOCOLS: &[&[u8]] = &[b"h2", b"http/1.1", b"http/1.0"];

/// Clients of a unix socket count as local.
const LOCAL: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A socket on which an upstream accepts connections.
pub(crate) enum ListeningSocket {
    /// With TLS if it has the agent's certificate.
    Tcp(TcpListener, Option<ServerTls>),
    Unix(UnixSocketListener),
}

/// A client that has just connected.
pub(crate) struct Accepted {
    pub stream: Stream,
    pub addr: ClientAddr,
    pub tls: Option<ServerTls>,
}

impl ListeningSocket {
    /// Wraps a TCP listener, and sets the options for its clients. On Linux accepted sockets
    /// inherit them, which saves five system calls per client.
    pub(crate) fn tcp(listener: TcpListener, tls: Option<ServerTls>) -> ListeningSocket {
        set_options(SockRef::from(&listener));
        ListeningSocket::Tcp(listener, tls)
    }

    pub(crate) async fn accept(&self) -> io::Result<Accepted> {
        let (listener, tls) = match self {
            ListeningSocket::Tcp(listener, tls) => (listener, tls.clone()),
            ListeningSocket::Unix(socket) => {
                let stream = Stream::Unix(socket.accept().await?);
                let addr = ClientAddr { client: LOCAL, listener: LOCAL };
                return Ok(Accepted { stream, addr, tls: None });
            }
        };
        let (stream, client) = listener.accept().await?;
        let listener = stream.local_addr().unwrap_or(LOCAL);
        Ok(Accepted { stream: Stream::Tcp(stream), addr: ClientAddr { client, listener }, tls })
    }
}

impl Accepted {
    /// Reads the header of the PROXY protocol if the upstream expects one, then performs the TLS
    /// handshake if the listener has TLS. The error is a text for the log.
    pub(crate) async fn prepare(
        self,
        config: &UpstreamConfig,
    ) -> Result<(Stream, ClientAddr), String> {
        let Accepted { mut stream, mut addr, tls } = self;
        if config.accept_proxy {
            let read = proxy_header::read(&mut stream).await.map_err(|error| error.to_string())?;
            addr = read.unwrap_or(addr);
        }
        let (tls, stream) = match (tls, stream) {
            (Some(tls), Stream::Tcp(stream)) => (tls, stream),
            (_, stream) => return Ok((stream, addr)),
        };
        let protocols: &[&[u8]] = match config.protocol {
            Protocol::Http => HTTP_PROTOCOLS,
            // The instances' protocol is unknown, so none can be promised.
            Protocol::Tcp | Protocol::Udp => &[],
        };
        let secured = tls.accept_offering(protocols, stream).await;
        let (stream, _name) = secured.map_err(|error| error.to_string())?;
        Ok((Stream::Tls(Box::new(TlsStream::Server(stream))), addr))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn clients_inherit_the_options_of_the_listening_socket() {
        for host in ["127.0.0.1", "::1"] {
            let listener = TcpListener::bind((host, 0)).await.unwrap();
            let addr = listener.local_addr().unwrap();
            let listener = ListeningSocket::tcp(listener, None);
            let _client = TcpStream::connect(addr).await.unwrap();
            let accepted = listener.accept().await.unwrap();
            let Stream::Tcp(stream) = &accepted.stream else { panic!("not TCP") };
            let socket = SockRef::from(stream);
            assert!(socket.tcp_nodelay().unwrap(), "{host}");
            assert!(socket.keepalive().unwrap(), "{host}");
            assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(15), "{host}");
            assert_eq!(socket.tcp_keepalive_interval().unwrap(), Duration::from_secs(5), "{host}");
            assert_eq!(socket.tcp_keepalive_retries().unwrap(), 3, "{host}");
        }
    }
}
