//! Load balancing: picks an endpoint of a service by policy, observed load, health and locality.
//!
//! Pure: randomness and time are arguments.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod endpoint_set;
mod hash_ring;
mod locality;
mod passive_health;
mod peak_ewma;
mod recent_requests;
mod retry_budget;
pub mod silence;
#[cfg(test)]
mod tests;
mod weights;

pub use endpoint_set::{EndpointSet, Policy, SetMember};
pub use hash_ring::hash;
pub use locality::{Distance, LocalitySet, PrioritySet, Tier};
pub use passive_health::{PassiveHealth, most_ejected};
pub use peak_ewma::{InFlight, PeakEwma};
pub use recent_requests::{RecentCounts, RecentRequests, RecentSummary};
pub use retry_budget::RetryBudget;
