//! RPC between agents: calls and streams.
//!
//! One persistent connection per peer and channel: TLS 1.3, on which each side verifies the other's
//! certificate (`auth`), then a hello {magic, version, channel} and the welcome to it; then frames
//! go both ways. Everything that a peer sends is checked: invalid data closes the connection, with
//! one line in the log. A peer without a certificate may only ask to join.

mod auth;
mod clock;
mod connection;
mod dedicated;
mod frame;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod pool;
mod server;
mod stream;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use futures::future::BoxFuture;

use remora_net::Connection;

pub use auth::identity::{
    Binding, LocalCertificate, Peer, PeerAuthenticator, PeerCaller, PeerProof, PeerRejected,
    VerifiedPeer,
};
pub use auth::tls::{ChannelRefused, PeerTls};
pub use clock::ClockSample;
pub use dedicated::{BareConnection, DedicatedConnection};
pub use pool::ConnectionPool;
pub use server::{Service, serve};
pub use stream::{StreamReceiver, StreamSender};

/// The kind of traffic that a connection carries. Traffic on one channel never waits for another
/// channel. The numbers are sent in the hello.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RpcChannel {
    /// Votes, appends, read index probes.
    Raft = 1,
    /// Snapshots for learners and voters that are far behind.
    Snapshot = 2,
    /// Requests between agents, such as proposals, read index and heartbeats.
    Control = 3,
    /// Changes that are streamed to an agent without a log.
    Replication = 4,
    /// Requests of an agent that is not a member yet: hello and join.
    Join = 5,
    /// Checksums and backups of the whole state.
    Export = 6,
    /// Requests of clients about keys, which an edge with policies passes on to a server. HTTP/2
    /// instead of frames.
    Client = 7,
    /// The bytes of another connection, which a relay passes on to a server.
    Passthrough = 8,
}

impl RpcChannel {
    const ALL: [RpcChannel; 8] = [
        RpcChannel::Raft,
        RpcChannel::Snapshot,
        RpcChannel::Control,
        RpcChannel::Replication,
        RpcChannel::Join,
        RpcChannel::Export,
        RpcChannel::Client,
        RpcChannel::Passthrough,
    ];

    fn of(code: u8) -> Option<RpcChannel> {
        RpcChannel::ALL.into_iter().find(|channel| *channel as u8 == code)
    }
}

/// The peer did not handle a call at all. Contains the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotHandled(pub String);

/// Handles calls of a peer. It is called in the order in which the peer sent them, and its future
/// is polled once before the next call is read. From then on, calls run concurrently.
pub type Handler = std::sync::Arc<
    dyn Fn(PeerCaller, Bytes) -> BoxFuture<'static, Result<Bytes, NotHandled>> + Send + Sync,
>;

/// Runs after the connection of a peer has closed, for whatever reason.
pub type CloseHandler = std::sync::Arc<dyn Fn(PeerCaller) -> BoxFuture<'static, ()> + Send + Sync>;

/// Serves a bare connection of a peer with a protocol of its own, until it ends.
pub type BareService =
    std::sync::Arc<dyn Fn(PeerCaller, Connection) -> BoxFuture<'static, ()> + Send + Sync>;

/// Streams frames to a peer that sent these bytes as its request. The stream ends with the future.
pub type Streamer =
    std::sync::Arc<dyn Fn(PeerCaller, Bytes, StreamSender) -> BoxFuture<'static, ()> + Send + Sync>;
