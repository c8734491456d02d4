//! Rewrites tonic's errors into the texts that etcd's clients know.

use axum::body::Body;
use http::{HeaderMap, HeaderValue, Response};
use tonic::{Code, Status};

use super::error::EtcdError;

/// tonic's text for a message above the limit, percent-encoded as in the header.
const TOO_LONG: &str = "message%20length%20too%20large:%20found%20";

/// Replaces tonic's error for a message above the limit by gRPC's usual one. Other responses stay
/// unchanged. `most` is the limit in bytes.
pub(super) fn reworded(mut response: Response<Body>, most: usize) -> Response<Body> {
    let headers = response.headers();
    let replacement = match code(headers) {
        Some(Code::OutOfRange) => {
            length(headers).map(|len| Status::from(EtcdError::message_too_long(len, most)))
        }
        _ => None,
    };
    if let Some(status) = replacement
        && let Ok(message) = HeaderValue::from_str(status.message())
    {
        let headers = response.headers_mut();
        headers.insert(Status::GRPC_STATUS, (status.code() as i32).into());
        headers.insert(Status::GRPC_MESSAGE, message);
    }
    response
}

fn code(headers: &HeaderMap) -> Option<Code> {
    headers.get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()))
}

/// Returns the length of the message that was too long.
fn length(headers: &HeaderMap) -> Option<u64> {
    let message = headers.get(Status::GRPC_MESSAGE)?.to_str().ok()?;
    let (_, rest) = message.split_once(TOO_LONG)?;
    let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
    rest.get(..digits)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: Status) -> Response<Body> {
        status.into_http()
    }

    fn status_of(response: &Response<Body>) -> (Option<Code>, Option<&[u8]>) {
        let message = response.headers().get(Status::GRPC_MESSAGE).map(HeaderValue::as_bytes);
        (code(response.headers()), message)
    }

    #[test]
    fn a_message_that_is_too_long_is_refused_as_etcd_refuses_it() {
        let text = "Error, decoded message length too large: found 3000008 bytes, \
                    the limit is: 2097152 bytes";
        let rewritten = reworded(answer(Status::out_of_range(text)), 2 << 20);
        let expected = &b"grpc: received message larger than max (3000008 vs. 2097152)"[..];
        assert_eq!(status_of(&rewritten), (Some(Code::ResourceExhausted), Some(expected)));
    }

    #[test]
    fn errors_of_handlers_are_left_unchanged() {
        let future =
            Status::out_of_range("etcdserver: mvcc: required revision is a future revision");
        for status in [future, Status::unimplemented("by joining"), Status::not_found("no")] {
            let before = answer(status.clone());
            let after = reworded(answer(status), 2 << 20);
            assert_eq!(status_of(&after), status_of(&before));
        }
    }
}
