//! Integration tests of the real program, with clusters and real clients, and the repository's
//! style rules.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may fail")]

mod accounts;
mod acl;
mod audit;
mod bad_input;
mod balancer;
mod beside;
mod certificates;
mod clients;
mod commands;
mod definitions;
mod dns;
mod durability;
mod edge_policies;
mod examples;
mod exposure;
mod generated;
mod grpc;
mod harness;
mod heartbeat;
#[allow(dead_code, reason = "shared: another binary uses the rest")]
#[path = "../history/mod.rs"]
mod history;
mod hold;
mod keys;
mod logins;
mod main_job;
mod membership;
mod operate;
mod probes;
mod programs;
mod push;
mod reference;
mod release;
mod released;
mod steering;
mod terminal;
mod tidy;
mod tls;
mod traces;
mod trust;
mod ui;
mod upgrade;
mod upkeep;
mod words;
mod written_files;
