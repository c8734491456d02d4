//! The records of the log: entries, votes, truncations.
//!
//! The format is `kind u8, next u64, term u64, length u32, payload`, little-endian. `next` is an
//! index plus one; 0 means that there is none.

use bytes::{Buf, Bytes};

/// A position in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub index: u64,
    pub term: u64,
}

/// One change of the log. Replaying all of them in order gives the present log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// An entry that follows the one before it. The log store defines the payload.
    Entry(Position, Bytes),
    Vote(Bytes),
    Committed(Option<Position>),
    /// Removes the entries after this one, or all of them if it is `None`.
    Truncate(Option<Position>),
    /// Entries up to this one are no longer needed.
    Purge(Position),
}

const ENTRY: u8 = 1;
const VOTE: u8 = 2;
const COMMITTED: u8 = 3;
const TRUNCATE: u8 = 4;
const PURGE: u8 = 5;

impl Record {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let (kind, position, payload): (u8, Option<Position>, &[u8]) = match self {
            Record::Entry(position, payload) => (ENTRY, Some(*position), payload),
            Record::Vote(payload) => (VOTE, None, payload),
            Record::Committed(position) => (COMMITTED, *position, &[]),
            Record::Truncate(position) => (TRUNCATE, *position, &[]),
            Record::Purge(position) => (PURGE, Some(*position), &[]),
        };
        let (next, term) = position.map_or((0, 0), |at| (at.index.saturating_add(1), at.term));
        out.push(kind);
        out.extend_from_slice(&next.to_le_bytes());
        out.extend_from_slice(&term.to_le_bytes());
        let len = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        out.extend_from_slice(&len.to_le_bytes());
        out.extend_from_slice(payload);
    }

    /// Returns the number of bytes that `encode` writes.
    pub(super) fn size(&self) -> usize {
        let payload = match self {
            Record::Entry(_, payload) | Record::Vote(payload) => payload.len(),
            Record::Committed(_) | Record::Truncate(_) | Record::Purge(_) => 0,
        };
        21 + payload
    }
}

/// Decodes all records of a frame. Returns `None` if they are not valid. As the checksum matches, a
/// newer release has then written them.
pub(super) fn decode_all(mut bytes: &[u8]) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        records.push(decode(&mut bytes)?);
    }
    Some(records)
}

fn decode(bytes: &mut &[u8]) -> Option<Record> {
    let kind = bytes.try_get_u8().ok()?;
    let next = bytes.try_get_u64_le().ok()?;
    let term = bytes.try_get_u64_le().ok()?;
    let len = bytes.try_get_u32_le().ok()? as usize;
    let payload = bytes.split_off(..len)?;
    let position = next.checked_sub(1).map(|index| Position { index, term });
    Some(match kind {
        ENTRY => Record::Entry(position?, Bytes::copy_from_slice(payload)),
        VOTE => Record::Vote(Bytes::copy_from_slice(payload)),
        COMMITTED => Record::Committed(position),
        TRUNCATE => Record::Truncate(position),
        PURGE => Record::Purge(position?),
        _ => return None,
    })
}
