//! Keeps the catalog current while the replication stream is congested.
//!
//! A stream is ordered, so on a slow link a change of the catalog waits behind all earlier writes of
//! keys, and calls go to instances that have left. For that time, a second stream carries a view of
//! the catalog into a second replica. Lookups and templates use that while it is ahead
//! (`replica/newer_view.rs`). Keys and linearizable reads wait for the main stream.
//!
//! The edges of a relay lag as much as the relay does. So it announces its bypass in its heartbeats,
//! and serves theirs from it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use remora_lifecycle::{Level, StatusBoard};
use remora_replica::Replica;
use remora_rpc::RpcChannel;
use remora_state::Topic;

use super::receiver::CurrentSource;
use super::source_search::{SourceError, Sources, next_frame};
use crate::peer::status::LEADERLESS;
use crate::replication::apply_stream::StreamApplier;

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
        loop {
            sleep(CHECK_INTERVAL).await;
            if let Some(source) = self.congested_source() {
                tokio::select! {
                    () = until_over(&sources, &bypass, source) => {}
                    Err(error) = self.follow(source) => {
                        tracing::debug!(%error, "cannot follow the catalog on a second stream");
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

    /// Returns the current source, if a bypass from there is worth its snapshot.
    fn congested_source(&self) -> Option<SocketAddr> {
        let replica = &self.sources.replica;
        let state = replica.snapshot();
        let catalog = state.usage().without_keys();
        // A starting edge has a stream of the catalog already.
        if !state.has_catalog() || replica.awaits_keys() || catalog > self.applier.options.max_state
        {
            return None;
        }
        let upstream = self.sources.selector.upstream.borrow();
        let source = upstream.as_ref()?;
        is_worthwhile(source, state.holds_all_keys(), catalog).then_some(source.addr)
    }

    async fn follow(&mut self, source: SocketAddr) -> Result<!, SourceError> {
        let CatalogBypass { sources, applier, status_board } = self;
        let request = applier.options.request_after(applier.state()).encode();
        let opened = sources.streams.open_stream(source, RpcChannel::Replication, request);
        let mut stream = opened.await?;
        let bypass = applier.replica();
        let changes = bypass.watch([Topic::All]);
        applier.begin();
        // The first frame is a heartbeat.
        let (mut heard, mut source_age) = (Instant::now(), Duration::ZERO);
        loop {
            let frame = next_frame(&mut stream, SILENCE).await?;
            let mark = changes.mark();
            if let Some(status) = applier.take(frame)? {
                heard = Instant::now();
                source_age = status.last_contact.min(status.bypass_age.unwrap_or(Duration::MAX));
            }
            // Lookups would not use a recovered catalog, and go back to that of the main stream.
            let newer = applier.state();
            if !newer.has_catalog() || newer.is_recovery_of(&sources.replica.snapshot()) {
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
        let earlier = bypass.snapshot();
        sleep(CHECK_INTERVAL).await;
        let goal = if earlier.is_bootstrapped() { earlier } else { bypass.snapshot() };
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

/// Returns whether to open a bypass, for a catalog that takes this many bytes of memory.
///
/// Its snapshot adds to the congestion, which may be that of a source with hundreds of edges. So a
/// large one is requested only once the delay has cost as many bytes.
fn is_worthwhile(source: &CurrentSource, holds_all_keys: bool, catalog: u64) -> bool {
    if source.lost {
        return false;
    }
    let is_congested = holds_all_keys && source.heard.elapsed() > OVERDUE;
    let is_cheap = catalog / ENCODING_RATIO <= source.bytes_since_heard + SMALL_SNAPSHOT;
    source.status.bypass_age.is_some() || (is_congested && is_cheap)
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
        for (case, source, holds_all_keys, catalog, expected) in [
            ("no heartbeats", &congested, true, 1 << 20, true),
            ("heartbeats", &current, true, 1 << 20, false),
            ("a lost source", &lost, true, 1 << 20, false),
            ("no leader", &leaderless, true, 1 << 20, false),
            ("a stream without keys", &congested, false, 1 << 20, false),
            ("a large catalog", &congested, true, 20 << 20, false),
            ("the same after as many bytes", &long_congested, true, 20 << 20, true),
            ("a view behind a congested relay", &congested_relay, false, 20 << 20, true),
        ] {
            assert_eq!(is_worthwhile(source, holds_all_keys, catalog), expected, "{case}");
        }
    }
}
