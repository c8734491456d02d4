//! The rules that all protocols share: what counts against an instance, what is retried, and when
//! open connections are closed.
//!
//! Slowness is no fault, and neither is anything that a client does. `balance/silence.rs` has the
//! rules for an instance that stops answering.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

use h2::Reason;

use crate::config::{RetryOn, UpstreamConfig};
use crate::message::body::Body;
use crate::message::head::Request;
use crate::message::repeatable::Repeatable;
use crate::message::{Break, grpc};

/// A request that cannot be repeated takes no connection that has been idle for longer. It could
/// cross the instance's closing of that connection, and servers wait at least twice as long.
const SAFE_IDLE_TIME: Duration = Duration::from_millis(900);

/// What a request or a connection shows about the health of its instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Good,
    Bad,
    /// An error that does not count toward an ejection.
    Tolerated,
    /// The response has begun, and its end decides. An ejected instance has passed its trial.
    Open,
    /// The instance works, but has found fault with the request.
    ClientError,
    /// The instance has not served the request, for a reason that a client can provoke.
    Refused,
    /// Nothing: the client or the proxy caused the result.
    Neutral,
}

impl Outcome {
    pub(crate) fn of_status(status: u16) -> Outcome {
        match status {
            // A client's own rate limit, and a method or a version that only this client uses.
            429 | 501 | 505 => Outcome::Refused,
            400..=499 => Outcome::ClientError,
            500..=599 => Outcome::Bad,
            _ => Outcome::Good,
        }
    }

    pub(crate) fn of_grpc_status(status: &str) -> Outcome {
        match status {
            "UNAVAILABLE" => Outcome::Bad,
            "RESOURCE_EXHAUSTED" => Outcome::Refused,
            "OK" => Outcome::Good,
            // Apps also send these for bad requests, so they eject nobody. But they do not show that
            // the instance works, or slow peers would lose their calls to one that fails quickly.
            _ if grpc::is_server_error(status) => Outcome::Refused,
            _ => Outcome::ClientError,
        }
    }
}

/// Why an attempt has ended without a complete response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The connection could not carry the request, and the instance has not processed it.
    Unprocessed,
    /// The instance has refused the request without processing it.
    Refused,
    /// A connection from the pool broke at once. The instance was probably closing it as idle.
    Stale,
    /// The connection or the stream broke before the first byte of a response.
    Dropped,
    /// The response is incomplete or malformed.
    BrokenResponse,
    /// The instance has ended the request for a reason that the client may have given it.
    Cancelled,
    /// The instance responded that it cannot serve now: 502, 503, 504, or a status of `retry_on`.
    Unavailable,
    /// No response came within `try_timeout`.
    TryTimeout,
    /// No response has come yet, and the instance's check is silent too.
    Silent,
    /// No response came within `timeout`.
    Timeout,
    /// No byte moved within `idle`.
    Idle,
    /// The instance has left, and the time for its open connections is over.
    Drained,
    /// A tunnel has reached `max_connection_age`.
    Aged,
    /// The agent stops, or the upstream has other instances now.
    Stopping,
}

/// How far an attempt had come when its connection or stream broke.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Stage {
    /// At least one byte of the request was sent.
    pub is_sent: bool,
    /// At least one byte of a response has arrived.
    pub has_response: bool,
    /// The connection came from the pool a moment ago.
    pub may_be_stale: bool,
    /// The client kept the instance waiting, which may have run into a timeout of its own.
    pub has_client_stalled: bool,
}

/// Where a failed request may be sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retry {
    Never,
    /// Over another connection, so that a sticky session stays where it is.
    SameInstance,
    /// To another instance if there is one. The request has caused no load yet.
    AnyInstance,
    /// To another instance, if `retries` and the retry budget allow it.
    OtherInstance,
}

impl Fault {
    /// Classifies a break on the instance's side.
    pub(crate) fn of_break(cause: &Break, stage: Stage) -> Fault {
        let is_failure = |code| matches!(code, Reason::INTERNAL_ERROR | Reason::NO_ERROR);
        match *cause {
            Break::GoAway | Break::Http2Only if !stage.has_response => Fault::Unprocessed,
            Break::StreamReset(Reason::REFUSED_STREAM) if !stage.has_response => Fault::Refused,
            Break::StreamReset(code) if !is_failure(code) => Fault::Cancelled,
            Break::Untranslatable(_) => Fault::Cancelled,
            Break::Malformed(_) => Fault::BrokenResponse,
            _ if stage.has_client_stalled => Fault::Cancelled,
            _ if stage.has_response => Fault::BrokenResponse,
            _ if !stage.is_sent => Fault::Unprocessed,
            Break::Closed | Break::Failed(_) if stage.may_be_stale => Fault::Stale,
            _ => Fault::Dropped,
        }
    }

    pub(crate) fn outcome(self) -> Outcome {
        match self {
            Fault::Dropped
            | Fault::BrokenResponse
            | Fault::Unavailable
            | Fault::TryTimeout
            | Fault::Timeout => Outcome::Bad,
            Fault::Refused | Fault::Cancelled => Outcome::Refused,
            // A silent instance may only be busy, and is suspect already.
            Fault::Silent
            | Fault::Unprocessed
            | Fault::Stale
            | Fault::Idle
            | Fault::Drained
            | Fault::Aged
            | Fault::Stopping => Outcome::Neutral,
        }
    }

    /// Decides about a retry. `has_client_closed`: the client has closed its sending side, and has
    /// probably hung up.
    pub(crate) fn retry(self, repeatable: Repeatable, has_client_closed: bool) -> Retry {
        match self {
            Fault::Unprocessed => Retry::SameInstance,
            Fault::Refused => Retry::AnyInstance,
            _ if repeatable == Repeatable::No => Retry::Never,
            Fault::Stale => Retry::SameInstance,
            _ if has_client_closed => Retry::Never,
            Fault::Dropped | Fault::Unavailable => Retry::OtherInstance,
            // The instance may still be at work. A second DELETE would find nothing to delete.
            Fault::TryTimeout | Fault::Silent | Fault::Drained
                if repeatable == Repeatable::Safe =>
            {
                Retry::OtherInstance
            }
            Fault::TryTimeout
            | Fault::Silent
            | Fault::Drained
            | Fault::BrokenResponse
            | Fault::Cancelled
            | Fault::Timeout
            | Fault::Idle
            | Fault::Aged
            | Fault::Stopping => Retry::Never,
        }
    }

    /// Returns a text for users.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Fault::Unprocessed | Fault::Refused => "it refused the request",
            Fault::Stale | Fault::Dropped | Fault::Cancelled => "it closed the connection",
            Fault::BrokenResponse => "its response is incomplete",
            Fault::Unavailable => "it is unavailable",
            Fault::TryTimeout => "it took longer than `try_timeout`",
            Fault::Silent => "it is silent, and so is its health check",
            Fault::Timeout => "it took longer than `timeout`",
            Fault::Idle => "the connection was idle for longer than `idle`",
            Fault::Drained => "the instance has left the upstream",
            Fault::Aged => "the connection has reached `max_connection_age`",
            Fault::Stopping => "this agent is stopping, or its config has changed",
        }
    }
}

impl RetryOn {
    /// Returns whether the user has declared this request safe to repeat.
    pub(crate) fn covers(&self, request: &Request) -> bool {
        if matches!(request.body, Body::Length(length) if length > self.max_body as u64) {
            return false;
        }
        let (method, target) = request.head.method_and_target();
        if !request.client.is_grpc {
            return self.methods.iter().any(|listed| listed.as_bytes() == method);
        }
        self.grpc_paths.iter().any(|path| {
            target
                .strip_prefix(path.as_bytes())
                .is_some_and(|rest| rest.is_empty() || path.ends_with('/'))
        })
    }

    /// Returns whether a repeatable request is retried after this response.
    pub(crate) fn has_status(&self, status: u16, grpc_status: Option<&str>) -> bool {
        matches!(status, 502..=504)
            || self.statuses.contains(&status)
            || grpc_status.is_some_and(|it| it == "UNAVAILABLE" || self.grpc_statuses.contains(&it))
    }
}

/// Returns the longest time for which a connection may have been idle if this request is to use it.
/// None: any time, because the request is sent again if the connection turns out to be closed.
pub(crate) fn max_idle_time(repeatable: Repeatable, retries: usize) -> Option<Duration> {
    (repeatable == Repeatable::No || retries == 0).then_some(SAFE_IDLE_TIME)
}

/// What the catalog says about an instance that has open connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Standing {
    #[default]
    Healthy,
    /// One of its checks fails.
    Failing,
    /// A check has not passed since the return of its agent, and may have no result yet.
    Unchecked,
    /// Its checks have only timed out.
    TimedOut,
    /// Its agent is unreachable, which says nothing about the instance.
    AgentLost,
    /// Its agent has stopped without a drain, which says as little. The cluster soon removes it.
    AgentStopped,
    /// It got calls although its agent was gone, and the cluster has now removed its node.
    Expired,
    /// Its agent or scheduler is stopping it, and kills it after its grace period.
    Stopping,
    /// It is deregistered or in maintenance, or has lost the tag or changed its address.
    Left,
}

impl Standing {
    /// Returns the time after which the instance's open connections are closed; none for never.
    /// `is_guess`: they were opened while its agent was lost, or by the catalog on disk. A pool would
    /// keep them even if they lead to a former primary.
    pub(crate) fn drain_time(self, config: &UpstreamConfig, is_guess: bool) -> Option<Duration> {
        match self {
            Standing::Healthy | Standing::Stopping => None,
            Standing::Failing | Standing::Left if is_guess => Some(Duration::ZERO),
            Standing::Left => Some(config.timeouts.drain),
            _ if config.close_on_failed_check => Some(Duration::ZERO),
            Standing::Failing
            | Standing::Unchecked
            | Standing::TimedOut
            | Standing::AgentLost
            | Standing::AgentStopped
            | Standing::Expired => is_guess.then_some(config.timeouts.drain),
        }
    }
}
