//! Mutual TLS between agents, and the identity of a connection's peer.

pub mod connections;
pub mod handshakes;
pub mod identity;
pub mod tls;
pub mod verifier;
