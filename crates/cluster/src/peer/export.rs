//! Reads of the whole state: key checksums and backups. They run a few at a time, on threads of
//! their own. An agent that keeps no history asks a server, with the messages defined here.

use std::io::{self, Write};
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{BoxStream, Stream, StreamExt as _};
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use remora_access::Caller;
use remora_http::written;
use remora_lifecycle::{memory, run_blocking};
use remora_model::{Revision, limits};
use remora_replica::Replica;
use remora_state::{CommandRejected, KeyHash, State};

use super::error::ReadError;

/// The reason why a checksum or a backup failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExportError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Refused(#[from] CommandRejected),
    /// The export began, but was interrupted.
    #[error("the export was interrupted: {0}")]
    Broken(String),
}

impl From<io::Error> for ExportError {
    fn from(error: io::Error) -> ExportError {
        ExportError::Broken(error.to_string())
    }
}

/// A backup of all data in a cluster, as `remora snapshot save` stores it.
pub struct Backup {
    /// Total length in bytes.
    pub len: u64,
    /// Pieces of `limits::BACKUP_CHUNK` bytes; the last one is shorter. They are produced no faster
    /// than the consumer takes them. An error, or fewer bytes than `len`, means that the backup was
    /// interrupted.
    pub pieces: BoxStream<'static, Result<Bytes, ExportError>>,
}

/// An export that an agent requests from a server. Released variants are frozen; a change is a new
/// variant.
#[derive(Serialize, Deserialize)]
pub enum ExportKind {
    KeyHash(Revision),
    Backup,
}

/// An agent's request to a server for an export.
#[derive(Serialize, Deserialize)]
pub struct Request {
    pub kind: ExportKind,
    /// The log index that the requesting agent has reached. The server does not use an older state.
    pub seen: u64,
    /// The caller: anonymous, or the bearer of a token that the server verifies.
    pub caller: Caller,
}

/// A frame of the server's response. Released variants are frozen; a change is a new variant.
#[derive(Serialize, Deserialize)]
pub enum Frame {
    KeyHash(KeyHash),
    /// A backup of this many bytes follows, in pieces.
    Backup(u64),
    Piece(Bytes),
    Refused(CommandRejected),
    /// The server cannot export now. A retry may succeed soon.
    NotYet,
}

/// Limits how many reads of a whole state run at the same time. All clients of this agent share the
/// limit.
#[derive(Clone)]
pub struct ScanLimiter {
    scans: Arc<Semaphore>,
    /// A download proceeds at the pace of its client, so it does not hold one of the few scans.
    downloads: Arc<Semaphore>,
}

impl Default for ScanLimiter {
    fn default() -> ScanLimiter {
        ScanLimiter {
            scans: Arc::new(Semaphore::new(limits::SCANS)),
            downloads: Arc::new(Semaphore::new(limits::DOWNLOADS)),
        }
    }
}

async fn acquire(permits: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, ReadError> {
    let permit = permits.clone().acquire_owned().await;
    permit.map_err(|closed| ReadError::Stopped(closed.to_string()))
}

impl ScanLimiter {
    pub async fn run<T: Send + 'static>(
        &self,
        state: Arc<State>,
        work: impl FnOnce(&State) -> T + Send + 'static,
    ) -> Result<T, ExportError> {
        let _permit = acquire(&self.scans).await?;
        Ok(run_blocking(move || work(&state)).await?)
    }

    pub async fn key_hash(
        &self,
        state: Arc<State>,
        revision: Revision,
    ) -> Result<KeyHash, ExportError> {
        ReadError::require_all_keys(&state)?;
        let hash = self.run(state, move |state| state.key_hash(revision)).await?;
        Ok(hash.map_err(CommandRejected::from)?)
    }

    /// Exports the state that is current once there is memory to keep it.
    pub async fn back_up(
        &self,
        replica: &Replica,
        sealed_authority: Bytes,
    ) -> Result<Backup, ExportError> {
        let permit = acquire(&self.downloads).await?;
        // What another restore has staged is no part of the data, and must not be kept in memory.
        let data = || replica.snapshot().without_staging();
        let size = data().usage().total();
        let memory = memory::budget().backups.acquire(size).await;
        let state = Arc::new(data());
        ReadError::require_all_keys(&state)?;
        // The length is sent first, so the backup is written twice. The first time, its bytes are
        // only counted.
        let len = self.run(state.clone(), measure).await? + sealed_authority.len() as u64;
        let pieces = written(limits::BACKUP_CHUNK, move |out| {
            let result = state.back_up_with(&sealed_authority, out);
            // In this order, because a restore waits for the permit and then measures the memory.
            drop((state, permit, memory));
            result
        });
        let pieces = cut_off_by(until_memory_is_needed(replica.clone(), size), pieces);
        Ok(Backup { len, pieces: pieces.map(Ok).boxed() })
    }
}

/// Returns once a restore or later writes need the memory of an old state of this size.
async fn until_memory_is_needed(replica: Replica, size: u64) {
    let (mut applied, budget) = (replica.applied(), memory::budget());
    // These pieces may be abandoned.
    let staged = replica.snapshot().usage().staged;
    let is_needed_by_restore = || {
        let (usage, memory) = (replica.snapshot().usage(), budget.server());
        ![0, staged].contains(&usage.staged)
            && size + usage.total() + memory.quota() > memory.two_states()
    };
    // A stalled download must end before writes are refused. But a server that is always short of
    // memory still needs its backups.
    let resident = budget.resident();
    let is_needed = |_: &_| is_needed_by_restore() || budget.has_run_short_since(resident);
    tokio::select! {
        // The sender lives as long as the replica.
        _ = applied.wait_for(is_needed) => {}
        () = budget.backups.until_evicted() => {}
    }
    tracing::warn!("aborting the download of a backup: newer data needs its memory");
}

/// Drops `pieces` when `end` completes. That takes a task, because nothing polls a stalled response.
fn cut_off_by(
    end: impl Future<Output = ()> + Send + 'static,
    pieces: impl Stream<Item = Bytes> + Send + 'static,
) -> impl Stream<Item = Bytes> {
    let (sender, receiver) = futures::channel::mpsc::channel(0);
    tokio::spawn(async move {
        tokio::select! {
            _ = pieces.map(Ok).forward(sender) => {}
            () = end => {}
        }
    });
    receiver
}

fn measure(state: &State) -> u64 {
    struct Length(u64);
    impl Write for Length {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len() as u64;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut length = Length(0);
    // Counting cannot fail.
    let _ = state.back_up(&mut length);
    length.0
}
