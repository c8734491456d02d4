//! Imports etcd's keys, leases, users and roles.

pub mod etcd_data;
pub mod plan;
mod plan_accounts;
pub mod record;
mod safeguards;
pub mod summary;

/// The feature level from which servers know [`Command::ImportEtcd`](crate::Command::ImportEtcd).
pub const IMPORT_LEVEL: u32 = 4;
