//! Cluster membership of this agent: discovery, bootstrap, join, certificate renewal.

pub mod bootstrap_expect;
pub mod bootstrap_wait;
pub mod cert_renewal;
pub mod changed_token;
pub mod credentials;
pub mod damaged_log;
pub mod deleted_policies;
pub mod discovery;
mod follower;
pub mod identity_store;
pub mod join_client;
pub mod join_limit;
pub mod join_log;
pub mod join_server;
pub mod name_claim;
pub mod name_conflict;
pub mod probe;
pub mod rejoin;
pub mod removed;
pub mod server_copy;
pub mod startup;
