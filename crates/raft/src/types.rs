//! openraft's type configuration.

use std::fmt;

use bytes::Bytes;
use openraft::impls::leader_id_std::LeaderId;
use openraft::{EmptyNode, alias};
use postcard::{DeserializerError, UnexpectedEnd};
use serde::{Deserialize, Serialize};

use remora_model::{Applied, ClusterTime, NodeId};
use remora_state::{Command, Effect, Proposal};

use super::network::codec;
use super::runtime::Runtime;
use super::storage::wal::Position;

openraft::declare_raft_types!(
    /// Standard Raft with one leader per term. Members are known by id alone.
    pub Types:
        D = EncodedProposal,
        R = Reply,
        NodeId = u64,
        Node = EmptyNode,
        LeaderId = LeaderId<Self::Term, Self::NodeId>,
        AsyncRuntime = Runtime,
);

/// A log entry: its id and its payload.
pub type Entry = alias::EntryOf<Types>;
/// The content of an entry: blank, a proposal, or a membership.
pub type Payload = alias::PayloadOf<Types>;
/// The term and index of an entry.
pub type LogId = alias::LogIdOf<Types>;
// These two are spelled out, because openraft's aliases would have the compiler refuse the generic
// `From` for errors in `cli`, which is in another package.
pub type Vote = openraft::impls::Vote<LeaderId<u64, u64>>;
/// The voters and learners.
pub type Membership = openraft::impls::Membership<u64, EmptyNode>;
/// A membership, with the id of the entry that set it.
pub type StoredMembership = alias::StoredMembershipOf<Types>;
/// The last entry and the membership that a snapshot includes.
pub type SnapshotMeta = alias::SnapshotMetaOf<Types>;
/// A snapshot's metadata and data.
pub type Snapshot = alias::SnapshotOf<Types, super::storage::state_machine::SnapshotSource>;
/// The leader's part of a [`LogId`], which is its term.
pub type LeaderTerm = alias::CommittedLeaderIdOf<Types>;

/// An encoded proposal. The leader encodes it once, and it has the same bytes in the log and on the
/// network. Each server decodes it once, to apply it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct EncodedProposal(
    /// Starts with the byte for the kind of entry, so that writing and sending it needs no copy.
    pub(super) Bytes,
);

impl EncodedProposal {
    /// Encodes the fields of a [`Proposal`], which has the same encoding as this pair.
    pub fn encode(stamp: ClusterTime, command: &Command) -> EncodedProposal {
        EncodedProposal(codec::encode_after(codec::NORMAL, &(stamp, command)))
    }

    pub fn decode(&self) -> Result<Proposal, DeserializerError<UnexpectedEnd, !>> {
        // The first byte is the kind of the entry.
        postcard::from_bytes(self.0.get(1..).unwrap_or_default())
    }

    /// Returns the size of the proposal in bytes.
    pub(super) fn len(&self) -> usize {
        self.0.len().saturating_sub(1)
    }
}

impl fmt::Debug for EncodedProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Logged({} bytes)", self.len())
    }
}

impl fmt::Display for EncodedProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.len())
    }
}

/// The result of applying an entry, for its proposer. `None` if the entry is not a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Reply(pub(super) Option<Effect>);

pub fn position(id: &LogId) -> Position {
    Position { index: id.index, term: id.committed_leader_id().term }
}

pub fn log_id(position: Position) -> LogId {
    LogId::new(LeaderTerm::new(position.term), position.index)
}

pub fn applied(id: &LogId) -> Applied {
    Applied { term: id.committed_leader_id().term, index: id.index }
}

pub fn node_ids(ids: impl IntoIterator<Item = u64>) -> Vec<NodeId> {
    ids.into_iter().map(NodeId).collect()
}
