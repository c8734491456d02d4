//! Lets a batch grow while other tasks are about to add to it.

use tokio::task::yield_now;

const MAX_YIELDS: u8 = 16;
/// A batch is complete after this many yields in a row without a new item.
const IDLE_YIELDS: u8 = 2;

/// Yields to all runnable tasks until a queue stops growing. This costs an idle agent next to
/// nothing, and saves a busy one most of its messages.
pub async fn yield_while_growing(len: impl Fn() -> usize) {
    let mut idle = 0;
    for _ in 0..MAX_YIELDS {
        let before = len();
        yield_now().await;
        idle = if len() == before { idle + 1 } else { 0 };
        if idle == IDLE_YIELDS {
            return;
        }
    }
}
