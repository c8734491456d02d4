//! Ids and counters: nodes, leases, sessions, revisions, log positions.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Counts the transactions of the key space exactly as etcd does; an empty cluster is at 1.
pub type Revision = i64;

/// The index of the state. It grows by 1 with every command that changes anything, and never
/// shrinks.
pub type Index = u64;

/// The id of a member. Allocated from a counter in the state and never reused.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The id of an etcd lease; 0 means no lease.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct LeaseId(pub i64);

impl LeaseId {
    /// etcd's value for "no lease".
    pub const NONE: LeaseId = LeaseId(0);

    /// Returns whether this id means no lease.
    pub fn is_none(self) -> bool {
        self == Self::NONE
    }
}

/// The id of a session, a UUID.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct SessionId(pub u128);

impl SessionId {
    /// An id that no session ever has. It replaces text that cannot be a session's id.
    pub const NOBODY: SessionId = SessionId(0);
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_uuid(self.0, f)
    }
}

/// The id of a prepared query, a UUID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct QueryId(pub u128);

impl QueryId {
    /// Parses an id in the form of a UUID.
    pub fn parse(text: &str) -> Option<QueryId> {
        let dashes = [8, 13, 18, 23];
        let is_uuid = text.len() == 36
            && text.bytes().enumerate().all(|(at, byte)| match dashes.contains(&at) {
                true => byte == b'-',
                false => byte.is_ascii_hexdigit(),
            });
        let digits = || text.replace('-', "");
        is_uuid.then(|| u128::from_str_radix(&digits(), 16).ok()).flatten().map(QueryId)
    }
}

impl fmt::Display for QueryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_uuid(self.0, f)
    }
}

/// The id of a policy, a role or a token (Consul's AccessorID), a UUID. It is no secret.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct AclId(pub u128);

impl fmt::Display for AclId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_uuid(self.0, f)
    }
}

fn write_uuid(number: u128, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let part = |from: u32, digits: u32| (number >> from) & ((1 << (4 * digits)) - 1);
    let [a, b, c, d, e] = [(96, 8), (80, 4), (64, 4), (48, 4), (0, 12)].map(|(f, n)| part(f, n));
    write!(f, "{a:08x}-{b:04x}-{c:04x}-{d:04x}-{e:012x}")
}

/// The Raft log id of the last entry that a state has applied. Ordered by index first, because only
/// committed entries are applied. Term 0 and index 0 mean that none was applied yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Applied {
    pub term: u64,
    pub index: u64,
}

impl PartialOrd for Applied {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Applied {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.index, self.term).cmp(&(other.index, other.term))
    }
}
