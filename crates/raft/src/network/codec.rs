//! Encodes entries, votes and memberships in a format of our own.

use std::collections::BTreeSet;

use bytes::Bytes;
use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

use crate::storage::wal::Position;
use crate::types::{
    EncodedProposal, Entry, LogId, Membership, Payload, StoredMembership, Vote, log_id, position,
};

/// Bytes that cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0} cannot be read: {1}")]
pub struct CodecError(pub &'static str, pub String);

/// A vote as it is stored and sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlainVote {
    pub term: u64,
    node: u64,
    committed: bool,
}

impl From<&Vote> for PlainVote {
    fn from(vote: &Vote) -> PlainVote {
        let leader = vote.leader_id();
        PlainVote { term: leader.term, node: leader.voted_for, committed: vote.is_committed() }
    }
}

impl From<PlainVote> for Vote {
    fn from(plain: PlainVote) -> Vote {
        if plain.committed {
            Vote::new_committed(plain.term, plain.node)
        } else {
            Vote::new(plain.term, plain.node)
        }
    }
}

/// A log id as `(term, index)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlainId(u64, u64);

impl From<&LogId> for PlainId {
    fn from(id: &LogId) -> PlainId {
        let Position { index, term } = position(id);
        PlainId(term, index)
    }
}

impl From<PlainId> for LogId {
    fn from(PlainId(term, index): PlainId) -> LogId {
        log_id(Position { index, term })
    }
}

/// The voters, and all members including learners. While the voters change, `voters` has one set of
/// the old and one of the new ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlainMembership {
    at: Option<PlainId>,
    voters: Vec<BTreeSet<u64>>,
    members: BTreeSet<u64>,
}

impl From<&StoredMembership> for PlainMembership {
    fn from(stored: &StoredMembership) -> PlainMembership {
        let at = stored.log_id().as_ref().map(PlainId::from);
        PlainMembership { at, ..PlainMembership::from(stored.membership()) }
    }
}

impl From<&Membership> for PlainMembership {
    fn from(membership: &Membership) -> PlainMembership {
        PlainMembership {
            at: None,
            voters: membership.get_joint_config().clone(),
            members: membership.nodes().map(|(id, _)| *id).collect(),
        }
    }
}

impl From<PlainMembership> for Membership {
    fn from(plain: PlainMembership) -> Membership {
        Membership::new_with_defaults(plain.voters, plain.members)
    }
}

impl From<PlainMembership> for StoredMembership {
    fn from(plain: PlainMembership) -> StoredMembership {
        StoredMembership::new(plain.at.map(LogId::from), plain.into())
    }
}

const BLANK: u8 = 0;
pub const NORMAL: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// Encodes an entry's payload, after one byte for its kind.
pub fn encode_payload(payload: &Payload) -> Bytes {
    match payload {
        EntryPayload::Blank => Bytes::from_static(&[BLANK]),
        EntryPayload::Normal(proposal) => proposal.0.clone(),
        EntryPayload::Membership(membership) => {
            encode_after(MEMBERSHIP, &PlainMembership::from(membership))
        }
    }
}

pub fn decode_entry(at: Position, bytes: Bytes) -> Result<Entry, CodecError> {
    let garbled = |why: &str| CodecError("a log entry", format!("entry {}: {why}", at.index));
    let (kind, body) = bytes.split_first().ok_or_else(|| garbled("it is empty"))?;
    let payload = match *kind {
        BLANK => EntryPayload::Blank,
        NORMAL => EntryPayload::Normal(EncodedProposal(bytes)),
        MEMBERSHIP => {
            EntryPayload::Membership(decode::<PlainMembership>("a membership", body)?.into())
        }
        other => return Err(garbled(&format!("kind {other} is not known"))),
    };
    Ok(Entry { log_id: log_id(at), payload })
}

pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    match postcard::to_vec(value) {
        Ok(bytes) => bytes,
        Err(error) => unreachable!("plain data can always be encoded: {error}"),
    }
}

/// Encodes a value after one byte, into a buffer of the exact size.
pub fn encode_after<T: Serialize>(first: u8, value: &T) -> Bytes {
    let mut bytes = vec![first; 1 + postcard::serialized_size(value).unwrap_or_default()];
    if let Err(error) = postcard::to_slice(value, &mut bytes[1..]) {
        unreachable!("plain data can always be encoded: {error}");
    }
    bytes.into()
}

pub fn decode<'a, T: Deserialize<'a>>(
    what: &'static str,
    bytes: &'a [u8],
) -> Result<T, CodecError> {
    postcard::from_bytes(bytes).map_err(|error| CodecError(what, error.to_string()))
}
