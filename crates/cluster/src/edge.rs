//! An agent without a log, which is an edge or a relay: its backend and its tasks.

pub mod backend;
pub mod changed_token;
pub mod deleted_policies;
pub mod export_client;
pub mod exposed_ranges;
pub mod followed_keys;
pub mod history;
pub mod history_file;
pub mod local_node;
pub mod login;
pub mod name_claim;
pub mod passthrough;
pub mod receiver;
pub mod recovery_grace;
pub mod rejoin;
pub mod relay;
pub mod selector;

pub use backend::Edge;
