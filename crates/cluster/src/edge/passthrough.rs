//! Connections to servers that lead through a relay. The relay passes on the bytes of a TLS
//! connection between another agent and a server, and cannot read them.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, select_ok};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, split};
use tokio::time::timeout;

use remora_model::{Role, limits};
use remora_net::{BindError, Connection, PeerListener, PeerNetwork, ResolveError};
use remora_rpc::{ConnectionPool, PeerCaller, RpcChannel};

use super::relay::Relay;

/// How long a direct connection is tried before the relay is asked as well. It is short, because
/// the relays of a chain wait one after the other.
const HEAD_START: Duration = Duration::from_millis(100);
/// Timeout of a connection through relays. Each of them takes a handshake of its own.
const RELAYED_CONNECT: Duration = Duration::from_secs(8);
/// Sent by the relay once it has connected to the server.
const CONNECTED: u8 = 1;

/// The network of an agent. Where a server cannot be reached directly, a relay passes the connection
/// on.
pub struct RelayedNetwork {
    /// Connects directly, also to the relay.
    direct: ConnectionPool,
    /// Returns the address of that relay, if there is one.
    relay: Box<dyn Fn() -> Option<SocketAddr> + Send + Sync>,
}

impl RelayedNetwork {
    /// Returns a pool whose connections may lead through the relay. Those of `direct` never do.
    pub fn over(
        direct: ConnectionPool,
        relay: impl Fn() -> Option<SocketAddr> + Send + Sync + 'static,
    ) -> ConnectionPool {
        let network = RelayedNetwork { direct: direct.clone(), relay: Box::new(relay) };
        direct.with_network(Arc::new(network))
    }

    fn relay_to(&self, to: SocketAddr) -> Option<SocketAddr> {
        (self.relay)().filter(|relay| *relay != to)
    }
}

impl PeerNetwork for RelayedNetwork {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Connection>> {
        let direct = self.direct.network().connect(to);
        let Some(relay) = self.relay_to(to) else { return direct };
        let mut direct = async { timeout(limits::PEER_CONNECT, direct).await? }.boxed();
        let relayed = connect_through(self.direct.clone(), relay, to).boxed();
        let connected = async move {
            match timeout(HEAD_START, &mut direct).await {
                Ok(Ok(connection)) => Ok(connection),
                Ok(Err(_)) => relayed.await,
                Err(_) => select_ok([direct, relayed]).await.map(|(connection, _)| connection),
            }
        };
        connected.boxed()
    }

    fn connect_timeout(&self, to: SocketAddr) -> Duration {
        if self.relay_to(to).is_some() { RELAYED_CONNECT } else { limits::PEER_CONNECT }
    }

    fn listen(&self, setting: &str, at: SocketAddr) -> Result<Box<dyn PeerListener>, BindError> {
        self.direct.network().listen(setting, at)
    }

    fn resolve(&self, name: &str) -> BoxFuture<'static, Result<Vec<SocketAddr>, ResolveError>> {
        self.direct.network().resolve(name)
    }
}

/// Has a relay connect to a server, and returns the connection to that server.
async fn connect_through(
    pool: ConnectionPool,
    relay: SocketAddr,
    server: SocketAddr,
) -> io::Result<Connection> {
    let mut stream = pool.open_bare(relay, RpcChannel::Passthrough).await?.stream;
    let ip = match server.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    stream.write_all(&ip.octets()).await?;
    stream.write_u16(server.port()).await?;
    stream.flush().await?;
    match stream.read_u8().await {
        Ok(CONNECTED) => Ok(stream),
        _ => {
            let why = format!("neither this agent nor the relay at {relay} reaches {server}");
            Err(io::Error::new(io::ErrorKind::HostUnreachable, why))
        }
    }
}

impl Relay {
    /// Connects to the server that another agent names, and passes on the bytes in both directions
    /// until either side ends.
    pub async fn pass_through(&self, caller: PeerCaller, stream: Connection) {
        if let Err(error) = self.try_pass_through(caller, stream).await {
            tracing::debug!(from = %caller.addr, %error, "connection to a server not passed on");
        }
    }

    async fn try_pass_through(&self, caller: PeerCaller, mut stream: Connection) -> io::Result<()> {
        let refused = |why: &str| io::Error::new(io::ErrorKind::PermissionDenied, why.to_owned());
        let peer = caller.peer.ok_or_else(|| refused("the agent has no certificate"))?;
        // A relay passes on the connections of the agents behind it.
        let most = match peer.role {
            Role::Relay => usize::MAX,
            Role::Edge | Role::Server => limits::RELAYED_CONNECTIONS_PER_EDGE,
        };
        let permit = self.passed_connections.permit(peer.id, most);
        let _permit = permit.ok_or_else(|| refused("too many connections pass through"))?;
        let target = async {
            let mut ip = [0; 16];
            stream.read_exact(&mut ip).await?;
            let ip = IpAddr::V6(Ipv6Addr::from(ip)).to_canonical();
            Ok::<_, io::Error>(SocketAddr::new(ip, stream.read_u16().await?))
        };
        let target = timeout(limits::PEER_HELLO, target).await??;
        let state = self.edge.replica.snapshot();
        if !state.servers().any(|server| server.peer_addr == target) {
            return Err(refused("the address is not that of a server"));
        }
        let network = self.edge.pool.network();
        let server = timeout(network.connect_timeout(target), network.connect(target)).await??;
        stream.write_u8(CONNECTED).await?;
        stream.flush().await?;
        let (mut from_agent, mut to_agent) = split(stream);
        let (mut from_server, mut to_server) = split(server);
        tokio::select! {
            ended = copy(&mut from_agent, &mut to_server) => ended.map(drop),
            ended = copy(&mut from_server, &mut to_agent) => ended.map(drop),
        }
    }
}
