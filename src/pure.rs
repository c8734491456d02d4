//! Root of the pure package: logic that touches no clock, file or network. `lib.rs` re-exports the
//! modules.

pub mod access;
pub mod balance;
pub mod filter;
pub mod model;
pub mod render;
pub mod state;
