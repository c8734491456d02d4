//! Gives a future a waker of its own, to poll it sooner or less often than the rest of its task.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::FutureExt as _;
use futures::task::AtomicWaker;

/// After this many polls in a row, the task does yield. They share one of tokio's budgets.
const MAX_POLLS: usize = 3;

#[derive(Default)]
struct Wakeup {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            self.task.wake();
        }
    }
}

/// Runs a future, and handles the wake-ups that arrive during a poll without the scheduler.
///
/// tokio takes such a wake-up for a yield: it queues the task last, and wakes another thread to steal
/// it. But the two ends of a channel within one task cause it too, as in hyper and h2 for every
/// request, and so does a `FuturesUnordered` whenever it has polled all its futures.
pub fn absorb_self_wakes<F: Future + Unpin>(mut future: F) -> impl Future<Output = F::Output> {
    let wakeup = Arc::new(Wakeup::default());
    let waker = Waker::from(wakeup.clone());
    poll_fn(move |cx| {
        for _ in 0..MAX_POLLS {
            // Wake-ups during the poll must not reach the task.
            wakeup.task.take();
            // A swap, so that the poll sees what preceded each wake-up that this discards.
            wakeup.is_woken.swap(false, Ordering::AcqRel);
            let polled = future.poll_unpin(&mut Context::from_waker(&waker));
            wakeup.task.register(cx.waker());
            if polled.is_ready() || !wakeup.is_woken.load(Ordering::Acquire) {
                return polled;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}

/// Runs a future, but after the first poll skips those for which it has not woken the task. This is for
/// a rare event beside a busy future: polling a timer or a signal costs over a hundred instructions.
pub fn only_when_woken<F: Future + Unpin>(mut future: F) -> impl Future<Output = F::Output> {
    let wakeup = Arc::new(Wakeup { is_woken: AtomicBool::new(true), ..Wakeup::default() });
    let waker = Waker::from(wakeup.clone());
    poll_fn(move |cx| {
        wakeup.task.register(cx.waker());
        if !wakeup.is_woken.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        future.poll_unpin(&mut Context::from_waker(&waker))
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[test]
    fn only_a_future_that_keeps_waking_itself_yields() {
        for (wakes, expected_polls, yields) in [(0, 1, false), (2, 3, false), (9, MAX_POLLS, true)]
        {
            let task = Arc::new(Wakeup::default());
            let waker = Waker::from(task.clone());
            let mut polls = 0;
            let future = poll_fn(|cx| {
                polls += 1;
                if polls <= wakes {
                    cx.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            });
            let polled = pin!(absorb_self_wakes(future)).poll(&mut Context::from_waker(&waker));
            assert!(polled.is_pending());
            assert_eq!((polls, task.is_woken.load(Ordering::Acquire)), (expected_polls, yields));
        }
    }

    #[test]
    fn a_rare_event_is_polled_first_and_then_only_after_its_wake_up() {
        let task = Arc::new(Wakeup::default());
        let waker = Waker::from(task.clone());
        let (sender, mut receiver) = futures::channel::oneshot::channel();
        let polls = std::cell::Cell::new(0);
        let mut event = pin!(only_when_woken(poll_fn(|cx| {
            polls.set(polls.get() + 1);
            receiver.poll_unpin(cx)
        })));
        let mut poll = || event.as_mut().poll(&mut Context::from_waker(&waker));
        assert_eq!([poll(), poll(), poll()], [Poll::Pending; 3]);
        sender.send(7).unwrap();
        assert!(task.is_woken.load(Ordering::Acquire));
        assert_eq!((poll(), polls.get()), (Poll::Ready(Ok(7)), 2));
    }

    #[tokio::test]
    async fn no_wake_up_from_another_thread_is_lost() {
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
        std::thread::spawn(move || (0..2000).try_for_each(|_| sender.blocking_send(())));
        absorb_self_wakes(pin!(async { while receiver.recv().await.is_some() {} })).await;
    }
}
