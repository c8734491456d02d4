//! Sockets, name resolution and outgoing connections.

mod connect;
pub mod datagram;
mod delegate;
pub mod dial;
mod interfaces;
mod listen;
mod name_servers;
mod network;
mod own_listeners;
#[cfg(any(test, feature = "test-util"))]
mod reserved_port;
mod resolv_conf;
mod resolve;
mod rewind;
pub mod service_manager;
mod socket_store;
mod source_limit;

#[cfg(test)]
mod tests;

pub use connect::{ConnectError, connect};
pub use interfaces::{
    RouteError, default_route_ip, interface_addresses, interface_ip, is_own, route_source,
    route_source_for,
};
pub use listen::{
    BindError, UnixBindError, bind_tcp, bind_udp, bind_unix, is_loopback, wildcard_ip,
};
pub use name_servers::{AskError, NameServers, QueryTimeouts};
pub use network::{ByteStream, Connection, PeerListener, PeerNetwork, Tcp};
pub use own_listeners::{ListenAddr, OwnListener, Privilege};
#[cfg(any(test, feature = "test-util"))]
pub use reserved_port::reserve_port;
pub use resolv_conf::{HostDns, is_listener};
pub use resolve::{ResolveError, resolve};
pub use rewind::Rewind;
pub use socket_store::SocketStore;
pub use source_limit::{SourceLimit, SourcePermit};
