//! The network between agents, which the simulation replaces.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use remora_model::limits;

use crate::listen::{BindError, bind_tcp};
use crate::resolve::{ResolveError, resolve};

/// After this time without traffic the kernel probes whether the peer is still there.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// A connection: bytes in order, in both directions.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// A byte stream over TCP, TLS or the simulated network.
pub type Connection = Box<dyn ByteStream>;

/// Accepts connections of other agents.
pub trait PeerListener: Send + 'static {
    fn local_addr(&self) -> io::Result<SocketAddr>;
    /// Returns the next connection and its source address. Cancel safe.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Connection, SocketAddr)>>;
}

/// Connects agents to each other.
pub trait PeerNetwork: Send + Sync + 'static {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Connection>>;
    /// Returns how long a caller should wait for `connect`.
    fn connect_timeout(&self, _to: SocketAddr) -> Duration {
        limits::PEER_CONNECT
    }
    /// Listens at `at`. `setting` is the key of the config that named the address.
    fn listen(&self, setting: &str, at: SocketAddr) -> Result<Box<dyn PeerListener>, BindError>;
    /// Resolves `host:port` to all its addresses, anew at every call.
    fn resolve(&self, name: &str) -> BoxFuture<'static, Result<Vec<SocketAddr>, ResolveError>>;
}

/// The network of this machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct Tcp;

impl PeerNetwork for Tcp {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Connection>> {
        async move { with_options(TcpStream::connect(to).await?) }.boxed()
    }

    fn listen(&self, setting: &str, at: SocketAddr) -> Result<Box<dyn PeerListener>, BindError> {
        Ok(Box::new(bind_tcp(setting, at, &[])?))
    }

    fn resolve(&self, name: &str) -> BoxFuture<'static, Result<Vec<SocketAddr>, ResolveError>> {
        let name = name.to_owned();
        async move {
            // A silent name server is remembered, so that the next attempt asks another one first.
            let within = limits::RESOLVE;
            let late = |_| {
                let why = format!("no response within {within:?}");
                Err(ResolveError { name: name.clone(), why })
            };
            let mut found = timeout(within, resolve(&name)).await.unwrap_or_else(late)?;
            // `localhost` in an agent's config is 127.0.0.1. `::1` would count as another agent
            // that never responds.
            if found.iter().any(|addr| addr.is_ipv4()) {
                found.retain(|addr| addr.ip() != Ipv6Addr::LOCALHOST);
            }
            Ok(found)
        }
        .boxed()
    }
}

impl PeerListener for TcpListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        TcpListener::local_addr(self)
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Connection, SocketAddr)>> {
        async move {
            let (stream, from) = TcpListener::accept(self).await?;
            // An IPv4 peer has the same address on an IPv4 and on an IPv6 listener.
            let from = SocketAddr::new(from.ip().to_canonical(), from.port());
            Ok((with_options(stream)?, from))
        }
        .boxed()
    }
}

fn with_options(stream: TcpStream) -> io::Result<Connection> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE);
    SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    Ok(Box::new(stream))
}
