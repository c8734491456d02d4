//! Runs health checks and reports status changes.
//!
//! Independent of the catalog and the cluster: `registration` starts the checks and receives the
//! findings.

mod exec;
mod flap_filter;
mod http;
mod http2;
mod output;
mod pod_readiness;
mod probe;
mod probe_error;
mod probe_times;
mod runner;
mod timers;
mod tls;
mod udp;

#[cfg(test)]
mod tests;

pub use flap_filter::{FlapFilter, FlapOutcome};
pub use output::expired;
pub use probe_times::{ProbeTime, ProbeTimes};
pub use runner::{CheckUpdate, ProbeTrigger, Runner, log_status_change};
pub use timers::Deadlines;
pub use tls::{CheckTls, TlsTable};

/// Why no checks can run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HealthError {
    #[error("cannot set up TLS for health checks: {0}")]
    Client(String),
}
