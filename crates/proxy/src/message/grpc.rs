//! gRPC: its status codes, and the failures of the proxy in their terms.

use std::time::Duration;

use h2::Reason;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use remora_http::{GRPC_CODES, GRPC_STATUS};

use super::failure::Failure;
use super::head::{Head, Trailers};

const CANCELLED: usize = 1;
const DEADLINE_EXCEEDED: usize = 4;
const PERMISSION_DENIED: usize = 7;
const RESOURCE_EXHAUSTED: usize = 8;
const UNIMPLEMENTED: usize = 12;
const INTERNAL: usize = 13;
pub(crate) const UNAVAILABLE: usize = 14;

/// Returns whether a `Content-Type` is that of gRPC. gRPC-Web is ordinary HTTP.
pub(crate) fn is_content_type(value: &[u8]) -> bool {
    matches!(value.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}

pub(crate) fn name(code: usize) -> &'static str {
    GRPC_CODES.get(code).copied().unwrap_or("UNKNOWN")
}

/// Returns the name of the status in a head, if it has one.
pub(crate) fn status(head: &Head) -> Option<&'static str> {
    parse_status(head.get(GRPC_STATUS)?)
}

pub(crate) fn status_in_trailers(trailers: &Trailers) -> Option<&'static str> {
    parse_status(trailers.get(GRPC_STATUS)?)
}

fn parse_status(value: &[u8]) -> Option<&'static str> {
    Some(name(str::from_utf8(value).ok()?.parse().ok()?))
}

pub(crate) fn code_of_failure(failure: &Failure) -> usize {
    match failure {
        Failure::Slow { .. } | Failure::ClientIdle => DEADLINE_EXCEEDED,
        Failure::Malformed(_) | Failure::TooLarge | Failure::Loop | Failure::LastHop(_) => INTERNAL,
        Failure::Unsupported(_) => UNIMPLEMENTED,
        // Clients retry this status. An unknown service may not be registered yet.
        Failure::NotSynced
        | Failure::NotHeld
        | Failure::NoPath
        | Failure::NoInstance
        | Failure::Busy
        | Failure::UnknownService(_)
        | Failure::Unreachable(_)
        | Failure::NoResponse(_) => UNAVAILABLE,
    }
}

/// Returns the status that a client derives from a reset, by gRPC's specification for HTTP/2.
pub(crate) fn code_of_reset(code: Reason) -> usize {
    match code {
        Reason::CANCEL => CANCELLED,
        Reason::REFUSED_STREAM => UNAVAILABLE,
        Reason::ENHANCE_YOUR_CALM => RESOURCE_EXHAUSTED,
        Reason::INADEQUATE_SECURITY => PERMISSION_DENIED,
        _ => INTERNAL,
    }
}

/// Returns the fields that end a call with this status.
pub(crate) fn status_fields(code: usize, text: &str) -> [(&'static str, String); 2] {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    let message = utf8_percent_encode(text.trim_end(), ESCAPED).to_string();
    [(GRPC_STATUS, code.to_string()), ("grpc-message", message)]
}

/// Returns whether a status blames the server, as OpenTelemetry's conventions for gRPC have it.
pub(crate) fn is_server_error(status: &str) -> bool {
    matches!(
        status,
        "UNKNOWN"
            | "DEADLINE_EXCEEDED"
            | "UNIMPLEMENTED"
            | "INTERNAL"
            | "UNAVAILABLE"
            | "DATA_LOSS"
    )
}

/// Returns whether a call that its client has cancelled after `elapsed` has used up its `grpc-timeout`.
/// The client's clock has started a little earlier.
pub(crate) fn is_past_deadline(request: &Head, elapsed: Duration) -> bool {
    let timeout = request.get("grpc-timeout").and_then(|value| {
        let (unit, digits) = value.split_last()?;
        let unit = match unit {
            b'H' => Duration::from_hours(1),
            b'M' => Duration::from_mins(1),
            b'S' => Duration::from_secs(1),
            b'm' => Duration::from_millis(1),
            b'u' => Duration::from_micros(1),
            b'n' => Duration::from_nanos(1),
            _ => return None,
        };
        unit.checked_mul(str::from_utf8(digits).ok()?.parse().ok()?)
    });
    timeout.is_some_and(|timeout| elapsed >= timeout.mul_f64(0.9))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_percent_encoded() {
        let [status, message] = status_fields(UNAVAILABLE, "no instance: 100 % ä\n");
        assert_eq!(status, ("grpc-status", "14".to_owned()));
        assert_eq!(message, ("grpc-message", "no instance: 100 %25 %C3%A4".to_owned()));
    }

    #[test]
    fn grpc_web_is_not_grpc() {
        for (kind, is_grpc) in [
            ("application/grpc", true),
            ("application/grpc+proto", true),
            ("application/grpc;charset=utf-8", true),
            ("application/grpc-web+proto", false),
            ("application/json", false),
        ] {
            assert_eq!(is_content_type(kind.as_bytes()), is_grpc, "{kind}");
        }
    }
}
