//! An agent without a log, which is an edge or a relay: its backend and its tasks.

pub mod backend;
mod catalog_bypass;
pub mod catalog_file;
pub mod changed_token;
pub mod deleted_policies;
pub mod export_client;
pub mod exposed_ranges;
pub mod followed_keys;
pub mod history;
pub mod history_file;
mod key_transfer;
pub mod local_node;
pub mod login;
mod memory_report;
pub mod name_claim;
pub mod own_writes;
pub mod passthrough;
mod race;
pub mod receiver;
pub mod recovery_grace;
pub mod rejoin;
pub mod relay;
pub mod selector;
mod source_review;
pub mod source_search;

pub use backend::Edge;
