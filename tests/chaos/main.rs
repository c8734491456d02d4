//! Chaos tests: real agents on a network of their own, real faults, and a check of the history.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may fail")]

mod clients;
mod cluster;
mod etcd;
mod fault;
mod http_client;
mod inject;
mod load;
mod network;
mod node;
mod restore;
mod rounds;
mod sandbox;
mod verify;
mod workload;

use remora_etcd_proto as proto;
