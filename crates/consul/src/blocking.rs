//! Reads at a consistency mode, and blocking queries that wait for a change.
//!
//! A slow leader looks like a lost one. A catalog read in the default mode falls back to the local
//! state after 1 s only if this agent has no contact with the leader. Otherwise it waits up to 7 s,
//! so that load does not break read-your-writes.

pub mod cached_query;
mod linked_query;
pub mod rights;
#[cfg(test)]
mod tests;

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use http::Response;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use remora_cluster::{Cluster, Consistency, ReadError};
use remora_lifecycle::rng;
use remora_model::{Index, limits};
use remora_replica::Watch;
use remora_state::{State, Topic};

use crate::context::ConsulContext;
use crate::http::error::ConsulError;
use crate::http::params::{Mode, Options};
use crate::http::response::{self, QueryMeta};
use crate::request::ConsulRequest;

use rights::RightsWatch;

pub use cached_query::QueryIndex;

/// How long catalog and health queries wait for a leader before they use the local state. They keep
/// waiting while the agent is in contact with a leader.
const CATALOG_LEADER_WAIT: Duration = Duration::from_secs(1);

/// How long a query waits for an index that it has from an agent that is ahead.
const CATCH_UP: Duration = Duration::from_secs(2);

/// How a read behaves without a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// The read fails, because clients use keys as locks.
    Keys,
    /// The read uses the local state and says so in its headers, unless the client requires
    /// consistency.
    Catalog,
}

impl Class {
    /// Returns whether the local state is sufficient if there is no leader.
    fn falls_back(self, options: &Options) -> bool {
        options.mode == Mode::Stale || (self == Class::Catalog && options.mode == Mode::Default)
    }
}

/// The conditions that end any wait.
#[derive(Debug, Clone, Copy)]
pub struct End {
    deadline: Instant,
    /// True if the loss of the leader ends the wait, too.
    leaderless: bool,
}

impl End {
    pub fn new(class: Class, options: &Options) -> End {
        End { leaderless: !class.falls_back(options), ..End::after(options.wait) }
    }

    fn after(wait: Duration) -> End {
        let deadline = Instant::now() + jittered(wait, rng::random_range(0.0..1.0));
        End { deadline, leaderless: false }
    }
}

/// A state to answer a query from, with its freshness.
pub struct View {
    pub state: Arc<State>,
    pub freshness: QueryMeta,
}

impl View {
    /// Returns `value` as JSON, with the headers that report this view's index and freshness.
    pub fn respond<T: Serialize>(&self, call: &ConsulRequest<'_>, value: &T) -> Response<Body> {
        response::with_freshness(response::json(value, call.pretty()), &self.freshness)
    }
}

/// Reads the state. With `options.index`, then waits until the query's index rises above it, the
/// time runs out, or the agent stops. `topics` are all topics that can raise that index.
pub async fn read(
    frontend: &ConsulContext,
    class: Class,
    options: &Options,
    topics: impl FnOnce() -> Vec<Topic>,
    mark: impl Fn(&State) -> QueryIndex,
) -> Result<View, ConsulError> {
    if options.index == 0 {
        return read_now(frontend, class, options, |state| mark(state).index).await;
    }
    // Subscribes before reading, so that no change in between is missed.
    let mut watch = frontend.cluster.watch(topics());
    let (state, known_leader) = fresh(&frontend.cluster, class, options).await?;
    let first = mark(&state);
    if first.index > options.index {
        let freshness = freshness(frontend, class, options, first.index, known_leader);
        return Ok(View { state, freshness });
    }
    drop(state);
    let lineage = frontend.cluster.snapshot().identity().lineage;
    let (mut asked, mut found) = (options.index, first.found);
    let done = |state: &State| {
        let now = mark(state);
        let still_missing = !found && !now.found;
        found = now.found;
        if still_missing {
            // A missing item has no index of its own: unrelated changes raise it.
            asked = asked.max(now.index);
        }
        state.identity().lineage != lineage || (now.index > asked && !still_missing)
    };
    let state = tokio::select! {
        state = wait(frontend, &mut watch, End::new(class, options), done) => state?,
        () = until_caught_up(&frontend.cluster, first, options) => frontend.cluster.snapshot(),
    };
    let known_leader = frontend.cluster.cluster_status().leader.is_some();
    let freshness = freshness(frontend, class, options, mark(&state).index, known_leader);
    Ok(View { state, freshness })
}

/// Ends the wait of a client whose index is above the `current` one, once this agent is known not to
/// lag. That index may be from Consul or a reinstalled cluster, and never be reached. A lower index in
/// the response makes the client start over.
async fn until_caught_up(cluster: &Cluster, current: QueryIndex, options: &Options) {
    // An index of 0 is sent as 1.
    if current.index.max(1) >= options.index {
        return pending().await;
    }
    sleep(CATCH_UP).await;
    while Box::pin(cluster.read(Consistency::Linearizable)).await.is_err() {
        sleep(CATCH_UP).await;
    }
}

/// Like [`read`], but ignores `?index`: it never waits for a change.
pub async fn read_now(
    frontend: &ConsulContext,
    class: Class,
    options: &Options,
    index: impl FnOnce(&State) -> Index,
) -> Result<View, ConsulError> {
    let (state, known_leader) = fresh(&frontend.cluster, class, options).await?;
    let freshness = freshness(frontend, class, options, index(&state), known_leader);
    Ok(View { state, freshness })
}

/// Waits until `done` holds, the caller's permissions change, the time runs out, or the agent
/// stops. Returns the state at that time.
pub async fn until(
    call: &ConsulRequest<'_>,
    options: &Options,
    topics: Vec<Topic>,
    done: impl Fn(&State) -> bool,
) -> Result<Arc<State>, ConsulError> {
    let frontend = call.frontend;
    let mut watch = frontend.cluster.watch(topics);
    let mut rights = RightsWatch::new(&frontend.cluster, &call.requester.caller);
    if done(&frontend.cluster.snapshot()) {
        return Ok(frontend.cluster.snapshot());
    }
    tokio::select! {
        state = wait(frontend, &mut watch, End::after(options.wait), done) => state,
        () = rights.changed() => Ok(frontend.cluster.snapshot()),
    }
}

/// Adds up to a sixteenth, so that queries that began together do not end together. `fraction` is
/// random.
pub fn jittered(wait: Duration, fraction: f64) -> Duration {
    wait + (wait / 16).mul_f64(fraction)
}

async fn wait(
    frontend: &ConsulContext,
    watch: &mut Watch,
    end: End,
    mut done: impl FnMut(&State) -> bool,
) -> Result<Arc<State>, ConsulError> {
    let _permit = cached_query::admit_waiters(1)?;
    loop {
        let woken = wait_for_change(frontend, end, watch.changed()).await?.is_some();
        let state = frontend.cluster.snapshot();
        if !woken || done(&state) {
            return Ok(state);
        }
    }
}

/// Waits for a change. Returns `None` if the time runs out or the agent stops. Returns an error if
/// the leader is lost: then the agent cannot tell whether the change has happened, and a client
/// that holds a lock has to know that.
pub async fn wait_for_change<T>(
    frontend: &ConsulContext,
    end: End,
    change: impl Future<Output = T>,
) -> Result<Option<T>, ConsulError> {
    tokio::select! {
        happened = timeout_at(end.deadline, change) => Ok(happened.ok()),
        () = frontend.shutdown.begun() => Ok(None),
        () = frontend.limits.leader_loss.notified(), if end.leaderless => {
            Err(ReadError::NoLeader.into())
        }
    }
}

/// Returns the freshness of a response for its headers.
pub fn freshness(
    frontend: &ConsulContext,
    class: Class,
    options: &Options,
    index: Index,
    known_leader: bool,
) -> QueryMeta {
    let effective = match options.mode {
        _ if class == Class::Keys => None,
        Mode::Default => Some("leader"),
        Mode::Consistent => Some("consistent"),
        Mode::Stale => Some("stale"),
    };
    let last_contact = match (known_leader, options.mode) {
        // A read index has just been confirmed.
        (true, Mode::Default | Mode::Consistent) => Duration::ZERO,
        _ => frontend.cluster.cluster_status().last_contact,
    };
    QueryMeta { index, known_leader, last_contact, effective }
}

/// Checks that there is a leader, unless the client accepts stale data.
pub async fn led(frontend: &ConsulContext, options: &Options) -> Result<(), ConsulError> {
    let consistency =
        if options.mode == Mode::Stale { Consistency::Local } else { Consistency::Linearizable };
    frontend.cluster.read(consistency).await?;
    Ok(())
}

/// Holders of locks monitor them with consistent reads, and retry a few times before they stop. If
/// each retry waited for a leader as long as the first, they would outlast the lock delay.
fn is_cut_off(cluster: &Cluster) -> bool {
    cluster.cluster_status().last_contact >= limits::LEADER_TIMEOUT
}

/// Returns once a forwarded consistent read has to fail, as a local one would.
pub async fn until_cut_off(cluster: &Cluster) {
    sleep(CATALOG_LEADER_WAIT).await;
    while !is_cut_off(cluster) {
        sleep(CATALOG_LEADER_WAIT).await;
    }
}

/// Returns the state, and whether there is a leader.
pub async fn fresh(
    cluster: &Cluster,
    class: Class,
    options: &Options,
) -> Result<(Arc<State>, bool), ConsulError> {
    if options.mode == Mode::Stale {
        let cluster_status = cluster.cluster_status();
        if options.max_stale.is_none_or(|most| cluster_status.last_contact <= most) {
            let state = cluster.read(Consistency::Local).await?;
            return Ok((state, cluster_status.leader.is_some()));
        }
    }
    // If the local state is too old, the leader is asked. Without a leader, the local state is
    // used.
    let falls_back = class.falls_back(options);
    // The cluster's own wait for a leader is longer than a fallback should take.
    let is_cut_off = options.mode == Mode::Consistent && is_cut_off(cluster);
    let hold = if falls_back || is_cut_off { CATALOG_LEADER_WAIT } else { limits::LEADER_TIMEOUT };
    let deadline = Instant::now() + limits::LEADER_TIMEOUT;
    let mut read = pin!(cluster.read(Consistency::Linearizable));
    let result = loop {
        if let Ok(result) = timeout(hold, &mut read).await {
            break result;
        }
        // A slow leader is no reason for a stale response, which may lack the client's own write.
        if Instant::now() >= deadline || cluster.cluster_status().leader.is_none() {
            break Err(ReadError::NoLeader);
        }
    };
    match result {
        Ok(state) => Ok((state, true)),
        Err(ReadError::NoLeader | ReadError::NoQuorum) if falls_back => {
            Ok((cluster.read(Consistency::Local).await?, false))
        }
        Err(error) => Err(error.into()),
    }
}
