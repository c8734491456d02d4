//! The replicated state: commands, changes, queries, the snapshot format.
//!
//! Pure: no clock, no I/O, no random numbers. A clone is O(1) and shares all data, so readers never
//! block the writer.
//!
//! The modules form ordered parts, and each part imports only from itself and those before it.
//! `tests/it/tidy.rs` reads this table.
//!
//! | modules | job |
//! |---|---|
//! | `decode_depth`, `interpolation`, `topic`, `tree` | building blocks |
//! | `alarms`, `autopilot`, `claims`, `fields`, `import_record`, `import_summary`, `rotation`, `rows`, `scope` | rows |
//! | `State`, `capacity`, `catalog`, `change`, `footprint`, `held_keys`, `links`, `mvcc`, `prepared_query`, `staging` | the tables, with their lookups and sizes |
//! | `command`, `names`, `scan_budget`, `service_limit`, `space_effect`, `txn_consul`, `txn_etcd` | requests and their outcomes |
//! | `datacenter`, `history_query`, `key_diff`, `mirror`, `response_size`, `size_limits` | further queries |
//! | `authorize`, `authorize_catalog`, `unprivileged` | what a caller may do |
//! | `snapshot` | snapshots and backups |
//! | `view` | what an agent replicates if it does not hold everything |
//! | `apply_changes`, `invariants`, `unsent_rows` | applies changes to the tables |
//! | `replacement` | the rules for replacing the whole state |
//! | `import` | plans an import of etcd's data |
//! | `commands` | evaluates a command, and returns its changes |
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod alarms;
mod apply_changes;
mod authorize;
mod authorize_catalog;
mod autopilot;
mod capacity;
mod catalog;
mod change;
mod claims;
mod command;
mod commands;
mod datacenter;
mod decode_depth;
mod fields;
mod footprint;
mod held_keys;
mod history_query;
mod import;
mod import_record;
mod import_summary;
pub mod interpolation;
mod invariants;
mod key_diff;
mod links;
mod mirror;
mod mvcc;
pub mod names;
mod prepared_query;
mod replacement;
mod response_size;
pub mod rotation;
mod rows;
mod scan_budget;
mod scope;
mod service_limit;
mod size_limits;
mod snapshot;
mod space_effect;
mod staging;
mod topic;
mod tree;
mod txn_consul;
mod txn_etcd;
mod unprivileged;
mod unsent_rows;
mod view;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use remora_access::{Acl, EncryptedSecret, PasswordHash, UserTable};
use remora_model::{
    AclId, Applied, ClusterTime, Feature, Folded, Index, LeaseId, Member, NodeId, Revision, Role,
    TokenId, fold,
};

use catalog::Catalog;
use catalog::recent_changes::RecentChanges;
use catalog::sessions::Sessions;
use catalog::user_events::Events;
use claims::Names;
use fields::{MemberName, MemberNonce};
use held_keys::HeldRanges;
use import_record::ImportRecord;
use links::Links;
use mvcc::key_table::{Keys, Tombstones};
use mvcc::recent_revisions::RecentRevisions;
use prepared_query::Queries;
use rotation::Rotation;
use tree::RowIndex;

pub use alarms::{Alarm, AlarmKind, RaisedBy};
pub use authorize::KeyRight;
pub use autopilot::{Autopilot, AutopilotRow};
pub use capacity::quota::Quota;
pub use capacity::{Bounds, Capacity, MajorityCapacity, Resource};
pub use catalog::agent_health::{
    ABSENT, AgentHealth, LEFT, PRESENCE_CHECK, PRESENT, STOPPED_CHECK, presence_check,
    stopped_check,
};
pub use catalog::catalog_rows::CatalogRows;
pub use catalog::health_view::InstanceView;
pub use catalog::liveness_rows::LivenessRows;
pub use catalog::user_events::EventDef;
pub use change::{Change, Changes};
pub use command::{
    AccessAfterRestore, Admission, CatalogOp, CloseOn, ClusterBootstrap, Command, CommandRejected,
    DeleteRange, Effect, KvCommand, LinkUpdate, OnBehalfOf, Outcome, Proposal, Put, Replacement,
    ReplacementSource, Safeguards, SlotCommand, TokenPut, Trust,
};
pub use datacenter::{DEFAULT_DATACENTER, OwnDatacenter};
pub use footprint::{KEY_DELETION, RESERVED_OUTPUT, Usage, reserved_output};
pub use held_keys::{HeldKeys, KeyGrant, NotHeld};
pub use history_query::{EventsPage, EventsQuery, HistoryPage, HistoryQuery};
pub use import::etcd_data::{EtcdData, EtcdKey, EtcdLease, EtcdRole, EtcdUser, InvalidEtcdData};
pub use import_record::ImportId;
pub use import_summary::{ImportConflict, ImportCounts, ImportRejected, ImportSummary};
pub use key_diff::{KeyDiff, KnownKeys};
pub use links::{
    DeniedServices, Freshness, LinkChange, LinkError, LinkErrorKind, LinkRow, LinkedServices,
    NoPath, Unavailable,
};
pub use mirror::{IMPORT_MARK, MIRRORED, MIRRORED_NODE_CHECK};
pub use mvcc::folder::FolderEntry;
pub use mvcc::hash::KeyHash;
pub use mvcc::history::{History, HistoryEvent, KeyEvent};
pub use mvcc::key_table::KeyVersion;
pub use mvcc::past::Past;
pub use mvcc::quota_usage::VERSION as KEY_OVERHEAD;
pub use mvcc::range::{RangeError, RangeQuery, RangeResult, SortBy};
pub use mvcc::revision_log::{KeyVersions, RevisionLog};
pub use prepared_query::execute::{Failover, is_near_agent, near};
pub use prepared_query::{QueryDef, QueryRejected, QueryRow, QueryTarget, QueryTemplate};
pub use rows::{
    Behavior, CheckKey, CheckRow, HistoryMark, Identity, InstanceKey, InstanceRow, Key, KeyRow,
    LeaseRow, Lock, LockDelay, NodeDef, NodeRow, ServiceCheck, SessionDef, SessionRow, Settings,
    TokenDef, TokenRow, Tombstone,
};
pub use scope::{Extent, SnapshotScope, View};
pub use size_limits::SizeLimits;
pub use snapshot::backup::{BackupError, BackupHead, BackupReader, BackupSummary, backup_end};
pub use snapshot::format::{Decoder, SnapshotError};
pub use space_effect::SpaceEffect;
pub use staging::split::RestoreCost;
pub use staging::{KeyBatch, KeyMemory, Piece, StagedKeys, Staging};
pub use topic::Topic;
pub use txn_consul::{
    CheckPut, ConsulTxnOp, ConsulTxnResult, ConsulTxnRow, KeyOp, KeyPut, OpError, OpFailure, RowOp,
};
pub use txn_etcd::{Compare, Relation, Target, Txn, TxnAnswer, TxnDone, TxnOp};
pub use view::{StateDiff, ViewChanges};

/// The highest feature level that this build supports. All servers must evaluate a command alike,
/// so a change to the decisions of `State::apply` takes effect only from a new level on.
pub const LEVEL: u32 = 9;

/// The whole state at one position of the log. Rows are private: only `apply_changes` mutates them.
#[derive(Clone)]
pub struct State {
    applied: Applied,
    stamp: ClusterTime,
    index: Index,
    revision: Revision,
    /// Tombstones up to this revision were removed.
    floor: Revision,
    identity: Identity,
    members: OrdMap<NodeId, Arc<Member>>,
    /// Edges and relays that were removed from the members because they failed. They may rejoin.
    lost: OrdMap<NodeId, Arc<Member>>,
    /// Derived: the members and the lost members, by name.
    agent_names: RowIndex<MemberName>,
    /// Derived: the members and the lost members, by join nonce.
    agent_nonces: RowIndex<MemberNonce>,
    /// Derived: the servers and relays among these agents. Edges may be a thousand times as many.
    upstreams: OrdSet<NodeId>,
    keys: Keys,
    tombstones: Tombstones,
    leases: OrdMap<LeaseId, LeaseRow>,
    sessions: Sessions,
    alarms: OrdMap<Alarm, RaisedBy>,
    capacities: OrdMap<NodeId, Capacity>,
    majority_capacity: Option<MajorityCapacity>,
    /// Derived from the capacities: the bounds of feature level 7.
    smallest_bounds: Option<Bounds>,
    catalog: Catalog,
    links: Links,
    datacenter: Option<Arc<str>>,
    /// If `catalog` is that of a link: the only services that it replicates.
    linked_services: Option<LinkedServices>,
    /// If `catalog` is that of a link: its datacenter, which decides the policies that apply.
    linked_datacenter: Option<Arc<str>>,
    queries: Queries,
    events: Events,
    autopilot: AutopilotRow,
    /// Derived: the bytes of the current keys, as the quota counts them.
    keys_size: u64,
    /// Derived: [`Usage::value_discount`].
    value_discount: u64,
    /// Derived: the memory of the tombstones.
    tombstones_size: u64,
    accounts: UserTable,
    acl: Acl,
    /// The policies that restrict each edge's view. An edge without any replicates everything.
    member_policies: OrdMap<NodeId, Arc<[AclId]>>,
    names: Names,
    rotation: Rotation,
    /// On an edge with a view: the part of the state that it replicates.
    view: Option<Arc<View>>,
    /// On an edge with a view: the ranges of keys that it has asked for.
    held: Option<HeldRanges>,
    /// Derived: the keys attached to each lease.
    lease_keys: OrdMap<LeaseId, OrdSet<Key>>,
    /// Derived: the tombstones, oldest first.
    deletions: OrdSet<(Revision, Key)>,
    /// Servers only: the history of the keys.
    history: Option<History>,
    /// Derived, on agents without a history: the newest revisions.
    recent: RecentRevisions,
    /// Derived: the services that changed last.
    recent_changes: RecentChanges,
    /// Servers only: the join tokens.
    tokens: OrdMap<TokenId, TokenRow>,
    /// Servers only: the policies of join tokens.
    token_policies: OrdMap<TokenId, Arc<[AclId]>>,
    /// Servers only: the password hashes of users.
    passwords: OrdMap<Arc<str>, PasswordHash>,
    /// Servers only: the secrets of ACL tokens, encrypted so that only servers can read them.
    secrets: OrdMap<AclId, EncryptedSecret>,
    /// Servers only: when ACL tokens were imported, including those that were revoked since.
    imported_tokens: OrdMap<AclId, Index>,
    /// Servers only: a backup that is being restored.
    staging: Option<Staging>,
    /// Servers only: the last import of etcd's data.
    import: Option<Arc<ImportRecord>>,
    /// Servers only: the Unix time of the last backup, in seconds.
    last_backup: Option<u64>,
}

impl Default for State {
    fn default() -> State {
        State::new(SnapshotScope::Shared)
    }
}

impl State {
    /// Returns the empty state of a cluster that doesn't exist yet. Only servers keep a history.
    pub fn new(part: SnapshotScope) -> State {
        State {
            applied: Applied::default(),
            stamp: ClusterTime::default(),
            index: 0,
            revision: 1,
            floor: 0,
            identity: Identity::default(),
            members: OrdMap::new(),
            lost: OrdMap::new(),
            agent_names: RowIndex::default(),
            agent_nonces: RowIndex::default(),
            upstreams: OrdSet::new(),
            keys: Keys::default(),
            tombstones: Tombstones::default(),
            leases: OrdMap::new(),
            sessions: Sessions::default(),
            alarms: OrdMap::new(),
            capacities: OrdMap::new(),
            majority_capacity: None,
            smallest_bounds: None,
            catalog: Catalog::default(),
            links: Links::new(),
            datacenter: None,
            linked_services: None,
            linked_datacenter: None,
            queries: Queries::default(),
            events: Events::new(),
            autopilot: AutopilotRow::default(),
            keys_size: 0,
            value_discount: 0,
            tombstones_size: 0,
            accounts: UserTable::default(),
            acl: Acl::default(),
            member_policies: OrdMap::new(),
            names: Names::default(),
            rotation: Rotation::default(),
            view: None,
            held: None,
            lease_keys: OrdMap::new(),
            deletions: OrdSet::new(),
            history: (part == SnapshotScope::Server).then(History::default),
            recent: RecentRevisions::default(),
            recent_changes: RecentChanges::default(),
            tokens: OrdMap::new(),
            token_policies: OrdMap::new(),
            passwords: OrdMap::new(),
            secrets: OrdMap::new(),
            imported_tokens: OrdMap::new(),
            staging: None,
            import: None,
            last_backup: None,
        }
    }

    /// Returns the log position of the last applied entry.
    pub fn applied(&self) -> Applied {
        self.applied
    }

    /// Returns the cluster time of the last command.
    pub fn stamp(&self) -> ClusterTime {
        self.stamp
    }

    /// Returns the number of commands that have changed anything.
    pub fn index(&self) -> Index {
        self.index
    }

    /// Returns the key space's revision, as etcd counts it.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns false until the first write of a key, or a restore. Every view knows this.
    pub fn has_data(&self) -> bool {
        self.revision > 1
    }

    /// Returns the cluster's id, lineage and settings.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns true if the cluster's feature level includes the feature.
    pub fn supports(&self, feature: Feature) -> bool {
        self.identity.level >= feature.level()
    }

    /// Returns true if the cluster has been bootstrapped.
    pub fn is_bootstrapped(&self) -> bool {
        self.identity.cluster != 0
    }

    /// Returns all members, ordered by id.
    pub fn members(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.members.values()
    }

    pub fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Returns the members that are servers or relays, ordered by id.
    pub fn servers_and_relays(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.upstreams.iter().filter_map(|id| self.member(*id))
    }

    /// Returns the members that are servers, ordered by id.
    pub fn servers(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.servers_and_relays().filter(|member| member.role == Role::Server)
    }

    /// Returns the member with this id.
    pub fn member(&self, id: NodeId) -> Option<&Arc<Member>> {
        self.members.get(&id)
    }

    /// Returns the member with this name, ignoring case.
    pub fn member_named(&self, name: &str) -> Option<&Arc<Member>> {
        self.ids_named(&Folded::new(name)).find_map(|id| self.member(id))
    }

    /// Returns a former member that was removed because it failed, and that may rejoin. Its URLs
    /// and release aren't known.
    pub fn lost_member(&self, id: NodeId) -> Option<&Arc<Member>> {
        self.lost.get(&id)
    }

    /// Returns a former member by its name, which no current member has.
    pub fn lost_member_named(&self, name: &str) -> Option<&Arc<Member>> {
        self.ids_named(&Folded::new(name)).find_map(|id| self.lost_member(id))
    }

    /// Returns a member, or a former one that may rejoin.
    pub fn agent(&self, id: NodeId) -> Option<&Arc<Member>> {
        self.member(id).or_else(|| self.lost_member(id))
    }

    fn agent_named(&self, name: &Folded) -> Option<&Arc<Member>> {
        self.ids_named(name).find_map(|id| self.agent(id))
    }

    fn ids_named(&self, name: &Folded) -> impl Iterator<Item = NodeId> {
        let from_name = self.agent_names.iter_from(move |known| *known < *name.as_str());
        let named = from_name.take_while(move |agent| fold(agent.name.as_str()) == name.as_str());
        named.map(|agent| agent.id)
    }

    /// Returns a node's name. If an agent has that name too, the string is the agent's.
    fn shared_name(&self, name: &Folded) -> Folded {
        let known = self.agent_named(name).map(|agent| agent.name.folded());
        known.filter(|known| known == name).unwrap_or_else(|| name.clone())
    }

    /// Returns the lease, if it was granted and hasn't ended.
    pub fn lease(&self, id: LeaseId) -> Option<&LeaseRow> {
        self.leases.get(&id)
    }

    /// Returns all leases, ordered by id. The leader tracks the expiry of each.
    pub fn leases(&self) -> impl Iterator<Item = &LeaseRow> {
        self.leases.values()
    }

    /// Returns the keys that are deleted when the lease ends, in order.
    pub fn lease_keys(&self, id: LeaseId) -> impl Iterator<Item = &Key> {
        self.lease_keys.get(&id).into_iter().flat_map(|keys| keys.iter())
    }

    /// Returns the join token, if it exists and this is a server's state.
    pub fn token(&self, id: TokenId) -> Option<&TokenRow> {
        self.tokens.get(&id)
    }

    /// Returns all join tokens, ordered by id. Edges have none.
    pub fn tokens(&self) -> impl Iterator<Item = &TokenRow> {
        self.tokens.values()
    }

    /// Returns the join tokens that admit no new agents any more: the expired ones, oldest first,
    /// then those that are used up. Agents that joined with them may still use them to rejoin.
    pub fn spent_tokens(&self, now: ClusterTime) -> Vec<TokenId> {
        let expired = |row: &TokenRow| row.ends.filter(|ends| *ends <= now);
        let spent = self.tokens().filter(|row| expired(row).is_some() || row.left == Some(0));
        let mut spent: Vec<&TokenRow> = spent.collect();
        spent.sort_by_key(|row| (expired(row).is_none(), row.ends));
        spent.into_iter().map(|row| row.def.id).collect()
    }

    /// Returns etcd's users and roles, and whether they are enabled.
    pub fn accounts(&self) -> &UserTable {
        &self.accounts
    }

    /// Returns Consul's tokens, policies and roles, and whether they are enabled.
    pub fn acl(&self) -> &Acl {
        &self.acl
    }

    /// Returns whether another state of this cluster has the same ACLs and users.
    pub fn has_same_access(&self, other: &State) -> bool {
        self.acl.changes_since(&other.acl).next().is_none()
            && self.accounts.changes_since(&other.accounts).next().is_none()
    }

    /// Returns the encrypted secret of an ACL token, if this is a server's state.
    pub fn secret(&self, accessor: AclId) -> Option<&EncryptedSecret> {
        self.secrets.get(&accessor)
    }

    /// Returns the encrypted secrets of all ACL tokens. Edges have none.
    pub fn secrets(&self) -> impl Iterator<Item = (&AclId, &EncryptedSecret)> {
        self.secrets.iter()
    }

    /// Returns the progress of the rotation of the agents' CA.
    pub fn rotation(&self) -> &Rotation {
        &self.rotation
    }

    /// Returns the hash of a user's password, if the user has one and this is a server's state.
    pub fn password(&self, user: &str) -> Option<&PasswordHash> {
        self.passwords.get(user)
    }

    /// Flips a bit of a key or a node, as a memory error would. For tests of the checksums.
    #[cfg(any(test, feature = "test-util"))]
    pub fn corrupt(&mut self, key: &[u8]) {
        if let Some(row) = self.keys.get(key) {
            let row = KeyRow { flags: row.flags ^ 1, ..KeyRow::clone(row) };
            self.keys.insert(KeyVersion::of(Key::copy_from_slice(key), Arc::new(row)));
        } else {
            let name = Folded::new(&String::from_utf8_lossy(key));
            self.catalog.nodes.update(&name, |node| Arc::make_mut(&mut node.row).create ^= 1);
        }
    }

    /// Returns the history of the keys, or `None` on an edge.
    pub fn history(&self) -> Option<&History> {
        self.history.as_ref()
    }

    /// Returns the raised alarms, ordered by kind and member.
    pub fn alarms(&self) -> impl Iterator<Item = Alarm> {
        self.alarms.keys().copied()
    }

    /// Returns the alarm that the quota has raised. That of an operator does not count.
    pub fn quota_alarm(&self) -> Option<Alarm> {
        self.alarms.iter().find(|(_, by)| **by == RaisedBy::Quota).map(|(alarm, _)| *alarm)
    }

    /// Returns true if an alarm of this kind is raised.
    pub fn has_alarm(&self, kind: AlarmKind) -> bool {
        // Every write asks, and imbl's iterators are costly even for an empty map.
        !self.alarms.is_empty() && self.alarms.keys().any(|alarm| alarm.kind == kind)
    }

    /// Returns the current autopilot settings.
    pub fn autopilot(&self) -> &AutopilotRow {
        &self.autopilot
    }

    /// Returns the backup that is being restored, as far as it was received.
    pub fn staging(&self) -> Option<&Staging> {
        self.staging.as_ref()
    }

    /// Returns the Unix time of the last backup in seconds, if this is a server's state.
    pub fn last_backup(&self) -> Option<u64> {
        self.last_backup
    }

    /// Returns etcd's revision at the last import.
    pub fn imported_revision(&self) -> Option<Revision> {
        // After the restore of an older backup, the record may have only users and roles.
        Some(self.import.as_ref()?.head.summary.source_revision).filter(|revision| *revision > 0)
    }

    /// Returns the digest of etcd's cluster and keys at the last import. It is 0 after the import of a
    /// file, and random after an import by release 0.1.
    pub fn imported_source(&self) -> Option<u32> {
        self.imported_revision()?;
        Some(ImportId(self.import.as_ref()?.head.id).source())
    }

    /// Returns the summary of the last import, if it was staged under this id.
    pub fn import_summary(&self, id: u128) -> Option<&ImportSummary> {
        let head = &self.import.as_ref()?.head;
        (head.id == id).then_some(&head.summary)
    }
}
