//! Remora: a service-discovery agent that runs beside an app. This crate has the command line, and
//! builds the agent from the crates in `crates/`. See ARCHITECTURE.md for an overview.

// `eprintln!` panics if the reader has closed the pipe.
#![deny(clippy::print_stderr)]

#[cfg(not(target_os = "linux"))]
compile_error!("Remora runs on Linux only. On other systems, use the container image.");

pub mod agent;
pub mod allocator;
pub mod cli;
