//! gRPC's length-prefixed messages, which are independent of the HTTP/2 frames that carry them.

use bytes::Buf as _;

/// Bytes before each message: a compression flag, and the length.
pub const PREFIX: usize = 5;

/// Returns the length that the first message announces, or `None` if its prefix is incomplete.
pub fn message_len(bytes: &[u8]) -> Option<usize> {
    usize::try_from(bytes.get(1..PREFIX)?.get_u32()).ok()
}
