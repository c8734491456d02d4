//! Decides whether a failed request may be sent again.

use std::time::Duration;

use crate::balance::RetryBudget;

/// How far an attempt had come when it failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The connection was closed before the instance had seen the request.
    Unsent,
    /// The instance has refused the request without processing it.
    Refused,
    /// The request was written, at least in part, and the connection broke.
    Sent {
        /// A byte of the response had arrived.
        got_bytes: bool,
    },
    /// No response came in time.
    Slow,
    /// No response came in the time of one attempt.
    SlowAttempt,
    /// No response came, and a check reports that the instance fails.
    Failing,
    /// The instance has responded neither to this request nor to any other for too long.
    Hung,
    /// The instance responded that it cannot serve now: 502, 503 or 504.
    Unavailable,
    /// The client's body is malformed.
    Malformed,
    /// The agent stops, or the upstream has other instances now.
    Ended,
}

/// Why an attempt got no response.
pub(super) struct AttemptError {
    pub stage: Stage,
    pub reason: String,
}

/// The retry policy for a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Never,
    /// The instance has not processed the request.
    Always,
    /// Processing the request twice does no harm, but adds load. The retry budget must allow it.
    IfBudgetAllows,
}

impl Stage {
    /// Returns whether the attempt was given up for a retry that is already charged.
    pub(super) fn is_retry_charged(self) -> bool {
        matches!(self, Stage::SlowAttempt | Stage::Failing | Stage::Hung | Stage::Unavailable)
    }
}

/// Decides whether a failed attempt may be retried. `reused`: the connection had been used before,
/// so the instance may have closed it as idle at the moment of the request.
pub(super) fn decide(stage: Stage, repeatable: Repeatable, reused: bool) -> Decision {
    match stage {
        Stage::Unsent | Stage::Refused => Decision::Always,
        Stage::Sent { got_bytes: true } | Stage::Slow | Stage::Malformed | Stage::Ended => {
            Decision::Never
        }
        _ if repeatable == Repeatable::No => Decision::Never,
        Stage::Sent { got_bytes: false } if reused => Decision::Always,
        // The instance may still be at work. A second DELETE would find nothing to delete.
        Stage::SlowAttempt | Stage::Hung if repeatable != Repeatable::Safe => Decision::Never,
        Stage::Sent { got_bytes: false }
        | Stage::SlowAttempt
        | Stage::Failing
        | Stage::Hung
        | Stage::Unavailable => Decision::IfBudgetAllows,
    }
}

/// The idempotency of a request, which decides whether it may be sent twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Repeatable {
    #[default]
    No,
    /// Sending the request twice has the same effect as sending it once (RFC 9110, section 9.2.2).
    Idempotent,
    /// The request has no effect at all.
    Safe,
}

impl Repeatable {
    /// Classifies a request by its method. A request with a body is not repeatable, because the
    /// body could not be sent again.
    pub(super) fn of(method: &[u8], bodyless: bool) -> Repeatable {
        match method {
            _ if !bodyless => Repeatable::No,
            b"GET" | b"HEAD" | b"OPTIONS" | b"TRACE" => Repeatable::Safe,
            b"PUT" | b"DELETE" => Repeatable::Idempotent,
            _ => Repeatable::No,
        }
    }
}

/// The retries that one request has left.
pub(super) struct Retries<'b> {
    budget: &'b RetryBudget,
    left: usize,
    repeatable: Repeatable,
}

impl<'b> Retries<'b> {
    pub(super) fn new(budget: &'b RetryBudget, left: usize, repeatable: Repeatable) -> Retries<'b> {
        budget.deposit();
        Retries { budget, left, repeatable }
    }

    pub(super) fn repeatable(&self) -> Repeatable {
        self.repeatable
    }

    /// Returns whether a failed attempt is retried. If so, uses up one retry, and charges the retry
    /// budget where the policy requires it.
    pub(super) fn take(&mut self, stage: Stage, reused: bool, now: Duration) -> bool {
        let paid = self.left > 0
            && match decide(stage, self.repeatable, reused) {
                Decision::Never => false,
                Decision::Always => true,
                Decision::IfBudgetAllows => self.budget.withdraw(now),
            };
        self.left -= usize::from(paid);
        paid
    }

    /// Charges a retry for a 502, 503 or 504 if another instance can take the request. Returns the
    /// failure that then replaces the response.
    pub(super) fn replace_response(
        &mut self,
        status: u16,
        has_other: bool,
        reused: bool,
        now: Duration,
    ) -> Option<AttemptError> {
        let stage = Stage::Unavailable;
        let is_given_up = matches!(status, 502..=504) && has_other && self.take(stage, reused, now);
        is_given_up.then(|| AttemptError { stage, reason: format!("it responded with {status}") })
    }
}
