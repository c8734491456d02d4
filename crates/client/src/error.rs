//! Why a request has failed.

use http::StatusCode;

use remora_model::limits;
use remora_state::ImportSummary;
use remora_text::units::{count, human_bytes};

use crate::{Reason, TransportFailure};

pub type Result<T = ()> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There was no complete response, so the outcome is unknown.
    #[error("{}", .failure.explain(.agent))]
    Transport { agent: String, failure: TransportFailure },
    /// The status is not 2xx. `message` is the agent's own text.
    #[error("{explanation}")]
    Rejected { status: StatusCode, message: String, explanation: String },
    /// The login before the request has failed, so the request was not sent.
    #[error(transparent)]
    Login(Box<Error>),
    #[error(
        "the response of {agent} exceeds {}: narrow the request",
        human_bytes(limits::CLI_RESPONSE as u64)
    )]
    TooLarge { agent: String },
    #[error(
        "unexpected response from {agent}: it is not a Remora agent, or one of another release; \
         check --http-addr"
    )]
    Unexpected { agent: String },
    /// The agent has ended a stream with this reason.
    #[error("{0}")]
    Stream(String),
    #[error(
        "nothing was imported: {} with the cluster's data; --force overwrites",
        count(.0.conflict_count, "conflict")
    )]
    Conflicts(Box<ImportSummary>),
    #[error(
        "this command cannot use --datacenter: select an agent of that datacenter with --http-addr"
    )]
    OnlyLocal,
    #[error("a key must not be empty")]
    EmptyKey,
    #[error("{0:?}: a key with a part . or .. cannot be named in a URL; use the etcd API for it")]
    KeyNotInUrl(String),
}

impl Error {
    /// Returns the status with which the request was rejected, if it was.
    pub fn status(&self) -> Option<StatusCode> {
        match self {
            Error::Rejected { status, .. } => Some(*status),
            _ => None,
        }
    }

    pub fn has_status(&self, status: StatusCode) -> bool {
        self.status() == Some(status)
    }

    pub fn has_reason(&self, reason: Reason) -> bool {
        matches!(self, Error::Rejected { status, message, .. } if reason.matches(*status, message))
    }

    /// Returns whether the same request may succeed later.
    pub fn is_transient(&self) -> bool {
        match self {
            Error::Transport { .. } | Error::Stream(_) => true,
            Error::Rejected { status, .. } => status.is_server_error(),
            Error::Login(error) => error.is_transient(),
            Error::TooLarge { .. }
            | Error::OnlyLocal
            | Error::Unexpected { .. }
            | Error::Conflicts(_)
            | Error::EmptyKey
            | Error::KeyNotInUrl(_) => false,
        }
    }

    /// Returns whether the agent has rejected the credentials or their rights. An invalid token does
    /// not count if the client `can_log_in`, because that gives it a new one.
    pub(crate) fn is_denial(&self, can_log_in: bool) -> bool {
        match self {
            Error::Login(error) => {
                error.has_reason(Reason::WrongPassword) || error.is_denial(false)
            }
            _ if self.has_status(StatusCode::UNAUTHORIZED) || self.has_reason(Reason::NoUser) => {
                !can_log_in
            }
            _ => self.has_status(StatusCode::FORBIDDEN),
        }
    }

    /// Returns whether the agent is not a server, or the caller is not an operator. Waiting changes
    /// neither.
    pub fn is_refusal(&self) -> bool {
        matches!(self.status(), Some(StatusCode::MISDIRECTED_REQUEST | StatusCode::FORBIDDEN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_login_is_as_transient_as_its_cause() {
        let rejected =
            |status| Error::Rejected { status, message: String::new(), explanation: String::new() };
        for (error, expected) in [
            (rejected(StatusCode::SERVICE_UNAVAILABLE), true),
            (Error::Stream(String::new()), true),
            (rejected(StatusCode::UNAUTHORIZED), false),
            (Error::Unexpected { agent: String::new() }, false),
            (Error::TooLarge { agent: String::new() }, false),
        ] {
            assert_eq!(error.is_transient(), expected, "{error:?}");
            assert_eq!(Error::Login(Box::new(error)).is_transient(), expected);
        }
    }

    #[test]
    fn only_rejected_credentials_and_rights_are_denials() {
        let login = |error| Error::Login(Box::new(error));
        let rejected = |status, message: &str| Error::Rejected {
            status: StatusCode::from_u16(status).unwrap(),
            message: message.to_owned(),
            explanation: String::new(),
        };
        for (error, can_log_in, expected) in [
            (rejected(403, "Permission denied"), true, true),
            (rejected(401, "etcdserver: invalid auth token"), false, true),
            (rejected(401, "etcdserver: invalid auth token"), true, false),
            (rejected(400, "etcdserver: user name is empty"), false, true),
            (login(rejected(400, "etcdserver: authentication failed, invalid user")), true, true),
            (login(rejected(503, "etcdserver: no leader")), true, false),
            (rejected(429, "too many requests"), false, false),
            (rejected(500, "No cluster leader"), false, false),
        ] {
            assert_eq!(error.is_denial(can_log_in), expected, "{error:?}");
        }
    }
}
