//! Raft's messages and their encoding.

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError, PlainId, PlainVote};
use super::lost_log::LogExtent;
use crate::types::{LogId, Types, Vote, position};

/// The first byte of every message. A change of the messages needs a new version.
const VERSION: u8 = 1;

/// A Raft request from one server to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    Append(Append),
    Vote(Ballot),
    PreVote(Ballot),
    Chunk(Chunk),
    Transfer(Transfer),
    /// Tells the receiver that its log lacks entries which it had acknowledged. Carries the log's
    /// extent as the receiver has reported it.
    Lost(LogExtent),
    /// Asks whether the receiver's disk takes more entries.
    Room,
}

/// Response to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    Append(AppendReply, LogExtent),
    Vote(BallotReply, LogExtent),
    Chunk(ChunkReply),
    Transfer(TransferReply),
    Room(bool),
    /// The request was not handled, for this reason.
    Failed(String),
    Noted,
}

/// Raft's `AppendEntries` request. Without entries it is a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    vote: PlainVote,
    prev: Option<PlainId>,
    /// Position and payload of each entry, encoded as in the log.
    entries: Vec<(PlainId, Bytes)>,
    commit: Option<PlainId>,
}

/// Response to an [`Append`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendReply {
    Success,
    /// The receiver's log does not have the entry before the first one.
    Conflict,
    HigherVote(PlainVote),
}

/// Raft's `RequestVote` request, also used for pre-votes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ballot {
    vote: PlainVote,
    last: Option<PlainId>,
    transfer: bool,
}

/// Response to a [`Ballot`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BallotReply {
    vote: PlainVote,
    granted: bool,
    last: Option<PlainId>,
}

/// A chunk of a snapshot file. Chunks are sent in order, and the last one ends at `total`. An empty
/// chunk asks at which offset to continue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    pub vote: PlainVote,
    pub snapshot_id: SnapshotId,
    pub offset: u64,
    pub bytes: Bytes,
}

/// Identifies a snapshot file. Chunks with the same id fit together, whichever server sends them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotId {
    /// The last entry in the snapshot.
    pub last: Option<PlainId>,
    /// Size of the file in bytes.
    pub total: u64,
    pub crc: u32,
}

/// Response to a [`Chunk`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkReply {
    /// Everything before this offset is durable. The sender continues there.
    More(u64),
    /// The snapshot is complete. Carries the receiver's vote.
    Installed(PlainVote),
}

/// A leader's request to transfer its leadership to the server `to`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    from: PlainVote,
    to: u64,
    last: Option<PlainId>,
}

/// Response to a [`Transfer`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferReply {
    Accepted,
    VoteChanged { expected: PlainVote, actual: PlainVote },
    NotFlushed { expected: Option<PlainId>, actual: Option<PlainId> },
}

pub fn encode<T: Serialize>(message: &T) -> Bytes {
    codec::encode_after(VERSION, message)
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => codec::decode("a message of Raft", rest),
        Some((version, _)) => {
            Err(CodecError("a message of Raft", format!("version {version} is not known")))
        }
        None => Err(CodecError("a message of Raft", "it is empty".to_owned())),
    }
}

fn plain(id: Option<&LogId>) -> Option<PlainId> {
    id.map(PlainId::from)
}

impl From<&AppendEntriesRequest<Types>> for Append {
    fn from(request: &AppendEntriesRequest<Types>) -> Append {
        let entries = request.entries.iter();
        Append {
            vote: PlainVote::from(&request.vote),
            prev: plain(request.prev_log_id.as_ref()),
            entries: entries
                .map(|entry| (PlainId::from(&entry.log_id), codec::encode_payload(&entry.payload)))
                .collect(),
            commit: plain(request.leader_commit.as_ref()),
        }
    }
}

impl Request {
    /// Returns the index of an entry that this request shows to be committed.
    pub fn committed(&self) -> Option<u64> {
        let id = match self {
            Request::Append(append) => append.commit,
            Request::Chunk(chunk) => chunk.snapshot_id.last,
            _ => None,
        };
        id.map(|id| LogId::from(id).index)
    }
}

impl Append {
    pub fn has_entries(&self) -> bool {
        !self.entries.is_empty()
    }

    /// Returns the size of its entries in bytes.
    pub fn size(&self) -> usize {
        self.entries.iter().map(|(_, payload)| payload.len()).sum()
    }
}

impl TryFrom<Append> for AppendEntriesRequest<Types> {
    type Error = CodecError;

    fn try_from(append: Append) -> Result<Self, CodecError> {
        let entries = append.entries.into_iter();
        let decoded =
            entries.map(|(id, payload)| codec::decode_entry(position(&id.into()), payload));
        Ok(AppendEntriesRequest {
            vote: append.vote.into(),
            prev_log_id: append.prev.map(LogId::from),
            entries: decoded.collect::<Result<_, _>>()?,
            leader_commit: append.commit.map(LogId::from),
        })
    }
}

impl From<AppendResult<Types>> for AppendReply {
    fn from(result: AppendResult<Types>) -> AppendReply {
        match result {
            // Only the network layer of a sender splits a request. A receiver handles it as a
            // whole.
            Ok(_) => AppendReply::Success,
            Err(AppendError::Conflict { .. }) => AppendReply::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote(PlainVote::from(&vote)),
        }
    }
}

impl AppendReply {
    /// Converts the reply to a request that follows `prev` and ends with `last`.
    pub fn of(self, prev: Option<LogId>, last: Option<LogId>) -> AppendResult<Types> {
        match (self, prev) {
            (AppendReply::HigherVote(vote), _) => Err(AppendError::HigherVote(vote.into())),
            (AppendReply::Conflict, Some(log_id)) => {
                Err(AppendError::Conflict { log_id, hint: None })
            }
            // Nothing comes before the first entry, so there is no conflict.
            (AppendReply::Conflict, None) => Ok(None),
            (AppendReply::Success, _) => Ok(last),
        }
    }
}

impl From<&VoteRequest<Types>> for Ballot {
    fn from(request: &VoteRequest<Types>) -> Ballot {
        Ballot {
            vote: PlainVote::from(&request.vote),
            last: plain(request.last_log_id.as_ref()),
            transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

impl Ballot {
    /// Converts the ballot for a voter whose last vote is `voted`. In a leadership transfer, the
    /// candidate stands for the term right after that of the leader which the voter follows.
    pub fn request(self, voted: Option<Vote>) -> VoteRequest<Types> {
        let asked_by = |vote: &Vote| {
            self.transfer && vote.is_committed() && vote.leader_id().term + 1 == self.vote.term
        };
        VoteRequest {
            vote: self.vote.into(),
            last_log_id: self.last.map(LogId::from),
            leadership_transfer_from: voted.filter(asked_by),
        }
    }
}

impl From<&VoteResponse<Types>> for BallotReply {
    fn from(response: &VoteResponse<Types>) -> BallotReply {
        BallotReply {
            vote: PlainVote::from(&response.vote),
            granted: response.vote_granted,
            last: plain(response.last_log_id.as_ref()),
        }
    }
}

impl BallotReply {
    pub fn is_granted(&self) -> bool {
        self.granted
    }
}

impl From<BallotReply> for VoteResponse<Types> {
    fn from(reply: BallotReply) -> Self {
        VoteResponse {
            vote: reply.vote.into(),
            vote_granted: reply.granted,
            last_log_id: reply.last.map(LogId::from),
        }
    }
}

impl From<&TransferLeaderRequest<Types>> for Transfer {
    fn from(request: &TransferLeaderRequest<Types>) -> Transfer {
        Transfer {
            from: PlainVote::from(request.from_leader()),
            to: *request.to_node_id(),
            last: plain(request.last_log_id()),
        }
    }
}

impl From<Transfer> for TransferLeaderRequest<Types> {
    fn from(transfer: Transfer) -> Self {
        Self::new(transfer.from.into(), transfer.to, transfer.last.map(LogId::from))
    }
}

impl From<TransferLeaderResponse<Types>> for TransferReply {
    fn from(response: TransferLeaderResponse<Types>) -> TransferReply {
        match response {
            Ok(()) => TransferReply::Accepted,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                let (expected, actual) = (PlainVote::from(&expected), PlainVote::from(&actual));
                TransferReply::VoteChanged { expected, actual }
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                let (expected, actual) = (plain(expected.as_ref()), plain(actual.as_ref()));
                TransferReply::NotFlushed { expected, actual }
            }
        }
    }
}

impl From<TransferReply> for TransferLeaderResponse<Types> {
    fn from(reply: TransferReply) -> Self {
        match reply {
            TransferReply::Accepted => Ok(()),
            TransferReply::VoteChanged { expected, actual } => {
                let (expected, actual) = (expected.into(), actual.into());
                Err(TransferLeaderError::VoteChanged { expected, actual })
            }
            TransferReply::NotFlushed { expected, actual } => {
                let (expected, actual) = (expected.map(LogId::from), actual.map(LogId::from));
                Err(TransferLeaderError::LogNotFlushed { expected, actual })
            }
        }
    }
}
