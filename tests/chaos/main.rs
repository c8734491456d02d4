//! Chaos tests: real agents on a network of their own, real faults, and a check of the history.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may fail")]

mod clients;
mod cluster;
mod etcd;
mod fault;
#[path = "../history/mod.rs"]
mod history;
mod http_client;
mod inject;
mod load;
mod network;
mod node;
mod rounds;
mod sandbox;
mod verify;
#[path = "../it/harness/wait.rs"]
mod wait;
#[allow(dead_code, reason = "shared: another binary uses the rest")]
#[path = "../against/wire.rs"]
mod wire;
mod workload;

use remora_etcd_proto as proto;
