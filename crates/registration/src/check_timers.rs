//! Timers of checks: TTLs, deregistration, deferred output.
//!
//! The time is always an argument.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use remora_health::Deadlines;
use remora_model::{CheckKind, Health, Source, is_check_silent};

use super::latest_results::LatestResults;
use super::local_state::Check;

/// If only the output of a check changes, it is written once, and then not again for this time. An
/// app that puts the time into every report must not fill the log.
pub(super) const OUTPUT_INTERVAL: Duration = Duration::from_secs(60);
/// How many outputs of a failing check are written per `OUTPUT_INTERVAL`. Its reason changes while
/// an app starts, from a refused connection to an error status, and that is when people read it.
pub(super) const FAILURE_OUTPUTS: u8 = 5;
/// The minimum of `deregister_after`.
const MIN_DEREGISTER_AFTER: Duration = Duration::from_secs(1);
/// The minimum of `deregister_after` for a check that has been critical ever since it was
/// registered. Apps register before they listen, and Consul's minimum is one minute.
const MIN_DEREGISTER_AFTER_NEVER_HEALTHY: Duration = Duration::from_secs(60);

/// The deadlines of all checks of this agent.
#[derive(Debug, Default)]
pub(super) struct CheckTimers {
    ttls: Deadlines,
    /// By check: when its instance is deregistered.
    deregistrations: Deadlines,
    /// By check: the end of its `OUTPUT_INTERVAL`, until which further outputs are deferred.
    output_pauses: Deadlines,
    /// By check: the number of outputs that were written in its last interval.
    output_writes: BTreeMap<Arc<str>, u8>,
    /// Checks that have had another status than critical since they were registered.
    ever_healthy: BTreeSet<Arc<str>>,
    /// Checks whose latest output waits for the end of their pause.
    deferred: BTreeSet<Arc<str>>,
    pub(super) latest: LatestResults,
}

/// The timers that have expired.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Due {
    /// TTL checks without a report in time.
    pub(super) expired: Vec<Arc<str>>,
    /// Checks that were critical for so long that their instance is deregistered.
    pub(super) to_deregister: Vec<Arc<str>>,
    /// Outputs that are no longer deferred.
    pub(super) released_outputs: Vec<(Arc<str>, String)>,
}

impl CheckTimers {
    /// Starts the timers of a check that was registered, for the first time or again. Its app may
    /// just have started.
    pub(super) fn watch(&mut self, check: &Check, now: Instant) {
        let id = &check.def.id;
        self.ever_healthy.remove(id);
        // Only the cluster can tell whether this agent's heartbeats arrive.
        if check.source != Source::System && !self.deferred.contains(id) {
            self.latest.put(id, check.status, &check.output);
        }
        match check.def.kind {
            CheckKind::Ttl { ttl } => {
                self.ttls.set(id, now + ttl);
                // The status of a TTL check comes from the app itself, so the initial status
                // counts, too.
                self.record_status(id, check.status);
            }
            _ => self.ttls.clear(id),
        }
        self.deregistrations.clear(id);
        self.update_deregistration(check, now);
    }

    fn record_status(&mut self, id: &Arc<str>, status: Health) {
        if status != Health::Critical && !self.ever_healthy.contains(id) {
            self.ever_healthy.insert(id.clone());
        }
    }

    /// Stops the timers of a check that was removed.
    pub(super) fn forget(&mut self, id: &Arc<str>) {
        for deadlines in [&mut self.ttls, &mut self.deregistrations, &mut self.output_pauses] {
            deadlines.clear(id);
        }
        self.ever_healthy.remove(id);
        self.output_writes.remove(id);
        self.deferred.remove(id);
        self.latest.remove(id);
    }

    /// Restarts the TTL after a report of the app.
    pub(super) fn restart_ttl(&mut self, id: &Arc<str>, ttl: Duration, now: Instant) {
        self.ttls.set(id, now + ttl);
    }

    /// Updates the check with a result. Returns true if the catalog has to be updated.
    pub(super) fn take(
        &mut self,
        check: &mut Check,
        status: Health,
        output: String,
        now: Instant,
    ) -> bool {
        let id = check.def.id.clone();
        self.record_status(&id, status);
        self.latest.put(&id, status, &output);
        self.deferred.remove(&id);
        // Upstreams act on that mark as they do on the status.
        if check.status != status || is_check_silent(&check.output) != is_check_silent(&output) {
            check.status = status;
            check.output = output;
            self.update_deregistration(check, now);
            return true;
        }
        if check.output == output {
            return false;
        }
        if !self.output_pauses.contains(&id) {
            self.output_pauses.set(&id, now + OUTPUT_INTERVAL);
            self.output_writes.remove(&id);
        }
        let max_writes = if status == Health::Passing { 1 } else { FAILURE_OUTPUTS };
        let writes = self.output_writes.entry(id.clone()).or_default();
        if *writes >= max_writes {
            self.deferred.insert(id);
            return false;
        }
        *writes += 1;
        check.output = output;
        true
    }

    /// Returns the newest output of a check, whether it is deferred or not.
    pub(super) fn newest(&self, check: &Check) -> String {
        self.latest.output(&check.def.id).unwrap_or_else(|| check.output.clone())
    }

    pub(super) fn next(&self) -> Option<Instant> {
        [self.ttls.next(), self.deregistrations.next(), self.output_pauses.next()]
            .into_iter()
            .flatten()
            .min()
    }

    pub(super) fn take_due(&mut self, now: Instant) -> Due {
        let released_outputs = self.output_pauses.take_due(now).into_iter();
        Due {
            expired: self.ttls.take_due(now),
            to_deregister: self.deregistrations.take_due(now),
            released_outputs: released_outputs
                .filter_map(|id| self.deferred.take(&id).zip(self.latest.output(&id)))
                .collect(),
        }
    }

    /// Returns whether the check's instance has to be deregistered: its time has expired, and the
    /// check is still critical.
    pub(super) fn must_deregister(&self, check: &Check) -> bool {
        self.critical_limit(check).is_some() && !self.deregistrations.contains(&check.def.id)
    }

    /// Schedules another attempt at `at` after a failed deregistration, if it is still needed.
    pub(super) fn retry_deregistration(&mut self, check: &Check, at: Instant) {
        if self.must_deregister(check) {
            self.deregistrations.set(&check.def.id, at);
        }
    }

    fn update_deregistration(&mut self, check: &Check, now: Instant) {
        match self.critical_limit(check) {
            Some(after) => self.deregistrations.set_if_none(&check.def.id, now + after),
            None => self.deregistrations.clear(&check.def.id),
        }
    }

    /// Returns how long the check may stay critical before its instance is deregistered; none: for
    /// ever.
    fn critical_limit(&self, check: &Check) -> Option<Duration> {
        let after = check.def.deregister_after?;
        let was_healthy = self.ever_healthy.contains(&check.def.id);
        let least =
            if was_healthy { MIN_DEREGISTER_AFTER } else { MIN_DEREGISTER_AFTER_NEVER_HEALTHY };
        let is_critical = check.status == Health::Critical && check.def.service_id.is_some();
        is_critical.then(|| after.max(least))
    }
}
