//! Tasks, readiness, status board, shutdown, backoff, child processes, memory, the disk.

mod allocator;
mod backoff;
mod batching;
mod blocking;
mod context;
mod control;
pub mod disk;
pub mod memory;
pub mod process;
mod readiness;
mod repeats;
pub mod rng;
mod shutdown;
mod signal;
mod status_board;
pub mod subject;
mod tasks;
mod wakeups;

pub use allocator::{WipingAllocator, wipe_freed_memory};
pub use backoff::Backoff;
pub use batching::grow_batch;
pub use blocking::{Worker, block_in_place, run_blocking, thread};
pub use context::TaskContext;
pub use control::{AgentControl, ControlRequest, PendingRequest};
pub use readiness::{Gate, ReadinessGates};
pub use repeats::Repeats;
pub use shutdown::Shutdown;
pub use signal::Signal;
pub use status_board::{DETAIL_HINT, Detail, Level, StatusBoard, StatusEntry};
pub use subject::Subject;
pub use tasks::Tasks;
pub use wakeups::{absorb_self_wakes, only_when_woken};
