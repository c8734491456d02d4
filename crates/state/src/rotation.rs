//! The progress of a rotation of the agents' certificate authority. The keys are not in the state.
//!
//! `Identity::root` is the root that members trust. A rotation names its successor, and records
//! each agent that has a certificate of it. Finishing makes the successor the trusted root.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use remora_access::EncryptedSecret;
use remora_access::table_diff::{put_row, puts};
use remora_model::{AclId, Digest, NodeId, NodeName};

/// The record of an agent that has a certificate of a new root. It stays after the rotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedAgent {
    pub root: Digest,
    /// The digests of the keys with which the agent has opened its connections. These connections
    /// stay open when the old root is retired, and all others of that root are closed.
    pub keys: Vec<Digest>,
}

/// A step of a rotation. Each can be repeated. Valid from `Feature::Rotation` on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationCommand {
    /// Names the next root. It replaces one that no server has, because that key may be lost.
    Begin(Digest),
    /// An agent's report about itself. It is ignored unless it is for the next root.
    Move(NodeId, MovedAgent),
    /// Makes the next root the trusted one, if all servers have it.
    Finish(Digest),
    /// Replaces the ciphertexts of tokens' secrets.
    Reseal(Vec<ResealedSecret>),
}

/// A secret under a new key. It is ignored if the token has another secret by now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResealedSecret {
    pub accessor: AclId,
    pub old: EncryptedSecret,
    pub new: EncryptedSecret,
}

/// Why a step of a rotation is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RotationRejected {
    #[error("a rotation to another key is in progress: run `remora agent-ca finish` first")]
    InProgress,
    #[error("another rotation has begun meanwhile: see `remora agent-ca status`")]
    Superseded,
    #[error("the server {0} does not have the new CA yet: start it, or remove it from the cluster")]
    ServerBehind(NodeName),
}

/// One row put (`Some`) or deleted (`None`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationChange {
    NextRoot(Option<Digest>),
    Moved(NodeId, Option<Arc<MovedAgent>>),
}

/// The tables of rotations. They are empty in a cluster that has never had one.
#[derive(Clone, Default)]
pub struct Rotation {
    pub(crate) next_root: Option<Digest>,
    pub(crate) moved: OrdMap<NodeId, Arc<MovedAgent>>,
}

impl Rotation {
    /// Returns the root that agents are moving to, while a rotation is in progress.
    pub fn next_root(&self) -> Option<Digest> {
        self.next_root
    }

    /// Returns an agent's last report, which may be of an earlier rotation.
    pub fn report_of(&self, id: NodeId) -> Option<&Arc<MovedAgent>> {
        self.moved.get(&id)
    }

    /// Returns whether an agent has a certificate of the next root.
    pub fn has_moved(&self, id: NodeId) -> bool {
        self.report_of(id).is_some_and(|report| Some(report.root) == self.next_root)
    }

    pub(crate) fn apply(&mut self, change: &RotationChange) {
        match change {
            RotationChange::NextRoot(root) => self.next_root = *root,
            RotationChange::Moved(id, row) => _ = put_row(&mut self.moved, id, row.as_ref()),
        }
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = RotationChange> {
        let next_root = self.next_root.map(|root| RotationChange::NextRoot(Some(root)));
        next_root.into_iter().chain(puts(&self.moved, RotationChange::Moved))
    }
}

/// The time that the last backup gets at the end of a rotation. No agent trusts the CA in it any
/// more, so it counts as older than any threshold of an alert.
pub const OUTDATED_BACKUP: u64 = 0;
