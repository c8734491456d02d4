//! Timeouts after which a request that waits for its response is retried or fails.

use std::future::pending;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::endpoint::EndpointTarget;
use super::idle_timeout::{IdleTimeout, Timer};
use super::observation::Observation;
use super::retry::{AttemptError, Repeatable, Retries, Stage};
use super::upstream::Upstream;

/// Nearly all responses have begun after this time. Only slower requests also watch for failing
/// checks and for the end of the upstream.
const FAST_PATH_WAIT: Duration = Duration::from_millis(250);
/// Interval at which a request to a failing instance checks for another instance.
const INSTANCE_POLL: Duration = Duration::from_secs(1);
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
    pub(super) async fn expired(
        &self,
        timer: &mut Timer,
        retries: &mut Retries<'_>,
    ) -> AttemptError {
        let timeouts = &self.upstream.config.timeouts;
        let begun = Instant::now();
        let most = if self.has_limit { timeouts.response } else { NO_LIMIT };
        let mut may_retry = retries.repeatable() != Repeatable::No;
        let attempt = timeouts.attempt.filter(|_| self.has_other).map(|attempt| begun + attempt);
        loop {
            let attempt = attempt.filter(|_| may_retry);
            let end = || {
                let end = self.activity.touched() + most;
                attempt.map_or(end, |attempt| attempt.min(end))
            };
            timer.past(|| end().min(begun + FAST_PATH_WAIT)).await;
            let (stage, reason) = tokio::select! {
                () = timer.past(end) => match attempt {
                    Some(attempt) if attempt <= Instant::now() => {
                        (Stage::SlowAttempt, "it took longer than `try_timeout`")
                    }
                    _ => (Stage::Slow, ""),
                },
                () = self.wait_until_failing(), if may_retry => (Stage::Failing, "its check fails"),
                () = self.wait_until_hung(), if may_retry && self.has_limit => {
                    (Stage::Hung, "its requests get no response")
                }
                () = self.upstream.cutoff.begun() => {
                    (Stage::Ended, "this agent is stopping, or its config has changed")
                }
            };
            if !stage.is_retry_charged() || retries.take(stage, false, self.upstream.now()) {
                return AttemptError { stage, reason: reason.to_owned() };
            }
            may_retry = false;
        }
    }

    /// Returns once a check reports that the instance fails, and the set has another instance.
    async fn wait_until_failing(&self) {
        self.target.failing.begun().await;
        while self.upstream.len() == 0 {
            sleep(INSTANCE_POLL).await;
        }
    }

    /// Ejects the instance once it counts as hung. Then returns, but only if there is another
    /// instance.
    async fn wait_until_hung(&self) {
        self.observation.hung().await;
        if !self.has_other {
            pending().await
        }
    }
}
