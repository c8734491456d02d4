//! An agent that holds the Raft log: its backend, its tasks, and the admission of other agents.

pub mod authenticator;
pub mod backend;
mod call_delays;
mod capacity;
pub mod closing;
pub mod connection_check;
mod file_check;
pub mod followed_keys;
pub mod force_recovery;
pub mod health;
pub mod join_limit;
pub mod join_list;
pub mod join_server;
pub mod jwt_login;
pub mod leader;
pub mod leader_probe;
pub mod liveness;
pub mod login;
mod own_node;
mod permissions;
pub mod problem_reports;
pub mod propagation;
mod refused_joins;
pub mod removed;
mod requests;
pub mod restore_room;
pub mod rolling_update;
pub mod rotation;
pub mod shutdown;
pub mod surveys;
pub mod tasks;
pub mod token_comparison;

pub use backend::Server;
