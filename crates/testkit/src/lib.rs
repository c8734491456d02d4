//! The test harness: starts agents and clusters, queries them, and breaks them.

mod agent;
mod app;
mod calls;
mod client;
mod cluster;
mod load;
mod loopback;
mod process;
mod shell;
mod wait;

pub use agent::{Agent, AgentSpec, tokens};
pub use app::{App, Haproxy, Nginx};
pub use calls::Calls;
pub use client::{Answer, Client, dig, dig_tcp, run, run_with};
pub use cluster::Cluster;
pub use load::Load;
pub use loopback::Loopback;
pub use process::Process;
pub use shell::{fails, run_ok};
pub use wait::eventually;
