//! Follows whose turn it is in a TCP connection, whose protocol the proxy does not know.
//!
//! Bytes of the client that follow those of the instance count as a call, and the instance's next bytes
//! as its answer. That is wrong for a protocol without answers, such as syslog. But then no instance
//! answers, and silence counts only by comparison.

use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::PROMPT_CLOSE;
use super::tally::GaveUp;
use crate::balance::RecentRequests;
use crate::policy::Outcome;
use crate::transport::socket::Socket;
use crate::upstream::Upstream;
use crate::upstream::endpoint::EndpointTarget;

/// An instance whose first bytes come later does not greet, but rejects an idle client.
const PROMPT_GREETING: Duration = Duration::from_secs(1);
/// A client that closes sooner after its last bytes has sent a goodbye, or half-closes. That is
/// longer than for HTTP, where the proxy knows that a response is due.
const GOODBYE_TIME: Duration = Duration::from_millis(250);
/// A client that has sent this many bytes before it has an instance is not watched any further.
const MAX_EARLY_BYTES: usize = 16 * 1024;

/// Watches a client whose instance is not connected yet. Returns how long it has waited before it
/// left, or none if its close only ends its message. What it has sent stays in its input.
pub(crate) async fn wait_for_early_close(client: &mut Socket) -> Option<Duration> {
    let arrived = Instant::now();
    // Most connects end sooner, and so do probes of the port.
    sleep(GOODBYE_TIME).await;
    while client.input.len() < MAX_EARLY_BYTES {
        let idle_since = Instant::now();
        if poll_fn(|cx| client.poll_fill(cx)).await.is_err() {
            return (idle_since.elapsed() > PROMPT_CLOSE).then(|| arrived.elapsed());
        }
    }
    None
}

/// Times are on the upstream's clock.
pub(crate) struct Turns<'t> {
    upstream: &'t Upstream,
    target: &'t EndpointTarget,
    /// When the connection was opened, until either end speaks.
    unused_since: Option<Duration>,
    /// Since when the instance owes an answer.
    waiting_since: Option<Duration>,
    /// When the client has sent its last bytes, or else has connected.
    client_spoke_at: Duration,
    /// Until when the connection is among the upstream's recent calls.
    counted_until: Duration,
    client: ClientState,
    has_instance_spoken: bool,
    /// The client had left before the instance was connected, so any answer is too late.
    has_client_left_early: bool,
    /// The instance has closed without a byte while the client waited, as it has several times in a row.
    pub is_dropped: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientState {
    Open,
    /// It has closed after waiting this long for an answer, which may never have been due.
    MayHaveGivenUp(Duration),
    Closed,
}

impl<'t> Turns<'t> {
    pub(crate) fn new(upstream: &'t Upstream, target: &'t EndpointTarget, now: Duration) -> Self {
        let (unused_since, client) = (Some(now), ClientState::Open);
        let mut turns = Turns {
            upstream,
            target,
            unused_since,
            waiting_since: None,
            client_spoke_at: now,
            counted_until: RecentRequests::expiry(now),
            client,
            has_instance_spoken: false,
            has_client_left_early: false,
            is_dropped: false,
        };
        if upstream.comparison.instances_greet.load(Ordering::Relaxed) {
            turns.begin_call(now);
        }
        turns
    }

    /// Records that the client has left during the connect, after it had `waited`.
    pub(super) fn client_left_early(&mut self, waited: Duration) {
        self.client = ClientState::MayHaveGivenUp(waited);
        self.has_client_left_early = true;
    }

    fn begin_call(&mut self, now: Duration) {
        if self.waiting_since.is_none() {
            self.waiting_since = Some(now);
            self.target.load.silence.record_call(now);
        }
    }

    pub(crate) fn client_spoke(&mut self, now: Duration) {
        if self.unused_since.take().is_some() {
            self.upstream.comparison.instances_greet.store(false, Ordering::Relaxed);
        }
        self.client_spoke_at = now;
        self.begin_call(now);
    }

    pub(crate) fn instance_spoke(&mut self, now: Duration) {
        if !std::mem::replace(&mut self.has_instance_spoken, true) {
            self.upstream.comparison.instances_answer.store(true, Ordering::Relaxed);
        }
        if self.unused_since.take().is_some_and(|at| now.saturating_sub(at) < PROMPT_GREETING) {
            self.upstream.comparison.instances_greet.store(true, Ordering::Relaxed);
        }
        if let ClientState::MayHaveGivenUp(waited) = self.client {
            // Bytes that promptly follow the client's close are a goodbye, such as TLS's close_notify.
            // Later ones are an answer that has come too late.
            if self.has_client_left_early || now >= self.client_spoke_at + waited + GOODBYE_TIME {
                self.count_if_given_up();
            }
            self.client = ClientState::Closed;
        }
        // A pool opens few connections, so one that fails would otherwise pass for all of its calls.
        if now >= self.counted_until {
            self.counted_until = RecentRequests::expiry(now);
            self.upstream.meter.recent.continued(now);
        }
        match self.waiting_since.take() {
            Some(since) => {
                self.upstream.record_answer(
                    self.target,
                    now,
                    now.saturating_sub(since),
                    Outcome::Good,
                );
            }
            None => self.target.load.silence.record_life(),
        }
    }

    fn has_protocol_answers(&self) -> bool {
        self.upstream.comparison.instances_answer.load(Ordering::Relaxed)
    }

    /// Even a deadlocked app may follow the close of a client that has given up, so that is no sign of life.
    pub(super) fn instance_closed(&mut self) {
        let silence = &self.target.load.silence;
        if self.waiting_since.take().is_some() {
            match self.client {
                ClientState::MayHaveGivenUp(_) => {}
                // One such close proves nothing: PostgreSQL ends a cancel request like that.
                ClientState::Open if !self.has_instance_spoken && self.has_protocol_answers() => {
                    silence.record_error();
                    self.is_dropped = silence.is_failing();
                }
                ClientState::Open | ClientState::Closed => silence.record_life(),
            }
        }
        self.count_if_answer_was_due();
    }

    /// Ends a connection that does not show whether an answer was due.
    pub(super) fn count_if_answer_was_due(&mut self) {
        let silence = &self.target.load.silence;
        // The instance's other calls do: it is suspect, or the protocol has answers, and it had left several in a
        // row unanswered before this one. A single one proves nothing, because some clients only write.
        let has_failed = silence.is_suspect()
            || !self.has_instance_spoken
                && self.has_protocol_answers()
                && silence.is_queued(self.client_spoke_at);
        if has_failed {
            self.count_if_given_up();
        }
        self.client = ClientState::Closed;
    }

    /// Counts the connection as failed if the instance has reset it while its client waited for an answer.
    pub(super) fn instance_reset(&mut self, now: Duration) {
        let has_waited = now >= self.client_spoke_at + GOODBYE_TIME;
        if self.waiting_since.is_some() && self.client == ClientState::Open && has_waited {
            self.upstream
                .meter
                .recent
                .failed(now, &"an instance reset the connection without an answer");
        }
    }

    /// Returns true if the client may have given up, which the instance has yet to show.
    pub(super) fn client_closed(&mut self, now: impl FnOnce() -> Duration) -> bool {
        if self.client == ClientState::Open {
            let waited = self.waiting_since.map(|_| now().saturating_sub(self.client_spoke_at));
            let waited = waited.filter(|waited| *waited >= GOODBYE_TIME);
            self.client = waited.map_or(ClientState::Closed, ClientState::MayHaveGivenUp);
        }
        self.client != ClientState::Closed
    }

    /// Counts the connection as failed if its client has left without its answer.
    pub(super) fn count_if_given_up(&mut self) {
        if let ClientState::MayHaveGivenUp(waited) = self.client {
            self.client = ClientState::Closed;
            self.target.load.silence.record_release();
            self.upstream.meter.recent.failed(self.upstream.now(), &GaveUp(waited));
        }
    }
}
