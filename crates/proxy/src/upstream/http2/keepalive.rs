//! Decides when a silent HTTP/2 instance is probed, and what follows if it does not answer. The
//! proxy answers its clients' PINGs itself, so they cannot notice a frozen instance.
//!
//! gRPC servers close a connection after three PINGs without a response in between. So only the
//! first probe of a silence is a PING. The others are SETTINGS frames, which are acknowledged too.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

/// The interval of [`Keepalive::tick`]. Time is counted in ticks, so a pause of this process does
/// not look like a silence of the instance.
pub(super) const TICK: Duration = Duration::from_secs(1);
/// Ticks for which requests wait in silence before the first probe.
const FIRST_PROBE: u32 = 5;
/// Ticks between further probes on a connection with gRPC calls.
const GRPC_INTERVAL: u32 = 10;
/// The same for other connections. Their requests have timeouts, and some servers, such as Tomcat,
/// count frames without a request as abuse.
const HTTP_INTERVAL: u32 = 300;
/// Ticks without an answer until the instance gets no new requests.
const EJECT_AFTER: u32 = 5;
/// Ticks without an answer until a connection with gRPC calls is closed. gRPC's clients wait as
/// long.
const CLOSE_AFTER: u32 = 20;

/// The counters of a connection at one tick.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sample {
    pub bytes: u64,
    pub response_frames: u64,
    pub requests: u64,
    pub has_streams: bool,
    pub has_grpc: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    SendPing,
    SendSettings,
    Eject,
    /// The instance has answered after its ejection.
    Readmit,
    Close,
}

#[derive(Debug, Default)]
pub(super) struct Keepalive {
    last: Sample,
    /// A request was sent after the last byte arrived. It may have been cancelled since.
    has_unanswered_request: bool,
    /// Ticks for which requests have waited since the last byte.
    silence: u32,
    /// A PING was sent after the last response frame.
    has_pinged: bool,
    /// Ticks without an answer until a connection without gRPC calls is closed.
    patience: u32,
    is_http2: bool,
    /// Ticks since the probe that has no answer yet.
    probe_age: Option<u32>,
}

impl Keepalive {
    /// Starts with the connection's preface, which the instance has to answer like a probe.
    /// `timeout`: that of requests. An instance that is only busy for so long keeps them.
    /// `is_http2`: the instance is expected to support HTTP/2.
    pub(super) fn new(timeout: Duration, is_http2: bool) -> Keepalive {
        let patience = u32::try_from(timeout.as_secs()).unwrap_or(u32::MAX).max(CLOSE_AFTER);
        Keepalive { patience, is_http2, probe_age: Some(0), ..Keepalive::default() }
    }

    /// Returns whether nothing has arrived since a request was sent.
    pub(super) fn has_unanswered_request(&self) -> bool {
        self.has_unanswered_request
    }

    pub(super) fn tick(&mut self, sample: Sample) -> Option<Action> {
        let last = std::mem::replace(&mut self.last, sample);
        self.has_pinged &= sample.response_frames == last.response_frames;
        if sample.bytes != last.bytes {
            self.has_unanswered_request = false;
            self.silence = 0;
            return self
                .probe_age
                .take()
                .filter(|age| *age >= EJECT_AFTER)
                .map(|_| Action::Readmit);
        }
        self.has_unanswered_request |= sample.requests != last.requests;
        if let Some(age) = &mut self.probe_age {
            *age += 1;
            let may_be_http1 = !self.is_http2 && sample.bytes == 0;
            let max_age = if sample.has_grpc || may_be_http1 { CLOSE_AFTER } else { self.patience };
            return match *age {
                EJECT_AFTER if !may_be_http1 => Some(Action::Eject),
                age if age >= max_age => Some(Action::Close),
                _ => None,
            };
        }
        let is_waiting = sample.has_streams || self.has_unanswered_request;
        self.silence = if is_waiting { self.silence + 1 } else { 0 };
        let (interval, probe) = match (self.has_pinged, sample.has_grpc) {
            (false, _) => (FIRST_PROBE, Action::SendPing),
            (true, true) => (GRPC_INTERVAL, Action::SendSettings),
            (true, false) => (HTTP_INTERVAL, Action::SendSettings),
        };
        if self.silence < interval {
            return None;
        }
        self.has_pinged = true;
        self.probe_age = Some(0);
        Some(probe)
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Close, Eject, Readmit, SendPing, SendSettings};
    use super::*;

    /// Runs a connection whose handshake is complete until it is closed. `change` gets each tick,
    /// and whether the tick before sent a probe. Returns the actions with their ticks.
    fn run(ticks: u32, mut change: impl FnMut(u32, bool, &mut Sample)) -> Vec<(u32, Action)> {
        let mut keepalive = Keepalive::new(Duration::from_secs(60), true);
        let mut sample = Sample { bytes: 9, has_grpc: true, ..Sample::default() };
        assert_eq!(keepalive.tick(sample), None);
        let mut actions = Vec::new();
        let mut action = None;
        for tick in 1..=ticks {
            change(tick, matches!(action, Some(SendPing | SendSettings)), &mut sample);
            action = keepalive.tick(sample);
            actions.extend(action.map(|action| (tick, action)));
            if action == Some(Close) {
                break;
            }
        }
        actions
    }

    #[test]
    fn a_frozen_instance_is_ejected_and_then_closed() {
        let frozen = [(5, SendPing), (10, Eject), (25, Close)];
        assert_eq!(run(99, |_, _, sample| sample.has_streams = true), frozen);
        assert_eq!(run(99, |_, _, sample| sample.requests = 1), frozen, "the call was cancelled");
    }

    #[test]
    fn requests_of_a_silent_instance_outlast_their_timeout() {
        let actions = run(99, |_, _, sample| {
            sample.has_streams = true;
            sample.has_grpc = false;
        });
        assert_eq!(actions, [(5, SendPing), (10, Eject), (65, Close)]);
    }

    #[test]
    fn an_idle_or_a_busy_connection_is_not_probed() {
        assert_eq!(run(999, |_, _, _| {}), []);
        let busy = |tick, _, sample: &mut Sample| {
            sample.has_streams = true;
            sample.bytes += u64::from(tick % 4 == 0);
        };
        assert_eq!(run(999, busy), []);
    }

    #[test]
    fn a_quiet_stream_causes_one_ping_between_two_responses() {
        let actions = run(50, |tick, was_probed, sample| {
            sample.has_streams = true;
            sample.bytes += u64::from(was_probed || tick == 30);
            sample.response_frames += u64::from(tick == 30);
        });
        let expected = [
            (5, SendPing),
            (16, SendSettings),
            (27, SendSettings),
            (35, SendPing),
            (46, SendSettings),
        ];
        assert_eq!(actions, expected);
    }

    #[test]
    fn an_instance_that_answers_late_keeps_its_connection() {
        let actions = run(30, |tick, _, sample| {
            sample.has_streams = true;
            sample.bytes += u64::from(tick == 24);
        });
        assert_eq!(actions, [(5, SendPing), (10, Eject), (24, Readmit)]);
    }
}
