//! The local certificate, and how the peer's certificate is verified.

use std::net::SocketAddr;
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;

use remora_model::{Digest, NodeId, Role};

use crate::{ClockSample, RpcChannel};

/// Binds a message to its connection (RFC 9266, TLS 1.3 exporter).
pub type Binding = [u8; 32];

/// The identity in a verified certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    /// 0: a candidate that is not a member yet.
    pub id: NodeId,
    pub role: Role,
}

/// The agent at the other end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerCaller {
    /// None: it has no certificate. Only `RpcChannel::Join` is open to it.
    pub peer: Option<Peer>,
    pub addr: SocketAddr,
    pub binding: Binding,
}

/// A certificate chain, and the key of its first certificate.
pub struct LocalCertificate {
    /// DER, the agent's own certificate first.
    pub chain: Vec<Vec<u8>>,
    /// PKCS#8, DER.
    pub key: Vec<u8>,
}

impl fmt::Debug for LocalCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalCertificate")
            .field("certificates", &self.chain.len())
            .finish_non_exhaustive()
    }
}

/// Why a peer is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerRejected {
    /// The peer was removed from the cluster. It is never accepted again, and its TLS alert says
    /// so.
    #[error("member {0} was retired")]
    Retired(NodeId),
    /// The peer's certificate is genuine, but has expired too long ago to be renewed.
    #[error("{why}")]
    Expired { peer: Peer, why: String },
    /// The peer states that it is a member of another cluster.
    #[error("{0}")]
    OtherCluster(String),
    #[error("{0}")]
    Other(String),
}

impl PeerRejected {
    /// Returns why this agent rejected the peer, if that is why a connection failed.
    pub fn of(error: &io::Error) -> Option<&PeerRejected> {
        error.get_ref()?.downcast_ref()
    }
}

impl From<String> for PeerRejected {
    fn from(why: String) -> PeerRejected {
        PeerRejected::Other(why)
    }
}

impl From<&str> for PeerRejected {
    fn from(why: &str) -> PeerRejected {
        PeerRejected::Other(why.to_owned())
    }
}

/// The result of verifying a certificate chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedPeer {
    pub peer: Peer,
    /// The certificate has expired, or is not valid yet. It is only valid for its renewal.
    pub late: bool,
    pub proof: Option<PeerProof>,
}

/// What a member has proved in a handshake. It decides whether the connection outlasts a rotation of
/// the certificate authority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerProof {
    /// The digest of the member's key.
    pub key: Digest,
    /// The digests of the roots that led to its certificate.
    pub roots: Arc<[Digest]>,
}

/// Provides this agent's certificate, and decides which peers to accept. `net` itself never parses
/// a certificate. Called during handshakes, so no method may block.
pub trait PeerAuthenticator: Send + Sync + 'static {
    /// Returns the certificate to present. Called for every handshake, so that a renewed
    /// certificate is used at once. `calling`: the address and channel, if this agent connects.
    /// None: it connects without a certificate, or accepts no connections. Must return the same
    /// `Arc` until something changes.
    fn presented(&self, calling: Option<(SocketAddr, RpcChannel)>)
    -> Option<Arc<LocalCertificate>>;

    /// Verifies a chain (DER, the peer's own certificate first). Returns why it is rejected, if it
    /// is.
    fn verify(&self, chain: &[&[u8]]) -> Result<VerifiedPeer, PeerRejected>;

    /// Checks whether a peer that was verified before is still accepted.
    fn check_peer(&self, verified: &VerifiedPeer) -> Result<(), PeerRejected>;

    /// Returns whether a member may open this channel to this agent. Not called for peers without a
    /// certificate.
    fn admits(&self, caller: Peer, channel: RpcChannel) -> bool;

    /// Returns whether this agent opens this channel to such a peer.
    fn may_call(&self, callee: Peer, channel: RpcChannel) -> bool;

    /// Called when a peer has rejected this agent's certificate. `retired`: permanently.
    fn certificate_rejected(&self, _by: SocketAddr, _retired: bool) {}

    /// Called when a member has accepted this agent's certificate.
    fn certificate_accepted(&self) {}

    /// Returns the time by which certificates are verified, in milliseconds since 1970. 0 keeps it
    /// from the peers.
    fn wall_clock(&self) -> u64 {
        0
    }

    /// Returns what other members receive with this agent's time.
    fn clock_report(&self) -> Bytes {
        Bytes::new()
    }

    /// Called with the time of a peer that has proved its key, whatever its certificate's dates.
    fn record_clock(&self, _sample: ClockSample<'_>) {}
}
