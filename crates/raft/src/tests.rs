//! Tests of Raft with one server and with three, in one process, on real files.

mod allocations;
pub mod faulty_disk;
mod full_disk;
mod log_cache;
mod openraft_suite;
mod single_server;
mod small_memory;
mod snapshot_transfers;
mod three_servers;
pub(crate) mod world;
