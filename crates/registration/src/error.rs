//! Errors of registrations.

use remora_cluster::ProposeError;
use remora_state::CommandRejected;

/// Why a registration, deregistration or status report failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegistrationError {
    #[error("this agent has no service with the id {0:?}")]
    UnknownService(String),
    /// The agent had the service, but it was deregistered already.
    #[error("this agent has no service with the id {0:?} any more")]
    AlreadyDeregistered(String),
    #[error("this agent has no check with the id {0:?}")]
    UnknownCheck(String),
    /// The check exists, but apps cannot report its status.
    #[error("check {0:?} has no TTL")]
    NotTtl(String),
    /// The check came by API, and the config does not allow such checks to run programs.
    #[error("check {0:?} runs a program, which this agent does only with `exec_checks: true`")]
    NoPrograms(String),
    /// The agent itself registers it. Clients can neither remove nor replace it.
    #[error("{0:?} belongs to the agent itself")]
    Reserved(String),
    #[error("an agent has at most {max} {what}")]
    Limit { what: &'static str, max: usize },
    /// `field` is named as in the config file, for example `services[web].meta`.
    #[error("{field}: {reason}")]
    Invalid { field: String, reason: String },
    /// The update of the catalog has failed. Nothing was kept, unless the outcome is unknown.
    #[error(transparent)]
    Cluster(#[from] ProposeError),
    #[error("the catalog rejected the change: {0}")]
    Refused(CommandRejected),
    #[error("the probes cannot be set up: {0}")]
    Probes(#[from] remora_health::HealthError),
    #[error("this agent has left the cluster")]
    Stopped,
}

impl RegistrationError {
    pub(super) fn invalid(field: impl Into<String>, reason: impl ToString) -> Self {
        RegistrationError::Invalid { field: field.into(), reason: reason.to_string() }
    }
}
