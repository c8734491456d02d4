//! gRPC's length-prefixed messages, which are independent of the HTTP/2 frames that carry them.

use bytes::Buf as _;
use http::HeaderMap;
use http::header::CONTENT_TYPE;

/// Bytes before each message: a compression flag, and the length.
pub const PREFIX: usize = 5;

/// Returns the length that the first message announces, or `None` if its prefix is incomplete.
pub fn message_len(bytes: &[u8]) -> Option<usize> {
    usize::try_from(bytes.get(1..PREFIX)?.get_u32()).ok()
}

/// Returns whether the body of a request or a response consists of such messages.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}
