//! Integration tests of the real program, with clusters and real clients, and the repository's
//! style rules.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may fail")]

mod acl;
mod agent_control;
mod audit;
mod audit_routes;
mod bad_input;
mod balancer;
mod certificates;
mod child_processes;
mod clients;
mod commands;
mod definitions;
mod discovery;
mod dns;
mod docs;
mod durability;
mod edge_policies;
mod edge_routes;
mod etcd_auth;
mod etcd_maintenance;
mod examples;
mod exposure;
mod generated;
mod grpc;
mod harness;
mod health_checks;
mod heartbeat;
#[allow(dead_code, reason = "shared: another binary uses the rest")]
#[path = "../history/mod.rs"]
mod history;
mod keys;
mod locks;
mod logins;
mod membership;
mod names;
mod operate;
mod peer_auth;
mod reference;
mod release;
mod released;
mod request_limits;
mod run_command;
mod stalled_consumers;
mod terminal;
mod tidy;
mod tls;
mod tls_mismatch;
mod traces;
mod ui;
mod upgrade;
mod watch_stream;
mod written_files;
