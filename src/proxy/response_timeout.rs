//! Timeouts after which a request that waits for its response is retried or fails.

use std::future::pending;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::endpoint::EndpointTarget;
use super::idle_timeout::{IdleTimeout, Timer};
use super::observation::Observation;
use super::retry::{Broken, Repeatable, Retries, Stage};
use super::upstream::Upstream;

/// Nearly all responses have begun after this time. Only slower requests also watch for failing
/// checks and for the end of the upstream.
const USUAL: Duration = Duration::from_millis(250);
/// Interval at which a request to a failing instance checks for another instance.
const LOOK: Duration = Duration::from_secs(1);
/// Longer than any request takes.
const NO_LIMIT: Duration = Duration::from_secs(86_400 * 365);

/// The timeout of one request that waits for its response.
pub(super) struct ResponseTimeout<'x> {
    pub upstream: &'x Upstream,
    pub target: &'x EndpointTarget,
    pub activity: &'x IdleTimeout,
    pub observation: &'x Observation<'x>,
    /// There is an instance that was not tried yet.
    pub has_other: bool,
    /// True if the response has to begin within the upstream's `timeout`, and silence means a hung
    /// instance. False for gRPC: a call has its own deadline, and a stream may be silent
    /// indefinitely.
    pub has_limit: bool,
}

impl ResponseTimeout<'_> {
    /// Returns once the request should stop waiting. If the reason is a retry on another instance,
    /// the retry is already charged. If no such retry is allowed, the request keeps waiting.
    pub(super) async fn expired(&self, timer: &mut Timer, retries: &mut Retries<'_>) -> Broken {
        let timeouts = &self.upstream.config.timeouts;
        let begun = Instant::now();
        let most = if self.has_limit { timeouts.response } else { NO_LIMIT };
        let mut moves = retries.repeatable() != Repeatable::No;
        let attempt = timeouts.attempt.filter(|_| self.has_other).map(|attempt| begun + attempt);
        loop {
            let attempt = attempt.filter(|_| moves);
            let end = || {
                let end = self.activity.touched() + most;
                attempt.map_or(end, |attempt| attempt.min(end))
            };
            timer.past(|| end().min(begun + USUAL)).await;
            let (stage, reason) = tokio::select! {
                () = timer.past(end) => match attempt {
                    Some(attempt) if attempt <= Instant::now() => {
                        (Stage::SlowAttempt, "it took longer than `try_timeout`")
                    }
                    _ => (Stage::Slow, ""),
                },
                () = self.is_deserted(), if moves => (Stage::Failing, "its check fails"),
                () = self.is_hung(), if moves && self.has_limit => {
                    (Stage::Hung, "it responds to no request")
                }
                () = self.upstream.cutoff.begun() => {
                    (Stage::Ended, "this agent stops, or has another config")
                }
            };
            if !stage.is_paid() || retries.take(stage, false, self.upstream.now()) {
                return Broken { stage, reason: reason.to_owned() };
            }
            moves = false;
        }
    }

    /// Returns once a check reports that the instance fails, and the set has another instance.
    async fn is_deserted(&self) {
        self.target.failing.begun().await;
        while self.upstream.len() == 0 {
            sleep(LOOK).await;
        }
    }

    /// Ejects the instance once it counts as hung. Then returns, but only if there is another
    /// instance.
    async fn is_hung(&self) {
        self.observation.hung().await;
        if !self.has_other {
            pending().await
        }
    }
}
