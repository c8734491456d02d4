//! Support for gRPC: status codes, and failures of the proxy as gRPC responses.

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response, StatusCode};

use remora_net::http::{GRPC_CODES, GRPC_STATUS};

use super::response_body::ResponseBody;
use crate::failure::Failure;
use crate::observation::RequestOutcome;

pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    kind.starts_with(b"application/grpc")
}

/// Classifies a gRPC status for the passive health check.
pub(super) fn outcome(status: &str) -> RequestOutcome {
    match status {
        "UNAVAILABLE" | "RESOURCE_EXHAUSTED" => RequestOutcome::Bad,
        _ => RequestOutcome::Good,
    }
}

/// Returns the response of a call that was not forwarded, and its status.
pub(super) fn failure(failure: &Failure, text: &str) -> (Response<ResponseBody>, &'static str) {
    let code: u16 = match failure.status() {
        StatusCode::GATEWAY_TIMEOUT => 4,
        StatusCode::BAD_REQUEST | StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => 13,
        StatusCode::NOT_FOUND | StatusCode::NOT_IMPLEMENTED => 12,
        _ => 14,
    };
    let mut response = Response::new(ResponseBody::default());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert(GRPC_STATUS, HeaderValue::from(code));
    if let Ok(message) = HeaderValue::from_str(&escape(text.trim_end())) {
        headers.insert("grpc-message", message);
    }
    (response, GRPC_CODES.get(usize::from(code)).copied().unwrap_or_default())
}

/// Percent-encodes a text for `grpc-message`.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for byte in text.bytes() {
        match byte {
            b' '..=b'~' if byte != b'%' => escaped.push(char::from(byte)),
            _ => escaped.push_str(&format!("%{byte:02X}")),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use remora_net::http::grpc_status;

    use super::*;

    #[test]
    fn a_failure_becomes_a_status_with_a_message() {
        let (response, status) = failure(&Failure::NoInstance, "no instance: 100 %\n");
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(response.headers()["grpc-status"], "14");
        assert_eq!(response.headers()["grpc-message"], "no instance: 100 %25");
        assert_eq!(status, "UNAVAILABLE");
        assert_eq!(grpc_status(response.headers()), Some("UNAVAILABLE"));
    }
}
