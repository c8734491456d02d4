//! The module `consul` as a package of its own, which compiles beside the other frontends.

#[path = "mod.rs"]
pub mod consul;

use remora_backend::{
    auth_method, cluster, forward, health, identity, lifecycle, net, registration, replica,
    telemetry,
};
use remora_pure::{access, filter, model, state};
