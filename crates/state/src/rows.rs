//! The rows of the state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use remora_model::{
    CheckDef, ClusterTime, Digest, Folded, Health, Index, LeaseId, NodeId, Revision, Role,
    ServiceDef, SessionId, SortedMap, Source, TokenId, limits,
};

/// A key: any bytes, 1 to `limits::KEY` of them.
pub type Key = Bytes;

/// Returns bytes for long-term storage. A clone would add a shared header of 32 bytes to the buffer
/// for as long as it lives, so short ones are copied instead.
pub(crate) fn unshared(bytes: &Bytes) -> Bytes {
    const MAX_COPIED: usize = 1024;
    if bytes.len() <= MAX_COPIED { Bytes::copy_from_slice(bytes) } else { bytes.clone() }
}

/// A key's current version, shared by both APIs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KeyRow {
    pub value: Bytes,
    /// The revision that created the key.
    pub create: Revision,
    /// The revision that last wrote it.
    pub modified: Revision,
    /// The number of writes since its creation, from 1.
    pub version: i64,
    pub lease: LeaseId,
    /// Consul's flags, which etcd's API doesn't have.
    pub flags: u64,
    /// Consul's lock, which etcd's API doesn't have. Puts by etcd's API keep it. `None` if the lock
    /// was never acquired.
    pub lock: Option<Arc<Lock>>,
}

impl KeyRow {
    /// Returns the session that holds the key's lock.
    pub fn holder(&self) -> Option<SessionId> {
        self.lock.as_ref().and_then(|lock| lock.holder)
    }

    /// Returns how often the lock was acquired since the key was created.
    pub fn lock_index(&self) -> u64 {
        self.lock.as_ref().map_or(0, |lock| lock.index)
    }

    /// Identifies the key's latest acquisition. The lock index alone repeats after a deletion.
    pub fn acquisition(&self) -> (Revision, u64) {
        (self.create, self.lock_index())
    }
}

/// The lock of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    /// `None` if the lock was released.
    pub holder: Option<SessionId>,
    /// Incremented each time another session acquires the lock. Never decreases while the key
    /// exists.
    pub index: u64,
}

/// The effect that the end of a session has on the keys that it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Behavior {
    /// The keys stay, and their locks are released.
    #[default]
    Release,
    Delete,
}

/// A check of a service that a session depends on, as in Consul's API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceCheck {
    pub id: Arc<str>,
    pub namespace: String,
}

/// The definition of a session, as the client sent it. Three lists name checks of the session's
/// node. They are returned as they were given, but have the same effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionDef {
    pub id: SessionId,
    pub name: String,
    /// In its original case.
    pub node: Arc<str>,
    pub behavior: Behavior,
    /// How long the session lives without a renewal, before the cluster's factor applies. `None` if
    /// it never expires.
    pub ttl: Option<Duration>,
    /// The TTL as the client wrote it.
    pub ttl_text: String,
    /// In nanoseconds, as the client sent it. `SessionDef::delay` is the effective value.
    pub lock_delay: i64,
    pub node_checks: Vec<Arc<str>>,
    /// `None` if the client sent `null`.
    pub service_checks: Option<Vec<ServiceCheck>>,
    /// The list that Consul had before the other two.
    pub checks: Vec<Arc<str>>,
}

impl SessionDef {
    /// Returns the checks that the session depends on, possibly with duplicates.
    pub fn all_checks(&self) -> impl Iterator<Item = &Arc<str>> {
        let of_services = self.service_checks.iter().flatten().map(|check| &check.id);
        self.checks.iter().chain(&self.node_checks).chain(of_services)
    }

    /// Returns how long no session may acquire the locks that this session loses when it ends. A
    /// very short delay, such as Patroni's, counts as none: the leader, which ends lock delays,
    /// would take longer.
    pub fn delay(&self) -> Option<Duration> {
        let delay = Duration::from_nanos(u64::try_from(self.lock_delay).ok()?);
        (delay >= limits::LOCK_DELAY_MIN).then(|| delay.min(limits::LOCK_DELAY_MAX))
    }
}

/// A session that hasn't ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRow {
    pub def: SessionDef,
    /// The index that created it. Sessions never change.
    pub index: Index,
}

/// A period in which no session may acquire a key's lock. The session that held it has ended, but
/// its client may not know yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockDelay {
    /// A lower bound of its length, measured by the leader.
    pub lasts: Duration,
    /// The index at which it started.
    pub index: Index,
}

/// A lease that was granted and hasn't ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRow {
    pub id: LeaseId,
    /// The granted TTL: a lower bound, measured by the leader.
    pub ttl: Duration,
    /// The index at which it was granted.
    pub index: Index,
}

/// The definition of a node: its name, address and metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDef {
    /// In its original case. Rows are keyed by its folded form.
    pub name: Arc<str>,
    /// The agent that runs on the node. `None` if the node was only registered by the catalog API.
    pub agent: Option<NodeId>,
    /// Consul's node id, a UUID. Empty if none was given.
    pub uuid: Box<str>,
    /// An IP address or a host name.
    pub address: Arc<str>,
    pub tagged_addresses: SortedMap<Arc<str>>,
    pub meta: SortedMap<String>,
    /// How long the agent may send no heartbeat before the node counts as failed.
    pub presence_ttl: Duration,
}

impl NodeDef {
    /// Compares the fields that a client's registration sets.
    pub(crate) fn eq_ignoring_agent(&self, other: &NodeDef) -> bool {
        *self == NodeDef { agent: self.agent, presence_ttl: self.presence_ttl, ..other.clone() }
    }
}

/// A node, with the indexes that created and last changed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRow {
    pub def: NodeDef,
    pub create: Index,
    pub modified: Index,
}

/// An instance of a service on its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceRow {
    /// The key of its node's row.
    pub node: Folded,
    /// The instances of a service share it if they have the same one.
    pub def: Arc<ServiceDef>,
    pub source: Source,
    pub create: Index,
    pub modified: Index,
}

/// A check with its last result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckRow {
    /// The key of its node's row.
    pub node: Folded,
    /// Shared like that of an instance.
    pub def: Arc<CheckDef>,
    pub status: Health,
    /// The output of the last probe or of the application, at most `limits::CHECK_OUTPUT` bytes.
    pub output: Arc<str>,
    pub source: Source,
    pub create: Index,
    pub modified: Index,
}

/// A deleted key, remembered so that blocking queries on its prefixes notice the deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    pub revision: Revision,
    pub at: ClusterTime,
}

/// The settings of the whole cluster, logged when it is bootstrapped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The number of voting servers, if there are enough servers.
    pub voters: u32,
    /// The number of additional servers that are learners.
    pub standbys: u32,
    /// How long a failed node stays in the catalog before it is removed.
    pub node_grace: Duration,
    /// The bytes that keys, leases and sessions may take before writes are rejected:
    /// `State::live_size`. May be [`Settings::AUTO_QUOTA`].
    pub quota: u64,
    /// The age up to which history is kept, unless the quota requires an earlier compaction.
    pub history: Duration,
    /// The multiple of its TTL that a session lives without a renewal.
    pub session_factor: u32,
}

impl Settings {
    /// The quota is what a majority of the voters can hold. Valid from `Feature::MajorityQuota` on.
    pub const AUTO_QUOTA: u64 = 0;

    /// Returns the quota that an operator has set.
    pub fn explicit_quota(&self) -> Option<u64> {
        (self.quota != Settings::AUTO_QUOTA).then_some(self.quota)
    }

    /// Returns the quota on servers that are large enough for any.
    pub(crate) fn max_quota(&self) -> u64 {
        self.explicit_quota().unwrap_or(limits::QUOTA)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            voters: 3,
            standbys: 1,
            node_grace: Duration::from_secs(600),
            quota: Settings::AUTO_QUOTA,
            history: limits::HISTORY_AGE,
            session_factor: 2,
        }
    }
}

/// How far a recovery advances member ids, so that none is assigned twice.
pub(crate) const ID_GAP: u64 = 1 << 10;

/// The identity of the cluster, with its settings and counters. There is one row of it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Identity {
    /// Random, chosen at bootstrap. 0 before that.
    pub cluster: u128,
    /// Changes with each restore, so that edges discard their state.
    pub lineage: u64,
    /// The feature level in force.
    pub level: u32,
    /// The id of the next member.
    pub next_node: u64,
    pub settings: Settings,
    /// The digest of the certificate authority's root key. `None` in a cluster without
    /// certificates.
    pub root: Option<Digest>,
    /// The bootstrap join token, whose key the cluster was created with, until it is revoked.
    pub founding: Option<TokenId>,
    /// The revision at which this lineage started, or 0 for the first one. Older revisions may
    /// belong to another history.
    pub restored: Revision,
}

impl Identity {
    pub fn history_mark(&self) -> HistoryMark {
        HistoryMark { restored: self.restored, next_node: self.next_node }
    }

    /// Returns whether a backup of `cluster` may have rights that this cluster has revoked. That of
    /// another cluster may, after any restore: this one may have got its tokens that way.
    pub fn may_have_revoked_from(&self, cluster: u128) -> bool {
        cluster == self.cluster || self.restored != 0
    }
}

/// What puts the histories of one cluster in order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryMark {
    pub restored: Revision,
    pub next_node: u64,
}

impl HistoryMark {
    /// Returns whether the history of `later` has replaced this one, by a restore, a recovery or an
    /// import.
    pub fn is_superseded_by(self, later: HistoryMark) -> bool {
        // A survivor that has missed a restore, and whose clock is behind, recovers to a lower
        // revision. But unlike a server that merely lags, it has skipped member ids.
        self.restored < later.restored && self.next_node <= later.next_node
    }
}

/// The public half of a join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenDef {
    pub id: TokenId,
    pub role: Role,
    /// The public key that verifies proofs of the token: an uncompressed point on P-256.
    pub public: Bytes,
}

/// A join token as servers store it. It contains no secret that would admit an agent, but still
/// never leaves the servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRow {
    pub def: TokenDef,
    /// The cluster time at which it expires. `None` if it never does.
    pub ends: Option<ClusterTime>,
    /// The number of agents that may still join with it. `None` if unlimited.
    pub left: Option<u64>,
    /// True if the token was created before the cluster. It is revoked together with the bootstrap
    /// join token.
    pub offline: bool,
}

/// The key of an instance: a node and an id on it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct InstanceKey {
    pub node: Folded,
    pub id: Arc<str>,
}

impl InstanceKey {
    /// Returns the key of instance `id` on `node`.
    pub fn new(node: &Folded, id: &str) -> InstanceKey {
        InstanceKey { node: node.clone(), id: id.into() }
    }
}

/// The key of a check: a node and an id on it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CheckKey {
    pub node: Folded,
    pub id: Arc<str>,
}

impl CheckKey {
    /// Returns the key of check `id` on `node`.
    pub fn new(node: &Folded, id: &str) -> CheckKey {
        CheckKey { node: node.clone(), id: id.into() }
    }
}
