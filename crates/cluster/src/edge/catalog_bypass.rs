//! Keeps the catalog current while the replication stream is congested.
//!
//! A stream is ordered, so on a slow link a change of the catalog waits behind all earlier writes of
//! keys, and calls go to instances that have left. For that time, a second stream carries the
//! changes without their keys into a second replica, which begins with the catalog of the first.
//! Lookups and templates use that while it is ahead (`replica/newer_view.rs`). Keys and linearizable
//! reads wait for the main stream.
//!
//! If the source cannot continue that catalog, as after a restore or for an edge with policies, the
//! second stream is a view, and begins with its snapshot.
//!
//! The edges of a relay lag as much as the relay does. So it announces its bypass in its heartbeats,
//! and serves theirs from it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use remora_lifecycle::{Level, StatusBoard, memory};
use remora_model::Feature;
use remora_replica::Replica;
use remora_rpc::RpcChannel;
use remora_state::Topic;

use super::receiver::CurrentSource;
use super::source_search::{SourceError, Sources, next_frame};
use crate::peer::status::LEADERLESS;
use crate::replication::apply_stream::{StreamApplier, StreamError};
use crate::replication::messages::{NEEDS_SNAPSHOT, ReplicationRequest};

const SUBJECT: &str = "cluster/congestion";
const CONGESTED: &str =
    "changes reach this agent late: only its catalog is current, by a second stream";
const ADVICE: &str = "If its link is slow, set `cluster.keys: in_use`, here or at its relay.";

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A stream without any data fails sooner, so one that lacks heartbeats for this long is congested.
const OVERDUE: Duration = Duration::from_millis(1500);
/// The bypass shares the queue of the link. The main stream notices whether the source has failed.
const SILENCE: Duration = Duration::from_secs(10);
/// A catalog takes about this many times its encoded size in memory.
const ENCODING_RATIO: u64 = 4;
/// A snapshot of this size is cheaper than a wait for one large frame, whose bytes count only at its end.
const SMALL_SNAPSHOT: u64 = 1 << 20;

/// The task that opens and closes the bypass.
pub struct CatalogBypass {
    pub sources: Arc<Sources>,
    /// From [`StreamApplier::for_bypass`].
    pub applier: StreamApplier,
    pub status_board: StatusBoard,
}

impl CatalogBypass {
    pub async fn run(mut self) {
        let (sources, bypass) = (self.sources.clone(), self.applier.replica());
        let mut is_declined = false;
        loop {
            sleep(CHECK_INTERVAL).await;
            let source = self.congested_source();
            is_declined &= source.is_some();
            let needs_snapshot = is_declined || !self.can_continue();
            if let Some(source) = source.filter(|it| !needs_snapshot || self.affords_snapshot(it)) {
                tokio::select! {
                    () = until_over(&sources, &bypass, source.addr) => {}
                    Err(error) = self.follow(source.addr, needs_snapshot) => {
                        tracing::debug!(%error, "cannot follow the catalog on a second stream");
                        is_declined |= asks_for_snapshot(&error);
                    }
                }
                self.status_board.clear(SUBJECT);
            }
            // Until the state has caught up, lookups would go back to an older catalog.
            let newer = bypass.snapshot();
            if newer.is_bootstrapped() && !newer.is_ahead_of(&sources.replica.snapshot()) {
                sources.replica.drop_newer_view();
                self.applier.clear();
            }
        }
    }

    /// Returns the current source, if keys delay the catalog from there.
    fn congested_source(&self) -> Option<CurrentSource> {
        let replica = &self.sources.replica;
        let state = replica.snapshot();
        // A starting edge has a stream of the catalog already.
        if !state.has_catalog() || replica.awaits_keys() {
            return None;
        }
        let upstream = self.sources.selector.upstream.borrow();
        upstream.as_ref().filter(|source| is_congested(source, state.holds_all_keys())).cloned()
    }

    /// Returns whether this agent has a catalog to which the changes of the log can be applied.
    fn can_continue(&self) -> bool {
        let main = self.sources.replica.snapshot();
        let has_base = match self.applier.state() {
            own if own.is_bootstrapped() => {
                own.has_whole_catalog() && !self.applier.awaits_snapshot()
            }
            _ => main.has_whole_catalog(),
        };
        has_base && main.supports(Feature::CatalogFeed)
    }

    /// Returns the memory that a snapshot may take. The main stream may need as much for its own copy of
    /// the catalog. If it then lacks the room for the new keys, it drops the old ones first.
    fn snapshot_room(&self) -> u64 {
        self.applier.options.max_state.min(memory::budget().room() as u64 / 2)
    }

    fn affords_snapshot(&self, source: &CurrentSource) -> bool {
        let catalog = self.sources.replica.snapshot().usage().without_keys();
        is_worth_a_snapshot(source, catalog) && catalog <= self.snapshot_room()
    }

    async fn follow(&mut self, source: SocketAddr, anew: bool) -> Result<!, SourceError> {
        let max_state =
            Some(if anew { self.snapshot_room() } else { self.applier.options.max_state });
        let CatalogBypass { sources, applier, status_board } = self;
        if !anew && !applier.state().is_bootstrapped() {
            applier.share_catalog(&sources.replica.snapshot());
        }
        let request = applier.options.request_after(applier.state());
        let request = ReplicationRequest { anew, max_state, ..request }.encode();
        let opened = sources.streams.open_stream(source, RpcChannel::Replication, request);
        let mut stream = opened.await?;
        let bypass = applier.replica();
        let changes = bypass.watch([Topic::All]);
        applier.begin();
        // The first frame is a heartbeat.
        let (mut heard, mut source_age) = (Instant::now(), Duration::ZERO);
        let mut first_position = None;
        loop {
            let frame = next_frame(&mut stream, SILENCE).await?;
            let mark = changes.mark();
            if let Some(status) = applier.take(frame)? {
                heard = Instant::now();
                first_position.get_or_insert(status.applied);
                source_age = status.last_contact.min(status.bypass_age.unwrap_or(Duration::MAX));
            }
            // Lookups would not use a recovered catalog, and go back to that of the main stream.
            let newer = applier.state();
            if !newer.has_catalog() || newer.is_recovery_of(&sources.replica.snapshot()) {
                continue;
            }
            // The heartbeats tell the catalog's age only once the changes before them have arrived.
            if first_position.is_none_or(|first| newer.applied() < first) {
                continue;
            }
            let age = source_age.saturating_add(heard.elapsed());
            // Most frames only advance the position, and need wake nobody.
            sources.replica.follow_newer_view(bypass.snapshot(), age, !mark.is_unchanged());
            if source_age > LEADERLESS {
                status_board.clear(SUBJECT);
            } else if !status_board.contains(SUBJECT) {
                status_board.set_with_advice(SUBJECT, Level::Warning, CONGESTED.to_owned(), ADVICE);
            }
        }
    }
}

/// Returns once the bypass from `source` has done its work, or belongs to a former source.
async fn until_over(sources: &Sources, bypass: &Replica, source: SocketAddr) {
    loop {
        // In a busy cluster the bypass is always a little ahead, so the goal is its last position.
        // A bypass that has just begun has no such position yet.
        let earlier =
            Some(bypass.snapshot()).filter(|it| it.is_ahead_of(&sources.replica.snapshot()));
        sleep(CHECK_INTERVAL).await;
        let goal = earlier.unwrap_or_else(|| bypass.snapshot());
        let upstream = sources.selector.upstream.borrow();
        let Some(current) = upstream.as_ref().filter(|current| current.addr == source) else {
            return;
        };
        let is_delayed = current.status.bypass_age.is_some() || current.heard.elapsed() > OVERDUE;
        if !is_delayed && !goal.is_ahead_of(&sources.replica.snapshot()) {
            return;
        }
    }
}

fn asks_for_snapshot(error: &SourceError) -> bool {
    matches!(error, SourceError::Stream(StreamError::Declined(why)) if why == NEEDS_SNAPSHOT)
}

/// Returns whether keys delay the stream from this source, or that of the source itself.
fn is_congested(source: &CurrentSource, holds_all_keys: bool) -> bool {
    let is_overdue = holds_all_keys && source.heard.elapsed() > OVERDUE;
    !source.lost && (is_overdue || source.status.bypass_age.is_some())
}

/// Returns whether to request the snapshot of a catalog that takes this many bytes of memory.
///
/// It adds to the congestion, which may be that of a source with hundreds of edges. So a large one is
/// requested only once the delay has cost as many bytes, unless the congested link is another one.
fn is_worth_a_snapshot(source: &CurrentSource, catalog: u64) -> bool {
    source.status.bypass_age.is_some()
        || catalog / ENCODING_RATIO <= source.bytes_since_heard + SMALL_SNAPSHOT
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::messages::SourceStatus;

    #[tokio::test(start_paused = true)]
    async fn only_a_stream_that_keys_congest_is_bypassed() {
        let heard = Instant::now();
        sleep(2 * OVERDUE).await;
        let congested = CurrentSource {
            addr: ([127, 0, 0, 1], 1).into(),
            status: SourceStatus::default(),
            heard,
            bytes_since_heard: 0,
            lost: false,
            is_replaced: false,
            losses: 0,
        };
        let current = CurrentSource { heard: Instant::now(), ..congested.clone() };
        let lost = CurrentSource { lost: true, ..congested.clone() };
        let long_congested = CurrentSource { bytes_since_heard: 4 << 20, ..congested.clone() };
        let status = SourceStatus { last_contact: Duration::MAX, ..SourceStatus::default() };
        let leaderless = CurrentSource { status, ..current.clone() };
        let status = SourceStatus { bypass_age: Some(Duration::ZERO), ..SourceStatus::default() };
        let congested_relay = CurrentSource { status, ..current.clone() };
        for (case, source, holds_all_keys, expected) in [
            ("no heartbeats", &congested, true, true),
            ("heartbeats", &current, true, false),
            ("a lost source", &lost, true, false),
            ("no leader", &leaderless, true, false),
            ("a stream without keys", &congested, false, false),
            ("a view behind a congested relay", &congested_relay, false, true),
        ] {
            assert_eq!(is_congested(source, holds_all_keys), expected, "{case}");
        }
        for (case, source, catalog, expected) in [
            ("a small catalog", &congested, 1 << 20, true),
            ("a large catalog", &congested, 20 << 20, false),
            ("the same after as many bytes", &long_congested, 20 << 20, true),
            ("the same behind a congested relay", &congested_relay, 20 << 20, true),
        ] {
            assert_eq!(is_worth_a_snapshot(source, catalog), expected, "{case}");
        }
    }
}
