//! Passive health (outlier detection, a circuit breaker): the requests themselves show whether an
//! endpoint works. One that fails is ejected for a while, then a single request tries it again.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use remora_model::nanos;

/// Error responses in a row after which an endpoint is ejected.
const CONSECUTIVE_ERRORS: u32 = 5;
/// The duration of the first ejection. Each further ejection lasts twice as long.
const BASE_EJECTION: Duration = Duration::from_secs(1);
const MAX_EJECTION: Duration = Duration::from_secs(60);
/// An endpoint that has worked for this long begins with the shortest ejection again.
const RESET_AFTER: Duration = Duration::from_secs(60);
/// Extra delay before a request that cannot be retried may serve as the trial of an ejected
/// endpoint.
const UNREPEATABLE_TRIAL_DELAY: Duration = Duration::from_secs(10);

/// The ejection state of one endpoint, derived from the results of its requests. Every method takes
/// `&self` and never blocks. `now` is from any monotonic clock, always the same one.
#[derive(Debug, Default)]
pub struct PassiveHealth {
    /// Error responses since the last success.
    errors: AtomicU32,
    /// Ejections since the endpoint last worked for long.
    ejections: AtomicU32,
    /// When the next trial is due, in nanoseconds; 0 if the endpoint is not ejected.
    trial_at: AtomicU64,
    /// When the last ejection ended, in nanoseconds.
    restored_at: AtomicU64,
    /// True if the ejected endpoint has been sent a trial request.
    is_on_trial: AtomicBool,
    /// The end of an ejection by an operator, in nanoseconds; 0 if there is none.
    held_until: AtomicU64,
}

impl PassiveHealth {
    pub fn is_ejected(&self) -> bool {
        self.trial_at.load(Ordering::Relaxed) != 0
    }

    /// Returns whether the endpoint has had an error since its last success, or is ejected.
    pub fn has_failed(&self) -> bool {
        self.errors.load(Ordering::Relaxed) != 0 || self.is_ejected()
    }

    /// Returns whether the endpoint is ejected, for its failures or by an operator.
    pub fn is_out(&self, now: Duration) -> bool {
        self.is_ejected() || self.ejected_until(now).is_some()
    }

    /// Returns until when the endpoint gets no requests. None: it gets them, or a trial is due.
    pub fn ejected_until(&self, now: Duration) -> Option<Duration> {
        let [held, trial] = [&self.held_until, &self.trial_at].map(|at| at.load(Ordering::Relaxed));
        Some(Duration::from_nanos(held.max(trial))).filter(|until| *until > now)
    }

    /// Ejects the endpoint until `until`, regardless of the results of its requests.
    pub fn hold(&self, until: Duration) {
        self.held_until.store(nanos(until), Ordering::Relaxed);
    }

    /// Ends every ejection, and forgets the errors before it.
    pub fn readmit(&self, now: Duration) {
        self.held_until.store(0, Ordering::Relaxed);
        self.ejections.store(0, Ordering::Relaxed);
        self.record_success(now);
    }

    /// Returns whether the endpoint may get a request: it is not ejected, or a trial is due.
    pub fn accepts(&self, now: Duration, is_repeatable: bool) -> bool {
        if now < Duration::from_nanos(self.held_until.load(Ordering::Relaxed)) {
            return false;
        }
        let trial_at = Duration::from_nanos(self.trial_at.load(Ordering::Relaxed));
        trial_at.is_zero()
            || now
                >= trial_at + if is_repeatable { Duration::ZERO } else { UNREPEATABLE_TRIAL_DELAY }
    }

    /// Records that a request is sent to the endpoint. If the request is a trial, the next trial is
    /// due one ejection period later.
    pub fn begin(&self, now: Duration) {
        if self.is_ejected() {
            self.is_on_trial.store(true, Ordering::Relaxed);
            let next = now + ejection(self.ejections.load(Ordering::Relaxed));
            self.trial_at.store(nanos(next), Ordering::Relaxed);
        }
    }

    /// Makes the next trial of an ejected endpoint due as soon as after a first ejection.
    pub fn hasten_trial(&self, now: Duration) {
        self.trial_at.fetch_min(nanos(now + BASE_EJECTION), Ordering::Relaxed);
    }

    /// Records a response that is no error. Returns whether that ends an ejection.
    pub fn record_success(&self, now: Duration) -> bool {
        self.errors.store(0, Ordering::Relaxed);
        let ends = self.is_ejected();
        if ends {
            self.trial_at.store(0, Ordering::Relaxed);
            self.is_on_trial.store(false, Ordering::Relaxed);
            self.restored_at.store(nanos(now), Ordering::Relaxed);
        }
        ends
    }

    /// Records an error response. Returns whether the endpoint should be ejected.
    pub fn record_error(&self) -> bool {
        self.errors.fetch_add(1, Ordering::Relaxed) + 1 >= CONSECUTIVE_ERRORS || self.is_ejected()
    }

    /// Ejects the endpoint, and returns for how long. None: it is ejected already, and its trial
    /// has not failed. Many requests that began before the ejection may fail after it.
    pub fn eject(&self, now: Duration) -> Option<Duration> {
        if self.is_ejected() && !self.is_on_trial.swap(false, Ordering::Relaxed) {
            return None;
        }
        let restored = Duration::from_nanos(self.restored_at.load(Ordering::Relaxed));
        if !self.is_ejected() && now.saturating_sub(restored) > RESET_AFTER {
            self.ejections.store(0, Ordering::Relaxed);
        }
        let nth = self.ejections.load(Ordering::Relaxed).saturating_add(1);
        self.ejections.store(nth, Ordering::Relaxed);
        self.errors.store(0, Ordering::Relaxed);
        let period = ejection(nth);
        self.trial_at.store(nanos(now + period), Ordering::Relaxed);
        Some(period)
    }
}

/// Returns how many of `all` endpoints may be ejected at the same time: half of them, but never the
/// last one. If more seem to fail, the cause is probably elsewhere, and a doubtful endpoint is
/// better than none.
pub fn most_ejected(all: usize) -> usize {
    all.div_ceil(2).min(all.saturating_sub(1))
}

/// Returns the duration of the nth consecutive ejection.
fn ejection(nth: u32) -> Duration {
    (BASE_EJECTION * 2_u32.saturating_pow(nth.saturating_sub(1).min(16))).min(MAX_EJECTION)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn errors_in_a_row_eject_and_a_success_between_them_does_not() {
        let health = PassiveHealth::default();
        for _ in 0..100 {
            let errors = [(); 4].map(|()| health.record_error());
            assert_eq!(errors, [false; 4]);
            assert!(!health.record_success(seconds(1)));
        }
        let errors = [(); 5].map(|()| health.record_error());
        assert_eq!(errors, [false, false, false, false, true]);
    }

    #[test]
    fn a_trial_decides_and_ejections_grow() {
        let health = PassiveHealth::default();
        assert!(health.accepts(seconds(10), false));
        assert_eq!(health.eject(seconds(10)), Some(seconds(1)));
        assert_eq!(health.eject(seconds(10)), None, "the request began before the ejection");
        assert!(!health.accepts(seconds(10), true));
        assert!(health.accepts(seconds(11), true));
        assert!(!health.accepts(seconds(11), false), "the request could not be retried elsewhere");
        assert!(health.accepts(seconds(21), false), "no other requests came");
        health.begin(seconds(11));
        assert!(!health.accepts(seconds(11), true), "one trial at a time");
        assert!(health.accepts(seconds(12), true), "the first trial has no result");
        assert!(health.record_error(), "one error is enough for a trial");
        assert_eq!(health.eject(seconds(12)), Some(seconds(2)));
        assert!(health.record_success(seconds(14)));
        assert!(health.accepts(seconds(14), false));
        assert_eq!(health.eject(seconds(20)), Some(seconds(4)), "it did not work for long");
        let fail = || {
            health.begin(seconds(20));
            health.eject(seconds(20))
        };
        assert_eq!([(); 10].map(|()| fail())[9], Some(seconds(60)));
        health.record_success(seconds(100));
        assert_eq!(health.eject(seconds(200)), Some(seconds(1)));
    }

    #[test]
    fn a_manual_ejection_overrides_request_results() {
        let health = PassiveHealth::default();
        health.hold(seconds(100));
        health.record_success(seconds(10));
        assert!(!health.accepts(seconds(99), true));
        assert_eq!(health.ejected_until(seconds(99)), Some(seconds(100)));
        assert!(health.accepts(seconds(100), false));
        assert_eq!(health.ejected_until(seconds(100)), None);
        health.hold(seconds(200));
        health.eject(seconds(110));
        health.readmit(seconds(111));
        assert!(health.accepts(seconds(111), false) && !health.is_ejected());
    }

    #[test]
    fn never_all_endpoints_are_ejected() {
        let most: Vec<usize> = (0..7).map(most_ejected).collect();
        assert_eq!(most, [0, 0, 1, 2, 2, 3, 3]);
    }
}
