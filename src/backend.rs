//! Root of the backend package, which all frontends share: the cluster and the modules below it.
//! `lib.rs` re-exports the modules.

pub mod auth_method;
pub mod cluster;
pub mod forward;
pub mod health;
pub mod identity;
pub mod lifecycle;
pub mod net;
pub mod raft;
pub mod registration;
pub mod replica;
pub mod telemetry;

pub use remora_pure::{access, balance, filter, model, render, state};
