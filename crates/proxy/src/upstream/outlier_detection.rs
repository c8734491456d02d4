//! Passive health checking: records what requests and connections show about their instances.

use std::time::Duration;

use super::Upstream;
use super::endpoint::EndpointTarget;
use super::versions::Versions;
use crate::message::failure::Failure;
use crate::policy::Outcome;

impl Upstream {
    /// Records that a response has begun after this time. Returns the time of the upstream's clock.
    pub(crate) fn record_response(
        &self,
        target: &EndpointTarget,
        latency: Duration,
        outcome: Outcome,
    ) -> Duration {
        let now = self.now();
        target.meter.responded(now, latency);
        self.record_answer(target, now, latency, outcome);
        match outcome {
            Outcome::Good | Outcome::Open => target.load.observe(now, latency),
            Outcome::Bad | Outcome::Tolerated => target.load.observe_error(now, latency),
            Outcome::ClientError | Outcome::Refused => target.load.observe_at_least(now, latency),
            Outcome::Neutral => {}
        }
        self.record_outcome(target, outcome);
        now
    }

    /// Records that a request has had no response for this time. If only responses
    /// counted, an instance whose clients give up would look faster and faster.
    pub(crate) fn record_no_response(
        &self,
        target: &EndpointTarget,
        waited: Duration,
        outcome: Outcome,
    ) {
        let now = self.now();
        if outcome == Outcome::Bad {
            target.load.observe_failure(now);
            target.meter.untimed(now);
        }
        target.load.observe_at_least(now, waited);
        self.record_outcome(target, outcome);
    }

    /// Records that the connection for a tunnel was made after this time.
    pub(crate) fn record_connection(&self, target: &EndpointTarget, latency: Duration) {
        let now = self.now();
        target.load.observe(now, latency);
        target.meter.timed(now, latency);
    }

    /// Records how the beginning of a tunnel went.
    pub(crate) fn record_tunnel(&self, target: &EndpointTarget, outcome: Outcome) {
        match outcome {
            Outcome::Bad => {
                target.load.observe_error(self.now(), Duration::ZERO);
                self.meter
                    .recent
                    .failed(self.now(), &"an instance closed the connection without an answer");
            }
            // No other result follows for a tunnel.
            Outcome::Open => target.load.observe_result(true),
            _ => {}
        }
        self.record_outcome(target, outcome);
    }

    /// Records a result. Ejects an instance after too many errors in a row, and readmits one that
    /// works again.
    pub(crate) fn record_outcome(&self, target: &EndpointTarget, outcome: Outcome) {
        if !matches!(outcome, Outcome::Open | Outcome::Neutral) {
            target.load.observe_result(outcome == Outcome::Good);
        }
        if matches!(outcome, Outcome::ClientError | Outcome::Refused) {
            target.meter.series.refused();
        }
        match outcome {
            Outcome::Refused | Outcome::Neutral => {}
            Outcome::Open if !target.health.is_ejected() => {}
            Outcome::Good | Outcome::Open | Outcome::ClientError => {
                if target.health.has_failed() && target.health.record_success(self.now()) {
                    let (service, instance) = (&self.label, target.address());
                    tracing::info!(%service, %instance, "ejected instance works again");
                }
            }
            Outcome::Tolerated => target.meter.failed(self.now()),
            Outcome::Bad => {
                target.meter.failed(self.now());
                if target.health.record_error() {
                    self.eject(target, "errors in a row");
                }
            }
        }
    }

    /// Records that an instance could not be connected to. One attempt is enough to eject it.
    pub(crate) fn record_unreachable(&self, target: &EndpointTarget, reason: &str) {
        // Another program may listen on the port next.
        *target.versions.lock() = Versions::Unknown;
        target.load.observe_failure(self.now());
        target.load.observe_result(false);
        // The ejection decides from here on.
        target.load.silence.record_error();
        target.meter.untimed(self.now());
        target.meter.failed(self.now());
        self.eject_unreachable(target, reason);
    }

    /// Counts a call that the proxy has answered itself.
    pub(crate) fn record_failure(&self, failure: &Failure) {
        let now = self.now();
        if failure.is_unserved() {
            return self.meter.unserved(now, failure);
        }
        self.meter.recent.untimed(now);
        if failure.status().is_server_error() {
            self.meter.recent.failed(now, failure);
        }
    }
}
