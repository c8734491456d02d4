//! Observed load of one endpoint: peak EWMA of its latency, requests in flight, failure rate and silence.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use remora_model::nanos;

use super::silence::Silence;

/// How fast an observation decays: after this time it counts a third. It is short, because one slow
/// response of an endpoint with few requests must not keep traffic from it for long.
const DECAY: Duration = Duration::from_secs(1);
/// The latency begins to decay after this time without an observation. Otherwise an endpoint with a
/// low weight, and so with few requests, would seem ever faster than it is.
const DECAY_DELAY: Duration = Duration::from_secs(1);
/// Added to every latency, in nanoseconds. Differences far below it are noise and must not decide.
/// An endpoint without observations counts as one that responds at once.
const LATENCY_FLOOR: f64 = 1_000_000.0;
/// The latency that a failure counts as.
const FAILURE_PENALTY: Duration = Duration::from_secs(1);
/// The weight of the newest result in the failure rate. The rate follows results and not time,
/// because an endpoint that fails quickly can take thousands of requests within a second.
const RESULT_WEIGHT: f32 = 1.0 / 32.0;
/// A failure rate that is a tenth higher triples an endpoint's cost. One that always fails costs
/// 160,000 times as much, which outweighs any queue and latency that it saves.
const HANDICAP_EXPONENT: f32 = 12.0;
/// A ratio of latencies that is too large to come from different numbers of samples.
const CLEAR_RATIO: f64 = 10.0;
/// A lower failure rate counts as 0, so that the successes of a healthy endpoint write nothing.
const MIN_FAILURE_RATE: f32 = 0.001;

/// The load of an endpoint, shared by all requests to it. Every method takes `&self` and never
/// blocks. If two threads observe at the same moment, one observation may be lost, which the next
/// one corrects.
#[derive(Debug, Default)]
pub struct PeakEwma {
    pub silence: Silence,
    outstanding: AtomicU32,
    /// Peak EWMA of the latency in nanoseconds, as the bits of an `f64`.
    latency: AtomicU64,
    /// When `latency` was written, in nanoseconds of the caller's clock.
    observed_at: AtomicU64,
    /// EWMA of the requests that were not served, for whatever reason, as the bits of an `f32`.
    failure_rate: AtomicU32,
}

impl PeakEwma {
    /// Returns the number of requests (or connections) in flight.
    pub fn outstanding(&self) -> u32 {
        self.outstanding.load(Ordering::Relaxed)
    }

    /// Returns whether the endpoint may get a call: it is not suspect, or a trial is due.
    pub fn accepts_call(&self, now: Duration) -> bool {
        !self.silence.is_suspect() || self.silence.is_trial_due(now)
    }

    /// Records a response. A slower one counts at once (the peak), a faster one gradually.
    pub fn observe(&self, now: Duration, latency: Duration) {
        let observed = latency.as_nanos() as f64;
        if observed >= self.latency_at(now) {
            self.set_latency(now, observed)
        } else {
            self.blend(now, observed)
        }
    }

    /// Averages the latency with a new one, which counts more the older the last observation is.
    fn blend(&self, now: Duration, observed: f64) {
        let current = f64::from_bits(self.latency.load(Ordering::Relaxed));
        let keep = decay_factor(self.age(now));
        self.set_latency(now, current * keep + observed * (1.0 - keep));
    }

    fn set_latency(&self, now: Duration, latency: f64) {
        self.latency.store(latency.to_bits(), Ordering::Relaxed);
        self.observed_at.store(nanos(now), Ordering::Relaxed);
    }

    /// Records a response that is only an error. It counts as a slow one, but gradually. An
    /// endpoint that always fails is soon avoided, however fast it responds. One that fails now and
    /// then, as many do, keeps its traffic.
    pub fn observe_error(&self, now: Duration, latency: Duration) {
        if latency >= FAILURE_PENALTY {
            return self.observe(now, latency);
        }
        self.blend(now, FAILURE_PENALTY.as_nanos() as f64);
    }

    /// Records that the endpoint couldn't be reached, or that the connection broke off.
    pub fn observe_failure(&self, now: Duration) {
        self.observe(now, FAILURE_PENALTY);
    }

    /// Records the time of a request that was not served. It can only show that the endpoint is slow.
    pub fn observe_at_least(&self, now: Duration, latency: Duration) {
        if latency > self.latency(now) {
            self.observe(now, latency);
        }
    }

    /// Records whether a request was served.
    pub fn observe_result(&self, is_served: bool) {
        let old = self.failure_rate();
        if is_served && old == 0.0 {
            return;
        }
        let new = old + (f32::from(!is_served) - old) * RESULT_WEIGHT;
        let new = if new < MIN_FAILURE_RATE { 0.0 } else { new };
        self.failure_rate.store(new.to_bits(), Ordering::Relaxed);
    }

    pub fn failure_rate(&self) -> f32 {
        f32::from_bits(self.failure_rate.load(Ordering::Relaxed))
    }

    /// Returns the factor on this endpoint's load when it competes for a request of `other`, because
    /// quick failures shorten its queue and its latency. Failures that all endpoints have, such as
    /// those that clients provoke, cancel out.
    pub(super) fn handicap(&self, other: &PeakEwma) -> f64 {
        let excess = self.failure_rate() - other.failure_rate();
        if excess > 0.0 { f64::from(excess * HANDICAP_EXPONENT).exp() } else { 1.0 }
    }

    /// Compares with the other's last latency, which must not decay just because it is rarely used.
    /// `skew` is the ratio of their weights, from 1 up: similar weights get similar numbers of samples.
    pub(super) fn is_clearly_slower(&self, other: &PeakEwma, skew: f64, now: Duration) -> bool {
        let latency = f64::from_bits(other.latency.load(Ordering::Relaxed)) + LATENCY_FLOOR;
        self.latency_at(now) > CLEAR_RATIO.min(2.0 * skew * skew) * latency * other.handicap(self)
    }

    /// Returns the smoothed latency.
    pub fn latency(&self, now: Duration) -> Duration {
        Duration::from_nanos(self.latency_at(now) as u64)
    }

    /// Returns the smoothed latency in nanoseconds. It decays, so that an endpoint that was slow
    /// once is tried again.
    fn latency_at(&self, now: Duration) -> f64 {
        let current = f64::from_bits(self.latency.load(Ordering::Relaxed));
        current * decay_factor(self.age(now).saturating_sub(DECAY_DELAY))
    }

    /// Returns the time since the last observation.
    fn age(&self, now: Duration) -> Duration {
        now.saturating_sub(Duration::from_nanos(self.observed_at.load(Ordering::Relaxed)))
    }

    /// Returns the cost of one more request: the latency times the queue.
    pub(super) fn cost(&self, now: Duration) -> f64 {
        let penalty = nanos(self.silence.penalty(now)) as f64;
        (self.latency_at(now).max(penalty) + LATENCY_FLOOR) * self.queue()
    }

    /// Returns whether the endpoint has stopped answering. See [`Silence::is_stalled`].
    pub(super) fn is_stalled(&self, now: Duration) -> bool {
        let latency = || Duration::from_nanos((self.latency_at(now) + LATENCY_FLOOR) as u64);
        self.silence.is_stalled(now, latency)
    }

    /// Returns the length of the queue with one more request.
    pub(super) fn queue(&self) -> f64 {
        f64::from(self.outstanding()) + 1.0
    }
}

/// Returns the part of an observation that is left after that time.
fn decay_factor(age: Duration) -> f64 {
    if age.is_zero() {
        return 1.0;
    }
    (-age.as_secs_f64() / DECAY.as_secs_f64()).exp()
}

/// A request or connection in flight, counted until dropped.
#[derive(Debug)]
pub struct InFlight(Arc<PeakEwma>);

impl InFlight {
    pub fn new(load: Arc<PeakEwma>) -> InFlight {
        load.outstanding.fetch_add(1, Ordering::Relaxed);
        InFlight(load)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.outstanding.fetch_sub(1, Ordering::Relaxed);
        self.0.silence.record_release();
    }
}
