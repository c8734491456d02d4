//! Commands, and their outcomes.

mod rejected;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use remora_access::{AclCommand, AclRow, Caller, InitialAccess, UserCommand};
use remora_model::{
    AclId, CheckDef, ClusterTime, Digest, Feature, Folded, Health, Index, KeyRange, LeaseId,
    NodeId, NodeName, QueryId, Revision, Role, ServiceDef, SessionId, Source, TokenId,
};

use super::LEVEL;
use super::alarms::Alarm;
use super::autopilot::Autopilot;
use super::capacity::{Capacity, MajorityCapacity};
use super::catalog::user_events::EventDef;
use super::decode_depth;
use super::import_summary::ImportSummary;
use super::links::LinkRow;
use super::names::NameCommand;
use super::prepared_query::QueryDef;
use super::rotation::RotationCommand;
use super::rows::{Key, KeyRow, NodeDef, SessionDef, Settings, TokenDef};
use super::staging::KeyBatch;
use super::txn_consul::{ConsulTxnOp, ConsulTxnResult};
use super::txn_etcd::{Txn, TxnDone};

pub use rejected::CommandRejected;

/// The content of a log entry: a command, with the cluster time that the leader assigned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    pub stamp: ClusterTime,
    pub command: Command,
}

/// A command of the replicated log. Released variants are frozen; a change is a new variant
/// (ARCHITECTURE.md, Formats).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates the cluster with its first member. The first command in the log.
    Bootstrap(ClusterBootstrap),
    /// Adds an agent to the cluster, or updates it if it joins again. Idempotent by its nonce.
    AddMember(Admission),
    /// Updates a member's address or release, or brings back one that was removed after it failed.
    UpdateMember {
        id: NodeId,
        peer_addr: SocketAddr,
        client_urls: Vec<String>,
        version: String,
        level: u32,
    },
    /// Removes a member for good, with its node and everything on it.
    RemoveMember(NodeId),
    Settings(Settings),
    Put(Put),
    DeleteRange(DeleteRange),
    Kv(KvCommand),
    Compact(Revision),
    LeaseGrant {
        id: LeaseId,
        ttl: std::time::Duration,
    },
    LeaseRevoke(LeaseId),
    /// Proposed by the leader of `term`; void in an entry of another term.
    LeaseExpire {
        ids: Vec<LeaseId>,
        term: u64,
    },
    SessionCreate(SessionDef),
    /// Does nothing if the session doesn't exist.
    SessionDestroy(SessionId),
    /// Proposed by the leader of `term`; void in an entry of another term.
    SessionExpire {
        ids: Vec<SessionId>,
        term: u64,
    },
    /// Ends the lock delays of these keys, unless a delay with another index has replaced them.
    /// Proposed by the leader of `term`; void in an entry of another term.
    LockDelayEnd {
        delays: Vec<(Key, Index)>,
        term: u64,
    },
    /// Applies all operations or none. Each operation sees the effects of the earlier ones.
    Catalog(Vec<CatalogOp>),
    /// Marks agents as failed that sent no heartbeat for their TTL. Proposed by the leader of
    /// `term`; void in an entry of another term.
    MarkAgentFailed {
        nodes: Vec<NodeId>,
        term: u64,
    },
    /// Removes agents that stayed failed for the grace time: their nodes from the catalog, and
    /// edges also from the members until they rejoin.
    RemoveFailedAgent {
        nodes: Vec<NodeId>,
        term: u64,
    },
    /// Removes tombstones and history older than these times.
    PruneHistory {
        tombstones: ClusterTime,
        history: ClusterTime,
    },
    /// Raises the feature level that is in force from this entry on.
    RaiseFeatureLevel(u32),
    /// Creates a join token.
    TokenPut(TokenPut),
    /// Revokes a join token. Revoking the bootstrap join token also revokes the tokens that were
    /// created with it.
    TokenRetire(TokenId),
    /// Stages a piece of a backup until `Restore` applies them all.
    Stage {
        id: u128,
        offset: u64,
        bytes: Bytes,
    },
    /// Replaces the state by the staged backup, and starts this lineage.
    Restore {
        id: u128,
        lineage: u64,
    },
    /// Discards the pieces that were staged under this id.
    Unstage(u128),
    /// Makes one surviving server the only one, in this lineage (`remora recover`).
    Recover {
        survivor: NodeId,
        lineage: u64,
    },
    /// Makes every replica report the checksum of its state after this entry.
    Checkpoint,
    EtcdTxn(Txn),
    /// Consul's transaction.
    ConsulTxn(Vec<ConsulTxnOp>),
    /// Raises or clears an alarm for an operator.
    Alarm {
        alarm: Alarm,
        on: bool,
    },
    /// Compacts the oldest history by one step, if it takes too much of the quota or the capacity.
    CompactForQuota,
    Account(UserCommand),
    /// Creates or replaces a prepared query. With `new` its id must not exist yet, otherwise it
    /// must.
    QueryPut {
        def: QueryDef,
        new: bool,
    },
    QueryDelete(QueryId),
    EventFire(EventDef),
    /// Sets autopilot's settings. With `cas` it does so only if that index was the last to change
    /// them.
    Autopilot {
        settings: Autopilot,
        cas: Option<Index>,
    },
    /// Changes tokens, policies and roles.
    Acl(AclCommand),
    /// Runs a command on behalf of a caller, who is authorized when it is applied. A command
    /// without this wrapper comes from an agent itself.
    OnBehalfOf(#[serde(deserialize_with = "decode_depth::command")] Box<OnBehalfOf>),
    /// Creates a join token for edges that may hold only the keys that these policies let them
    /// read. Valid from feature level 3 on.
    PolicyTokenPut(TokenPut, Arc<[AclId]>),
    /// Changes who holds or may register a name. Valid from feature level 4 on.
    Name(NameCommand),
    /// Applies the access control of a server's config where the cluster never had it. Valid from
    /// `Feature::Close` on.
    Close(CloseOn, Box<InitialAccess>),
    /// Merges etcd's staged data into the state, and starts this lineage if the key space changes.
    /// Valid from `Feature::EtcdImport` on.
    ImportEtcd {
        id: u128,
        lineage: u64,
        /// Existing data may be replaced and deleted.
        force: bool,
    },
    /// Supersedes `Restore`, `ImportEtcd` and `Recover`. Valid from `Feature::Replace` on.
    Replace(Box<Replacement>),
    /// Like `LeaseExpire`, but spares a lease that was granted again under this id after the
    /// leader's decision. Valid from `Feature::ExpireGrant` on.
    LeaseExpireGrant {
        id: LeaseId,
        /// The state's index at the decision.
        decided: Index,
        term: u64,
    },
    /// Valid from `Feature::Links` on.
    Link(Box<LinkUpdate>),
    /// Records what a server can hold. Valid from `Feature::Capacity` on.
    Capacity(NodeId, Capacity),
    /// Names the cluster's datacenter.
    Datacenter(Arc<str>),
    /// Records what a majority of the voters can hold. Valid from `Feature::MajorityQuota` on.
    MajorityCapacity(MajorityCapacity),
    /// Valid from `Feature::Rotation` on.
    Rotation(RotationCommand),
    /// Records that a backup was saved at this Unix time, in seconds. Cluster time would not do: it
    /// stops without a leader, while a backup keeps aging. Valid from `Feature::BackupTime` on.
    BackupSaved(u64),
    /// Changes an agent's place in the queue of a reload. Valid from `Feature::Slots` on.
    Slot(NodeId, SlotCommand),
    /// Stages keys of a backup, after the pieces of its file. Valid from `Feature::StagedKeys` on.
    StageKeys(Box<KeyBatch>),
}

/// What an agent may do with the locks below `RELOAD_LOCKS`, without any right to keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlotCommand {
    /// Grants the lease, and queues for the lock with it.
    Enter { lock: Arc<str>, lease: LeaseId },
    /// Revokes the lease of an `Enter`.
    Leave(LeaseId),
}

impl SlotCommand {
    /// A slot whose agent is gone is free after this time.
    pub const TTL: std::time::Duration = std::time::Duration::from_secs(30);
}

/// The occasion of a [`Command::Close`], which is applied in the same log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloseOn {
    /// As [`Command::Bootstrap`].
    Bootstrap(Box<ClusterBootstrap>),
    /// A server has started in an existing cluster.
    Start,
    /// As [`Command::Restore`], but the cluster stays closed, with the credentials that it had.
    Restore { id: u128, lineage: u64 },
}

/// A command and its caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnBehalfOf {
    pub caller: Caller,
    pub command: Command,
}

impl Command {
    /// Wraps the command, so that it runs on behalf of this caller.
    pub fn by(self, caller: Caller) -> Command {
        Command::OnBehalfOf(Box::new(OnBehalfOf { caller, command: self }))
    }

    /// Returns true if applying the command decodes the staged backup.
    pub fn reads_staged(&self) -> bool {
        match self {
            Command::OnBehalfOf(inner) => inner.command.reads_staged(),
            Command::Restore { .. }
            | Command::ImportEtcd { .. }
            | Command::Replace(_)
            | Command::Close(CloseOn::Restore { .. }, _) => true,
            _ => false,
        }
    }

    /// Returns the feature level below which the command must not enter the log, because some
    /// servers may not be able to decode it.
    pub fn min_level(&self) -> u32 {
        match self {
            Command::OnBehalfOf(inner) => inner.command.min_level(),
            Command::Name(NameCommand::FencedWrite { .. }) => Feature::FencedWrite.level(),
            Command::Name(NameCommand::LoginJoin(..)) => Feature::LoginJoin.level(),
            Command::Name(NameCommand::Exclude(_) | NameCommand::Readmit(_)) => {
                Feature::Exclusion.level()
            }
            Command::Name(NameCommand::ExcludeName(_)) => Feature::ExcludeName.level(),
            Command::Name(NameCommand::NamedTokenPut(_)) => Feature::NamedTokens.level(),
            Command::Name(_) => Feature::Names.level(),
            Command::ImportEtcd { .. } => Feature::EtcdImport.level(),
            Command::Replace(replacement) => match replacement.source {
                ReplacementSource::BackupData(_) => Feature::RestoreKeepsAccess.level(),
                _ => Feature::Replace.level(),
            },
            Command::Acl(import @ AclCommand::BeginImport(_)) => import.level(),
            Command::Slot(..) => Feature::Slots.level(),
            Command::StageKeys(_) => Feature::StagedKeys.level(),
            Command::Link(_) => Feature::Links.level(),
            Command::Capacity(..) => Feature::Capacity.level(),
            Command::MajorityCapacity(_) => Feature::MajorityQuota.level(),
            Command::Rotation(_) => Feature::Rotation.level(),
            Command::BackupSaved(_) => Feature::BackupTime.level(),
            Command::Datacenter(_) => Feature::Datacenter.level(),
            Command::LeaseExpireGrant { .. } => Feature::ExpireGrant.level(),
            Command::Kv(KvCommand::ReleaseAcquisition { .. }) => {
                Feature::ReleaseAcquisition.level()
            }
            // A new cluster has no level yet, and will have that of its first server.
            Command::Close(..) if !self.is_bootstrap() => Feature::Close.level(),
            _ => 0,
        }
    }

    /// Returns true if the command creates the cluster.
    pub fn is_bootstrap(&self) -> bool {
        matches!(self, Command::Bootstrap(_) | Command::Close(CloseOn::Bootstrap(_), _))
    }

    /// Returns true if the command has term 0, in which there is no leader. Such a command changes
    /// nothing: it only announces renewed leases, sessions and agents to all servers through the
    /// log.
    pub fn is_void(&self) -> bool {
        self.term() == Some(0)
    }

    /// Returns the only term in which this command is valid, or `None` if it is valid in every
    /// term.
    pub(super) fn term(&self) -> Option<u64> {
        match self {
            Command::LeaseExpire { term, .. }
            | Command::LeaseExpireGrant { term, .. }
            | Command::SessionExpire { term, .. }
            | Command::LockDelayEnd { term, .. }
            | Command::MarkAgentFailed { term, .. }
            | Command::RemoveFailedAgent { term, .. } => Some(*term),
            Command::Link(update) => Some(update.term),
            _ => None,
        }
    }
}

/// A new cluster and its first member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterBootstrap {
    pub cluster: u128,
    pub lineage: u64,
    pub settings: Settings,
    pub founder: Admission,
    pub trust: Trust,
    /// Enables ACLs from the start.
    pub acl: Option<Box<AclCommand>>,
}

impl ClusterBootstrap {
    /// Returns the bootstrap data of a single server without peers, for a standalone state.
    pub fn unshared(name: NodeName) -> ClusterBootstrap {
        let founder = Admission {
            name,
            nonce: 1,
            role: Role::Server,
            peer_addr: (Ipv4Addr::LOCALHOST, 0).into(),
            client_urls: Vec::new(),
            version: String::new(),
            level: LEVEL,
            token: None,
        };
        let (settings, trust) = (Settings::default(), Trust::default());
        ClusterBootstrap { cluster: 1, lineage: 1, settings, founder, trust, acl: None }
    }
}

/// The root key that joining agents must trust, and the join tokens that they may use.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Trust {
    /// The digest of the certificate authority's root key. `None` in a cluster without
    /// certificates, which is a single agent on loopback.
    pub root: Option<Digest>,
    /// The join tokens that were created before the cluster. The one for servers is the bootstrap
    /// join token.
    pub offline: Vec<TokenDef>,
}

/// Replaces the state, and starts a new lineage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    pub source: ReplacementSource,
    pub lineage: u64,
    pub safeguards: Safeguards,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplacementSource {
    /// The backup that was staged under this id, with its access control.
    Backup(u128),
    /// As [`Command::ImportEtcd`].
    Etcd { id: u128, force: bool },
    /// As [`Command::Recover`]. It never enters the log, so it is valid at every feature level.
    Survivor(NodeId),
    /// Like `Backup`, but the cluster that has saved it keeps its current access control. Valid from
    /// `Feature::RestoreKeepsAccess` on.
    BackupData(u128),
}

/// Whose ACLs and etcd users a cluster has after the restore of one of its own backups. Another
/// cluster always gets those of the backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AccessAfterRestore {
    /// The backup may have credentials that were revoked since.
    #[default]
    Current,
    Backup,
}

/// What only the proposer of a [`Replacement`] knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Safeguards {
    /// A number above all that a lost cluster can have issued: see [`Safeguards::floor_at`]. 0 for
    /// etcd's data if it has etcd's last write, so that its numbers continue.
    pub floor: u64,
    /// The credentials of the server's config.
    pub access: InitialAccess,
    /// The backup may disable access control that the config doesn't ask for.
    pub allow_open: bool,
}

/// Changes the catalog of a link, and then its row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkUpdate {
    pub name: Arc<str>,
    /// The term of the leader that has read the other datacenter. Its successor reads a newer catalog.
    pub term: u64,
    pub ops: Vec<CatalogOp>,
    /// `None` removes the link with its catalog.
    pub row: Option<Arc<LinkRow>>,
}

/// A join token that the running cluster creates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenPut {
    pub def: TokenDef,
    /// Counted in cluster time from this command on. `None` if it never expires.
    pub ttl: Option<std::time::Duration>,
    /// The number of agents that may join with it. `None` if unlimited.
    pub uses: Option<u64>,
}

/// A request to become a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    pub name: NodeName,
    /// Generated and fsynced by the joining agent before it sends the request.
    pub nonce: u128,
    pub role: Role,
    pub peer_addr: SocketAddr,
    pub client_urls: Vec<String>,
    pub version: String,
    /// The highest feature level that the agent's release supports.
    pub level: u32,
    /// The join token that the agent has proven to hold. `None` for a member that is known by its
    /// certificate, or in a cluster without certificates.
    pub token: Option<TokenId>,
}

/// etcd's put request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    pub key: Key,
    pub value: Bytes,
    pub lease: LeaseId,
    pub prev_kv: bool,
    pub ignore_value: bool,
    pub ignore_lease: bool,
}

/// etcd's delete request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRange {
    pub range: KeyRange,
    pub prev_kv: bool,
}

/// Consul's writes of keys. `cas` is the revision at which the key must be; 0 requires that the key
/// is absent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvCommand {
    Set {
        key: Key,
        value: Bytes,
        flags: u64,
        cas: Option<Revision>,
    },
    Delete {
        key: Key,
        cas: Option<Revision>,
    },
    DeleteTree {
        prefix: Key,
    },
    /// Acquires the key's lock for a session. Fails if another session holds it or a lock delay is
    /// in effect.
    Acquire {
        key: Key,
        value: Bytes,
        flags: u64,
        session: SessionId,
    },
    /// Releases the key's lock, if the session holds it.
    Release {
        key: Key,
        value: Bytes,
        flags: u64,
        session: SessionId,
    },
    /// Like `Release`, but spares a later acquisition of the same session. Valid from
    /// `Feature::ReleaseAcquisition` on.
    ReleaseAcquisition {
        key: Key,
        value: Bytes,
        flags: u64,
        session: SessionId,
        /// The [`crate::KeyRow::acquisition`] that the caller holds.
        acquisition: (Revision, u64),
    },
}

/// One step of a change to the catalog. Node names are folded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogOp {
    PutNode(NodeDef),
    PutInstance {
        node: Folded,
        def: ServiceDef,
        source: Source,
    },
    PutCheck {
        node: Folded,
        def: CheckDef,
        status: Health,
        output: String,
        source: Source,
    },
    /// Updates the status and output of a check. Does nothing if the check doesn't exist.
    Report {
        node: Folded,
        check: Arc<str>,
        status: Health,
        output: String,
    },
    RemoveNode(Folded),
    RemoveInstance {
        node: Folded,
        id: Arc<str>,
    },
    RemoveCheck {
        node: Folded,
        id: Arc<str>,
    },
}

impl CatalogOp {
    /// Returns the node that the operation changes.
    pub fn node(&self) -> Folded {
        match self {
            CatalogOp::PutNode(def) => Folded::new(&def.name),
            CatalogOp::PutInstance { node, .. }
            | CatalogOp::PutCheck { node, .. }
            | CatalogOp::Report { node, .. }
            | CatalogOp::RemoveNode(node)
            | CatalogOp::RemoveInstance { node, .. }
            | CatalogOp::RemoveCheck { node, .. } => node.clone(),
        }
    }
}

/// The result of an applied command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Done,
    Put {
        prev: Option<Arc<KeyRow>>,
        /// The revision that the put created.
        revision: Revision,
    },
    Deleted {
        count: u64,
        prev: Vec<(Key, Arc<KeyRow>)>,
        /// The revision that the deletion created, or the current one if nothing was deleted.
        revision: Revision,
    },
    /// True if the condition of a Consul write held.
    Kv(bool),
    Admitted {
        id: NodeId,
        cluster: u128,
    },
    Refused(CommandRejected),
    Restored {
        /// The revision of all keys after the restore.
        revision: Revision,
        keys: u64,
    },
    Txn {
        done: TxnDone,
        /// The revision that the transaction created, or the current one if it wrote nothing.
        revision: Revision,
    },
    Sequence(ConsulTxnResult),
    /// True if the alarm is raised now, or was raised before this command.
    Alarm(bool),
    /// The token, policy or role that was written.
    Acl(AclRow),
    /// This member holds the name, and has been challenged. The command has to be repeated once
    /// the challenge is answered or has expired.
    Challenged(NodeId),
    Imported(Box<ImportSummary>),
}

/// The outcome of a command, with the key space's revision after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Effect {
    pub outcome: Outcome,
    /// The key space's revision right after the command. `None` if the responding agent's release
    /// doesn't report it.
    pub revision: Option<Revision>,
}

impl Effect {
    /// Returns the key space's revision right after the command, if it was reported.
    pub fn revision(&self) -> Option<Revision> {
        match &self.outcome {
            Outcome::Put { revision, .. }
            | Outcome::Deleted { revision, .. }
            | Outcome::Txn { revision, .. } => Some(*revision),
            _ => self.revision,
        }
    }
}

impl From<Outcome> for Effect {
    fn from(outcome: Outcome) -> Effect {
        Effect { outcome, revision: None }
    }
}
