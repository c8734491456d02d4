//! Reads a finite transfer, such as a response or a backup, to its end before an edge passes it on.
//!
//! A stopping server cuts off unfinished downloads after a short grace period (`conn/work.rs`). If
//! an edge relayed a transfer at the pace of a slow client, restarting a server would break it. So
//! the edge reads at the server's pace, and its client gets nothing until the transfer is complete.
//! A transfer that breaks off nevertheless can then begin again at another server.
//!
//! The bytes are kept in memory, and in a temporary file once the memory budget is used up. If the
//! file cannot take them either, the rest is passed through instead of being refused.

mod spool;

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use bytes::{Bytes, BytesMut};
use futures::stream::{self, BoxStream, Fuse};
use futures::{Stream, StreamExt as _, TryStreamExt as _};

use remora_lifecycle::memory::{Class, Pool, Reservation};
use remora_model::limits;

use spool::{DiskBudget, Spool};

static RESPONSES: LazyLock<Budget> = LazyLock::new(|| Budget::new(Class::Transfers));
static BACKUPS: LazyLock<Budget> = LazyLock::new(|| Budget::new(Class::Backups));

/// With the frame that completes it, a write takes no more than the buffers of a small response.
const MIN_WRITE: usize = limits::RESPONSE_SMALL / 2;

type Chunks<E> = BoxStream<'static, Result<Bytes, E>>;

struct Budget {
    memory: &'static Pool,
    disk: DiskBudget,
}

impl Budget {
    fn new(class: Class) -> Budget {
        let directories = vec![std::env::temp_dir(), PathBuf::from("/var/tmp")];
        let disk = DiskBudget::new(directories, limits::BACKUP as u64);
        Budget { memory: class.pool(), disk }
    }
}

/// The start of a transfer, or all of it.
pub struct ReadAhead<E> {
    pub buffered: Buffered,
    /// `None` if the transfer has ended.
    pub rest: Option<Chunks<E>>,
}

/// Received bytes, which count against their budget until the last clone is read or dropped.
#[derive(Clone, Default)]
pub struct Buffered {
    memory: Vec<(Bytes, Option<Arc<Reservation>>)>,
    /// What follows `memory`.
    spool: Option<Arc<Spool>>,
    size: u64,
}

impl<E: From<io::Error> + Send + 'static> ReadAhead<E> {
    pub(crate) async fn read(source: Chunks<E>) -> Result<Self, E> {
        Self::read_within(&RESPONSES, source).await
    }

    /// Reads within a budget that only operators can use up.
    pub async fn read_backup(source: Chunks<E>) -> Result<Self, E> {
        Self::read_within(&BACKUPS, source).await
    }

    async fn read_within(budget: &'static Budget, source: Chunks<E>) -> Result<Self, E> {
        let (mut buffered, mut source) = (Buffered::default(), source.fuse());
        while let Some(mut chunk) = source.try_next().await? {
            if buffered.spool.is_some() {
                chunk = fill_write(chunk, &mut source).await?;
            }
            if let Err(error) = buffered.push(chunk.clone(), budget).await {
                tracing::warn!(%error, "cannot buffer a large transfer: it fails if its server stops");
                let rest = stream::iter([Ok(chunk)]).chain(source).boxed();
                return Ok(ReadAhead { buffered, rest: Some(rest) });
            }
        }
        Ok(ReadAhead { buffered, rest: None })
    }

    /// Returns all bytes of the transfer.
    pub fn into_stream(self) -> Chunks<E> {
        self.buffered.into_stream().err_into().chain(stream::iter(self.rest).flatten()).boxed()
    }
}

/// Extends a chunk by the next ones, until it is worth a write.
///
/// An HTTP/2 sender fills each piece of the window that its receiver frees. If the receiver waited for
/// the file after each frame, those pieces would only ever be split, down to a few bytes.
async fn fill_write<E>(first: Bytes, source: &mut Fuse<Chunks<E>>) -> Result<Bytes, E> {
    let mut joined = BytesMut::from(first);
    while joined.len() < MIN_WRITE
        && let Some(chunk) = source.try_next().await?
    {
        joined.extend_from_slice(&chunk);
    }
    Ok(joined.freeze())
}

impl Buffered {
    /// Memory for the bookkeeping of one chunk.
    const CHUNK_OVERHEAD: usize = 80;

    async fn push(&mut self, chunk: Bytes, budget: &'static Budget) -> io::Result<()> {
        let size = self.size + chunk.len() as u64;
        let overhead = (self.memory.len() * Self::CHUNK_OVERHEAD) as u64;
        let cost = chunk.len() + Self::CHUNK_OVERHEAD;
        if let Some(spool) = &self.spool {
            spool.append(chunk).await?;
        } else if size + overhead <= limits::RESPONSE_SMALL as u64 {
            self.memory.push((chunk, None));
        } else if let Some(reservation) = budget.memory.try_reserve(cost) {
            self.memory.push((chunk, Some(Arc::new(reservation))));
        } else {
            self.spool.insert(Spool::create(&budget.disk).await?).append(chunk).await?;
        }
        self.size = size;
        Ok(())
    }

    /// Returns the number of bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    pub fn into_stream(self) -> impl Stream<Item = io::Result<Bytes>> + Send {
        let spooled = stream::iter(self.spool).flat_map(Spool::read);
        stream::iter(self.memory).map(|(chunk, _reservation)| Ok(chunk)).chain(spooled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: usize = limits::RESPONSE_SMALL;

    #[tokio::test]
    async fn tiny_chunks_reach_the_file_in_large_writes() {
        let disk = DiskBudget::new(vec!["/var/tmp".into()], 10 * CHUNK as u64);
        let budget = &*Box::leak(Box::new(Budget { memory: Pool::fixed(0), disk }));
        let sent: Vec<Bytes> = (0..=255).cycle().take(CHUNK).map(|n| vec![n; 3].into()).collect();
        let (sender, receiver) = std::sync::mpsc::channel();
        let source = stream::iter(sent.clone()).map(move |chunk| {
            sender.send(budget.disk.used()).unwrap();
            io::Result::Ok(chunk)
        });
        let read = ReadAhead::read_within(budget, source.boxed()).await.unwrap();
        let sizes: std::collections::BTreeSet<_> = receiver.try_iter().collect();
        assert!(sizes.len() <= 2 + 3 * CHUNK / MIN_WRITE, "{} writes", sizes.len());
        let received: Vec<_> = read.into_stream().try_collect().await.unwrap();
        assert!(received.concat() == sent.concat());
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_is_buffered_in_memory_and_then_on_disk() {
        for (directories, chunks, is_complete) in [
            (&[][..], 3, true),
            (&[], 4, false),
            (&["/dev/shm"], 4, false),
            (&["/missing", "/dev/shm", "/var/tmp"], 13, true),
            (&["/var/tmp"], 14, false),
        ] {
            let paths = directories.iter().map(PathBuf::from).collect();
            let disk = DiskBudget::new(paths, 10 * CHUNK as u64);
            let budget = &*Box::leak(Box::new(Budget { memory: Pool::fixed(3 * CHUNK), disk }));
            let sent: Vec<Bytes> = (0..chunks).map(|n| vec![n; CHUNK - 1].into()).collect();
            // The second round needs the budgets that the first has used.
            for _ in 0..2 {
                let source = stream::iter(sent.clone()).map(io::Result::Ok).boxed();
                let read = ReadAhead::read_within(budget, source).await.unwrap();
                assert_eq!(read.rest.is_none(), is_complete, "{directories:?} {chunks}");
                let received: Vec<_> = read.into_stream().try_collect().await.unwrap();
                assert!(received.concat() == sent.concat(), "{directories:?} {chunks}");
            }
        }
    }
}
