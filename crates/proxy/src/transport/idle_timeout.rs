//! Closes connections that are idle for too long.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// The time of the last byte of a connection, in either direction.
pub(crate) struct IdleTimeout {
    epoch: Instant,
    /// Milliseconds since `epoch`.
    touched: AtomicU64,
}

impl IdleTimeout {
    pub(crate) fn new() -> IdleTimeout {
        IdleTimeout { epoch: Instant::now(), touched: AtomicU64::new(0) }
    }

    pub(crate) fn touch(&self) {
        let now = u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.touched.store(now, Ordering::Relaxed);
    }

    pub(crate) fn touched(&self) -> Instant {
        self.epoch + Duration::from_millis(self.touched.load(Ordering::Relaxed))
    }
}

/// The timer for all timeouts of a connection. Deadlines move with every byte and are seldom
/// reached, so the timer is only reset if it fired too early or would fire too late.
///
/// It starts with its first deadline. Each HTTP/2 request has a timer, and an earlier start would
/// wake the runtime's driver and then the request for nothing.
#[derive(Default)]
pub(crate) struct Timer(Option<Pin<Box<Sleep>>>);

impl Timer {
    /// Returns once `end` has passed. `end` may move meanwhile.
    pub(crate) async fn past(&mut self, end: impl Fn() -> Instant) {
        poll_fn(|cx| self.poll_past(cx, end())).await;
    }

    pub(crate) fn poll_past(&mut self, cx: &mut Context<'_>, end: Instant) -> Poll<()> {
        let sleep = self.0.get_or_insert_with(|| Box::pin(sleep_until(end)));
        if sleep.deadline() > end {
            sleep.as_mut().reset(end);
        }
        loop {
            ready!(sleep.as_mut().poll(cx));
            if sleep.deadline() >= end {
                return Poll::Ready(());
            }
            sleep.as_mut().reset(end);
        }
    }
}

/// Returns when a new connection has reached `max_age`, or up to a tenth earlier, so that the
/// connections of a pool do not end together.
pub(crate) async fn aged(max_age: Option<Duration>) {
    let Some(max_age) = max_age else { return std::future::pending().await };
    let age = max_age - max_age.mul_f64(rand::random_range(0.0..0.1));
    Box::pin(tokio::time::sleep(age)).await;
}
