//! Cache of encoded answers: most queries are a lookup and a copy.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

use remora_lifecycle::memory::Cache;
use remora_model::{Index, fold, limits};
use remora_state::State;

use super::lookup::Found;
use super::name::NameTarget;
use super::wire::NAME;

/// Approximate bytes of an entry, without its records.
const ENTRY: usize = 320;

/// Number of hash buckets of services. Changes are tracked per bucket.
const BUCKETS: usize = 4096;

/// The answer cache of one worker, within its part of the memory. It has two generations: a hit
/// moves an entry to the young one. When that is full, it replaces the old one, whose entries are
/// evicted.
#[derive(Default)]
pub struct AnswerCache {
    young: Generation,
    old: Generation,
    changes: ServiceChanges,
    _share: Share,
}

/// Its references count the caches, which divide their memory evenly.
static SHARES: LazyLock<Arc<()>> = LazyLock::new(Arc::default);

struct Share {
    _reference: Arc<()>,
}

impl Default for Share {
    fn default() -> Share {
        Share { _reference: SHARES.clone() }
    }
}

/// Returns the size of one generation in bytes.
fn max_generation() -> usize {
    let caches = Arc::strong_count(&SHARES) - 1;
    (Cache::DnsAnswers.max() / caches.max(1)).min(limits::DNS_ANSWER_CACHE) / 2
}

/// The index of the last change per bucket of services. Most answers are known to be valid without
/// a lookup in the state, however often other services change.
struct ServiceChanges {
    lineage: u64,
    /// Changes up to this index have been processed.
    processed: Index,
    /// Any service may have changed up to this index.
    all: Index,
    /// By bucket: the index at which a change to one of its services was found.
    buckets: Box<[Index; BUCKETS]>,
    hasher: RandomState,
}

#[derive(Default)]
struct Generation {
    /// By lower-case name, followed by the query type.
    entries: HashMap<Box<[u8]>, Entry>,
    weight: usize,
}

struct Entry {
    subject: Subject,
    found: Found,
    version: Version,
    /// The index of the state in which `version` was last compared.
    seen: Index,
    /// Bucket of the service; none if the answer depends on something else.
    bucket: Option<u16>,
    weight: usize,
}

/// The item in the state that an answer depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Subject {
    Service(Box<str>),
    Node(Box<str>),
    /// A prepared query for that service.
    Query(Box<str>),
}

/// Indexes of the subject. The answer is valid while they don't change.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    own: Index,
    queries: Index,
}

impl Subject {
    /// Returns none for a name that doesn't exist: the number of such names has no limit.
    fn of(target: &NameTarget, state: &State) -> Option<Subject> {
        match target {
            NameTarget::Service { name, .. } if state.has_service(name) => {
                Some(Subject::Service(name.as_str().into()))
            }
            NameTarget::Node(name) if state.node(name).is_some() => {
                Some(Subject::Node(name.as_str().into()))
            }
            NameTarget::Query(name) => {
                let query = state.find_query(name)?;
                if query.def.caller().is_some() {
                    // Its result also depends on a token.
                    return None;
                }
                let service = query.def.target.service.clone();
                state.has_service(&service).then(|| Subject::Query(service.into()))
            }
            _ => None,
        }
    }

    fn version(&self, state: &State) -> Version {
        match self {
            // This index also changes with the nodes of the service's instances.
            Subject::Service(name) => Version { own: state.service_health_index(name), queries: 0 },
            Subject::Node(name) => Version { own: state.node_catalog_index(name), queries: 0 },
            Subject::Query(service) => {
                let own = state.service_health_index(service);
                Version { own, queries: state.queries_index() }
            }
        }
    }
}

impl Default for ServiceChanges {
    fn default() -> ServiceChanges {
        let buckets = Box::new([0; BUCKETS]);
        ServiceChanges { lineage: 0, processed: 0, all: 0, buckets, hasher: RandomState::new() }
    }
}

impl ServiceChanges {
    fn bucket(&self, subject: &Subject) -> Option<u16> {
        match subject {
            Subject::Service(name) => Some(self.bucket_of(&fold(name))),
            Subject::Node(_) | Subject::Query(_) => None,
        }
    }

    fn bucket_of(&self, service: &str) -> u16 {
        (self.hasher.hash_one(service) % BUCKETS as u64) as u16
    }

    /// Processes the changes up to this state. Returns false if the state has another lineage, of
    /// which no changes are known.
    fn catch_up(&mut self, state: &State) -> bool {
        let (lineage, index) = (state.identity().lineage, state.index());
        if self.lineage != lineage {
            return false;
        }
        if self.processed == index {
            return true;
        }
        match state.services_changed_since(self.processed) {
            Some(services) => {
                for service in services {
                    let bucket = usize::from(self.bucket_of(service.as_str()));
                    if let Some(changed_at) = self.buckets.get_mut(bucket) {
                        *changed_at = index;
                    }
                }
            }
            None => self.all = index,
        }
        self.processed = index;
        true
    }

    /// Returns whether no service of the bucket has changed after `since`. Without a bucket, any
    /// change counts.
    fn is_unchanged(&self, bucket: Option<u16>, since: Index) -> bool {
        let changed_at = |bucket: u16| self.buckets.get(usize::from(bucket)).copied();
        bucket.and_then(changed_at).unwrap_or(self.processed).max(self.all) <= since
    }
}

impl Entry {
    fn is_current(&mut self, state: &State, changes: &ServiceChanges) -> bool {
        if !changes.is_unchanged(self.bucket, self.seen) {
            if self.version != self.subject.version(state) {
                return false;
            }
            self.seen = state.index();
        }
        true
    }
}

impl Generation {
    fn insert(&mut self, key: Box<[u8]>, entry: Entry) {
        self.weight += entry.weight;
        let old = self.entries.insert(key, entry);
        self.weight -= old.map_or(0, |old| old.weight);
    }

    fn remove(&mut self, key: &[u8]) -> Option<(Box<[u8]>, Entry)> {
        let removed = self.entries.remove_entry(key)?;
        self.weight -= removed.1.weight;
        Some(removed)
    }
}

impl AnswerCache {
    /// Returns the cached answer for the lower-case name, if it is valid in this state.
    pub fn get(&mut self, name: &[u8], qtype: u16, state: &State) -> Option<&mut Found> {
        self.catch_up(state);
        let mut buffer = [0; NAME + 2];
        let key: &[u8] = key(name, qtype, &mut buffer)?;
        if !self.young.entries.contains_key(key) {
            let (key, entry) = self.old.remove(key)?;
            self.keep(key, entry);
        }
        let entry = self.young.entries.get_mut(key)?;
        if entry.is_current(state, &self.changes) { Some(&mut entry.found) } else { None }
    }

    /// Caches the answer for a name that exists.
    pub fn put(
        &mut self,
        name: &[u8],
        qtype: u16,
        state: &State,
        target: &NameTarget,
        found: Found,
    ) {
        let weight = match &found {
            Found::Records(answers) if !answers.is_volatile => answers.weight(),
            Found::Empty | Found::Absent => 0,
            _ => return,
        };
        let weight = ENTRY + name.len() + weight;
        if weight > max_generation() {
            return;
        }
        let Some(subject) = Subject::of(target, state) else { return };
        let mut buffer = [0; NAME + 2];
        let Some(key) = key(name, qtype, &mut buffer) else { return };
        self.catch_up(state);
        let (version, bucket) = (subject.version(state), self.changes.bucket(&subject));
        self.old.remove(key);
        let seen = state.index();
        self.keep(key.into(), Entry { subject, found, version, seen, bucket, weight });
    }

    fn catch_up(&mut self, state: &State) {
        if !self.changes.catch_up(state) {
            *self = AnswerCache::default();
            self.changes.lineage = state.identity().lineage;
            (self.changes.processed, self.changes.all) = (state.index(), state.index());
        }
    }

    fn keep(&mut self, key: Box<[u8]>, entry: Entry) {
        if self.young.weight + entry.weight > max_generation() {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(key, entry);
    }
}

fn key<'b>(name: &[u8], qtype: u16, buffer: &'b mut [u8; NAME + 2]) -> Option<&'b [u8]> {
    let key = buffer.get_mut(..name.len() + 2)?;
    let (head, tail) = key.split_at_mut(name.len());
    head.copy_from_slice(name);
    tail.copy_from_slice(&qtype.to_be_bytes());
    Some(key)
}
