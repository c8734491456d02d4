//! The attempts of one request or connection to reach an instance.

use std::sync::Arc;
use std::time::Instant;

use remora_model::limits;

use super::connect::{Alpn, ClientAddr};
use super::endpoint::EndpointTarget;
use super::failure::{Attempt, Failure};
use super::retry::{AttemptError, Retries, Stage};
use super::stream::Stream;
use super::upstream::{PickedInstance, Preference, Upstream};

/// The instances that were tried, with the reasons of their failures.
pub(super) struct Attempts<'u> {
    upstream: &'u Upstream,
    client: &'u ClientAddr,
    preference: Preference,
    tried: Vec<Arc<EndpointTarget>>,
    failed: Vec<Attempt>,
}

impl<'u> Attempts<'u> {
    pub(super) fn new(
        upstream: &'u Upstream,
        client: &'u ClientAddr,
        preference: Preference,
    ) -> Attempts<'u> {
        Attempts { upstream, client, preference, tried: Vec::new(), failed: Vec::new() }
    }

    /// Picks the next instance to try. Returns an error if none is left, or enough were tried.
    pub(super) async fn next(&mut self) -> Result<PickedInstance, Failure> {
        self.upstream.settled().await;
        if self.tried.len() < self.max_tries()
            && let Some(picked) = self.upstream.pick(&self.tried, self.preference).await?
        {
            return Ok(picked);
        }
        Err(Failure::Unreachable(std::mem::take(&mut self.failed)))
    }

    /// Returns how many instances may be tried. Even without retries, a request that was not sent
    /// goes to another instance.
    fn max_tries(&self) -> usize {
        limits::PROXY_TRIES.max(self.upstream.config.retries + 1)
    }

    /// Returns whether there is an instance that was not tried yet, besides the current one.
    pub(super) fn has_other(&self) -> bool {
        self.tried.len() + 1 < self.upstream.len().min(self.max_tries())
    }

    /// Returns whether the request is sent again after a failed attempt, and charges the retry.
    /// `was_stale`: an idle connection had been closed, so the same instance may get the request.
    pub(super) fn may_retry(
        &self,
        stage: Stage,
        was_stale: bool,
        is_reused: bool,
        retries: &mut Retries<'_>,
    ) -> bool {
        stage.is_retry_charged()
            || ((was_stale || self.has_other())
                && retries.take(stage, is_reused, self.upstream.now()))
    }

    /// Returns the failure that the client gets if the request is not retried.
    pub(super) fn failure(&self, target: &EndpointTarget, attempt_error: AttemptError) -> Failure {
        let address = target.address();
        match attempt_error.stage {
            Stage::Malformed => Failure::Malformed("a chunk of its body is malformed"),
            Stage::Slow | Stage::SlowAttempt | Stage::Failing | Stage::Hung => {
                Failure::Slow { address, after: self.upstream.config.timeouts.response }
            }
            Stage::Unsent
            | Stage::Refused
            | Stage::Sent { .. }
            | Stage::Unavailable
            | Stage::Ended => {
                Failure::NoResponse(Attempt { address, reason: attempt_error.reason })
            }
        }
    }

    /// Records a failed attempt, so that the next attempt goes to another instance.
    pub(super) fn give_up(&mut self, target: &Arc<EndpointTarget>, reason: String) {
        self.failed.push(Attempt { address: target.address(), reason });
        self.tried.push(target.clone());
    }

    /// Connects to an instance. On a failure, records it and returns none; no request has been
    /// sent.
    pub(super) async fn connect(&mut self, picked: &PickedInstance, alpn: Alpn) -> Option<Stream> {
        let target = &picked.target;
        match self.upstream.connector.connect(&target.endpoint, self.client, alpn).await {
            Ok(stream) => Some(stream),
            Err(reason) => {
                let (service, instance) = (&self.upstream.label, target.address());
                tracing::debug!(%service, %instance, %reason, "cannot connect");
                self.upstream.meter.connect_failures.inc();
                self.upstream.record_unreachable(target, &reason);
                self.give_up(target, reason);
                None
            }
        }
    }

    /// Returns a connection to one of the instances. Its latency counts for the load balancing.
    pub(super) async fn connection(&mut self) -> Result<(PickedInstance, Stream), Failure> {
        loop {
            let picked = self.next().await?;
            let begun = Instant::now();
            if let Some(stream) = self.connect(&picked, Alpn::None).await {
                let now = self.upstream.now();
                picked.target.load.observe(now, begun.elapsed());
                picked.target.meter.recent.responded(now, begun.elapsed());
                picked.target.health.record_success(now);
                return Ok((picked, stream));
            }
        }
    }
}
