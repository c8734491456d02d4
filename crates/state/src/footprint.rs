//! The memory that a state takes, overhead included.
//!
//! Like those of [`remora_access::footprint`], these numbers change only with a feature level.

use remora_access::footprint::{Footprint, STRING};
use remora_model::{CheckKind, SortedMap, Target, limits};

use crate::State;
use crate::catalog::Catalog;
use crate::change::Change;
use crate::links::LinkChange;
use crate::mvcc::history::History;
use crate::mvcc::quota_usage;
use crate::prepared_query::QueryRow;
use crate::rows::{CheckRow, InstanceRow, NodeRow};
use crate::staging::Staging;

/// What a version of a key, a lease and a session take beyond their size for the quota. The last
/// two include the set of their keys, and their deadline.
pub(crate) const VERSION: u64 = 192;
const LEASE: u64 = 896;
const SESSION: u64 = 1024;
const TOMBSTONE: u64 = 224;
/// The memory to delete one key: its tombstone, its history and the tables' copied nodes.
pub const KEY_DELETION: u64 = 700;

const NODE: usize = 768;
const SERVICE: usize = 512;
const INSTANCE: usize = 448;
const CHECK: usize = 384;
const PROBE: usize = 256;
/// A string that also has an entry in an index.
const INDEXED: usize = 128;
/// The first node of a `BTreeMap`.
const MAP: usize = 640;

/// Every check counts with an output of at least this length, so a result whose output is no longer
/// needs no space, and is never refused.
pub const RESERVED_OUTPUT: usize = 128;

/// Returns the part of an output that never needs additional space.
pub fn reserved_output(output: &str) -> &str {
    &output[..output.floor_char_boundary(RESERVED_OUTPUT)]
}

/// The memory of a state, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// The current keys, leases and sessions.
    pub keys: u64,
    /// The local and the linked catalogs, and prepared queries.
    pub catalog: u64,
    /// ACLs, and etcd's users and roles.
    pub access: u64,
    /// The versions of keys that are no longer current.
    pub versions: u64,
    pub tombstones: u64,
    /// A backup that is being restored.
    pub staged: u64,
    /// The part of `keys` that [`crate::Bounds::weigh`] deducts: about half of the values.
    pub value_discount: u64,
}

impl Usage {
    /// Returns what only clients can free.
    pub fn live(self) -> u64 {
        self.keys + self.catalog + self.access
    }

    pub fn history(self) -> u64 {
        self.versions + self.tombstones
    }

    /// Returns what an edge without a view holds.
    pub fn shared(self) -> u64 {
        self.live() + self.tombstones
    }

    /// Returns the most that a view has. The keys that its agent uses have a limit of their own.
    pub fn without_keys(self) -> u64 {
        self.catalog + self.access
    }

    pub fn total(self) -> u64 {
        self.live() + self.history() + self.staged
    }
}

impl State {
    /// Returns the estimated memory of this state. The time does not depend on its size.
    pub fn usage(&self) -> Usage {
        let overhead = self.keys.len() as u64 * VERSION
            + self.leases.len() as u64 * LEASE
            + self.sessions.rows.len() as u64 * SESSION;
        let size =
            |catalog: &Catalog| catalog.tally.bytes() + (catalog.services.len() * SERVICE) as u64;
        // This runs for every command, and imbl's iterators are costly even for an empty map.
        let linked = match self.links.is_empty() {
            true => 0,
            false => self.links.values().map(|link| size(&link.catalog)).sum(),
        };
        Usage {
            keys: self.live_size() + overhead,
            catalog: size(&self.catalog) + linked + self.queries.tally.bytes(),
            access: self.acl.footprint() + self.accounts.footprint(),
            versions: self.history.as_ref().map_or(0, |history| self.old_versions(history)),
            tombstones: self.tombstones_size,
            staged: self.staging.as_ref().map_or(0, Staging::held),
            value_discount: self.value_discount,
        }
    }

    /// Returns the memory of those versions in a history that are not among this state's keys.
    pub(crate) fn old_versions(&self, history: &History) -> u64 {
        let count = history.count().saturating_sub(self.keys.len());
        history.size().saturating_sub(self.keys_size) + count as u64 * VERSION
    }
}

/// Returns what is left of a value's length if it counts as half of its block of memory.
pub(crate) fn value_discount(value: &[u8]) -> u64 {
    value.len() as u64 - block_size(value) / 2
}

/// Returns the memory that the allocator takes for a value.
pub(crate) fn block_size(value: &[u8]) -> u64 {
    const PAGE: usize = 4096;
    // The allocator has four block sizes per power of two. Untouched pages of a block are free.
    let step = (value.len().next_power_of_two() / 8).clamp(1, PAGE);
    value.len().next_multiple_of(step) as u64
}

pub(crate) fn tombstone(key: &[u8]) -> u64 {
    TOMBSTONE + key.len() as u64
}

fn pairs<V>(map: &SortedMap<V>, len: fn(&V) -> usize) -> usize {
    map.iter().map(|(key, value)| 2 * STRING + key.len() + len(value)).sum()
}

impl Footprint for NodeRow {
    fn footprint(&self) -> usize {
        let def = &self.def;
        // DNS needs an index of the parent domains.
        let names = (2 + def.name.matches('.').count()) * (STRING + def.name.len());
        let maps = pairs(&def.meta, String::len) + pairs(&def.tagged_addresses, |it| it.len());
        NODE + names + 2 * def.uuid.len() + def.address.len() + maps
    }
}

impl Footprint for InstanceRow {
    fn footprint(&self) -> usize {
        let def = &self.def;
        let tags: usize = def.tags.iter().map(|tag| INDEXED + tag.len()).sum();
        let addresses = pairs(&def.tagged_addresses, |tagged| tagged.address.len());
        let names = def.id.len() + 2 * def.name.len() + def.address.len();
        INSTANCE + names + tags + addresses + pairs(&def.meta, String::len)
    }
}

impl Footprint for CheckRow {
    fn footprint(&self) -> usize {
        let def = &self.def;
        let kind = match &def.kind {
            CheckKind::Probe { target, .. } => PROBE + target_footprint(target),
            CheckKind::Alias { node, service }
            | CheckKind::RestrictedAlias { node, service, .. } => {
                node.iter().chain(service).map(|it| it.len()).sum()
            }
            CheckKind::Session { name } => name.len(),
            CheckKind::Ttl { .. }
            | CheckKind::Presence
            | CheckKind::Static
            | CheckKind::Maintenance => 0,
        };
        let texts = 2 * def.id.len() + def.name.len() + def.notes.len();
        CHECK + kind + texts + self.output.len().max(RESERVED_OUTPUT)
    }
}

fn target_footprint(target: &Target) -> usize {
    let (size, tls) = match target {
        Target::Http(http) => {
            let headers = http.headers.iter();
            let headers = headers.map(|(name, values)| INDEXED + name.len() + values.footprint());
            let headers = if http.headers.is_empty() { 0 } else { MAP + headers.sum::<usize>() };
            (http.url.len() + http.method.len() + http.body.len() + headers, Some(&http.tls))
        }
        Target::Tcp { address, tls } | Target::H2Ping { address, tls } => {
            (address.len(), tls.as_ref())
        }
        Target::Grpc { address, service, tls } => (address.len() + service.len(), tls.as_ref()),
        Target::Udp { address } => (address.len(), None),
        Target::Exec { argv } => (argv.footprint(), None),
        Target::PodReadiness { .. } => (0, None),
    };
    size + tls.map_or(0, |tls| tls.server_name.footprint())
}

impl Footprint for QueryRow {
    fn footprint(&self) -> usize {
        let def = &self.def;
        // The real size of the program depends on the release.
        let program =
            if def.template.regexp.is_empty() { 0 } else { limits::QUERY_PATTERN_PROGRAM };
        3 * MAP + def.size() + def.name.len() + def.item_count() * INDEXED + program
    }
}

/// The most that a change adds to [`Usage::live`].
impl Footprint for Change {
    fn footprint(&self) -> usize {
        match self {
            Change::Key(key, Some(row)) => {
                (VERSION + quota_usage::version(key, Some(row))) as usize
            }
            Change::Lease(_, Some(_)) => (LEASE + quota_usage::LEASE) as usize,
            Change::Session(_, Some(row)) => (SESSION + quota_usage::session(row)) as usize,
            Change::LockDelay(key, Some(_)) => quota_usage::delay(key) as usize,
            Change::Node(_, row) | Change::Link(_, LinkChange::Node(_, row)) => row.footprint(),
            Change::Instance(_, Some(row))
            | Change::Link(_, LinkChange::Instance(_, Some(row))) => SERVICE + row.footprint(),
            Change::Check(_, row) | Change::Link(_, LinkChange::Check(_, row)) => row.footprint(),
            Change::Query(_, row) => row.footprint(),
            Change::Acl(change) => change.footprint(),
            Change::Account(change) => change.footprint(),
            _ => 0,
        }
    }
}
