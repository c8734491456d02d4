//! Holds the data of an HTTP/2 stream that was read ahead, in little more memory than its length.

use std::collections::VecDeque;

use bytes::Bytes;

/// Frames of at least this size are kept as they are. A frame keeps the connection's whole read buffer of
/// up to 16 KiB alive, so smaller ones are copied.
const MIN_KEPT: usize = 8 * 1024;
/// The most that smaller frames are joined to: HTTP/2's default size of a frame.
const MAX_JOINED: usize = 16 * 1024;

#[derive(Default)]
pub(super) struct Unread {
    pieces: VecDeque<Bytes>,
    /// The small frames that follow `pieces`.
    joined: Vec<u8>,
}

impl Unread {
    pub(super) fn is_empty(&self) -> bool {
        self.pieces.is_empty() && self.joined.is_empty()
    }

    pub(super) fn push(&mut self, frame: Bytes) {
        if frame.len() >= MIN_KEPT {
            self.end_joined();
            return self.pieces.push_back(frame);
        }
        if self.joined.len() + frame.len() > MAX_JOINED {
            self.end_joined();
        }
        self.joined.extend_from_slice(&frame);
    }

    pub(super) fn pop(&mut self) -> Option<Bytes> {
        if self.pieces.is_empty() {
            self.end_joined();
        }
        self.pieces.pop_front()
    }

    fn end_joined(&mut self) {
        if !self.joined.is_empty() {
            // The conversion frees the unused capacity.
            self.pieces.push_back(std::mem::take(&mut self.joined).into_boxed_slice().into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_frames_are_joined_and_large_ones_are_not_copied() {
        let large = Bytes::from(vec![b'l'; MIN_KEPT]);
        let small = |count| std::iter::repeat_n(Bytes::from_static(b"s"), count);
        let mut unread = Unread::default();
        for frame in small(MAX_JOINED + 2).chain([large.clone()]).chain(small(3)) {
            unread.push(frame);
        }
        let pieces = Vec::from_iter(std::iter::from_fn(|| unread.pop()));
        assert_eq!(Vec::from_iter(pieces.iter().map(Bytes::len)), [MAX_JOINED, 2, MIN_KEPT, 3]);
        assert_eq!(pieces[2].as_ptr(), large.as_ptr());
        assert!(unread.is_empty());
    }
}
