//! Remora: a service-discovery agent that runs beside an app. See ARCHITECTURE.md for an overview.

pub mod admin;
pub mod agent;
pub mod cli;
pub mod dns;
pub mod files;
pub mod proxy;
pub mod ui;

pub use remora_backend::{
    auth_method, cluster, forward, health, identity, lifecycle, net, raft, registration, replica,
    telemetry,
};
pub use remora_consul::consul;
pub use remora_etcd::etcd;
pub use remora_pure::{access, balance, filter, model, render, state};
