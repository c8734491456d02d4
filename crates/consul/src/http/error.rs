//! Turns errors into Consul's HTTP status and text.

use std::borrow::Cow;

use axum::body::Body;
use axum::response::IntoResponse;
use http::{Response, StatusCode};

use remora_access::{AclError, Denied};
use remora_cluster::{ProposeError, ReadError, TooManyWaiters};
use remora_forward::ForwardError;
use remora_http::{AuditEntry, BodyError};
use remora_model::CallError;
use remora_registration::RegistrationError;
use remora_state::{CommandRejected, NoPath, NotHeld};

use super::decode::DecodeError;
use super::response;

/// An error response: a status and a plain text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{status}: {text}")]
pub struct ConsulError {
    pub status: StatusCode,
    pub text: Cow<'static, str>,
    /// True if the response has index headers. Failed reads of the catalog have them, too.
    pub with_index: bool,
    /// True if this agent's policies keep it from answering, and a server could.
    pub not_held: bool,
    /// True if the caller's token does not exist.
    pub bad_token: bool,
}

/// A result whose error is sent to the client, unless another error type is given.
pub type Result<T, E = ConsulError> = std::result::Result<T, E>;

impl ConsulError {
    pub fn new(status: StatusCode, text: impl Into<Cow<'static, str>>) -> ConsulError {
        Self { status, text: text.into(), with_index: false, not_held: false, bad_token: false }
    }

    pub fn bad(text: impl Into<Cow<'static, str>>) -> ConsulError {
        ConsulError::new(StatusCode::BAD_REQUEST, text)
    }

    pub fn internal(text: impl Into<Cow<'static, str>>) -> ConsulError {
        ConsulError::new(StatusCode::INTERNAL_SERVER_ERROR, text)
    }

    pub fn busy(text: impl Into<Cow<'static, str>>) -> ConsulError {
        ConsulError::new(StatusCode::TOO_MANY_REQUESTS, text)
    }

    /// Returns the error of the ACL endpoints while ACLs are disabled.
    pub fn acl_disabled() -> ConsulError {
        ConsulError::new(StatusCode::UNAUTHORIZED, AclError::Disabled.to_string())
    }

    /// Converts an error about a body. `option` is the option in Consul's manual that limits its
    /// size. `advice` follows Consul's text, which clients search for.
    pub fn of_body(error: BodyError, option: &str, advice: &str) -> ConsulError {
        let is_too_large = matches!(error, BodyError::TooLarge { .. });
        let mut failure = ConsulError::from(error);
        if is_too_large {
            let manual = "https://www.consul.io/docs/agent/options.html";
            failure.text = format!("{} See {manual}#{option}.{advice}", failure.text).into();
        }
        failure
    }

    /// Adds index headers to a failed read of the catalog.
    pub fn with_index(mut self) -> ConsulError {
        self.with_index = self.status == StatusCode::INTERNAL_SERVER_ERROR;
        self
    }

    /// Adds index headers to a blocking read that was denied, or whose permission could not be
    /// checked.
    pub fn of_denied_read(mut self) -> ConsulError {
        let marked = [StatusCode::FORBIDDEN, StatusCode::INTERNAL_SERVER_ERROR];
        self.with_index |= marked.contains(&self.status);
        self
    }

    pub fn into_response(self) -> Response<Body> {
        let has_text = !self.text.is_empty();
        let mut response = response::with_body(Body::from(self.text));
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        if self.with_index {
            response::add_failed_read(headers);
        }
        if has_text {
            headers.insert(http::header::CONTENT_TYPE, response::TEXT);
        }
        response
    }
}

/// The error text that every client knows.
pub const NO_LEADER: &str = "No cluster leader";
/// The error text of an agent that never had a state. It begins with [`NO_LEADER`], because clients
/// look for that.
const NOT_SYNCED: &str = "No cluster leader: this agent has not synced with the cluster yet";

impl From<NotHeld> for ConsulError {
    fn from(why: NotHeld) -> ConsulError {
        let not_held = !matches!(why, NotHeld::NotLinked(_));
        ConsulError { not_held, ..ConsulError::internal(why.to_string()) }
    }
}

/// Consul's usual error for a body that it cannot decode. Some routes word it differently.
impl From<DecodeError> for ConsulError {
    fn from(error: DecodeError) -> ConsulError {
        ConsulError::bad(format!("Request decode failed: {error}"))
    }
}

impl From<NoPath> for ConsulError {
    fn from(why: NoPath) -> ConsulError {
        ConsulError::internal(why.to_string())
    }
}

impl From<ForwardError> for ConsulError {
    fn from(error: ForwardError) -> ConsulError {
        match error {
            ForwardError::Call(CallError::NotSent(_)) => ConsulError::internal(NO_LEADER),
            ForwardError::Call(CallError::Lost(_)) => {
                ConsulError::internal("rpc error making call: EOF")
            }
            ForwardError::Busy => ConsulError::busy(error.to_string()),
        }
    }
}

impl From<ReadError> for ConsulError {
    fn from(error: ReadError) -> ConsulError {
        match error {
            ReadError::NoLeader | ReadError::NoQuorum => ConsulError::internal(NO_LEADER),
            ReadError::NotSynced => ConsulError::internal(NOT_SYNCED),
            ReadError::Stopped(_) | ReadError::Outdated(_) => {
                ConsulError::internal(error.to_string())
            }
        }
    }
}

impl From<ProposeError> for ConsulError {
    fn from(error: ProposeError) -> ConsulError {
        match error {
            ProposeError::NoLeader | ProposeError::NoQuorum => ConsulError::internal(NO_LEADER),
            ProposeError::NotSynced => ConsulError::internal(NOT_SYNCED),
            ProposeError::Busy(_) => ConsulError::busy(error.to_string()),
            ProposeError::TooLarge { .. } => {
                ConsulError::new(StatusCode::PAYLOAD_TOO_LARGE, error.to_string())
            }
            ProposeError::Unknown(_)
            | ProposeError::Stopped(_)
            | ProposeError::NoSpace
            | ProposeError::Outdated(_) => ConsulError::internal(error.to_string()),
        }
    }
}

impl From<TooManyWaiters> for ConsulError {
    fn from(error: TooManyWaiters) -> ConsulError {
        ConsulError::busy(error.to_string())
    }
}

impl From<CommandRejected> for ConsulError {
    fn from(refusal: CommandRejected) -> ConsulError {
        match refusal {
            CommandRejected::EmptyKey => ConsulError::bad("Missing key name"),
            CommandRejected::KeyTooLong { .. } => ConsulError::bad(refusal.to_string()),
            CommandRejected::NoInstanceForCheck { id, check, .. } => {
                ConsulError::internal(format!("Unknown service ID '{id}' for check ID '{check}'"))
            }
            CommandRejected::SessionNotFound(id) => {
                ConsulError::internal(format!("invalid session \"{id}\""))
            }
            CommandRejected::NoCheck { id, .. } => {
                ConsulError::internal(format!("Missing check '{id}' registration"))
            }
            CommandRejected::CheckIsCritical { id, .. } => {
                ConsulError::internal(format!("Check '{id}' is in critical state"))
            }
            CommandRejected::UnprivilegedLimit => ConsulError::busy(refusal.to_string()),
            CommandRejected::Denied(denied) => denied.into(),
            CommandRejected::ServiceNotAllowed { .. }
            | CommandRejected::ServiceNotWritable { .. } => {
                ConsulError::new(StatusCode::FORBIDDEN, refusal.to_string())
            }
            CommandRejected::Acl(error @ AclError::Bootstrapped(_)) => {
                ConsulError::new(StatusCode::FORBIDDEN, error.to_string())
            }
            CommandRejected::Acl(AclError::Disabled) => ConsulError::acl_disabled(),
            other => ConsulError::internal(other.to_string()),
        }
    }
}

/// Also records the denial in the audit log: in a stream, no status code shows it.
impl From<Denied> for ConsulError {
    fn from(denied: Denied) -> ConsulError {
        AuditEntry::record(AuditEntry::deny);
        let bad_token = matches!(denied, Denied::Token);
        let text: Cow<'static, str> = match denied {
            Denied::Nobody | Denied::Permission => "Permission denied".into(),
            Denied::Token => "ACL not found".into(),
            Denied::MissingPermission(lack) => format!("Permission denied: {lack}").into(),
        };
        ConsulError { bad_token, ..ConsulError::new(StatusCode::FORBIDDEN, text) }
    }
}

impl From<RegistrationError> for ConsulError {
    fn from(error: RegistrationError) -> ConsulError {
        let missing = |text: String| ConsulError::new(StatusCode::NOT_FOUND, text);
        match error {
            RegistrationError::UnknownService(id) | RegistrationError::AlreadyDeregistered(id) => {
                missing(format!(
                    "Unknown service ID {id:?}. Ensure that the service ID is passed, not the \
                 service name."
                ))
            }
            RegistrationError::UnknownCheck(id) => missing(format!(
                "Unknown check ID {id:?}. Ensure that the check ID is passed, not the check name."
            )),
            RegistrationError::NotTtl(id) => {
                ConsulError::internal(format!("CheckID {id:?} does not have associated TTL"))
            }
            RegistrationError::Cluster(error) => error.into(),
            RegistrationError::Refused(refusal) => refusal.into(),
            RegistrationError::NoPrograms(_) => ConsulError::internal(
                "Scripts are disabled on this agent from remote calls; to enable, configure \
                 'enable_script_checks' to true",
            ),
            RegistrationError::Reserved(_)
            | RegistrationError::Limit { .. }
            | RegistrationError::Invalid { .. } => ConsulError::bad(error.to_string()),
            RegistrationError::Probes(_) | RegistrationError::Stopped => {
                ConsulError::internal(error.to_string())
            }
        }
    }
}

impl From<BodyError> for ConsulError {
    fn from(error: BodyError) -> ConsulError {
        match error {
            BodyError::TooLarge { len, max } => ConsulError::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("Request body({len} bytes) too large, max size: {max} bytes."),
            ),
            BodyError::Slow(_) => ConsulError::new(StatusCode::REQUEST_TIMEOUT, error.to_string()),
            BodyError::Busy(_) => ConsulError::busy(error.to_string()),
            BodyError::Broken(_) => ConsulError::bad(error.to_string()),
        }
    }
}

/// Returns a plain text response that is neither JSON nor a handler's error.
pub fn plain(status: StatusCode, text: &'static str) -> Response<Body> {
    (status, text).into_response()
}
