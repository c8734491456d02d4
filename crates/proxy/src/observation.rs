//! Passive health checking: records the latency, errors and hangs of instances from their requests.

use std::time::{Duration, Instant};

use super::endpoint::EndpointTarget;
use super::upstream::Upstream;

/// One attempt of a request. Its latency is recorded however it ends: if only responses counted, an
/// instance that hangs would look faster and faster, because clients that give up get none.
pub(super) struct Observation<'u> {
    upstream: &'u Upstream,
    target: &'u EndpointTarget,
    begun: Instant,
    has_ended: bool,
}

/// The result of a request, as the passive health check counts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestOutcome {
    Good,
    /// The instance failed, or takes no more requests now.
    Bad,
    /// The response has begun, and its end decides the result. An ejected instance has passed its
    /// trial.
    Open,
}

impl RequestOutcome {
    pub(super) fn of_status(status: u16) -> RequestOutcome {
        if status >= 500 || status == 429 { RequestOutcome::Bad } else { RequestOutcome::Good }
    }
}

impl<'u> Observation<'u> {
    pub(super) fn new(upstream: &'u Upstream, target: &'u EndpointTarget) -> Observation<'u> {
        Observation { upstream, target, begun: Instant::now(), has_ended: false }
    }

    /// Records that the response has begun. Returns the time on the upstream's clock.
    pub(super) fn responded(mut self, outcome: RequestOutcome) -> Duration {
        self.has_ended = true;
        let (now, latency) = (self.upstream.now(), self.begun.elapsed());
        self.target.record_response(now);
        self.target.meter.responded(now, latency);
        // Late responses of an instance that was hung do not show the service's usual latency.
        if !self.target.health.is_ejected() {
            self.upstream.slowest.record(now, latency);
        }
        match outcome {
            RequestOutcome::Good | RequestOutcome::Open => self.target.load.observe(now, latency),
            RequestOutcome::Bad => self.target.load.observe_error(now, latency),
        }
        self.upstream.record_outcome(self.target, outcome);
        now
    }

    /// Records that there was no response, because of the instance.
    pub(super) fn failed(mut self) {
        self.has_ended = true;
        self.target.load.observe_failure(self.upstream.now());
        self.upstream.record_outcome(self.target, RequestOutcome::Bad);
    }

    /// Waits until the instance counts as hung: it has responded to no request for much longer than
    /// its service usually takes. Ejects it then.
    pub(super) async fn hung(&self) {
        let begun = self.upstream.now().saturating_sub(self.begun.elapsed());
        loop {
            let now = self.upstream.now();
            let silent = now.saturating_sub(begun.max(self.target.last_response()));
            let Some(rest) = self.upstream.slowest.longest_silence(now).checked_sub(silent) else {
                break;
            };
            tokio::time::sleep(rest).await;
        }
        self.upstream.eject(self.target, "its requests get no response");
    }
}

impl Drop for Observation<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            self.target.load.observe(self.upstream.now(), self.begun.elapsed());
        }
    }
}

impl Upstream {
    /// Records a result. Ejects an instance after too many errors in a row, and readmits one that
    /// works again.
    pub(super) fn record_outcome(&self, target: &EndpointTarget, outcome: RequestOutcome) {
        match outcome {
            RequestOutcome::Open if !target.health.is_ejected() => {}
            RequestOutcome::Good | RequestOutcome::Open => {
                if target.health.record_success(self.now()) {
                    let (service, instance) = (&self.label, target.address());
                    tracing::info!(%service, %instance, "ejected instance works again");
                }
            }
            RequestOutcome::Bad => {
                target.meter.failed(self.now());
                if target.health.record_error() {
                    self.eject(target, "errors in a row");
                }
            }
        }
    }

    /// Records that an instance could not be connected to. One attempt is enough to eject it.
    pub(super) fn record_unreachable(&self, target: &EndpointTarget, reason: &str) {
        target.load.observe_failure(self.now());
        target.meter.failed(self.now());
        self.eject(target, reason);
    }
}
