//! Networking: listeners, TLS, HTTP, name resolution, RPC.

mod connect;
pub mod dial;
pub mod http;
mod interfaces;
pub mod kubernetes;
mod listen;
mod name_servers;
mod os_error;
#[cfg(any(test, feature = "test-util"))]
mod reserved_port;
mod resolv_conf;
mod resolve;
pub mod rpc;
mod socket_store;
mod source_limit;
mod tls;
mod verify;

#[cfg(test)]
mod tests;

pub use connect::{ConnectError, connect};
pub use interfaces::{RouteError, default_route_ip, interface_addresses, interface_ip, is_own};
pub use listen::{
    BindError, UnixBindError, bind_tcp, bind_udp, bind_unix, is_loopback, wildcard_ip,
};
pub use name_servers::{AskError, NameServers, QueryTimeouts};
#[cfg(any(test, feature = "test-util"))]
pub use reserved_port::reserve_port;
pub use resolv_conf::{HostDns, is_listener};
pub use resolve::{ResolveError, resolve};
pub use rpc::network::{ByteStream, Connection, PeerListener, PeerNetwork, Tcp};
pub use socket_store::SocketStore;
pub use source_limit::{SourceLimit, SourcePermit};
pub use tls::client_files::ClientFiles;
pub use tls::connector::{HandshakeError, TlsConnector};
pub use tls::pem::PemError;

pub use os_error::{is_not_http, is_not_tls, tls_error_text};
/// Data types of keys and certificates, independent of any TLS session.
pub use tls::certificate::{expiry_warning, validity};
pub use tls::client::{Trust, client_tls};
