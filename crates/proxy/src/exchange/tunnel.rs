//! Copies the bytes of any protocol between a client and an instance. Each end sees the close or
//! the reset that the other one sent, after the bytes before it.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use super::transfer::STEPS_PER_TURN;
use super::turns::Turns;
use crate::message::Break;
use crate::policy::{Fault, Outcome};
use crate::transport::idle_timeout::Timer;
use crate::transport::socket::Socket;
use crate::upstream::Upstream;
use crate::upstream::queue::PickedInstance;

/// Time for a reset to follow an instance's close: a round trip to a distant host.
const RESET_WAIT: Duration = Duration::from_millis(250);
/// How often a client that has closed its side is checked. That is the interval of TCP's keepalive.
const CLIENT_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// The instance's side of a tunnel.
pub(crate) struct Tunnel {
    upstream: Arc<Upstream>,
    picked: PickedInstance,
    instance: Socket,
    /// The instance has only accepted the connection. A port forwarder does that for a dead app
    /// too, and then closes it.
    is_unproven: bool,
    /// How long the client had waited, if it has left during the connect.
    pub client_left_after: Option<Duration>,
}

/// One direction of a tunnel.
#[derive(Default)]
struct Direction {
    /// How the sender has ended its side.
    end: Option<Break>,
    /// The receiver has learned of that end, or cannot.
    is_done: bool,
    /// The receiver takes no more bytes. The sender's are discarded, so that it goes on reading.
    is_refused: bool,
    has_data: bool,
}

impl Tunnel {
    /// Creates a tunnel to an instance that has agreed to it with a response.
    pub(crate) fn new(upstream: Arc<Upstream>, picked: PickedInstance, instance: Socket) -> Tunnel {
        Tunnel { upstream, picked, instance, is_unproven: false, client_left_after: None }
    }

    /// Creates a tunnel over a new connection, on which the instance has not sent anything yet.
    pub(crate) fn unproven(
        upstream: Arc<Upstream>,
        picked: PickedInstance,
        instance: Socket,
    ) -> Tunnel {
        Tunnel { upstream, picked, instance, is_unproven: true, client_left_after: None }
    }

    /// Runs until both ends have closed, one has failed, or the proxy has to close the tunnel.
    pub(crate) async fn run(self, mut client: Socket) {
        let Tunnel { upstream, mut picked, mut instance, mut is_unproven, client_left_after } =
            self;
        let timeouts = &upstream.config.timeouts;
        let begun = Instant::now();
        let mut up = Direction::default();
        let mut down = Direction::default();
        let mut timer = Timer::default();
        let mut active = begun;
        let mut verdict = None;
        // After an upgrade, the instance's calls are its HTTP requests.
        let opened = upstream.now();
        let mut turns = is_unproven.then(|| Turns::new(&upstream, &picked.target, opened));
        if let (Some(turns), Some(waited)) = (&mut turns, client_left_after) {
            turns.client_left_early(waited);
        }
        // By when the instance must follow the close of a client that it has not answered.
        let mut close_deadline = None;
        let mut client_checked = begun;
        // Polled only when it wakes the task, instead of for each piece of data.
        let mut closing =
            FuturesUnordered::from_iter([upstream.closing_or_aged(&picked.target, begun)]);
        let copying = poll_fn(|cx| {
            let has_moved_up = up.advance(cx, &mut client, &mut instance);
            let has_moved_down = down.advance(cx, &mut instance, &mut client);
            if has_moved_up || has_moved_down {
                active = Instant::now();
            }
            if let Some(turns) = &mut turns {
                let now = opened + (active - begun);
                if has_moved_up {
                    turns.client_spoke(now);
                }
                if has_moved_down {
                    turns.instance_spoke(now);
                }
                if let Some(end) = &down.end {
                    // The verdict on a new connection counts its reset.
                    if *end != Break::Closed && !is_unproven {
                        turns.instance_reset(upstream.now());
                    }
                    turns.instance_closed();
                } else if up.end.is_some() && turns.client_closed(|| upstream.now()) {
                    let deadline =
                        *close_deadline.get_or_insert_with(|| Instant::now() + timeouts.connect);
                    let is_reset = up.end != Some(Break::Closed);
                    if is_reset && down.has_data {
                        // A client that only writes closes like that, with TLS's tickets unread.
                        turns.count_if_answer_was_due();
                    } else if is_reset || timer.poll_past(cx, deadline).is_ready() {
                        turns.count_if_given_up();
                    }
                }
            }
            let proof_deadline = begun + timeouts.connect.min(timeouts.idle);
            if is_unproven {
                let has_lasted = timer.poll_past(cx, proof_deadline).is_ready();
                verdict = judge(&up, &down, has_lasted);
                is_unproven = verdict.is_none();
                if let Some(Verdict::Certain(outcome)) = verdict {
                    upstream.record_tunnel(&picked.target, outcome);
                }
            }
            if up.ends_tunnel(&down) || down.ends_tunnel(&up) {
                return Poll::Ready(Ok(()));
            }
            if !is_unproven {
                // A frozen instance never follows a close. Only the reset that answers a keepalive
                // probe tells a client that has left from one that still waits for its answer.
                while up.is_done
                    && timer.poll_past(cx, client_checked + CLIENT_CHECK_INTERVAL).is_ready()
                {
                    client_checked = Instant::now();
                    if client.stream.has_failed() {
                        // With a close instead of a reset, the instance still gets all bytes.
                        down.end = Some(Break::Closed);
                        return Poll::Ready(Ok(()));
                    }
                }
                ready!(timer.poll_past(cx, active + timeouts.idle));
                return Poll::Ready(Err(Fault::Idle));
            }
            Poll::Pending
        });
        let result = tokio::select! {
            biased;
            result = copying => result,
            Some(fault) = closing.next() => Err(fault),
        };
        drop(closing);
        if let Err(fault) = result {
            let (service, instance) = (&upstream.label, picked.target.address());
            let reason = fault.description();
            if fault == Fault::Drained {
                tracing::info!(%service, %instance, reason, "connection closed");
            } else {
                tracing::debug!(%service, %instance, reason, "connection closed");
            }
        }
        let is_dropped = turns.is_some_and(|turns| turns.is_dropped);
        picked.release();
        if is_dropped
            && down.end == Some(Break::Closed)
            && verdict != Some(Verdict::Certain(Outcome::Bad))
        {
            upstream.record_tunnel(&picked.target, Outcome::Bad);
        } else if verdict == Some(Verdict::BadIfReset) {
            let is_reset = up.is_refused || instance.stream.is_reset_within(RESET_WAIT).await;
            // Where answers are usual, a connection without one does not show that the instance works.
            let has_answers = upstream.comparison.instances_answer.load(Ordering::Relaxed);
            let orderly = if has_answers { Outcome::Neutral } else { Outcome::Open };
            upstream.record_tunnel(&picked.target, if is_reset { Outcome::Bad } else { orderly });
        }
        if result.is_err() || !up.is_orderly() || !down.is_orderly() {
            Box::pin(async { tokio::join!(client.stream.reset(), instance.stream.reset()) }).await;
        }
    }
}

/// What a new connection shows about its instance.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Certain(Outcome),
    /// The instance has closed without a byte. If it read the client's first, as for PostgreSQL's
    /// cancel request or syslog, that was a normal exchange. Otherwise a reset follows.
    BadIfReset,
}

/// Returns none if it is too early to tell. `has_lasted`: the connection has been open for longer
/// than a connect may take.
fn judge(up: &Direction, down: &Direction, has_lasted: bool) -> Option<Verdict> {
    let outcome = match (&up.end, &down.end) {
        _ if down.has_data || has_lasted => Outcome::Good,
        (Some(Break::Closed) | None, Some(Break::Closed)) if up.has_data => {
            return Some(Verdict::BadIfReset);
        }
        // The instance has yet to show whether it takes the client's bytes.
        (Some(Break::Closed), None) if up.has_data => return None,
        (Some(Break::Closed), Some(_)) if up.has_data => Outcome::Bad,
        (Some(_), _) => Outcome::Neutral,
        (None, Some(_)) => Outcome::Bad,
        (None, None) => return None,
    };
    Some(Verdict::Certain(outcome))
}

impl Direction {
    /// Copies what can be copied now. Returns whether bytes have arrived.
    fn advance(&mut self, cx: &mut Context<'_>, from: &mut Socket, to: &mut Socket) -> bool {
        let mut has_moved = false;
        for step in 0.. {
            if self.is_done {
                break;
            }
            if step == STEPS_PER_TURN {
                cx.waker().wake_by_ref();
                break;
            }
            match to.poll_flush(cx) {
                Poll::Ready(result) => self.is_refused |= result.is_err(),
                Poll::Pending => break,
            }
            if let Some(end) = &self.end {
                self.is_done = *end != Break::Closed || to.poll_shutdown(cx).is_ready();
                break;
            }
            if from.input.is_empty() {
                match from.poll_fill(cx) {
                    Poll::Ready(result) => self.end = result.err(),
                    Poll::Pending => break,
                }
            }
            if !from.input.is_empty() {
                has_moved = true;
                if !self.is_refused {
                    to.queue_input_of(from);
                }
                from.input.clear();
            }
        }
        self.has_data |= has_moved;
        has_moved
    }

    /// Returns whether this direction is over, and leaves nothing to do for the opposite one.
    fn ends_tunnel(&self, opposite: &Direction) -> bool {
        self.is_done && (self.end != Some(Break::Closed) || opposite.is_done || opposite.is_refused)
    }

    fn is_orderly(&self) -> bool {
        self.end == Some(Break::Closed) && !self.is_refused
    }
}
