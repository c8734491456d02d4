//! Blocking queries: equal ones share one evaluation and one response body.

use std::sync::Arc;

use remora_lifecycle::memory::{self, Reservation, WAITER};
use remora_model::Index;

use super::linked_query::LinkedQuery;
use super::rights::RightsWatch;
use super::{Class, End, wait_for_change};
use crate::context::ConsulContext;
use crate::http::error::{ConsulError, Result};
use crate::http::params::Options;
use crate::http::response::{self, QueryMeta};
use crate::request::{ConsulRequest, HttpResult};

pub use crate::cache::entry::{CacheEntry, QueryResult, ResponseVersion};
pub use crate::cache::key::CacheKey;
pub use crate::cache::query::{CacheableQuery, QueryIndex};
pub use crate::http::cached_body::CachedBody;

/// The response to a query, with its freshness.
pub struct CachedResponse {
    pub evaluated: Arc<QueryResult>,
    pub freshness: QueryMeta,
    /// True if the query has `?cached` and Consul's agent would have the response in its cache.
    pub cache_hit: bool,
}

impl CachedResponse {
    /// Returns the rows with their freshness, or the error of `missing` if there are none.
    pub fn respond(&self, missing: impl FnOnce() -> ConsulError) -> HttpResult {
        let response = response::content(&self.evaluated.content).ok_or_else(missing)?;
        Ok(response::with_freshness(response, &self.freshness))
    }
}

/// Answers a query of the catalog. `about` distinguishes it from other queries with the same text.
pub async fn of_catalog(
    call: &ConsulRequest<'_>,
    about: &str,
    make: impl FnOnce() -> Result<Box<dyn CacheableQuery>>,
) -> HttpResult {
    let rowless = || ConsulError::internal("the catalog query returned no rows");
    of_catalog_or(call, about, rowless, make).await
}

/// Like [`of_catalog`], for an item that may not exist: `missing` returns the error.
pub async fn of_catalog_or(
    call: &ConsulRequest<'_>,
    about: &str,
    missing: impl FnOnce() -> ConsulError,
    make: impl FnOnce() -> Result<Box<dyn CacheableQuery>>,
) -> HttpResult {
    let options = call.options().map_err(ConsulError::with_index)?;
    let make = || -> Result<Box<dyn CacheableQuery>> {
        let query = make()?;
        let Some(datacenter) = call.linked() else { return Ok(query) };
        Ok(Box::new(LinkedQuery { datacenter: datacenter.to_owned(), query }))
    };
    let entry =
        call.frontend.cache.entry(call.key(about), make).map_err(ConsulError::with_index)?;
    let cached = read_catalog(call, &options, entry).await.map_err(ConsulError::with_index)?;
    let mut response = cached.respond(missing)?;
    if cached.cache_hit {
        response::add_cache_hit(response.headers_mut());
    }
    Ok(response)
}

async fn read_catalog(
    call: &ConsulRequest<'_>,
    options: &Options,
    entry: Arc<CacheEntry>,
) -> Result<CachedResponse> {
    let mut cached = read_entry(call, Class::Catalog, options, entry.clone()).await?;
    let Some(datacenter) = call.linked() else { return Ok(cached) };
    let link = call.frontend.cluster.snapshot().link(datacenter).cloned();
    let age = link.as_ref().and_then(|link| link.age_of(entry.service()));
    if options.max_stale.is_some_and(|max| age > Some(max)) {
        return Err(ConsulError::internal(format!(
            "No path to datacenter {datacenter:?}: its catalog is older than the request's max_stale"
        )));
    }
    cached.freshness.add_age_of(link.as_deref(), entry.service());
    Ok(cached)
}

/// Answers a query of keys, sessions or ACLs. `make` creates the query if the cache does not have it.
pub async fn read(
    call: &ConsulRequest<'_>,
    options: &Options,
    make: impl FnOnce() -> Result<Box<dyn CacheableQuery>>,
) -> Result<CachedResponse> {
    let entry = call.frontend.cache.entry(call.key(""), make)?;
    read_entry(call, Class::Keys, options, entry).await
}

/// Not generic, so that all routes share one copy of the wait.
async fn read_entry(
    call: &ConsulRequest<'_>,
    class: Class,
    options: &Options,
    entry: Arc<CacheEntry>,
) -> Result<CachedResponse> {
    let frontend = call.frontend;
    let mut cache_hit = call.params.has("cached") && entry.is_cache_hit();
    let rights =
        (options.index > 0).then(|| RightsWatch::new(&frontend.cluster, &call.requester.caller));
    let (state, mut known_leader) = super::fresh(&frontend.cluster, class, options).await?;
    let mut evaluated = frontend.cache.current_in_turn(&entry, state).await?;
    if let Some(mut rights) = rights
        && evaluated.mark.index <= options.index
    {
        let seen = evaluated.version();
        drop(evaluated);
        let end = End::new(class, options);
        tokio::select! {
            waited = wait(frontend, &entry, seen, options.index, end) => waited?,
            () = wait_for_rights(frontend, &entry, seen, &mut rights) => {}
            () = super::until_caught_up(&frontend.cluster, seen.mark, options) => {}
        }
        cache_hit = false;
        evaluated = frontend.cache.current_in_turn(&entry, frontend.cluster.snapshot()).await?;
        known_leader = frontend.cluster.cluster_status().leader.is_some();
    }
    call.hide(evaluated.hidden);
    let freshness = super::freshness(frontend, class, options, evaluated.mark.index, known_leader);
    Ok(CachedResponse { evaluated, freshness, cache_hit })
}

/// Waits until the response differs from `seen` and its index is above the requested one, the time
/// runs out, or the agent stops. A change that does not affect the rows does not end the wait.
pub async fn wait(
    frontend: &ConsulContext,
    entry: &Arc<CacheEntry>,
    seen: ResponseVersion,
    asked: Index,
    end: End,
) -> Result<()> {
    let _permit = admit_waiters(1)?;
    let Some(seen) = catch_up(frontend, entry, seen, asked, end).await? else { return Ok(()) };
    // Subscribes before reading again, so that no change in between is missed.
    let mut waiting = frontend.cache.join(entry);
    let mut condition = WaitCondition { asked, seen };
    let mut now = frontend.cache.newest(entry)?.version();
    while !condition.ends(now) {
        let changed = wait_for_change(frontend, end, waiting.versions.changed()).await?;
        let Some(Ok(())) = changed else { break };
        now = *waiting.versions.borrow_and_update();
    }
    Ok(())
}

/// Waits until the caller's permissions deny the query or give it other rows. Neither raises the
/// query's index.
async fn wait_for_rights(
    frontend: &ConsulContext,
    entry: &CacheEntry,
    seen: ResponseVersion,
    rights: &mut RightsWatch,
) {
    loop {
        rights.changed().await;
        if !frontend.cache.newest(entry).is_ok_and(|now| now.digest() == seen.digest) {
            return;
        }
    }
}

/// Waits until this agent reaches the requested index, which the client may have from an agent that
/// is ahead. At exactly that index, returns the response that the client has. Past it, returns
/// `None`, because any response may be new to the client.
async fn catch_up(
    frontend: &ConsulContext,
    entry: &CacheEntry,
    seen: ResponseVersion,
    asked: Index,
    end: End,
) -> Result<Option<ResponseVersion>> {
    // An index of 0 is sent as 1.
    if seen.mark.index.max(1) >= asked {
        return Ok(Some(seen));
    }
    let mut watch = frontend.cluster.watch(entry.topics());
    loop {
        let now = frontend.cache.newest(entry)?.version();
        if now.mark.index >= asked || now.lineage != seen.lineage {
            return Ok((now.mark.index == asked).then_some(now));
        }
        if wait_for_change(frontend, end, watch.changed()).await?.is_none() {
            return Ok(None);
        }
    }
}

/// Takes memory for blocking queries that wait, or for the subjects of a stream.
pub fn admit_waiters(count: usize) -> Result<Reservation> {
    memory::Class::Waiters.pool().try_reserve(count * WAITER).ok_or_else(|| {
        let text = "Too many blocking queries are waiting on this agent";
        ConsulError::busy(text)
    })
}

/// Decides when a wait ends. Pure.
#[derive(Debug, Clone, Copy)]
pub struct WaitCondition {
    pub(super) asked: Index,
    /// The response that the client has.
    pub(super) seen: ResponseVersion,
}

impl WaitCondition {
    pub(super) fn ends(&mut self, now: ResponseVersion) -> bool {
        if now.lineage != self.seen.lineage || !now.allowed {
            return true;
        }
        let still_missing = !self.seen.mark.found && !now.mark.found;
        self.seen.mark.found = now.mark.found;
        if still_missing {
            // A missing item has no index of its own: unrelated changes raise it.
            self.asked = self.asked.max(now.mark.index);
            return false;
        }
        now.mark.index > self.asked && now.digest != self.seen.digest
    }
}
