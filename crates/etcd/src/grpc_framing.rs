//! gRPC's length-prefixed messages, which are independent of the HTTP/2 frames that carry them.

use bytes::{Buf as _, Bytes, BytesMut};

/// Bytes before each message: a compression flag, and the length.
pub(super) const PREFIX: usize = 5;

/// Returns the length that the first message announces, or `None` if its prefix is incomplete.
pub(super) fn message_len(bytes: &[u8]) -> Option<usize> {
    usize::try_from(bytes.get(1..PREFIX)?.get_u32()).ok()
}

/// Removes the first message from the buffer, if it is complete.
pub(super) fn take_message(buffer: &mut BytesMut) -> Option<Bytes> {
    let len = message_len(buffer)?;
    if buffer.len() - PREFIX < len {
        return None;
    }
    buffer.advance(PREFIX);
    Some(buffer.split_to(len).freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_wherever_the_frames_end() {
        let mut buffer = BytesMut::new();
        let mut messages = Vec::new();
        for byte in b"\0\0\0\0\x02ab\0\0\0\0\0\0\0\0\0\x02c" {
            buffer.extend_from_slice(&[*byte]);
            messages.extend(take_message(&mut buffer));
        }
        assert_eq!(messages, ["ab", ""]);
    }
}
