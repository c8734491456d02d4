//! Runs HTTP/2 requests on the connection's own task.
//!
//! A separate task costs memory, scheduling, and a wake-up of the connection that sends the
//! response. Without one, a server handles a seventh more small writes (`scripts/bench kv`, gRPC).
//! One request at a time runs here, so that concurrent requests do not wait for each other.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use hyper::rt::Executor;
use parking_lot::Mutex;

type Request = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The slot for one request on the connection's task.
#[derive(Clone, Default)]
pub struct InlineExecutor(Arc<Mutex<Slot>>);

#[derive(Default)]
struct Slot {
    occupied: bool,
    /// A request that has not started yet.
    new: Option<Request>,
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for InlineExecutor {
    fn execute(&self, request: F) {
        let mut slot = self.0.lock();
        if slot.occupied {
            drop(slot);
            tokio::spawn(request);
        } else {
            slot.occupied = true;
            slot.new = Some(Box::pin(request));
        }
    }
}

/// A connection, and the request that runs on its task. Only HTTP/2 connections have a slot for
/// one.
pub struct InlineConnection<C> {
    pub connection: C,
    executor: Option<InlineExecutor>,
    request: Option<Request>,
}

impl<C> InlineConnection<C> {
    pub fn new(connection: C, executor: Option<InlineExecutor>) -> InlineConnection<C> {
        InlineConnection { connection, executor, request: None }
    }

    /// Returns ready if a request has just ended. The task is then woken in any case.
    fn poll_request(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(request) = &mut self.request else { return Poll::Pending };
        ready!(request.as_mut().poll(cx));
        self.request = None;
        if let Some(executor) = &self.executor {
            executor.0.lock().occupied = false;
        }
        cx.waker().wake_by_ref();
        Poll::Ready(())
    }
}

impl<C: Future + Unpin> Future for InlineConnection<C> {
    type Output = C::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<C::Output> {
        // Polling a connection costs thousands of instructions, even if it has nothing to do. A request
        // that has something to send wakes this task, so the connection waits for that next poll.
        if self.poll_request(cx).is_ready() {
            return Poll::Pending;
        }
        let polled = Pin::new(&mut self.connection).poll(cx);
        // Taken out in every case: the request may hold a reference to the slot that contains it.
        let new = self.executor.as_ref().and_then(|executor| executor.0.lock().new.take());
        if polled.is_pending() && new.is_some() {
            self.request = new;
            let _ = self.poll_request(cx);
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn};

    use futures::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    /// Returns a connection that receives one of the requests at each poll.
    fn connection(
        executor: &InlineExecutor,
        requests: Vec<Request>,
    ) -> impl Future<Output = ()> + Unpin + use<> {
        let (executor, mut requests) = (executor.clone(), requests.into_iter());
        poll_fn(move |_| {
            if let Some(request) = requests.next() {
                executor.execute(request);
            }
            Poll::<()>::Pending
        })
    }

    #[tokio::test(start_paused = true)]
    async fn one_request_runs_inline_and_others_on_their_own_tasks() {
        let executor = InlineExecutor::default();
        let (held, release) = oneshot::channel::<()>();
        let (answer, answered) = oneshot::channel();
        let first = async {
            let _ = release.await;
        };
        let second = async {
            let _ = answer.send(tokio::task::try_id());
        };
        let requests: Vec<Request> = vec![Box::pin(first), Box::pin(second)];
        let mut inline =
            InlineConnection::new(connection(&executor, requests), Some(executor.clone()));
        assert!((&mut inline).now_or_never().is_none());
        assert!(executor.0.lock().occupied);
        assert!((&mut inline).now_or_never().is_none());
        assert!(answered.await.unwrap().is_some(), "it has a task, and waits for nobody");
        held.send(()).unwrap();
        assert!((&mut inline).now_or_never().is_none());
        assert!(!executor.0.lock().occupied, "there is a place for the next");
        executor.execute(async {});
        assert!((&mut inline).now_or_never().is_none());
        assert!(!executor.0.lock().occupied, "which ran here at once");
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_polled_once_to_read_a_request_and_once_to_send_its_response() {
        let executor = InlineExecutor::default();
        let (sender, mut polls) = (executor.clone(), 0);
        let connection = poll_fn(move |_| {
            polls += 1;
            if polls == 1 {
                sender.execute(tokio::time::sleep(std::time::Duration::from_secs(1)));
            }
            if sender.0.lock().occupied { Poll::Pending } else { Poll::Ready(polls) }
        });
        assert_eq!(InlineConnection::new(connection, Some(executor)).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_is_dropped_with_its_connection() {
        let executor = InlineExecutor::default();
        let slot = Arc::downgrade(&executor.0);
        let (last, itself) = (executor.clone(), executor.clone());
        let ending = poll_fn(move |_| {
            let itself = itself.clone();
            last.execute(async move {
                let _held = itself;
                pending::<()>().await;
            });
            Poll::Ready(())
        });
        InlineConnection::new(ending, Some(executor)).await;
        assert!(slot.upgrade().is_none(), "it does not keep itself alive");
    }
}
