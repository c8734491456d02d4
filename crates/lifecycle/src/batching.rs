//! Lets a batch grow while other tasks are about to add to it.

use tokio::sync::mpsc::Receiver;
use tokio::task::yield_now;

const MAX_YIELDS: u8 = 16;
/// A batch is complete after this many yields in a row without a new item.
const IDLE_YIELDS: u8 = 2;

/// Moves items from a queue to a batch of at most `max`, and yields to all runnable tasks until the
/// batch stops growing. This costs an idle agent next to nothing, and saves a busy one most of its
/// messages. Cancellation loses no item.
pub async fn grow_batch<T>(batch: &mut Vec<T>, queue: &mut Receiver<T>, max: usize) {
    let mut receive = || {
        let before = batch.len();
        batch.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(max.saturating_sub(before)));
        batch.len() > before
    };
    receive();
    let mut idle = 0;
    for _ in 0..MAX_YIELDS {
        yield_now().await;
        idle = if receive() { 0 } else { idle + 1 };
        if idle == IDLE_YIELDS {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    /// Returns the batch and the rest of the queue. Each item is the number of yields before it
    /// arrives.
    async fn grown(arrivals: &[u8], max: usize) -> (Vec<u8>, usize) {
        let (sender, mut queue) = tokio::sync::mpsc::channel(64);
        let mut batch = Vec::new();
        {
            let mut growing = pin!(grow_batch(&mut batch, &mut queue, max));
            for yields in 0..=u8::MAX {
                for item in arrivals.iter().filter(|at| **at == yields) {
                    sender.try_send(*item).unwrap();
                }
                if futures::poll!(&mut growing).is_ready() {
                    break;
                }
            }
        }
        (batch, queue.len())
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_grows_until_it_is_idle_full_or_old() {
        assert_eq!(grown(&[0, 2, 4, 7], 10).await, (vec![0, 2, 4], 0));
        assert_eq!(grown(&[0, 1, 1, 1], 2).await, (vec![0, 1], 2));
        let steady: Vec<u8> = (1..=2 * MAX_YIELDS).collect();
        assert_eq!(grown(&steady, 100).await, ((1..=MAX_YIELDS).collect(), 0));
    }
}
