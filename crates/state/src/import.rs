//! Imports etcd's keys, leases, users and roles.

pub mod etcd_data;
pub mod plan;
mod plan_accounts;
mod safeguards;
