//! Requests and responses between agents, encoded with postcard.

pub mod admin;
pub mod auth;
pub mod checksum;
pub mod denial;
pub mod health;
pub mod join;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use remora_model::{AclId, KeyRange, LeaseId, NodeId, Revision, SessionId, TokenId};
use remora_rpc::NotHandled;
use remora_state::{
    Command, Effect, HeldKeys, HistoryPage, HistoryQuery, KeyDiff, KnownKeys, Outcome,
};

use super::error::ProposeError;
use super::survey::{Survey, SurveyAnswer};
use admin::{AdminRequest, AdminResponse};
use auth::{
    AuthorityBundle, JwtLogin, JwtLoginError, LoggedIn, LoginError, Secret, TokenInfo,
    WritePermission,
};
use checksum::{ChecksumReport, ChecksumVerdict};
use denial::Denial;
use health::{ClusterHealth, Liveness, ServerReport};
use join::{
    AnyJoinRequest, BootstrapCandidate, JoinPreview, JoinRequest, JoinResponse, LoginJoinRequest,
};

/// Request from one agent to another. Released variants are frozen; a change is a new variant.
#[derive(Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Exchanges ids, addresses and the cluster id.
    Hello(PeerInfo),
    Propose {
        command: Command,
        reach: Forwarding,
    },
    /// Has a quorum confirm the leader, and then renews what the heartbeats name.
    ReadIndex {
        heartbeats: Vec<Heartbeat>,
        reach: Forwarding,
    },
    /// Has the leader run an operator's request. Sent by another server.
    Admin(AdminRequest),
    /// Asks to join the cluster. On the join channel only.
    Join(Box<JoinRequest>),
    /// Renews the certificate that the member has shown. On the join channel only.
    Renew {
        /// PKCS#10, DER.
        request: Vec<u8>,
    },
    /// Asks the leader whether it reaches a server.
    CheckReachable(NodeId),
    /// Reports a replica's checksum after a checkpoint to the leader.
    ReportChecksum(ChecksumReport),
    /// Reads past revisions, which only servers keep.
    ReadHistory {
        query: HistoryQuery,
        /// Last log index that the caller has applied. The response must not come from an older
        /// state.
        seen: u64,
    },
    /// Resolves a token to its owner.
    ResolveToken(Secret),
    /// Exchanges a name and a password for a token.
    Login {
        name: String,
        password: Secret,
    },
    /// Reads the secret of another token. `token` must have the permission for it.
    ReadTokenSecret {
        accessor: AclId,
        token: Secret,
    },
    /// Lists the members that do not answer.
    ListUnreachable,
    /// Exchanges a valid JWT for a token.
    JwtLogin(JwtLogin),
    /// Waits until the entry at this log index has been sent to all agents that replicate from the
    /// receiver.
    WaitReplicated {
        index: u64,
        /// From all other servers and relays, too.
        everywhere: bool,
    },
    /// Long poll of an edge with policies: waits until the keys that the edge may hold differ from
    /// the keys that it has.
    FollowKeys {
        /// The ranges that something on the edge reads.
        asked: BTreeSet<KeyRange>,
        /// Checksum of the keys that the edge has.
        held: u32,
        /// Log index that the response must include.
        seen: u64,
    },
    /// Has the upstream of an edge with policies send its log position, once that has reached this
    /// index. Entries outside the edge's view are otherwise reported with the next heartbeat.
    AdvanceView(u64),
    /// Compares the policies and services of a join token with those of the caller.
    CompareToken(TokenId),
    /// Like `FollowKeys`, but the response has only what the edge lacks. Valid from
    /// `Feature::KeyDiffs` on.
    FollowKeyDiff {
        known: KnownKeys,
        /// Log index that the response must include.
        seen: u64,
    },
    /// Like `Join`, with a JWT. Valid from `Feature::LoginJoin` on.
    LoginJoin(Box<LoginJoinRequest>),
    /// Verifies the credential of a join request, and changes nothing. On the join channel only.
    CheckJoin(AnyJoinRequest),
    /// Reads the secret of the caller's node. Valid from `Feature::Rights` on.
    ReadNodeSecret,
    /// Replaces the problems of an agent. With `share`, at the other servers too.
    ReportProblems {
        agent: NodeId,
        report: Bytes,
        share: bool,
    },
    /// Gives a server the authority of the rotation in progress. Valid from `Feature::Rotation` on.
    AdoptAuthority(AuthorityBundle),
    /// Has a server answer a survey, and announce it to its receivers. Like the next request, it
    /// is valid from `Feature::Surveys` on.
    OpenSurvey(Survey),
    /// Passes an answer toward the server that has asked.
    AnswerSurvey {
        answer: SurveyAnswer,
        /// False from a server, so that a wrong address cannot make the answer circle.
        may_forward: bool,
    },
    /// Asks whether permissions hold by the leader's ACLs. Valid from `Feature::LeaderPermissions` on.
    CheckPermissions {
        permissions: Vec<WritePermission>,
        reach: Forwarding,
    },
    /// Asks a server whether it has room for a restore. Valid from `Feature::StagedKeys` on.
    CheckRoom(health::Room),
}

/// Discriminant of [`PeerRequest`], with the same order. Every request begins with it on the wire.
/// It is the only part that is decoded of a request that the peer may not send.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestKind {
    Hello,
    Propose,
    ReadIndex,
    Admin,
    Join,
    Renew,
    CheckReachable,
    ReportChecksum,
    ReadHistory,
    ResolveToken,
    Login,
    ReadTokenSecret,
    ListUnreachable,
    JwtLogin,
    WaitReplicated,
    FollowKeys,
    AdvanceView,
    CompareToken,
    FollowKeyDiff,
    LoginJoin,
    CheckJoin,
    ReadNodeSecret,
    ReportProblems,
    AdoptAuthority,
    OpenSurvey,
    AnswerSurvey,
    CheckPermissions,
    CheckRoom,
}

/// Response to a [`PeerRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub enum PeerResponse {
    /// A server adds its report for members. Older releases neither send nor read it.
    Hello(PeerInfo, #[serde(deserialize_with = "if_sent")] Option<Box<ServerReport>>),
    Proposed {
        outcome: Outcome,
        /// Log index of the entry.
        index: u64,
        /// As in `Effect`. It must stay the last field: older releases neither send nor read it.
        #[serde(deserialize_with = "if_sent")]
        revision: Option<Revision>,
    },
    ReadIndex(ReadIndex),
    /// The leader was not reached. Nothing was appended, and the caller may retry.
    NotLeader,
    Failed(ProposeError),
    Admin(AdminResponse),
    Joined(Box<JoinResponse>),
    /// The join or the renewal was rejected, for this reason.
    Denied(Denial),
    /// Certificate chain in DER, the member's own certificate first.
    Renewed(Vec<Vec<u8>>),
    /// True if the leader reaches the server in question.
    Reachable(bool),
    ChecksumVerdict(ChecksumVerdict),
    /// The leader answers, but cannot reach a quorum.
    NoQuorum,
    History(HistoryPage),
    /// A retry may succeed soon.
    NotYet,
    TokenInfo(TokenInfo),
    LoggedIn(Result<Secret, LoginError>),
    TokenSecret(Option<Secret>),
    /// Older releases neither send nor read the second field.
    Unreachable(BTreeSet<NodeId>, #[serde(deserialize_with = "if_sent")] Option<ClusterHealth>),
    JwtLogin(Result<LoggedIn, JwtLoginError>),
    /// True if the entry was replicated in time.
    Replicated(bool),
    /// The keys that the edge may hold, and the log index at which they were read.
    Keys(u64, FollowedKeys),
    TokenComparison(TokenComparison),
    /// What the edge lacks, and the log index at which it was read.
    KeyDiff(u64, KeyDiff),
    /// The credential is valid in this cluster.
    MayJoin(JoinPreview),
    NodeSecret(Secret),
    Recorded,
    /// For each permission of the request, whether it holds.
    Permitted(Vec<bool>),
    Shortage(health::Shortage),
}

/// Result of comparing a join token with the one that a member has joined with.
#[derive(Debug, Serialize, Deserialize)]
pub enum TokenComparison {
    Equal,
    Different,
    /// The cluster does not have the token.
    Unknown,
}

/// The answer to an edge that follows keys.
#[derive(Debug, Serialize, Deserialize)]
pub enum FollowedKeys {
    Changed(HeldKeys),
    /// The edge has them already. They are those of this revision.
    Unchanged(Revision),
}

impl PeerResponse {
    pub fn proposed(effect: Effect, index: u64) -> PeerResponse {
        let Effect { outcome, revision } = effect;
        PeerResponse::Proposed { outcome, index, revision }
    }
}

/// Decodes a field at the end of a message. Returns its default if the message ends before it, as
/// those of older releases do.
pub fn if_sent<'de, T, D>(message: D) -> Result<T, D::Error>
where
    T: Deserialize<'de> + Default,
    D: Deserializer<'de>,
{
    Ok(T::deserialize(message).unwrap_or_default())
}

/// The forwarding mode of a request. With `Leader` the receiver must be the leader. With `Cluster`,
/// which edges and relays send, the receiver may forward the request to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Forwarding {
    Leader,
    Cluster,
}

/// An agent's description of itself. Agents exchange it with `Hello`, even before they join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerInfo {
    /// Random number, drawn at every start. An agent recognises itself behind an address by it.
    pub run: u128,
    /// 0 if the agent belongs to no cluster yet.
    pub cluster: u128,
    /// 0 if the agent has not been admitted yet.
    pub id: NodeId,
    /// Address at which other agents reach this one.
    pub addr: SocketAddr,
    /// True if the cluster needs another server.
    pub wants_servers: bool,
    /// Addresses of the other servers, as far as the agent knows them.
    pub others: Vec<(NodeId, SocketAddr)>,
    /// Set while the agent belongs to no cluster and waits to bootstrap one with others.
    pub candidate: Option<BootstrapCandidate>,
}

impl PeerInfo {
    /// Returns the info of an agent that belongs to no cluster yet.
    pub fn without_cluster(run: u128, addr: SocketAddr) -> PeerInfo {
        PeerInfo {
            run,
            cluster: 0,
            id: NodeId(0),
            addr,
            wants_servers: false,
            others: Vec::new(),
            candidate: None,
        }
    }
}

/// A heartbeat for the leader, or a query about one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Heartbeat {
    Presence(NodeId),
    Lease(LeaseId),
    /// Queries the remaining TTL of a lease. Renews nothing.
    LeaseLeft(LeaseId),
    Session(SessionId),
}

/// The leader's answer to a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TtlVerdict {
    For(Duration),
    Gone,
    /// The expiration has been proposed. The caller has to ask again once it is decided.
    Undecided,
}

/// Why the leader could not be confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadIndexUnavailable {
    /// A retry may succeed soon.
    NotYet,
    /// The leader cannot reach a quorum.
    NoQuorum,
}

impl From<Result<ReadIndex, ReadIndexUnavailable>> for PeerResponse {
    fn from(answer: Result<ReadIndex, ReadIndexUnavailable>) -> PeerResponse {
        match answer {
            Ok(confirmed) => PeerResponse::ReadIndex(confirmed),
            Err(ReadIndexUnavailable::NoQuorum) => PeerResponse::NoQuorum,
            Err(ReadIndexUnavailable::NotYet) => PeerResponse::NotLeader,
        }
    }
}

impl From<Liveness> for PeerResponse {
    fn from(liveness: Liveness) -> PeerResponse {
        PeerResponse::Unreachable(liveness.unreachable, Some(liveness.health))
    }
}

impl From<Option<HistoryPage>> for PeerResponse {
    fn from(answer: Option<HistoryPage>) -> PeerResponse {
        answer.map_or(PeerResponse::NotYet, PeerResponse::History)
    }
}

/// Proof that a quorum acknowledged the leader after the request had arrived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadIndex {
    /// Log index that is not below anything acknowledged before the request.
    pub index: u64,
    /// One verdict for each heartbeat, in order.
    pub verdicts: Vec<TtlVerdict>,
}

pub fn encode<T: Serialize>(value: &T) -> Bytes {
    match postcard::to_vec(value) {
        Ok(bytes) => bytes.into(),
        Err(error) => unreachable!("requests and responses are plain data: {error}"),
    }
}

/// Decodes a message. One that cannot be decoded counts as not handled.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, NotHandled> {
    postcard::from_bytes(bytes).map_err(not_understood)
}

/// Decodes a request. Returns also what follows it: see `traced`.
pub fn decode_request(bytes: &[u8]) -> Result<(PeerRequest, &[u8]), NotHandled> {
    postcard::take_from_bytes(bytes).map_err(not_understood)
}

/// Returns the kind of an encoded request. Does not decode the rest.
pub fn request_kind(request: &[u8]) -> Result<RequestKind, NotHandled> {
    postcard::take_from_bytes(request).map(|(request_kind, _)| request_kind).map_err(not_understood)
}

fn not_understood(error: impl std::error::Error) -> NotHandled {
    NotHandled(format!("not understood: {error}"))
}
