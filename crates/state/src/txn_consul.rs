//! Consul's transactions.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use remora_access::Denied;
use remora_model::{CheckDef, Folded, Health, Index, Revision, ServiceDef, SessionId};

use super::command::CommandRejected;
use super::rows::{CheckKey, CheckRow, InstanceKey, InstanceRow, Key, KeyRow, NodeDef, NodeRow};

/// One operation of a transaction, with the item that it applies to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsulTxnOp {
    /// An operation on a key, or on all keys that start with it.
    Key(Key, KeyOp),
    Node(Folded, RowOp<NodeDef>),
    Instance(InstanceKey, RowOp<ServiceDef>),
    Check(CheckKey, RowOp<CheckPut>),
}

/// The value and flags that are written to a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPut {
    pub value: Bytes,
    pub flags: u64,
}

/// A KV verb of Consul's transactions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyOp {
    Get,
    /// Returns an absent key as an empty one that was never written.
    GetOrEmpty,
    GetTree,
    Set(KeyPut),
    /// Writes the key if it is at that revision; 0 requires that it is absent.
    Cas(KeyPut, Revision),
    Lock(KeyPut, SessionId),
    Unlock(KeyPut, SessionId),
    Delete,
    DeleteTree,
    DeleteCas(Revision),
    CheckIndex(Revision),
    /// Checks which session holds the lock; `None` requires that no session does.
    CheckSession(Option<SessionId>),
    CheckAbsent,
}

/// An operation on a row of the catalog. The index of `Cas` and `DeleteCas` must be that of the
/// row's last change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RowOp<T> {
    Get,
    Set(T),
    /// An index of 0 requires that the row is absent.
    Cas(T, Index),
    Delete,
    DeleteCas(Index),
}

/// The definition and result that are written to a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckPut {
    pub def: CheckDef,
    pub status: Health,
    pub output: String,
}

/// An item that an operation returns. A key that was written is returned without its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsulTxnRow {
    Key(Key, Arc<KeyRow>),
    Node(Arc<NodeRow>),
    Instance(Arc<InstanceRow>),
    Check(Arc<CheckRow>),
}

/// The failure of one operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpFailure {
    /// The position of the operation in the transaction, from 0.
    pub op: usize,
    /// True if the failure was found before any operation was evaluated. In this case only such
    /// failures are reported.
    pub early: bool,
    pub why: OpError,
}

/// Why an operation of a transaction failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpError {
    Denied(Denied),
    /// A lock delay is in effect for the key.
    Delayed,
    /// The item doesn't exist.
    Missing,
    Exists,
    /// The row or key has changed since the given index or revision.
    Stale,
    /// The result of a failed check: the revision at which the key is.
    StaleAt(Revision),
    NoSession(SessionId),
    /// Another session holds the lock.
    Held,
    /// The session doesn't hold the lock.
    NotHeld,
    /// The result of a failed check: the session that holds the lock.
    HeldBy(Option<SessionId>),
    Refused(CommandRejected),
}

/// The items that all operations return, or every operation that failed.
pub type ConsulTxnResult = Result<Vec<ConsulTxnRow>, Vec<OpFailure>>;

impl ConsulTxnOp {
    /// Returns true if the operation only reads.
    pub fn is_read(&self) -> bool {
        match self {
            ConsulTxnOp::Key(_, op) => op.is_read(),
            ConsulTxnOp::Node(_, op) => matches!(op, RowOp::Get),
            ConsulTxnOp::Instance(_, op) => matches!(op, RowOp::Get),
            ConsulTxnOp::Check(_, op) => matches!(op, RowOp::Get),
        }
    }

    /// Returns true if the operation writes or deletes a key.
    pub(super) fn writes_key(&self) -> bool {
        matches!(self, ConsulTxnOp::Key(_, op) if !op.is_read())
    }

    /// Returns true if the operation releases a lock.
    pub(super) fn releases(&self) -> bool {
        matches!(self, ConsulTxnOp::Key(_, KeyOp::Unlock(..)))
    }

    /// Returns true if the operation may increase the size of the key space.
    pub(super) fn grows(&self) -> bool {
        matches!(self, ConsulTxnOp::Key(_, KeyOp::Set(_) | KeyOp::Cas(..) | KeyOp::Lock(..)))
    }
}

impl KeyOp {
    fn is_read(&self) -> bool {
        match self {
            KeyOp::Get
            | KeyOp::GetOrEmpty
            | KeyOp::GetTree
            | KeyOp::CheckIndex(_)
            | KeyOp::CheckSession(_)
            | KeyOp::CheckAbsent => true,
            KeyOp::Set(_)
            | KeyOp::Cas(..)
            | KeyOp::Lock(..)
            | KeyOp::Unlock(..)
            | KeyOp::Delete
            | KeyOp::DeleteTree
            | KeyOp::DeleteCas(_) => false,
        }
    }
}
