//! Paces the large events of one HTTP/2 connection.
//!
//! A budget makes room for an event by evicting other frames. If many streams catch up at once, each
//! would evict a half-sent frame of another, whose stream then begins again, and none would finish.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use remora_lifecycle::memory::Class;

use super::backlog::exceeds_share;
use super::budget::next_due;

/// Time by which a connection may fall behind `limits::RESPONSE_RATE` before its events are no
/// longer waited for. Their streams are slow, and others of the same connection may not be.
const LAG: Duration = Duration::from_secs(1);

/// The bytes of all connections.
static TOTAL: AtomicUsize = AtomicUsize::new(0);

/// The events of one connection that are in a budget.
#[derive(Default)]
pub(super) struct LargeEvents {
    bytes: AtomicUsize,
    /// From this time on, the events count as slow.
    due: Mutex<Option<Instant>>,
    has_room: Notify,
}

/// An event that counts until it is sent or evicted.
pub(super) struct LargeEvent {
    events: Arc<LargeEvents>,
    len: usize,
}

impl LargeEvents {
    pub(super) fn count(self: &Arc<Self>, len: usize) -> LargeEvent {
        if !self.is_full() {
            *self.due.lock() = Some(Instant::now() + LAG);
        }
        for counter in [&self.bytes, &TOTAL] {
            counter.fetch_add(len, Relaxed);
        }
        LargeEvent { events: self.clone(), len }
    }

    /// Records that the connection has taken a chunk of an event.
    pub(super) fn note_progress(&self) {
        if let Some(due) = &mut *self.due.lock() {
            *due = next_due(*due, Instant::now() + LAG);
        }
    }

    fn is_full(&self) -> bool {
        let max = Class::MediumResponses.pool().allowance();
        exceeds_share(self.bytes.load(Relaxed), TOTAL.load(Relaxed), max)
    }

    /// Returns until when a further event waits, unless the others move meanwhile.
    pub(super) fn wait_until(&self) -> Option<Instant> {
        if !self.is_full() {
            return None;
        }
        self.due.lock().filter(|end| *end > Instant::now())
    }

    pub(super) async fn wait_for_room(&self) {
        let mut notified = pin!(self.has_room.notified());
        notified.as_mut().enable();
        while let Some(end) = self.wait_until() {
            if timeout_at(end, notified.as_mut()).await.is_ok() {
                notified.set(self.has_room.notified());
                notified.as_mut().enable();
            }
        }
        // This stream may have nothing to send, which would leave the others waiting.
        self.has_room.notify_one();
    }
}

impl Drop for LargeEvent {
    fn drop(&mut self) {
        for counter in [&self.events.bytes, &TOTAL] {
            counter.fetch_sub(self.len, Relaxed);
        }
        self.events.has_room.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::{FutureExt as _, stream};
    use http::Response;
    use http_body::Frame;
    use http_body_util::{BodyExt as _, StreamBody};
    use tokio::time::sleep;

    use remora_model::limits;

    use super::*;
    use crate::Refusal;
    use crate::max_response_size;
    use crate::response::{Backlog, BoxError, Transport, budgeted};

    /// One event for each of the streams is twice a budget. Its pages are never touched.
    #[tokio::test(start_paused = true)]
    async fn streams_that_are_read_do_not_evict_each_others_large_events() {
        let backlog = Backlog::default();
        let open = |_| {
            let event =
                || Ok::<_, BoxError>(Frame::data(Bytes::from(vec![0; max_response_size() / 5])));
            let body = StreamBody::new(stream::iter(std::iter::once_with(event)));
            budgeted(Response::new(body), Refusal::Wait, Transport::Http2(backlog.clone()))
        };
        let mut streams: Vec<_> = (0..10).map(open).collect();
        while !streams.is_empty() {
            let mut is_sending = vec![false; streams.len()];
            for _ in 0..3 {
                for (stream, is_sending) in streams.iter_mut().zip(&mut is_sending) {
                    if let Some(chunk) = stream.frame().now_or_never() {
                        chunk.unwrap().expect("the event is not evicted");
                        *is_sending = true;
                    }
                }
            }
            assert!(is_sending.contains(&true));
            let mut is_sending = is_sending.into_iter();
            streams.retain(|_| !is_sending.next().unwrap());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn events_wait_for_others_of_their_connection_as_long_as_those_move_fast() {
        let events = Arc::new(LargeEvents::default());
        let wait = || {
            let events = events.clone();
            tokio::spawn(async move { events.wait_for_room().await })
        };
        let held = events.count(max_response_size() / 2 + 1);
        let waiting = [wait(), wait(), wait()];
        for _ in 0..200 {
            sleep(LAG / 2).await;
            (0..limits::RESPONSE_RATE / limits::RESPONSE_CHUNK)
                .for_each(|_| events.note_progress());
        }
        assert!(waiting.iter().all(|stream| !stream.is_finished()));
        assert_eq!(LargeEvents::default().wait_until(), None);
        let start = Instant::now();
        drop(held);
        futures::future::try_join_all(waiting).await.unwrap();
        assert!(start.elapsed().is_zero());

        let _slow = events.count(max_response_size() / 2 + 1);
        let waiting = wait();
        for _ in 0..20 {
            sleep(LAG / 10).await;
            events.note_progress();
        }
        assert!(waiting.is_finished());
        let _further = events.count(1);
        assert_eq!(events.wait_until(), None);
    }
}
