//! Operators' requests to the leader, and its responses.

use serde::{Deserialize, Serialize};

use remora_model::NodeId;

/// An operator's request that only the leader can carry out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRequest {
    /// Transfers leadership to this voter. Without an id, the voter with the most complete log is
    /// chosen.
    TransferLeader(Option<NodeId>),
    /// Removes a server from the cluster for good.
    RemoveServer(NodeId),
    /// Makes a learner a voter, and raises the configured number of voters if necessary.
    Promote(NodeId),
}

/// The leader's response to an [`AdminRequest`], as sent between servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminResponse {
    Done,
    /// Nothing was done, because another server is the leader. The request belongs there.
    Elsewhere,
    /// Nothing was done, for this reason.
    Refused(String),
    /// The request may have been carried out in part. Repeating it is safe.
    Failed(String),
    /// Not done yet, for this reason. The caller should retry at once.
    NotYet(String),
}
