//! Why a command is rejected. Agents exchange these values, so variants are only appended.

use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_access::{AclError, Denied, UserError};
use remora_model::{Folded, LeaseId, NodeId, NodeName, Revision, Role, SessionId, TokenId, limits};

use crate::capacity::Resource;
use crate::import_summary::ImportRejected;
use crate::mvcc::range::RangeError;
use crate::prepared_query::QueryRejected;
use crate::rotation::RotationRejected;
use crate::rows::NodeRow;

/// Why a command was rejected without changing the state. API frontends translate these into their
/// protocol's errors.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CommandRejected {
    #[error("the cluster is already bootstrapped")]
    Founded,
    #[error("the cluster is not bootstrapped yet")]
    NotFounded,
    #[error("the name {0} is taken by another member")]
    NameTaken(NodeName),
    #[error("there is no member {0}")]
    NoMember(NodeId),
    #[error("a key must not be empty")]
    EmptyKey,
    #[error("the key has {len} bytes, at most {max} are allowed")]
    KeyTooLong { len: usize, max: usize },
    #[error("the key does not exist")]
    KeyNotFound,
    #[error("lease {:x} does not exist", .0.0)]
    LeaseNotFound(LeaseId),
    #[error("lease {:x} exists already", .0.0)]
    LeaseExists(LeaseId),
    #[error("session {0} does not exist")]
    SessionNotFound(SessionId),
    #[error("session {0} exists already")]
    SessionExists(SessionId),
    #[error("there is no check {id:?} on node {node}")]
    NoCheck { node: Folded, id: Arc<str> },
    #[error("check {id:?} on node {node} is critical")]
    CheckIsCritical { node: Folded, id: Arc<str> },
    #[error("revision {asked} has been compacted, history begins at {compacted}")]
    Compacted { asked: Revision, compacted: Revision },
    #[error("revision {asked} is in the future, the newest is {current}")]
    FutureRevision { asked: Revision, current: Revision },
    #[error("there is no node {0}")]
    NoNode(Folded),
    #[error("there is no instance {id:?} on node {node} for check {check:?}")]
    NoInstanceForCheck { node: Folded, id: Arc<str>, check: Arc<str> },
    #[error("node {name} belongs to agent {owner}")]
    NodeOwned { name: Folded, owner: NodeId },
    #[error("the leader that proposed this command has lost its term")]
    StaleTerm,
    #[error("feature level {asked} is not possible: the cluster is at level {current}")]
    Level { asked: u32, current: u32 },
    #[error(
        "the cluster is at feature level {current}, this release supports {spoken} at most: \
         install a newer release"
    )]
    Outdated { spoken: u32, current: u32 },
    #[error("there is no join token {0}: it was retired, or is another cluster's")]
    NoToken(TokenId),
    #[error("there is a join token {0} already")]
    TokenExists(TokenId),
    #[error("there are {0} join tokens, and no more are kept: retire some")]
    TooManyTokens(usize),
    #[error("a new agent needs a join token")]
    TokenNeeded,
    #[error(
        "a join token for the role {} does not admit the role {}",
        .token.as_str(), .asked.as_str()
    )]
    TokenRole { token: Role, asked: Role },
    #[error("the join token {0} has expired: `remora join-token` creates a new one")]
    TokenExpired(TokenId),
    #[error("the join token {0} has been used up: `remora join-token` creates a new one")]
    TokenUsedUp(TokenId),
    #[error("nothing was restored: {0}")]
    Restore(String),
    #[error("this agent keeps no history")]
    NoHistory,
    #[error("the transaction is not read-only")]
    NotReadOnly,
    #[error("no space: keys and leases have reached the quota; delete some, or raise the quota")]
    NoSpace,
    #[error("the alarm CORRUPT is raised: writes are rejected until it is disarmed")]
    Corrupt,
    #[error("{0} alarms are raised, which is the limit: disarm some")]
    TooManyAlarms(usize),
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error(transparent)]
    Account(#[from] UserError),
    #[error(transparent)]
    Query(#[from] QueryRejected),
    #[error("an event has at most {max} bytes, this one has {len}")]
    EventTooLarge { len: usize, max: usize },
    #[error(transparent)]
    Acl(#[from] AclError),
    #[error("the response to a transaction has at most {0} bytes, this one would have more")]
    AnswerTooLarge(u64),
    #[error("the name {name} is in use by another agent, which is alive at {addr}")]
    NameHeld { name: NodeName, addr: IpAddr },
    #[error("the name {0} is in use by an external node, registered through the catalog API")]
    ExternalNode(Arc<str>),
    #[error(
        "Permission denied: the join token or login of {agent} does not allow the service {service:?}"
    )]
    ServiceNotAllowed { agent: NodeName, service: Arc<str> },
    #[error(
        "the transaction examines more than {0} keys ({base} plus {passes} times the stored \
         ones): split it, or narrow its ranges",
        base = limits::TXN_SCAN,
        passes = limits::TXN_SCAN_PASSES
    )]
    ScanTooLarge(u64),
    #[error("the node ID {id} is in use by the node {holder}: each node needs its own ID")]
    NodeIdTaken { id: Arc<str>, holder: Arc<str> },
    /// The text is Consul's.
    #[error(
        "failed inserting node: Error while renaming Node ID: {id:?}: Node name {name} is reserved \
         by node {} with name {} ({})",
        .holder.def.uuid, .holder.def.name, .holder.def.address
    )]
    NodeNameReserved { id: Arc<str>, name: Arc<str>, holder: Arc<NodeRow> },
    #[error(transparent)]
    Import(#[from] ImportRejected),
    #[error(
        "no space: the data has reached the quota, or what the {resource} of the server {server} \
         can hold; delete some, or enlarge the {resource}, or see `remora status`"
    )]
    OverCapacity { server: String, resource: Resource },
    #[error(
        "too many requests: further leases need write access to a key, and further queries to a session"
    )]
    UnprivilegedLimit,
    #[error(
        "{0} was removed from the cluster: run `remora revoke --undo {0}`, or use a new join token"
    )]
    Excluded(NodeName),
    #[error(transparent)]
    Rotation(#[from] RotationRejected),
    #[error(
        "the name {0} is in use by a node with services that this join token does not allow \
         (`remora force-leave {0}` removes a node that is gone)"
    )]
    NodeHasOtherServices(NodeName),
    #[error(
        "Permission denied: {agent} may not register the service {service:?}: the policies of its \
         join token lack the rule `service {service:?} {{ policy = \"write\" }}`"
    )]
    ServiceNotWritable { agent: NodeName, service: Arc<str> },
    #[error("the join token {token} admits only the server {server}")]
    TokenOfServer { token: TokenId, server: Folded },
    #[error("this agent waits for too many slots of reloads at once")]
    TooManySlots,
}

impl From<RangeError> for CommandRejected {
    fn from(error: RangeError) -> CommandRejected {
        match error {
            RangeError::Compacted { asked, compacted } => {
                CommandRejected::Compacted { asked, compacted }
            }
            RangeError::Future { asked, current } => {
                CommandRejected::FutureRevision { asked, current }
            }
            RangeError::NoHistory => CommandRejected::NoHistory,
        }
    }
}
