//! Requests of other agents: authorizes them, and passes them to this agent's server or relay.

pub mod authorizer;
pub mod export_server;
pub mod handler;
mod large_answers;
