//! The leader's tasks: TTLs, voters, removals, checksums, operators' requests.

pub mod admin;
pub mod consistency_check;
pub mod expired_tokens;
pub mod expiry_loop;
pub mod expiry_pause;
pub mod feature_level;
pub mod handover;
pub mod majority_capacity;
pub mod removal_plan;
pub mod state_checksum;
pub mod ttl_table;
pub mod voter_plan;
pub mod voters;
