//! Compares Remora with Consul 1.8.7. The tests send about 2,900 recorded requests to Remora. They
//! compare each answer with the one that Consul gave.
//!
//! Each file of `tests/fixtures/consul` is replayed against its own agents, which `tests/profiles`
//! configures. `setup/` holds what the recorder did besides the recorded requests. `mask.rs` masks
//! what varies between runs. `rules/` lists the intended differences, from which `differences.md`
//! is generated.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may fail")]

mod agent_group;
mod body;
mod dns;
mod facts;
mod http;
mod id_map;
mod live;
mod mask;
mod player;
mod rules;
mod sections;
mod setup;
mod stubs;
mod topics;
mod transcript;
