//! Runs blocking work on other threads; in the simulation on the same one.

use std::any::Any;
use std::io;
use std::thread::{Builder, JoinHandle};

use tokio::runtime::{Handle, RuntimeFlavor};

use super::rng::is_seeded;

type Output = Box<dyn Any + Send>;
type Work = Box<dyn FnOnce() -> Output + Send>;

/// Runs blocking work without blocking other tasks. Fails only if the work panicked.
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let work: Work = Box::new(move || -> Output { Box::new(work()) });
    let output = if is_seeded() { work() } else { spawn(work).await.map_err(io::Error::other)? };
    let Ok(output) = output.downcast::<T>() else { unreachable!("the work returns this type") };
    Ok(*output)
}

/// Like [`run_blocking`], for work that borrows its data. The thread's other tasks move to a new
/// one, which costs far more than a small piece of work.
///
/// Only one piece of work is moved aside at a time, and others run on their threads. Large work takes
/// much memory, which the number of threads has to bound.
pub fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    static ASIDE: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    match (Handle::try_current().map(|runtime| runtime.runtime_flavor()), ASIDE.try_lock()) {
        (Ok(RuntimeFlavor::MultiThread), Some(_turn)) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Not generic, so that tokio's code for a task is compiled once for all blocking work.
fn spawn(work: Work) -> tokio::task::JoinHandle<Output> {
    tokio::task::spawn_blocking(work)
}

/// Runs work on a new thread. In a simulation the work is done before this returns.
pub fn thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    if is_seeded() {
        work();
        return Ok(());
    }
    Builder::new().name(name.to_owned()).spawn(work).map(drop)
}

/// A task that may block. It has its own thread, except in a simulation.
#[derive(Debug)]
pub struct Worker(Option<JoinHandle<()>>);

impl Worker {
    pub fn start(
        name: &str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<Worker> {
        if is_seeded() {
            tokio::spawn(task);
            return Ok(Worker(None));
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let thread = Builder::new().name(name.to_owned());
        Ok(Worker(Some(thread.spawn(move || runtime.block_on(task))?)))
    }

    /// Waits for the thread to end. In a simulation the task ends by itself.
    pub fn join(self) {
        // The caller that waited for the work has already seen a panic.
        let _ = self.0.map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_the_only_worker_blocks_in_place() {
        let blocked = tokio::spawn(async {
            let (sender, receiver) = mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            block_in_place(|| receiver.recv_timeout(Duration::from_secs(30)))
        });
        assert_eq!(blocked.await.unwrap(), Ok(()));
    }
}
