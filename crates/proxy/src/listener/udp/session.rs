//! A session: the socket between one client and one instance, its replies, and what they show about
//! the instance's health.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout_at};

use remora_lifecycle::Shutdown;
use remora_model::limits;
use remora_text::errors::os_error_text;

use super::search::{Route, new_attempts};
use super::socket::{self, DatagramSocket, Flow, Received};
use crate::policy::Outcome;
use crate::router::retry_state::Attempts;
use crate::upstream::Upstream;
use crate::upstream::endpoint::EndpointTarget;
use crate::upstream::metrics::DropReason;
use crate::upstream::queue::PickedInstance;

/// More datagrams than a socket's buffer holds. It ends the last read of a session whose instance
/// keeps sending.
const MAX_BUFFERED: usize = limits::PROXY_UDP_BUFFER / 256;

pub(super) struct Session {
    pub flow: Flow,
    upstream: Arc<Upstream>,
    target: Arc<EndpointTarget>,
    addr: SocketAddr,
    socket: DatagramSocket,
    state: Mutex<State>,
    trial_begun: Notify,
    closed: Shutdown,
}

struct State {
    /// The time of the last datagram, in either direction.
    used: Instant,
    picked_at: Instant,
    /// None: the instance could not be reached.
    picked: Option<PickedInstance>,
    /// The instances that have failed this client since one last worked.
    attempts: Option<Attempts>,
    trial: Option<Trial>,
}

/// The time after a session's first datagram in which an ICMP error would arrive. An instance of a
/// one-way protocol never replies, so its only sign of life is that none does.
struct Trial {
    end: Instant,
    /// The instance's errors at the beginning. Those of other clients fail the trial, too: hosts
    /// limit the rate of their ICMP errors, and the instance may have stopped after this datagram.
    errors: u64,
}

impl State {
    fn on_trial(route: Route) -> State {
        let Route { search, picked, addr: _ } = route;
        let timeouts = &search.upstream.config.timeouts;
        let used = Instant::now();
        let end = used + timeouts.connect.min(timeouts.idle);
        let trial = Trial { end, errors: picked.target.meter.series.counts.errors.get() };
        State {
            used,
            picked_at: used,
            picked: Some(picked),
            attempts: Some(search.attempts),
            trial: Some(trial),
        }
    }
}

impl Session {
    pub(super) fn new(route: Route, socket: DatagramSocket) -> Session {
        Session {
            flow: route.search.flow,
            upstream: route.search.upstream.clone(),
            target: route.picked.target.clone(),
            addr: route.addr,
            socket,
            state: Mutex::new(State::on_trial(route)),
            trial_begun: Notify::new(),
            closed: Shutdown::default(),
        }
    }

    pub(super) fn follows(&self, route: &Route) -> bool {
        Arc::ptr_eq(&self.target, &route.picked.target) && self.addr == route.addr
    }

    /// Goes on with the same instance, which was picked again.
    pub(super) fn renew(&self, route: Route) {
        *self.state.lock() = State::on_trial(route);
        self.trial_begun.notify_one();
    }

    /// Returns false if a reload has given the listener other instances.
    pub(super) fn serves(&self, current: &Arc<Upstream>) -> bool {
        Arc::ptr_eq(&self.upstream, current)
            || current.config.keeps_instances_of(&self.upstream.config)
    }

    /// Returns whether the client's next datagram should go to a newly picked instance.
    pub(super) fn should_move(&self, current: &Upstream) -> bool {
        let instances = current.len();
        instances > 0
            && (self.has_failed()
                || self.target.has_departed()
                || current.is_outranked(&self.target))
    }

    pub(super) fn is_aged(&self, current: &Upstream) -> bool {
        let max = current.config.timeouts.max_age;
        max.is_some_and(|max| self.state.lock().picked_at.elapsed() >= max)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.state.lock().picked.is_none()
    }

    /// Hands over the instances that were tried, if they are those of the listener's upstream.
    pub(super) fn take_attempts(&self, current: &Arc<Upstream>) -> Option<Attempts> {
        self.state.lock().attempts.take().filter(|_| Arc::ptr_eq(&self.upstream, current))
    }

    /// Restarts the idle time. Returns false if the session is closed.
    pub(super) fn touch(&self) -> bool {
        let mut state = self.state.lock();
        state.used = Instant::now();
        !self.closed.has_begun()
    }

    pub(super) fn last_used(&self) -> Instant {
        self.state.lock().used
    }

    /// Makes [`Session::run`] return without waiting for anything.
    pub(super) fn close(&self) {
        self.closed.begin();
    }

    pub(super) fn send(&self, payload: &[u8]) -> io::Result<()> {
        self.socket.try_send(payload)
    }

    /// Returns when the socket has room, or the session is closed.
    pub(super) async fn writable(&self) {
        self.closed.or(self.socket.writable()).await;
    }

    /// Records an error of the socket, and counts the datagrams that the network has rejected.
    /// Returns the reason under which the error drops a datagram.
    pub(super) fn record_error(&self, error: &io::Error) -> DropReason {
        let reason = if socket::is_unreachable(error) {
            self.record_unreachable(os_error_text(error));
            DropReason::Unreachable
        } else {
            DropReason::SendFailed
        };
        self.upstream.meter.dropped(reason, self.socket.take_rejections());
        reason
    }

    fn record_unreachable(&self, reason: String) {
        let mut state = self.state.lock();
        if state.picked.take().is_none() {
            return;
        }
        state.trial = None;
        let attempts =
            state.attempts.get_or_insert_with(|| new_attempts(&self.upstream, self.flow));
        attempts.unreachable(&self.target, reason);
    }

    /// Forwards replies through the listener's socket until the session ends. That includes those
    /// that arrive after the client has moved to another instance.
    pub(super) async fn run(self: Arc<Self>, listener: Arc<DatagramSocket>) {
        let _open = self.upstream.meter.open();
        let begun = Instant::now();
        let mut unsent = None;
        tokio::select! {
            () = self.forward_replies(&listener, &mut unsent) => {}
            () = self.until_idle() => {}
            _ = self.upstream.closing(&self.target, begun) => {}
            () = self.closed.begun() => {}
        }
        self.close();
        self.forward_last_replies(&listener, unsent);
    }

    /// Never returns. `unsent` has the reply that waits for room when this is cancelled.
    async fn forward_replies(&self, listener: &DatagramSocket, unsent: &mut Option<Vec<u8>>) {
        loop {
            consume_budget().await;
            if let Some(payload) = self.record_received(self.socket.receive().await) {
                let payload = unsent.insert(payload).as_slice();
                self.record_reply(listener.reply(self.flow, payload).await);
                *unsent = None;
            }
        }
    }

    fn forward_last_replies(&self, listener: &DatagramSocket, unsent: Option<Vec<u8>>) {
        let is_empty = |error: &io::Error| error.kind() == io::ErrorKind::WouldBlock;
        let buffered = (0..MAX_BUFFERED)
            .map(|_| self.socket.try_receive())
            .take_while(|result| !result.as_ref().is_err_and(is_empty))
            .filter_map(|result| self.record_received(result));
        for payload in unsent.into_iter().chain(buffered) {
            self.record_reply(listener.try_reply(self.flow, &payload));
        }
    }

    /// Returns the payload if the result is a reply.
    fn record_received(&self, result: io::Result<Received>) -> Option<Vec<u8>> {
        let received = match result {
            Ok(received) => received,
            Err(error) => {
                self.record_error(&error);
                return None;
            }
        };
        if received.overflowed > 0 {
            self.upstream.meter.dropped(DropReason::Overflow, received.overflowed);
        }
        let mut state = self.state.lock();
        state.used = Instant::now();
        // The kernel reports an error ahead of older replies, which must not readmit the instance.
        if state.picked.is_some() {
            self.record_success(&mut state);
        }
        Some(received.payload)
    }

    fn record_success(&self, state: &mut State) {
        state.trial = None;
        // Only the first success of a session finds attempts, so that it counts once.
        if state.attempts.take().is_some() {
            self.target.meter.untimed(self.upstream.now());
            self.upstream.meter.recent.untimed(self.upstream.now());
        }
        self.upstream.record_outcome(&self.target, Outcome::Good);
    }

    fn record_reply(&self, result: io::Result<()>) {
        if result.is_err() {
            self.upstream.meter.dropped(DropReason::SendFailed, 1);
        }
    }

    /// Decides the trials, and returns once the session has been idle for too long.
    async fn until_idle(&self) {
        while let Some(deadline) = self.check_deadlines() {
            let _ = timeout_at(deadline, self.trial_begun.notified()).await;
        }
    }

    /// Acts on the deadlines that have passed. Returns the next one, or none if the session ends.
    fn check_deadlines(&self) -> Option<Instant> {
        let mut state = self.state.lock();
        let now = Instant::now();
        if let Some(trial) = state.trial.take_if(|trial| trial.end <= now)
            && trial.errors == self.target.meter.series.counts.errors.get()
        {
            self.record_success(&mut state);
        }
        let idle_end = state.used + self.upstream.config.timeouts.idle;
        if idle_end <= now {
            // Under the lock, so that a datagram either keeps this session or gets a new one.
            self.close();
            return None;
        }
        Some(state.trial.as_ref().map_or(idle_end, |trial| trial.end.min(idle_end)))
    }
}
