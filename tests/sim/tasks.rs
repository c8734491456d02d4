//! The clients' tasks. They belong to no host, so they survive crashes. Each is polled once between
//! the turns of the hosts, and so needs no waker.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{Either, LocalBoxFuture, select};

use super::clock::now;

/// The running tasks.
#[derive(Default)]
pub struct Tasks(Vec<LocalBoxFuture<'static, ()>>);

impl Tasks {
    pub fn spawn(&mut self, task: impl Future<Output = ()> + 'static) {
        self.0.push(task.boxed_local());
    }

    pub fn step(&mut self) {
        self.0.retain_mut(|task| task.as_mut().now_or_never().is_none());
    }
}

pub async fn wait_until(holds: impl Fn() -> bool) {
    poll_fn(|_| if holds() { Poll::Ready(()) } else { Poll::Pending }).await;
}

pub async fn sleep(time: Duration) {
    let end = now() + time;
    wait_until(|| now() >= end).await;
}

/// Returns the future's output, or drops it after `limit`.
pub async fn timeout<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    let future = pin!(future);
    let timer = pin!(sleep(limit));
    match select(future, timer).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) => None,
    }
}

/// What tasks have reported since the last step.
#[derive(Default)]
pub struct Entries {
    pub notes: Vec<String>,
    pub violations: Vec<String>,
}

/// The handle through which tasks report to the world.
#[derive(Clone, Default)]
pub struct Journal(Rc<RefCell<Entries>>);

impl Journal {
    /// Adds a line to the trace. It must contain no revision or index: after a restore they may
    /// depend on the wall clock.
    pub fn note(&self, what: String) {
        self.0.borrow_mut().notes.push(what);
    }

    pub fn violation(&self, why: String) {
        self.0.borrow_mut().violations.push(why);
    }

    pub fn take(&self) -> Entries {
        self.0.take()
    }
}
