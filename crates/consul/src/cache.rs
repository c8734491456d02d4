//! Cache of recent queries and their responses, bounded in bytes.

pub mod entry;
pub mod key;
pub mod query;

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

use remora_cluster::Cluster;
use remora_http::in_turn;
use remora_lifecycle::block_in_place;
use remora_lifecycle::memory::Cache;
use remora_model::limits;
use remora_replica::Watch;
use remora_state::State;
use remora_telemetry::Metrics;

use crate::http::cached_body::CachedBody;
use crate::http::error::Result;
use entry::{CacheEntry, QueryResult, WaiterGuard};
use key::CacheKey;
use query::CacheableQuery;

/// Returns the bytes up to which a shard keeps more than its newest response.
fn shard_capacity() -> usize {
    limits::RESPONSE_CACHE.min(Cache::Responses.max()) / limits::RESPONSE_CACHE_SHARDS
}

/// Clones share one cache.
#[derive(Clone)]
pub struct ResponseCache(Arc<Inner>);

struct Inner {
    cluster: Cluster,
    /// The shards. A query's hash selects its shard, so that callers rarely contend for a lock.
    shards: Vec<Mutex<Shard>>,
    hash_builder: RandomState,
    evaluated: Counter,
    hits: Counter,
    bytes: Gauge,
}

#[derive(Default)]
struct Shard {
    entries: HashMap<Arc<CacheKey>, StoredEntry>,
    /// The order in which entries are considered for eviction.
    eviction_queue: VecDeque<Arc<CacheKey>>,
    bytes: usize,
}

struct StoredEntry {
    entry: Arc<CacheEntry>,
    /// The entry's share of `bytes`.
    size: usize,
}

impl ResponseCache {
    pub fn new(cluster: Cluster, metrics: &Metrics) -> ResponseCache {
        let shards = (0..limits::RESPONSE_CACHE_SHARDS).map(|_| Mutex::default()).collect();
        let count = |name, help| metrics.register(name, help, Counter::default());
        ResponseCache(Arc::new(Inner {
            cluster,
            shards,
            hash_builder: RandomState::new(),
            evaluated: count("consul_answers_made", "Consul API responses built from the state"),
            hits: count("consul_answers_shared", "Consul API responses served from the cache"),
            bytes: metrics
                .gauge("consul_answers_bytes", "Size of cached Consul API responses in bytes"),
        }))
    }

    /// Returns the entry of a query, and creates it if the query is new.
    pub fn entry(
        &self,
        key: CacheKey,
        make: impl FnOnce() -> Result<Box<dyn CacheableQuery>>,
    ) -> Result<Arc<CacheEntry>> {
        if let Some(stored) = self.shard(&key).entries.get(&key) {
            return Ok(stored.entry.clone());
        }
        Ok(self.add_entry(key, make()?))
    }

    fn add_entry(&self, key: CacheKey, query: Box<dyn CacheableQuery>) -> Arc<CacheEntry> {
        let key = Arc::new(key);
        let entry = Arc::new(CacheEntry::new(key.clone(), query));
        let mut shard = self.shard(&key);
        let size = entry.size();
        let stored =
            shard.entries.entry(key.clone()).or_insert(StoredEntry { entry: entry.clone(), size });
        if !Arc::ptr_eq(&stored.entry, &entry) {
            // Another caller has added the entry in the meantime.
            return stored.entry.clone();
        }
        shard.eviction_queue.push_back(key.clone());
        shard.bytes += size;
        // A query that is denied never has a response, but its key takes memory too.
        let freed = shard.evict(&key);
        self.0.bytes.inc_by(signed(size) - signed(freed));
        entry
    }

    /// Returns the response to a query in this state or a newer one.
    pub fn current(&self, entry: &CacheEntry, state: &State) -> Result<Arc<QueryResult>> {
        unless_refused(self.get_or_evaluate(entry, state)?)
    }

    /// Like [`ResponseCache::current`], but a large response waits for its turn, without the state.
    pub async fn current_in_turn(
        &self,
        entry: &CacheEntry,
        state: Arc<State>,
    ) -> Result<Arc<QueryResult>> {
        if let Some(cached) = entry.valid_response(&state)? {
            self.0.hits.inc();
            return unless_refused(cached);
        }
        drop(state);
        let _first = entry.turn.lock().await;
        in_turn(|| self.newest(entry)).await
    }

    fn get_or_evaluate(&self, entry: &CacheEntry, state: &State) -> Result<Arc<QueryResult>> {
        if let Some(cached) = entry.valid_response(state)? {
            self.0.hits.inc();
            return Ok(cached);
        }
        let _lock = entry.lock_evaluation();
        // The caller that held the lock before may have evaluated the query, in a newer state.
        let state = self.0.cluster.snapshot();
        if let Some(cached) = entry.valid_response(&state)? {
            self.0.hits.inc();
            return Ok(cached);
        }
        self.0.evaluated.inc();
        let evaluated = entry.evaluate(&state, |content| self.digest(content))?;
        self.keep(entry, &evaluated);
        self.trim(entry.key());
        Ok(evaluated)
    }

    /// Like its encoding, the digest of a huge response must not delay the agent's heartbeats.
    fn digest(&self, content: &CachedBody) -> u64 {
        let digest = || content.digest(&self.0.hash_builder);
        if content.size() > limits::RESPONSE_MEASURED { block_in_place(digest) } else { digest() }
    }

    pub fn newest(&self, entry: &CacheEntry) -> Result<Arc<QueryResult>> {
        let state = self.0.cluster.snapshot();
        self.current(entry, &state)
    }

    /// Adds a waiter for another response.
    pub fn join(&self, entry: &Arc<CacheEntry>) -> WaiterGuard {
        entry.join(|| {
            let watch = self.0.cluster.watch(entry.topics());
            tokio::spawn(drive(self.clone(), entry.clone(), watch)).abort_handle()
        })
    }

    /// Drops all responses whenever this agent's rights change. Never returns.
    pub async fn clear_on_permission_change(self) {
        let mut changed = self.0.cluster.permissions_changed();
        loop {
            changed.await;
            changed = self.0.cluster.permissions_changed();
            for shard in &self.0.shards {
                let freed = shard.lock().clear();
                self.0.bytes.dec_by(signed(freed));
            }
        }
    }

    fn keep(&self, entry: &CacheEntry, evaluated: &Arc<QueryResult>) {
        let mut shard = self.shard(entry.key());
        let Some(stored) = shard.entries.get_mut(entry.key()) else { return };
        if !std::ptr::eq(&*stored.entry, entry) {
            return;
        }
        entry.keep(evaluated.clone());
        let (was, is) = (stored.size, entry.size());
        stored.size = is;
        shard.bytes = shard.bytes + is - was;
        let freed = shard.evict(entry.key());
        self.0.bytes.inc_by(signed(is) - signed(was) - signed(freed));
    }

    /// Each shard keeps its newest response, however large. If those exceed the cache's share of
    /// memory together, only the newest of all stays.
    fn trim(&self, newest: &Arc<CacheKey>) {
        for shard in &self.0.shards {
            if self.0.bytes.get() <= signed(Cache::Responses.max()) {
                return;
            }
            let freed = shard.lock().evict(newest);
            self.0.bytes.dec_by(signed(freed));
        }
    }

    fn shard(&self, key: &CacheKey) -> MutexGuard<'_, Shard> {
        let shards = &self.0.shards;
        let at =
            usize::try_from(self.0.hash_builder.hash_one(key)).unwrap_or_default() % shards.len();
        let Some(shard) = shards.get(at) else { unreachable!("the shard index is in range") };
        shard.lock()
    }
}

impl Shard {
    /// Evicts the responses that were not used lately, except the newest. Returns the number of
    /// bytes freed.
    fn evict(&mut self, newest: &Arc<CacheKey>) -> usize {
        let before = self.bytes;
        // Two passes: the first one clears the `used` flag of each entry.
        for _ in 0..2 * self.eviction_queue.len() {
            if self.bytes <= shard_capacity() {
                break;
            }
            let Some(key) = self.eviction_queue.pop_front() else { break };
            let was_used = || self.entries.get(&key).is_some_and(|stored| stored.entry.was_used());
            if key == *newest || was_used() {
                self.eviction_queue.push_back(key);
            } else {
                self.drop_response(key);
            }
        }
        before - self.bytes
    }

    /// Drops all responses, also those in use. Returns the number of bytes freed.
    fn clear(&mut self) -> usize {
        let before = self.bytes;
        std::mem::take(&mut self.eviction_queue)
            .into_iter()
            .for_each(|key| self.drop_response(key));
        before - self.bytes
    }

    /// Drops the response of an entry that was taken from the eviction queue.
    fn drop_response(&mut self, key: Arc<CacheKey>) {
        let Some(stored) = self.entries.get_mut(&key) else { return };
        stored.entry.forget();
        self.bytes -= stored.size;
        // An entry with waiters stays, so that later callers with the same query share it.
        if stored.entry.has_waiters() {
            stored.size = stored.entry.size();
            self.bytes += stored.size;
            self.eviction_queue.push_back(key);
        } else {
            self.entries.remove(&key);
        }
    }
}

fn unless_refused(evaluated: Arc<QueryResult>) -> Result<Arc<QueryResult>> {
    match evaluated.content {
        CachedBody::Refused(error) => Err(error.into()),
        _ => Ok(evaluated),
    }
}

/// Evaluates a query for all waiters, whenever a topic that its response depends on changes.
async fn drive(cache: ResponseCache, entry: Arc<CacheEntry>, mut watch: Watch) {
    loop {
        watch.changed().await;
        // Waiters that lost their permission get the error when they read the response.
        let _ = cache.current_in_turn(&entry, cache.0.cluster.snapshot()).await;
    }
}

fn signed(size: usize) -> i64 {
    i64::try_from(size).unwrap_or(i64::MAX)
}
