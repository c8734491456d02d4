//! One cached query: its last response, and the requests that wait for a change.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use remora_http::{NoMemory, has_missed_turn, max_response_size};
use remora_model::Index;
use remora_state::{State, Topic};

use super::key::CacheKey;
use super::query::{CacheableQuery, QueryIndex};
use crate::http::acl_filter::AclFilter;
use crate::http::cached_body::CachedBody;
use crate::http::error::Result;

/// The memory of an entry without its key and response: the query, the channel of its waiters, and
/// its place in the shard's tables.
const ENTRY_OVERHEAD: usize = 1536;

/// The response to a query in one state.
#[derive(Debug)]
pub struct QueryResult {
    pub mark: QueryIndex,
    pub content: CachedBody,
    /// True if ACLs hid some rows from the caller.
    pub hidden: bool,
    digest: u64,
    stamp: EntryVersion,
}

/// The version of all data that a response depends on. The response is valid until it changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct EntryVersion {
    lineage: u64,
    rows: [Index; 2],
    rights: Option<(Index, u64)>,
}

/// The version of a response. Waiters compare it to detect a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResponseVersion {
    pub mark: QueryIndex,
    pub digest: u64,
    pub lineage: u64,
    /// True if the caller is still permitted to make the query.
    pub allowed: bool,
}

impl ResponseVersion {
    const NONE: ResponseVersion = ResponseVersion {
        mark: QueryIndex { index: 0, found: false },
        digest: 0,
        lineage: 0,
        allowed: true,
    };

    /// Returns whether waiters have to wake. A new index alone is no reason.
    fn is_new(&self, before: &ResponseVersion) -> bool {
        ResponseVersion { mark: QueryIndex { index: before.mark.index, ..self.mark }, ..*self }
            != *before
    }
}

/// A cached query with its latest response and its waiters.
pub struct CacheEntry {
    key: Arc<CacheKey>,
    query: Box<dyn CacheableQuery>,
    latest: Mutex<Latest>,
    /// Held during an evaluation, so that concurrent callers share one.
    evaluating: Mutex<()>,
    /// Held by the one request that may wait for a turn to evaluate. Equal requests wait for its result.
    pub(super) turn: tokio::sync::Mutex<()>,
    versions: watch::Sender<ResponseVersion>,
    waiters: Mutex<Waiters>,
    /// Set when the entry is used, and cleared when it is considered for eviction.
    used: AtomicBool,
    /// Set by the first query with `?cached`: Consul's agents would have the response in their
    /// cache.
    cached: AtomicBool,
}

/// The latest response. `kept` counts towards the size of the cache. `sent` still finds a response
/// that was evicted, while it is being sent.
#[derive(Debug, Default)]
struct Latest {
    kept: Option<Arc<QueryResult>>,
    sent: Weak<QueryResult>,
}

#[derive(Debug, Default)]
struct Waiters {
    count: usize,
    /// The task that evaluates the query for all waiters.
    driver: Option<AbortHandle>,
}

/// A registered waiter.
pub struct WaiterGuard {
    pub versions: watch::Receiver<ResponseVersion>,
    entry: Arc<CacheEntry>,
}

impl Drop for WaiterGuard {
    fn drop(&mut self) {
        let mut waiters = self.entry.waiters.lock();
        waiters.count -= 1;
        if waiters.count == 0
            && let Some(driver) = waiters.driver.take()
        {
            driver.abort();
        }
    }
}

impl CacheEntry {
    pub fn new(key: Arc<CacheKey>, query: Box<dyn CacheableQuery>) -> CacheEntry {
        CacheEntry {
            key,
            query,
            latest: Mutex::default(),
            evaluating: Mutex::new(()),
            turn: tokio::sync::Mutex::new(()),
            versions: watch::Sender::new(ResponseVersion::NONE),
            waiters: Mutex::default(),
            used: AtomicBool::new(true),
            cached: AtomicBool::new(false),
        }
    }

    /// Returns whether Consul's agent would have the response in its cache, because an earlier
    /// query had `?cached`.
    pub fn is_cache_hit(&self) -> bool {
        self.cached.swap(true, Ordering::Relaxed)
    }

    pub fn key(&self) -> &Arc<CacheKey> {
        &self.key
    }

    /// Returns all topics that can change the response.
    pub fn topics(&self) -> Vec<Topic> {
        self.query.topics()
    }

    pub fn service(&self) -> Option<&str> {
        self.query.service()
    }

    /// Checks that the caller may make the query, according to this state.
    pub fn admit(&self, state: &State) -> Result<()> {
        let hidden = AtomicBool::new(false);
        self.query.admit(&AclFilter::new(state, self.key.caller(), &hidden)?)
    }

    /// Returns the cached response if it is valid for this state.
    pub fn valid_response(&self, state: &State) -> Result<Option<Arc<QueryResult>>> {
        self.used.store(true, Ordering::Relaxed);
        if state.requires_authentication() {
            // A token expires without a change of the state.
            state.authorizer_or_anonymous(self.key.caller()).inspect_err(|_| self.deny(state))?;
        }
        let is_lasting = |it: &Arc<QueryResult>| match it.content {
            CachedBody::Refused(NoMemory::Busy) => false,
            CachedBody::Refused(NoMemory::TooLarge { max }) => max >= max_response_size(),
            _ => true,
        };
        let latest = self.latest.lock().found().filter(is_lasting);
        // After a denial, only an evaluation tells the waiters that the query is allowed again.
        Ok(latest
            .filter(|latest| latest.stamp == self.stamp(state) && self.versions.borrow().allowed))
    }

    fn stamp(&self, state: &State) -> EntryVersion {
        let rights = || (state.acl().switch().index, state.accounts().revision());
        EntryVersion {
            lineage: state.identity().lineage,
            rows: self.query.stamp(state),
            rights: state.requires_authentication().then(rights),
        }
    }

    /// Locks the evaluation: only one caller evaluates the query at a time.
    pub fn lock_evaluation(&self) -> MutexGuard<'_, ()> {
        self.evaluating.lock()
    }

    /// Evaluates the query and notifies the waiters. The state must not be older than that of the
    /// previous evaluation.
    pub fn evaluate(
        &self,
        state: &State,
        digest: impl Fn(&CachedBody) -> u64,
    ) -> Result<Arc<QueryResult>> {
        let hidden = AtomicBool::new(false);
        let mark = self.query.mark(state);
        let (content, signal) = AclFilter::new(state, self.key.caller(), &hidden)
            .and_then(|acl_filter| {
                self.query.admit(&acl_filter)?;
                Ok((self.query.answer(&acl_filter)?, self.query.signal(&acl_filter)?))
            })
            .inspect_err(|_| self.deny(state))?;
        // The evaluation will be repeated, so the waiters must not take this for a change.
        if has_missed_turn() {
            return Err(NoMemory::Busy.into());
        }
        // A refusal hides the rows, so any new index may mean that they have changed.
        let signal = if matches!(content, CachedBody::Refused(_)) { mark.index } else { signal };
        let digest = digest(&content) ^ signal;
        let (stamp, hidden) = (self.stamp(state), hidden.into_inner());
        let evaluated = Arc::new(QueryResult { mark, content, hidden, digest, stamp });
        self.latest.lock().sent = Arc::downgrade(&evaluated);
        self.publish(evaluated.version());
        Ok(evaluated)
    }

    fn deny(&self, state: &State) {
        let (mark, lineage) = (self.query.mark(state), state.identity().lineage);
        self.publish(ResponseVersion { mark, digest: 0, lineage, allowed: false });
    }

    fn publish(&self, version: ResponseVersion) {
        self.versions.send_if_modified(|published| {
            let changed = version.is_new(published);
            *published = version;
            changed
        });
    }

    /// Keeps the response until [`Self::forget`].
    pub fn keep(&self, evaluated: Arc<QueryResult>) {
        self.latest.lock().kept = Some(evaluated);
    }

    /// Returns the size of the entry in bytes, with the response that it keeps.
    pub fn size(&self) -> usize {
        let kept = self.latest.lock().kept.as_ref().map_or(0, |kept| kept.content.size());
        // The query has its own copy of the parameters in the key.
        ENTRY_OVERHEAD + 2 * self.key.size() + kept
    }

    /// Drops the response. Its memory is freed once no request is sending it.
    pub fn forget(&self) {
        self.latest.lock().kept = None;
    }

    pub fn was_used(&self) -> bool {
        self.used.swap(false, Ordering::Relaxed)
    }

    pub fn has_waiters(&self) -> bool {
        self.waiters.lock().count > 0
    }

    /// Adds a waiter. For the first one, `drive` starts the task that evaluates the query for all.
    pub fn join(self: &Arc<Self>, drive: impl FnOnce() -> AbortHandle) -> WaiterGuard {
        let mut waiters = self.waiters.lock();
        waiters.count += 1;
        waiters.driver.get_or_insert_with(drive);
        drop(waiters);
        WaiterGuard { versions: self.versions.subscribe(), entry: self.clone() }
    }
}

impl QueryResult {
    pub fn version(&self) -> ResponseVersion {
        let (mark, digest, lineage) = (self.mark, self.digest, self.stamp.lineage);
        ResponseVersion { mark, digest, lineage, allowed: true }
    }

    pub fn digest(&self) -> u64 {
        self.digest
    }
}

impl Latest {
    fn found(&self) -> Option<Arc<QueryResult>> {
        self.kept.clone().or_else(|| self.sent.upgrade())
    }
}
