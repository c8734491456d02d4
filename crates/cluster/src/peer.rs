//! Requests between agents: messages, authorization, dispatch.

pub mod authorization;
pub mod authorizer;
pub mod handler;
pub mod messages;
pub mod passthrough;
pub mod peer_addresses;
pub mod raft_transport;
pub mod traced;
