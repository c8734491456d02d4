//! The frame: one batch of records with a checksum.
//!
//! The format is `length u32, crc32 u32, number u64, payload`, little-endian, at multiples of 16
//! bytes. The checksum covers the segment's salt, the number, the length and the payload. So
//! neither the remains of the file's earlier use nor a payload that looks like a frame can be
//! mistaken for one.

use bytes::{Buf, BufMut};

/// Frames begin at multiples of this.
pub(super) const ALIGN: usize = 16;
pub(super) const HEADER: usize = 16;

/// A valid frame in a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Frame<'a> {
    pub(super) number: u64,
    pub(super) payload: &'a [u8],
    /// Offset of the next frame.
    pub(super) next: usize,
}

/// Returns the number of bytes that a frame with this payload takes in a segment.
pub(super) fn size(payload: usize) -> usize {
    (HEADER + payload).next_multiple_of(ALIGN)
}

/// Completes a frame. `bytes` has `HEADER` unused bytes, and then the payload.
pub(super) fn seal(bytes: &mut Vec<u8>, salt: u64, number: u64) {
    let payload = bytes.get(HEADER..).unwrap_or_default();
    let len = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    let crc = checksum(salt, number, len, payload);
    if let Some(mut header) = bytes.get_mut(..HEADER) {
        header.put_u32_le(len);
        header.put_u32_le(crc);
        header.put_u64_le(number);
    }
    bytes.resize(bytes.len().next_multiple_of(ALIGN), 0);
}

/// Returns the frame at `at`, if it is complete, undamaged and has this salt.
pub(super) fn read(segment: &[u8], at: usize, salt: u64) -> Option<Frame<'_>> {
    let (len, crc, number) = header(segment, at)?;
    let start = at + HEADER;
    let payload = segment.get(start..start.checked_add(len as usize)?)?;
    if len == 0 || checksum(salt, number, len, payload) != crc {
        return None;
    }
    Some(Frame { number, payload, next: at + size(payload.len()) })
}

/// Returns the number in the frame header at `at`, whether the frame is valid or not.
pub(super) fn number(segment: &[u8], at: usize) -> Option<u64> {
    header(segment, at).map(|(_, _, number)| number)
}

/// Finds the first valid frame at or after `from` with a number above `above`. A frame is written
/// only after the one before it was synced. So such a frame proves that damage before it is not a
/// torn write.
pub(super) fn find_later(segment: &[u8], from: usize, salt: u64, above: u64) -> Option<usize> {
    let most = above.saturating_add((segment.len() / ALIGN) as u64);
    (from.next_multiple_of(ALIGN)..segment.len()).step_by(ALIGN).find(|at| {
        // The cheap test comes first: few offsets have a number in this range.
        header(segment, *at).is_some_and(|(_, _, number)| number > above && number <= most)
            && read(segment, *at, salt).is_some()
    })
}

fn header(segment: &[u8], at: usize) -> Option<(u32, u32, u64)> {
    let mut header = segment.get(at..at.checked_add(HEADER)?)?;
    Some((header.get_u32_le(), header.get_u32_le(), header.get_u64_le()))
}

fn checksum(salt: u64, number: u64, len: u32, payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&salt.to_le_bytes());
    hasher.update(&number.to_le_bytes());
    hasher.update(&len.to_le_bytes());
    hasher.update(payload);
    hasher.finalize()
}

/// Returns the offsets of the frames in a segment.
#[cfg(test)]
pub fn positions(segment: &[u8]) -> Vec<usize> {
    let Ok(header) = super::segment::Header::decode(segment) else { return Vec::new() };
    let mut at = super::segment::HEADER;
    let mut starts = Vec::new();
    while let Some(frame) = read(segment, at, header.salt) {
        starts.push(at);
        at = frame.next;
    }
    starts
}
