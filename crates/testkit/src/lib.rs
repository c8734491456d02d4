//! Shared code of the integration tests: starts agents and clusters, queries them, breaks them, and
//! checks what clients saw.
//!
//! Tests run as threads of one process under `cargo test`, and as one process each under
//! cargo-nextest. Whatever this crate allocates is therefore unique across processes.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may fail")]

mod agent;
mod app;
mod calls;
mod client;
mod cluster;
pub mod exchange;
pub mod generated;
pub mod history;
mod join_token;
mod load;
mod loopback;
pub mod paths;
mod process;
pub mod record;
pub mod sandbox;
mod shell;
mod wait;
pub mod wire;

pub use agent::{Agent, AgentSpec};
pub use app::{App, Haproxy, Nginx};
pub use calls::Calls;
pub use client::{Answer, Client, dig, dig_tcp, run, run_with};
pub use cluster::Cluster;
pub use join_token::{JoinToken, OfflineTokens, tokens};
pub use load::{Load, Tally};
pub use loopback::Loopback;
pub use process::{Process, kill_at_exit, send_signal, wait_for_process_state};
pub use shell::{fails, run_ok};
pub use wait::{eventually, wait_until};
