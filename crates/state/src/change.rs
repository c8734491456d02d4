//! The changes of a command: rows put and deleted. Followers apply them, and watchers read them.

use std::borrow::Cow;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_access::footprint::Footprint as _;
use remora_access::{AclChange, EncryptedSecret, PasswordHash, UserChange};
use remora_model::{
    AclId, Applied, ClusterTime, Folded, Index, LeaseId, Member, NodeId, QueryId, Revision,
    SessionId, TokenId,
};

use super::alarms::{Alarm, RaisedBy};
use super::autopilot::AutopilotRow;
use super::capacity::{Capacity, MajorityCapacity};
use super::catalog::user_events::EventDef;
use super::claims::NameChange;
use super::import_record::ImportRecord;
use super::links::LinkChange;
use super::mvcc::history::KeyEvent;
use super::mvcc::quota_usage;
use super::prepared_query::QueryRow;
use super::rotation::RotationChange;
use super::rows::{
    CheckKey, CheckRow, Identity, InstanceKey, InstanceRow, Key, KeyRow, LeaseRow, LockDelay,
    NodeRow, SessionRow, TokenRow,
};
use super::staging::{Piece, StagedKeys};

/// The effect of one log entry. An entry without effect (a blank, a membership change, a command
/// that changed nothing) still advances `applied`, so that waiters for a log position make
/// progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    pub applied: Applied,
    /// Cluster time after the entry.
    pub stamp: ClusterTime,
    /// The state's index after the entry.
    pub index: Index,
    /// The key space's revision after the entry.
    pub revision: Revision,
    pub rows: Vec<Change>,
}

/// One row put (`Some`) or deleted (`None`). A put row is always complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    Identity(Identity),
    Member(NodeId, Option<Member>),
    /// A key event of `Changes::revision`. The order in `rows` is the sub-revision.
    Key(Key, Option<Arc<KeyRow>>),
    Lease(LeaseId, Option<LeaseRow>),
    Session(SessionId, Option<Arc<SessionRow>>),
    /// A lock delay that begins or ends.
    LockDelay(Key, Option<LockDelay>),
    Node(Folded, Option<Arc<NodeRow>>),
    Instance(InstanceKey, Option<Arc<InstanceRow>>),
    Check(CheckKey, Option<Arc<CheckRow>>),
    /// History below this revision was compacted.
    Compacted(Revision),
    /// Tombstones up to this revision were removed.
    Floor(Revision),
    /// Servers only; not replicated to edges.
    Token(TokenId, Option<TokenRow>),
    /// History and tombstones start over at this revision, with the current keys.
    Rebased(Revision),
    /// A piece of a backup that is being restored; `None` discards all pieces. Servers only.
    Staged(Option<Piece>),
    /// Every replica reports the checksum of its state after this entry.
    Checkpoint,
    Alarm(Alarm, Option<RaisedBy>),
    Account(UserChange),
    Query(QueryId, Option<Arc<QueryRow>>),
    /// An event by its number; `None` if it was evicted.
    Event(u64, Option<Arc<EventDef>>),
    Autopilot(AutopilotRow),
    /// Servers only; not replicated to edges.
    Password(Arc<str>, Option<PasswordHash>),
    Acl(AclChange),
    /// Servers only; not replicated to edges.
    Secret(AclId, Option<EncryptedSecret>),
    /// A former member that may rejoin with its certificate, or `None` if it no longer may.
    Lost(NodeId, Option<Member>),
    /// The policies that restrict an edge's view; `None` if it replicates everything. Sent from
    /// feature level 3 on.
    MemberPolicies(NodeId, Option<Arc<[AclId]>>),
    /// The policies that a join token gives to the edges that join with it. Servers only; not
    /// replicated to edges.
    TokenPolicies(TokenId, Option<Arc<[AclId]>>),
    /// Sent from feature level 4 on.
    Name(NameChange),
    /// The record of the last import. Servers only; not replicated to edges.
    Imported(Option<Arc<ImportRecord>>),
    /// A change of the link to this datacenter. Sent from feature level 6 on.
    Link(Arc<str>, LinkChange),
    /// Sent from feature level 7 on.
    Capacity(NodeId, Option<Capacity>),
    /// Sent from feature level 7 on.
    Datacenter(Arc<str>),
    /// The index at which an ACL token was imported. Servers only; from feature level 7 on.
    ImportedToken(AclId, Option<Index>),
    /// Sent from feature level 8 on.
    MajorityCapacity(MajorityCapacity),
    /// Sent from feature level 8 on.
    Rotation(RotationChange),
    /// The Unix time of the last backup. Servers only; from feature level 8 on.
    BackupSaved(u64),
    /// Keys of a backup that is being restored. Servers only; from feature level 9 on.
    StagedKeys(Box<StagedKeys>),
}

impl Changes {
    /// Returns the approximate number of bytes that these changes keep in memory.
    pub fn weight(&self) -> usize {
        size_of::<Changes>() + self.rows.iter().map(Change::weight).sum::<usize>()
    }

    /// Returns the changes that are replicated to edges: all but those for servers only.
    pub fn shared(&self) -> Cow<'_, Changes> {
        if !self.rows.iter().any(Change::is_secret) {
            return Cow::Borrowed(self);
        }
        let rows = self.rows.iter().filter(|row| !row.is_secret()).cloned().collect();
        Cow::Owned(Changes { rows, ..*self })
    }

    /// Returns the shared changes for a state from [`crate::State::without_keys`].
    pub fn without_keys(&self) -> Changes {
        Changes { rows: self.rows_without_keys().cloned().collect(), ..*self }
    }

    /// Returns true if there is a row that [`Changes::without_keys`] keeps.
    pub fn concern_more_than_keys(&self) -> bool {
        self.rows_without_keys().next().is_some()
    }

    fn rows_without_keys(&self) -> impl Iterator<Item = &Change> {
        self.rows.iter().filter(|row| !row.is_of_keys() && !row.is_secret())
    }

    /// Returns true if replicas are compared after this entry.
    pub fn is_checkpoint(&self) -> bool {
        self.rows.contains(&Change::Checkpoint)
    }

    /// Returns the key events, in the order of their sub-revisions.
    pub fn key_events(&self) -> impl Iterator<Item = KeyEvent> + '_ {
        self.rows.iter().filter_map(|change| match change {
            Change::Key(key, row) => Some(KeyEvent { key: key.clone(), row: row.clone() }),
            _ => None,
        })
    }
}

impl Change {
    /// Returns true if the change never leaves the servers.
    fn is_secret(&self) -> bool {
        matches!(
            self,
            Change::Token(..)
                | Change::Staged(_)
                | Change::StagedKeys(_)
                | Change::Imported(_)
                | Change::Password(..)
                | Change::Secret(..)
                | Change::ImportedToken(..)
                | Change::BackupSaved(_)
                | Change::TokenPolicies(..)
                | Change::Name(NameChange::TokenServices(..))
                | Change::Name(NameChange::MemberToken(..))
                | Change::Name(NameChange::TokenTracked(..))
                | Change::Name(NameChange::LostAt(..) | NameChange::AppsEnded(_))
                | Change::Name(NameChange::Exclusion(..) | NameChange::TokenCreated(..))
                | Change::Name(NameChange::TokenName(..) | NameChange::FormerServer(..))
                | Change::Name(NameChange::TokenServer(..) | NameChange::TokenLeftBehind(..))
                | Change::Name(NameChange::TokenRegistersByPolicy(_))
                | Change::Name(NameChange::ExcludedToken(..))
        )
    }

    /// Returns true for the change of a key, or of a lease or session, which own keys.
    fn is_of_keys(&self) -> bool {
        matches!(
            self,
            Change::Key(..) | Change::Lease(..) | Change::Session(..) | Change::LockDelay(..)
        )
    }

    /// Returns true if the change isn't visible to any query, and advances no index.
    pub(super) fn is_quiet(&self) -> bool {
        matches!(
            self,
            Change::Staged(_)
                | Change::StagedKeys(_)
                | Change::Checkpoint
                | Change::Capacity(..)
                | Change::MajorityCapacity(_)
                | Change::Datacenter(_)
                | Change::BackupSaved(_)
                | Change::Link(_, LinkChange::TableIndexes(_))
        )
    }

    fn weight(&self) -> usize {
        let row = match self {
            Change::Key(key, None) | Change::LockDelay(key, None) => key.len(),
            Change::Staged(Some(piece)) => piece.bytes.len(),
            Change::StagedKeys(staged) => {
                let sizes =
                    staged.rows.iter().map(|(key, row)| quota_usage::version(key, Some(row)));
                sizes.sum::<u64>() as usize
            }
            change => change.footprint(),
        };
        size_of::<Change>() + row
    }

    /// Returns this change of the catalog as one of a link's. Other changes have no counterpart.
    pub fn in_link(self, name: &Arc<str>) -> Option<Change> {
        let change = match self {
            Change::Node(name, row) => LinkChange::Node(name, row),
            Change::Instance(key, row) => LinkChange::Instance(key, row),
            Change::Check(key, row) => LinkChange::Check(key, row),
            _ => return None,
        };
        Some(Change::Link(name.clone(), change))
    }
}
