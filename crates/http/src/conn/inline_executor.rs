//! Runs HTTP/2 requests on the connection's own task.
//!
//! A separate task costs memory, scheduling, and a wake-up of the connection that sends the
//! response. Without one, a server handles a seventh more small writes (`scripts/bench kv`, gRPC).
//! One request at a time runs here, so that concurrent requests do not wait for each other.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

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
}

impl<C: Future + Unpin> Future for InlineConnection<C> {
    type Output = C::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<C::Output> {
        loop {
            if let Some(request) = &mut self.request
                && request.as_mut().poll(cx).is_ready()
            {
                self.request = None;
                if let Some(executor) = &self.executor {
                    executor.0.lock().occupied = false;
                }
            }
            // Sends what the request has produced, and accepts the next one.
            let polled = Pin::new(&mut self.connection).poll(cx);
            // Taken out in every case: the request may hold a reference to the slot that contains
            // it.
            let new = self.executor.as_ref().and_then(|executor| executor.0.lock().new.take());
            if polled.is_ready() || new.is_none() {
                return polled;
            }
            self.request = new;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn, ready};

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
        assert!(answered.await.unwrap().is_some(), "it has a task, and waits for nobody");
        held.send(()).unwrap();
        assert!((&mut inline).now_or_never().is_none());
        assert!(!executor.0.lock().occupied, "there is a place for the next");
        executor.execute(ready(()));
        assert!((&mut inline).now_or_never().is_none());
        assert!(!executor.0.lock().occupied, "which ran here at once");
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
