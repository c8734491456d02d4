//! How an agent becomes and stays a member: credentials, discovery, bootstrap, join, renewal.

pub mod bootstrap_expect;
pub mod cert_renewal;
pub mod clock_offsets;
pub mod credentials;
pub mod damaged_log;
pub mod discovery;
pub mod foreign_token;
pub mod identity_store;
pub mod join_client;
pub mod join_command;
pub mod join_log;
pub mod login;
pub mod lost_files;
pub mod member_row;
pub mod name_claim;
pub mod name_conflict;
pub mod password_hasher;
pub mod server_copy;
pub mod token_cache;
