//! The module `etcd` as a package of its own, which compiles beside the other frontends.

// tonic's and axum's layers nest deeper than the default allows.
#![recursion_limit = "256"]

#[path = "mod.rs"]
pub mod etcd;

use remora_backend::{cluster, forward, identity, lifecycle, net, replica, telemetry};
use remora_pure::{access, model, state};
