//! The attempts of one request or connection to reach an instance, and the retries that are left.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::Instant;

use remora_model::limits;

use crate::message::failure::{Attempt, Failure};
use crate::policy::{Fault, Retry};
use crate::upstream::endpoint::EndpointTarget;
use crate::upstream::queue::{Choice, PickedInstance};
use crate::upstream::{Preference, Upstream};

/// How often one instance gets a request again that it has not processed, unless it serves others
/// meanwhile. Two are enough to change the version of HTTP and then to cross a GOAWAY.
const MAX_RESENDS: usize = 2;
/// Bounds the resends to an instance that serves others, since it may refuse this request for good.
const MAX_RESEND_ROUNDS: usize = 32;

/// The instances that were tried, with the reasons of their failures.
pub(crate) struct Attempts {
    upstream: Arc<Upstream>,
    choice: Choice,
    failed: Vec<Attempt>,
    /// The retries of a request that an instance may have processed.
    retries_left: usize,
    /// The number of times that the current instance has got the request again.
    resends: usize,
    /// The instance's `http2_responses` at the last fault.
    responses_seen: u32,
    resend_rounds: usize,
    first_fault: Option<Instant>,
}

/// Where the next attempt goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextAttempt {
    SameInstance,
    OtherInstance,
}

impl Attempts {
    pub(crate) fn new(upstream: &Arc<Upstream>, preference: Preference) -> Attempts {
        upstream.retry_budget.deposit();
        Attempts {
            upstream: upstream.clone(),
            choice: Choice { preference, ..Choice::default() },
            failed: Vec::new(),
            retries_left: upstream.config.retries,
            resends: 0,
            responses_seen: 0,
            resend_rounds: 0,
            first_fault: None,
        }
    }

    /// Makes this instance the first choice.
    pub(crate) fn pin(&mut self, target: Arc<EndpointTarget>) {
        self.choice.pinned = Some(target);
    }

    /// Allows further attempts only if the instance has not processed the request.
    pub(crate) fn forbid_repeats(&mut self) {
        self.retries_left = 0;
    }

    /// Picks the next instance to try. Returns an error if none is left, or enough were tried.
    pub(crate) async fn next(&mut self) -> Result<PickedInstance, Failure> {
        self.upstream.settled().await;
        if self.choice.tried.len() < self.max_tries()
            && let Some(picked) = self.upstream.pick(&self.choice).await?
        {
            return Ok(picked);
        }
        if self.choice.tried.is_empty() {
            return Err(Failure::NoInstance);
        }
        Err(Failure::Unreachable(std::mem::take(&mut self.failed)))
    }

    /// Returns how many instances may be tried. Even without retries, a request that was not sent
    /// goes to another instance.
    fn max_tries(&self) -> usize {
        if !self.upstream.config.fallback.is_empty() {
            return limits::PROXY_FALLBACK_TRIES;
        }
        limits::PROXY_TRIES.max(self.upstream.config.retries + 1)
    }

    /// Returns whether another instance than this one may be tried.
    fn has_other(&self, current: &Arc<EndpointTarget>) -> bool {
        let is_other = |target| !Arc::ptr_eq(target, current) && self.choice.is_untried(target);
        self.choice.tried.len() + 1 < self.max_tries()
            && self.upstream.retry_targets(current).iter().any(is_other)
    }

    /// Decides whether the request is sent again after this fault, and charges the retry.
    /// `has_client_closed`: see [`Fault::retry`].
    pub(crate) fn retry(
        &mut self,
        target: &Arc<EndpointTarget>,
        (fault, reason): (Fault, &str),
        has_client_closed: bool,
    ) -> Option<NextAttempt> {
        let retry = fault.retry(self.choice.preference.repeatable, has_client_closed);
        let may_have_run = !matches!(fault, Fault::Unprocessed | Fault::Refused);
        if retry == Retry::Never || (may_have_run && self.retries_left == 0) {
            return None;
        }
        let waited = self.first_fault.get_or_insert_with(Instant::now).elapsed();
        let responses = target.http2_responses.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.responses_seen, responses) != responses
            && !may_have_run
            && self.resend_rounds < MAX_RESEND_ROUNDS
            && waited < self.upstream.config.timeouts.response
        {
            self.resend_rounds += 1;
            self.resends = 0;
        }
        let has_other = self.has_other(target);
        let may_resend = self.resends < MAX_RESENDS && !(target.has_departed() && has_other);
        let next = match retry {
            Retry::SameInstance if may_resend => NextAttempt::SameInstance,
            Retry::AnyInstance if may_resend && !has_other => NextAttempt::SameInstance,
            _ if !has_other => return None,
            Retry::OtherInstance if !self.upstream.retry_budget.withdraw(self.upstream.now()) => {
                return None;
            }
            _ => NextAttempt::OtherInstance,
        };
        self.retries_left -= usize::from(may_have_run);
        self.choice.prefers_next_target |= may_have_run && self.retries_left == 0;
        match next {
            NextAttempt::SameInstance => self.resends += 1,
            NextAttempt::OtherInstance => self.give_up(target, reason.to_owned()),
        }
        Some(next)
    }

    /// Records a failed attempt, so that the next attempt goes to another instance.
    pub(crate) fn give_up(&mut self, target: &Arc<EndpointTarget>, reason: String) {
        self.failed.push(Attempt { address: target.address(), reason });
        self.choice.tried.push(target.clone());
        self.choice.prefers_next_target |= self.choice.tried.len() >= limits::PROXY_TRIES;
        self.resends = 0;
    }

    /// Like [`Attempts::give_up`], for a UDP session whose datagram is lost.
    pub(crate) fn unreachable(&mut self, target: &Arc<EndpointTarget>, reason: String) {
        self.upstream.meter.connect_failures.inc();
        self.upstream.record_unreachable(target, &reason);
        self.upstream.meter.recent.untimed(self.upstream.now());
        self.upstream.meter.recent.failed(self.upstream.now(), &reason);
        self.give_up(target, reason);
    }
}
