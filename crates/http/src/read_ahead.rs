//! Reads a finite transfer to its end before an edge passes it on.
//!
//! A slow client then keeps no server busy, and a transfer that breaks off can begin again at another
//! server. What does not fit into the memory budget is passed through instead of being refused.

use std::sync::LazyLock;

use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::{Semaphore, SemaphorePermit};

use remora_model::limits;

use crate::max_response_size;

/// One permit for each byte.
static RESPONSES: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(max_response_size()));
static BACKUPS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(max_response_size()));

/// The first items of a stream, or all of them. They count against the budget while this exists.
pub struct ReadAhead<T, S> {
    pub items: Vec<T>,
    /// `None` if the stream has ended.
    pub rest: Option<S>,
    permits: Vec<SemaphorePermit<'static>>,
}

impl<T, E, S: Stream<Item = Result<T, E>> + Unpin> ReadAhead<T, S> {
    /// Reads until the stream ends or the budget is used up. `size_of` returns bytes.
    pub(crate) async fn read(source: S, size_of: fn(&T) -> usize) -> Result<Self, E> {
        Self::read_within(&RESPONSES, source, size_of).await
    }

    /// Reads within a budget that only operators can use up. `size_of` returns bytes.
    pub async fn read_backup(source: S, size_of: fn(&T) -> usize) -> Result<Self, E> {
        Self::read_within(&BACKUPS, source, size_of).await
    }

    async fn read_within(
        budget: &'static Semaphore,
        mut source: S,
        size_of: fn(&T) -> usize,
    ) -> Result<Self, E> {
        let mut read = ReadAhead { items: Vec::new(), rest: None, permits: Vec::new() };
        let mut total = 0;
        while let Some(item) = source.try_next().await? {
            let size = size_of(&item) + std::mem::size_of::<(T, SemaphorePermit<'_>)>();
            read.items.push(item);
            total += size;
            if total > limits::RESPONSE_SMALL {
                let Ok(permit) = budget.try_acquire_many(size.try_into().unwrap_or(u32::MAX))
                else {
                    read.rest = Some(source);
                    break;
                };
                read.permits.push(permit);
            }
        }
        Ok(read)
    }

    /// Returns all items of the original stream, and releases the budget as they are taken.
    pub fn into_stream(self) -> impl Stream<Item = Result<T, E>> {
        let ReadAhead { items, rest, mut permits } = self;
        let items = items.into_iter().map(move |item| {
            drop(permits.pop());
            Ok(item)
        });
        stream::iter(items).chain(stream::iter(rest).flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: usize = limits::RESPONSE_SMALL;

    #[tokio::test]
    async fn what_exceeds_the_budget_is_passed_through() {
        static BUDGET: Semaphore = Semaphore::const_new(4 * CHUNK);
        let read = async |sizes: Vec<usize>| {
            let source = stream::iter(sizes.into_iter().map(Ok::<_, ()>));
            ReadAhead::read_within(&BUDGET, source, |size| *size).await.unwrap()
        };
        let transfers =
            [(vec![CHUNK; 2], true), (vec![CHUNK; 5], false), (vec![CHUNK - 100], true)];
        let mut held = Vec::new();
        for (sizes, is_complete) in transfers {
            let transfer = read(sizes.clone()).await;
            assert_eq!(transfer.rest.is_none(), is_complete, "{sizes:?}");
            held.push((sizes, transfer));
        }
        for (sizes, transfer) in held {
            assert_eq!(transfer.into_stream().try_collect().await, Ok(sizes));
        }
        assert_eq!(BUDGET.available_permits(), 4 * CHUNK);
    }
}
