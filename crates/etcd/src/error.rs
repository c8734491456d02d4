//! etcd's errors: the gRPC code, the HTTP status it maps to, and the text that clients match on.

use axum::body::Body;
use bytes::Bytes;
use futures::stream;
use http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderValue, Response, StatusCode};
use serde::Serialize;
use tonic::Status;

use remora_access::{Denied, UserError};
use remora_cluster::{ExportError, LoginError, ProposeError, ReadError};
use remora_http::NoMemory;
use remora_http::{AuditEntry, BodyError};
use remora_state::{CommandRejected, RangeError};

use crate::protocol::Protocol;

pub use tonic::Code;

/// Returns the HTTP status with which the gateway reports a code.
pub fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// An error response: a gRPC code and a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct EtcdError {
    pub code: Code,
    pub message: String,
}

/// A result whose error is sent to the client, unless another error type is given.
pub type Result<T, E = EtcdError> = std::result::Result<T, E>;

impl EtcdError {
    pub fn new(code: Code, message: impl Into<String>) -> EtcdError {
        EtcdError { code, message: message.into() }
    }

    pub fn invalid(message: impl Into<String>) -> EtcdError {
        EtcdError::new(Code::InvalidArgument, message)
    }

    pub fn unavailable(message: impl Into<String>) -> EtcdError {
        EtcdError::new(Code::Unavailable, message)
    }

    /// Returns the error for a failed precondition.
    pub fn precondition(message: impl Into<String>) -> EtcdError {
        EtcdError::new(Code::FailedPrecondition, message)
    }

    pub fn too_large() -> EtcdError {
        EtcdError::invalid("etcdserver: request is too large")
    }

    /// Returns gRPC's own error for a message above the limit.
    pub fn message_too_long(len: u64, max: usize) -> EtcdError {
        let text = format!("grpc: received message larger than max ({len} vs. {max})");
        EtcdError::new(Code::ResourceExhausted, text)
    }

    /// Returns the error for a request body that cannot be read. `max` is the limit of a message.
    pub fn from_body(error: &BodyError, protocol: Protocol, max: usize) -> EtcdError {
        match (error, protocol) {
            (BodyError::TooLarge { len, .. }, Protocol::Grpc) => {
                EtcdError::message_too_long(*len, max)
            }
            // The text has the size of the message, which base64 makes a third longer.
            (BodyError::TooLarge { len, .. }, Protocol::Gateway) => {
                EtcdError::message_too_long(len / 4 * 3, max)
            }
            (BodyError::Busy(_), _) => EtcdError::new(Code::ResourceExhausted, error.to_string()),
            (BodyError::Slow(_), _) | (BodyError::Broken(_), Protocol::Grpc) => {
                EtcdError::unavailable(error.to_string())
            }
            (BodyError::Broken(_), Protocol::Gateway) => EtcdError::invalid(error.to_string()),
        }
    }

    pub fn empty_key() -> EtcdError {
        EtcdError::invalid("etcdserver: key is not provided")
    }

    pub fn too_many_requests() -> EtcdError {
        EtcdError::new(Code::ResourceExhausted, "etcdserver: too many requests")
    }

    pub fn deadline_exceeded() -> EtcdError {
        EtcdError::new(Code::DeadlineExceeded, "context deadline exceeded")
    }

    pub fn no_user() -> EtcdError {
        EtcdError::invalid("etcdserver: user name is empty")
    }

    pub fn stopped() -> EtcdError {
        EtcdError::unavailable("etcdserver: server stopped")
    }

    pub fn no_leader() -> EtcdError {
        EtcdError::unavailable("etcdserver: no leader")
    }

    pub fn no_space() -> EtcdError {
        EtcdError::new(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
    }

    /// Returns the last line of a gateway stream that failed. The first generation of gateways used
    /// other fields, and clients that were written for it read those.
    pub fn line(&self) -> Bytes {
        #[derive(Serialize)]
        struct Line<'a> {
            error: Shape<'a>,
        }
        #[derive(Serialize)]
        struct Shape<'a> {
            code: u8,
            message: &'a str,
            grpc_code: u8,
            http_code: u16,
            http_status: &'a str,
        }
        let (code, http) = (self.code as u8, http_status(self.code));
        let error = Shape {
            code,
            message: &self.message,
            grpc_code: code,
            http_code: http.as_u16(),
            http_status: http.canonical_reason().unwrap_or_default(),
        };
        let mut line = serde_json::to_vec(&Line { error }).unwrap_or_default();
        line.push(b'\n');
        line.into()
    }

    /// Returns the gateway's error response. `error` is the name of the message in gateways before
    /// 3.5.
    pub fn into_response(self) -> Response<Body> {
        #[derive(Serialize)]
        struct Shape<'a> {
            error: &'a str,
            code: u8,
            message: &'a str,
        }
        let shape = Shape { error: &self.message, code: self.code as u8, message: &self.message };
        let body = serde_json::to_vec(&shape).unwrap_or_default();
        self.with(Body::from(body))
    }

    /// Returns the gateway's error response for a stream that failed before its first message.
    pub fn into_stream(self) -> Response<Body> {
        let line = stream::iter([Ok::<_, !>(self.line())]);
        self.with(Body::from_stream(line))
    }

    fn with(&self, body: Body) -> Response<Body> {
        let mut response = Response::new(body);
        *response.status_mut() = http_status(self.code);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if self.code == Code::Unauthenticated
            && let Ok(message) = HeaderValue::from_bytes(self.message.as_bytes())
        {
            headers.insert(WWW_AUTHENTICATE, message);
        }
        response
    }
}

impl From<NoMemory> for EtcdError {
    fn from(error: NoMemory) -> EtcdError {
        let message = match error {
            NoMemory::TooLarge { max } => format!(
                "etcdserver: response is too large: this agent's memory allows at most {max} bytes; \
                 set a limit or narrow the range"
            ),
            NoMemory::Busy => error.to_string(),
        };
        EtcdError::new(Code::ResourceExhausted, message)
    }
}

impl From<EtcdError> for Status {
    fn from(error: EtcdError) -> Status {
        Status::new(error.code, error.message)
    }
}

impl From<Status> for EtcdError {
    fn from(status: Status) -> EtcdError {
        let code = match status.code() {
            // No error of this API has these codes.
            Code::Ok | Code::Cancelled | Code::AlreadyExists | Code::Aborted => Code::Unknown,
            code => code,
        };
        EtcdError::new(code, status.message())
    }
}

impl From<ReadError> for EtcdError {
    fn from(error: ReadError) -> EtcdError {
        // "no leader" is only for clients that require a leader: etcd's Go client closes a watch on
        // it.
        let text = match error {
            ReadError::NoLeader | ReadError::NoQuorum => "request timed out".to_owned(),
            ReadError::NotSynced => {
                "request timed out, waiting for the applied index took too long".to_owned()
            }
            ReadError::Outdated(why) => why,
            ReadError::Stopped(_) => "server stopped".to_owned(),
        };
        EtcdError::unavailable(format!("etcdserver: {text}"))
    }
}

impl From<remora_http::OverBudget> for EtcdError {
    fn from(error: remora_http::OverBudget) -> EtcdError {
        EtcdError::new(Code::ResourceExhausted, format!("etcdserver: {error}"))
    }
}

impl From<ExportError> for EtcdError {
    fn from(error: ExportError) -> EtcdError {
        match error {
            ExportError::Read(error) => error.into(),
            ExportError::Refused(refusal) => refusal.into(),
            ExportError::Broken(why) => {
                EtcdError::unavailable(format!("etcdserver: the backup was interrupted: {why}"))
            }
        }
    }
}

impl From<ProposeError> for EtcdError {
    fn from(error: ProposeError) -> EtcdError {
        match error {
            ProposeError::NoLeader | ProposeError::NoQuorum => EtcdError::deadline_exceeded(),
            // Nothing was appended, so a client may retry these on another server.
            ProposeError::NotSynced | ProposeError::Outdated(_) => EtcdError::no_leader(),
            ProposeError::Busy(_) => EtcdError::too_many_requests(),
            ProposeError::TooLarge { .. } => EtcdError::too_large(),
            ProposeError::NoSpace => EtcdError::no_space(),
            // etcd's text for an unknown outcome.
            ProposeError::Unknown(_) => EtcdError::unavailable("etcdserver: request timed out"),
            ProposeError::Stopped(_) => EtcdError::stopped(),
        }
    }
}

impl From<CommandRejected> for EtcdError {
    fn from(refusal: CommandRejected) -> EtcdError {
        match refusal {
            CommandRejected::EmptyKey => EtcdError::empty_key(),
            CommandRejected::KeyNotFound => EtcdError::invalid("etcdserver: key not found"),
            CommandRejected::KeyTooLong { .. } => EtcdError::too_large(),
            CommandRejected::AnswerTooLarge(_) | CommandRejected::ScanTooLarge(_) => {
                EtcdError::invalid(format!("etcdserver: {refusal}"))
            }
            CommandRejected::LeaseNotFound(_) => {
                EtcdError::new(Code::NotFound, "etcdserver: requested lease not found")
            }
            CommandRejected::LeaseExists(_) => {
                EtcdError::precondition("etcdserver: lease already exists")
            }
            CommandRejected::Compacted { .. } => EtcdError::new(
                Code::OutOfRange,
                "etcdserver: mvcc: required revision has been compacted",
            ),
            CommandRejected::FutureRevision { .. } => EtcdError::new(
                Code::OutOfRange,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            CommandRejected::NoSpace | CommandRejected::OverCapacity { .. } => {
                EtcdError::no_space()
            }
            CommandRejected::UnprivilegedLimit => {
                EtcdError::new(Code::ResourceExhausted, format!("etcdserver: {refusal}"))
            }
            CommandRejected::Corrupt => {
                EtcdError::new(Code::DataLoss, "etcdserver: corrupt cluster")
            }
            CommandRejected::Denied(denied) => denied.into(),
            CommandRejected::Account(error) => error.into(),
            // An edge has no history: any server can answer.
            CommandRejected::NoHistory => EtcdError::precondition("etcdserver: not capable"),
            other => EtcdError::new(Code::Unknown, other.to_string()),
        }
    }
}

/// Also records the denial in the audit log. Every denial passes through here, and its code does
/// not identify it later: etcd uses `InvalidArgument` and `Unknown` for some.
impl From<Denied> for EtcdError {
    fn from(denied: Denied) -> EtcdError {
        AuditEntry::record(AuditEntry::deny);
        match denied {
            Denied::Nobody => EtcdError::no_user(),
            Denied::Token => {
                EtcdError::new(Code::Unauthenticated, "etcdserver: invalid auth token")
            }
            Denied::Permission | Denied::MissingPermission(_) => {
                EtcdError::new(Code::PermissionDenied, "etcdserver: permission denied")
            }
        }
    }
}

impl From<UserError> for EtcdError {
    fn from(error: UserError) -> EtcdError {
        let text = match error {
            UserError::UserEmpty => return EtcdError::no_user(),
            UserError::RoleEmpty => return EtcdError::invalid("etcdserver: role name is empty"),
            UserError::Invalid => {
                return EtcdError::invalid("etcdserver: invalid auth management");
            }
            UserError::NameTooLong { .. } => return EtcdError::too_large(),
            UserError::TooMany(_) => {
                let text = format!("etcdserver: too many requests: {error}");
                return EtcdError::new(Code::ResourceExhausted, text);
            }
            UserError::NoRoot => "root user does not exist",
            UserError::RootLacksRole => "root user does not have root role",
            UserError::UserExists => "user name already exists",
            UserError::NoUser => "user name not found",
            UserError::RoleExists => "role name already exists",
            UserError::NoRole => "role name not found",
            UserError::RoleNotGranted => "role is not granted to the user",
            UserError::PermissionNotGranted => "permission is not granted to the role",
        };
        EtcdError::precondition(format!("etcdserver: {text}"))
    }
}

impl From<LoginError> for EtcdError {
    fn from(error: LoginError) -> EtcdError {
        match error {
            LoginError::NotEnabled => {
                EtcdError::precondition("etcdserver: authentication is not enabled")
            }
            LoginError::Wrong => {
                EtcdError::invalid("etcdserver: authentication failed, invalid user ID or password")
            }
            // etcd returns this error without a code.
            LoginError::NoPassword => EtcdError::new(
                Code::Unknown,
                "auth: authentication failed, password was given for no password user",
            ),
            LoginError::Busy => EtcdError::too_many_requests(),
            LoginError::TooLong { .. } => EtcdError::too_large(),
            LoginError::NoLeader => ReadError::NoLeader.into(),
            LoginError::Failed(_) => EtcdError::new(Code::Unknown, error.to_string()),
        }
    }
}

impl From<RangeError> for EtcdError {
    fn from(error: RangeError) -> EtcdError {
        CommandRejected::from(error).into()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use remora_http::collect;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_body_error_has_its_code_on_both_transports() {
        let stalled = Body::from_stream(stream::pending::<Result<Bytes, !>>());
        let slow = collect(stalled, 1, Duration::from_secs(1)).await.unwrap_err();
        for (error, grpc, gateway) in [
            (BodyError::Busy(1), Code::ResourceExhausted, Code::ResourceExhausted),
            (slow, Code::Unavailable, Code::Unavailable),
            (BodyError::Broken("reset".to_owned()), Code::Unavailable, Code::InvalidArgument),
        ] {
            for (protocol, code) in [(Protocol::Grpc, grpc), (Protocol::Gateway, gateway)] {
                let expected = EtcdError::new(code, error.to_string());
                assert_eq!(EtcdError::from_body(&error, protocol, 100), expected, "{protocol:?}");
            }
        }
    }

    #[test]
    fn a_body_that_is_too_large_is_reported_with_the_size_of_its_message() {
        let error = BodyError::TooLarge { len: 400, max: 200 };
        for (protocol, len) in [(Protocol::Grpc, 400), (Protocol::Gateway, 300)] {
            let text = format!("grpc: received message larger than max ({len} vs. 100)");
            let expected = EtcdError::new(Code::ResourceExhausted, text);
            assert_eq!(EtcdError::from_body(&error, protocol, 100), expected);
        }
    }
}
