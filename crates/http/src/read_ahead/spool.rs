//! A temporary file for a transfer. It has no name, so a crash leaves nothing behind.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use rustix::fs::{FsWord, fstatfs, fstatvfs};
use rustix::process::{Resource, getrlimit};
use tokio::sync::Semaphore;

use remora_lifecycle::run_blocking;
use remora_model::limits;

/// From statfs(2).
const TMPFS_MAGIC: FsWord = 0x0102_1994;

/// Runs the I/O of all spools on a few threads. Spools are used when memory is short, and the allocator
/// keeps pages for each thread, so one for each transfer would take more than the files save.
async fn in_turn<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    static THREADS: Semaphore = Semaphore::const_new(2);
    let turn = THREADS.acquire().await;
    // The work continues if its caller is dropped, and so must keep the turn.
    run_blocking(move || {
        let _turn = turn;
        work()
    })
    .await?
}

/// Bounds the bytes of all its spools to `max`, and to half of the disk's free space.
pub struct DiskBudget {
    /// In the order of preference.
    directories: Vec<PathBuf>,
    max: u64,
    used: AtomicU64,
}

impl DiskBudget {
    pub fn new(directories: Vec<PathBuf>, max: u64) -> DiskBudget {
        DiskBudget { directories, max, used: AtomicU64::new(0) }
    }

    /// Returns the bytes of all its spools.
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Skips a tmpfs, whose files count against the agent's memory limit.
    fn create_file(&self) -> io::Result<File> {
        let mut files = self.directories.iter().flat_map(tempfile::tempfile_in);
        files
            .find(|file| fstatfs(file).is_ok_and(|info| info.f_type != TMPFS_MAGIC))
            .ok_or_else(|| io::Error::other("set TMPDIR to a writable directory on a disk"))
    }
}

pub struct Spool {
    file: File,
    len: AtomicU64,
    budget: &'static DiskBudget,
}

impl Spool {
    pub async fn create(budget: &'static DiskBudget) -> io::Result<Arc<Spool>> {
        let file = in_turn(|| budget.create_file()).await?;
        Ok(Arc::new(Spool { file, len: AtomicU64::new(0), budget }))
    }

    /// Appends all of `chunk`, or nothing. Calls must not overlap.
    pub async fn append(self: &Arc<Self>, chunk: Bytes) -> io::Result<()> {
        let spool = self.clone();
        in_turn(move || spool.write(&chunk)).await
    }

    fn write(&self, chunk: &[u8]) -> io::Result<()> {
        let size = chunk.len() as u64;
        let disk = fstatvfs(&self.file)?;
        let max = self.budget.max.min(disk.f_bavail.saturating_mul(disk.f_frsize));
        // The kernel kills a process that exceeds this limit.
        let max = max.min(getrlimit(Resource::Fsize).current.unwrap_or(max));
        if self.budget.used() + size > max {
            return Err(io::Error::other("the space for temporary files is used up"));
        }
        self.file.write_all_at(chunk, self.len.load(Ordering::Relaxed))?;
        self.len.fetch_add(size, Ordering::Relaxed);
        self.budget.used.fetch_add(size, Ordering::Relaxed);
        Ok(())
    }

    pub fn read(self: Arc<Self>) -> impl Stream<Item = io::Result<Bytes>> + Send {
        let offsets = (0..self.len.load(Ordering::Relaxed)).step_by(limits::RESPONSE_SMALL);
        stream::iter(offsets).then(move |offset| {
            let spool = self.clone();
            in_turn(move || spool.read_at(offset))
        })
    }

    fn read_at(&self, offset: u64) -> io::Result<Bytes> {
        let left = self.len.load(Ordering::Relaxed) - offset;
        let mut chunk = vec![0; left.min(limits::RESPONSE_SMALL as u64) as usize];
        self.file.read_exact_at(&mut chunk, offset)?;
        Ok(chunk.into())
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(*self.len.get_mut(), Ordering::Relaxed);
    }
}
