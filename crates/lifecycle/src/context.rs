//! The context of long-running components: tasks, shutdown, readiness, status board.

use std::time::Duration;

use futures::future::BoxFuture;

use super::{ReadinessGates, Shutdown, StatusBoard, Tasks};

/// The handles that every long-running component gets. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct TaskContext {
    pub status_board: StatusBoard,
    pub readiness_gates: ReadinessGates,
    pub shutdown: Shutdown,
    pub tasks: Tasks,
}

impl TaskContext {
    /// Spawns a task that is cancelled when the shutdown begins.
    pub fn spawn_until_shutdown(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        // Boxed, so that the code that waits for the shutdown is compiled once for all tasks.
        self.spawn_boxed(name, Box::pin(task));
    }

    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let shutdown = self.shutdown.clone();
        self.tasks.spawn(name, async move {
            shutdown.or(task).await;
        });
    }

    /// Returns the context of tasks that can be shut down before those of this one.
    pub fn child(&self) -> TaskContext {
        TaskContext { shutdown: self.shutdown.child(), tasks: Tasks::default(), ..self.clone() }
    }

    /// Returns a context whose shutdown begins `delay` after that of this one. Waiting for the
    /// tasks of this context does not include those of the new one.
    pub fn delayed_by(&self, delay: Duration) -> TaskContext {
        let delayed = TaskContext { shutdown: Shutdown::default(), ..self.child() };
        let (first, second) = (self.shutdown.clone(), delayed.shutdown.clone());
        delayed.tasks.spawn("delayed shutdown", async move {
            first.begun().await;
            tokio::time::sleep(delay).await;
            second.begin();
        });
        delayed
    }
}
