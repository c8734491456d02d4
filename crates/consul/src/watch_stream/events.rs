//! Produces the events of one stream. Nothing is queued: each event is built from the current state
//! once the client has read the previous one. A slow client therefore gets fewer events.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use futures::future::OptionFuture;
use futures::stream::unfold;
use http::StatusCode;
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};

use remora_lifecycle::memory::Reservation;
use remora_model::limits;
use remora_replica::Watch;

use super::cursor::Cursor;
use super::subscription::Subscription;
use crate::blocking::cached_query::{CachedBody, QueryResult};
use crate::blocking::rights::RightsWatch;
use crate::context::ConsulContext;
use crate::http::error::ConsulError;
use crate::http::go_json;

/// A comment line, which clients ignore.
const HEARTBEAT: &[u8] = b":\n\n";

/// The state of one client's stream of server-sent events.
pub struct EventStream {
    frontend: Arc<ConsulContext>,
    subscriptions: Vec<Subscription>,
    watch: Watch,
    rights: RightsWatch,
    /// The position up to which all events were sent.
    sent: Cursor,
    round: Option<Round>,
    /// The remaining pieces of the event that is being sent.
    chunks: VecDeque<Bytes>,
    until: Option<Instant>,
    ended: bool,
    _permit: Reservation,
}

/// One pass over all subscriptions, which began at this position of the state.
struct Round {
    position: Cursor,
    /// True if any key has changed since the previous round.
    keys: bool,
    next: usize,
    /// The event that is held back until it is known whether another one follows. Only the last
    /// event of a round has the new position as its id, which confirms that all of them were sent.
    held: Option<(usize, Arc<QueryResult>)>,
}

impl Drop for EventStream {
    fn drop(&mut self) {
        self.frontend.limits.streams.dec();
    }
}

impl EventStream {
    pub fn new(
        frontend: Arc<ConsulContext>,
        subscriptions: Vec<Subscription>,
        watch: Watch,
        rights: RightsWatch,
        sent: Cursor,
        until: Option<Instant>,
        permit: Reservation,
    ) -> EventStream {
        frontend.limits.streams.inc();
        let round = Round {
            position: Cursor::of(&frontend.cluster.snapshot()),
            keys: true,
            next: 0,
            held: None,
        };
        EventStream {
            frontend,
            subscriptions,
            watch,
            rights,
            sent,
            round: Some(round),
            // Shows proxies and clients immediately that the stream has begun.
            chunks: VecDeque::from([Bytes::from_static(HEARTBEAT)]),
            until,
            ended: false,
            _permit: permit,
        }
    }

    /// Returns the chunks of the response. If this agent no longer holds a subject, the last item
    /// is the position from which a server has to continue.
    pub fn stream(self) -> impl Stream<Item = Result<Bytes, Cursor>> {
        unfold(self, |mut events| async move {
            let chunk = events.next().await?;
            Some((chunk, events))
        })
    }

    async fn next(&mut self) -> Option<Result<Bytes, Cursor>> {
        loop {
            if let Some(chunk) = self.chunks.pop_front() {
                return Some(Ok(chunk));
            }
            if self.ended {
                return None;
            }
            let step = if self.round.is_some() { self.evaluate_next() } else { self.wait().await };
            if let Err(failure) = step {
                self.ended = true;
                // A lack of memory passes, so the client should resume, as after a stop.
                if failure.status == StatusCode::TOO_MANY_REQUESTS {
                    return None;
                }
                return Some(if failure.not_held {
                    Err(self.sent)
                } else {
                    Ok(refused_event(&failure))
                });
            }
        }
    }

    /// Evaluates subscriptions until there is an event to send or the round ends.
    fn evaluate_next(&mut self) -> Result<(), ConsulError> {
        while let Some(round) = &mut self.round {
            let Some(subscription) = self.subscriptions.get_mut(round.next) else {
                self.sent = round.position;
                let held = round.held.take();
                self.round = None;
                if let Some((at, evaluated)) = held {
                    self.send(at, &evaluated);
                }
                return Ok(());
            };
            let at = round.next;
            round.next += 1;
            let state = self.frontend.cluster.snapshot();
            if !subscription.is_due(&state, round.keys) {
                continue;
            }
            let evaluated = self.frontend.cache.current(&subscription.entry, &state)?;
            if !subscription.is_new(&evaluated, &state) {
                continue;
            }
            if let Some((before, held)) = round.held.replace((at, evaluated)) {
                self.send(before, &held);
                return Ok(());
            }
        }
        Ok(())
    }

    fn send(&mut self, at: usize, evaluated: &QueryResult) {
        let Some(subscription) = self.subscriptions.get(at) else { return };
        // A name is far smaller than the largest response.
        let name = go_json::to_vec(&subscription.name, false).unwrap_or_default();
        let name = String::from_utf8_lossy(&name);
        let (kind, index, id) = (subscription.kind.word(), evaluated.mark.index, self.sent);
        let (rows, omitted) = match &evaluated.content {
            CachedBody::Whole { body, omitted } => (body.clone(), *omitted),
            CachedBody::Nothing { omitted } => (Bytes::from_static(b"[]"), *omitted),
            CachedBody::Raw(_) | CachedBody::Refused(_) => (Bytes::from_static(b"[]"), 0),
        };
        let omitted = if omitted > 0 { format!("\"Omitted\":{omitted},") } else { String::new() };
        let head = format!(
            "event: {kind}\nid: {id}\ndata: {{\"Name\":{name},\"Index\":{index},{omitted}\"Rows\":"
        );
        self.chunks.extend([Bytes::from(head), rows, Bytes::from_static(b"}\n\n")]);
    }

    /// Waits for a change, the end of the stream, or the time of the next heartbeat.
    async fn wait(&mut self) -> Result<(), ConsulError> {
        tokio::select! {
            biased;
            () = self.frontend.shutdown.begun() => self.ended = true,
            () = self.frontend.cluster.until_deputy() => self.ended = true,
            Some(()) = OptionFuture::from(self.until.map(sleep_until)) => self.ended = true,
            () = self.rights.changed() => {
                self.subscriptions.iter_mut().for_each(Subscription::reset);
                self.begin_round();
            }
            () = self.watch.changed() => self.begin_round(),
            () = sleep(limits::STREAM_HEARTBEAT) => self.chunks.push_back(HEARTBEAT.into()),
        }
        let state = self.frontend.cluster.snapshot();
        self.subscriptions.iter().try_for_each(|subscription| subscription.entry.admit(&state))
    }

    fn begin_round(&mut self) {
        let state = self.frontend.cluster.snapshot();
        if !self.sent.is_valid_in(&state) {
            self.subscriptions.iter_mut().for_each(Subscription::reset);
        }
        let position = Cursor::of(&state);
        let keys = position.revision != self.sent.revision;
        self.round = Some(Round { position, keys, next: 0, held: None });
    }
}

/// Returns the last event of a stream that the client may no longer read. It has no id, so a client
/// that regains the permission resumes where it was.
fn refused_event(failure: &ConsulError) -> Bytes {
    let data = json!({ "Status": failure.status.as_u16(), "Text": failure.text });
    format!("event: refused\ndata: {data}\n\n").into()
}
