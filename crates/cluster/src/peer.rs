//! What all agents have in common: the config, the messages between them, who may send which, and
//! the retries and batches on the way to the leader.

pub mod addresses;
pub mod authorization;
pub mod calls;
pub mod config;
pub mod configured_access;
pub mod delivery;
pub mod error;
pub mod export;
pub mod in_flight;
pub mod messages;
pub mod own_tokens;
pub mod raft_transport;
pub mod read_batch;
pub mod read_index_batch;
pub mod retry;
pub mod settings_drift;
pub mod status;
pub mod survey;
pub mod traced;
