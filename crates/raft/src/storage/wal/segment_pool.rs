//! Preallocated and recycled segment files.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::Duration;

use tokio::time::Instant;

use remora_lifecycle::disk::Disk;

use super::segment;

/// Number of spare segments that are kept. Further ones are removed.
const KEPT: usize = 4;
/// Delay before a failed creation is retried. The disk may have room again by then.
const RETRY: Duration = Duration::from_secs(1);

/// Spare files from which new segments are made.
pub(super) struct SegmentPool {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    size: usize,
    ready: VecDeque<PathBuf>,
    /// Number of the next spare file. Each number is used once.
    next_name: u64,
    creating: Option<(PathBuf, Receiver<io::Result<()>>)>,
    failed: Option<Instant>,
    /// Bytes of the disk that spare files must leave free, for the next snapshot.
    pub(super) reserved: Arc<AtomicU64>,
}

impl SegmentPool {
    /// Opens the pool with the spare files that a former process left.
    pub(super) fn open(disk: Arc<dyn Disk>, dir: &Path, size: usize) -> io::Result<SegmentPool> {
        let mut ready = VecDeque::new();
        let mut next_name = 1;
        for name in disk.list(dir)? {
            let Some(digits) = name.strip_prefix(segment::SPARE_PREFIX) else { continue };
            next_name = next_name.max(digits.parse().unwrap_or(0) + 1);
            let path = dir.join(&name);
            // The size is wrong if a crash left the file half filled, or if the segment size has
            // changed.
            if disk.len(&path)? == size as u64 && ready.len() < KEPT {
                ready.push_back(path);
            } else {
                disk.remove(&path)?;
            }
        }
        let dir = dir.to_owned();
        Ok(SegmentPool {
            disk,
            dir,
            size,
            ready,
            next_name,
            creating: None,
            failed: None,
            reserved: Arc::default(),
        })
    }

    fn has_room_for_spare(&self) -> bool {
        let needed = self.size as u64 + self.reserved.load(Ordering::Relaxed);
        self.disk.space(&self.dir).is_none_or(|space| space.free >= needed)
    }

    fn name(&mut self) -> PathBuf {
        self.next_name += 1;
        segment::spare_path(&self.dir, self.next_name - 1)
    }

    /// Creates a spare file in the background if there is none. Called repeatedly.
    pub(super) fn prepare(&mut self) {
        self.collect(false);
        let backing_off = self.failed.is_some_and(|at| at.elapsed() < RETRY);
        if !self.ready.is_empty() || self.creating.is_some() || backing_off {
            return;
        }
        let path = self.name();
        if !self.has_room_for_spare() {
            return self.record_failure(&io::ErrorKind::StorageFull.into(), &path);
        }
        let (sender, receiver) = channel();
        let (disk, size, made) = (self.disk.clone(), self.size, path.clone());
        let spawned = remora_lifecycle::thread("wal-spare", move || {
            // The receiver is gone only when the log has been closed.
            let _ = sender.send(make(&*disk, &made, size));
        });
        match spawned {
            Ok(()) => self.creating = Some((path, receiver)),
            Err(_) => self.failed = Some(Instant::now()),
        }
    }

    /// Collects the result of the background work. Waits for it if `wait` is true.
    fn collect(&mut self, wait: bool) {
        let Some((path, receiver)) = self.creating.take() else { return };
        let received =
            if wait { receiver.recv().map_err(TryRecvError::from) } else { receiver.try_recv() };
        if let Err(TryRecvError::Empty) = received {
            self.creating = Some((path, receiver));
            return;
        }
        match received.unwrap_or_else(|_| Err(io::Error::other("its thread has died"))) {
            Ok(()) => {
                self.failed = None;
                self.ready.push_back(path);
            }
            Err(error) => {
                self.record_failure(&error, &path);
                let _ = self.disk.remove(&path);
            }
        }
    }

    fn record_failure(&mut self, error: &io::Error, path: &Path) {
        if self.failed.replace(Instant::now()).is_none() {
            tracing::warn!(%error, file = %path.display(), "no room for the next segment");
        }
    }

    /// Returns true if there is no spare file, and the last attempt to create one failed.
    pub(super) fn is_short(&self) -> bool {
        self.failed.is_some() && self.ready.is_empty()
    }

    /// Removes the spare files, because the disk is full. Returns true if that freed any room.
    pub(super) fn release(&mut self) -> bool {
        self.failed = Some(Instant::now());
        let ready = self.ready.drain(..);
        // A file that cannot be removed is found at the next start.
        ready.filter(|path| self.disk.remove(path).is_ok()).count() > 0
    }

    /// Returns a file of the segment size. Waits for one that is being created.
    pub(super) fn take(&mut self) -> io::Result<PathBuf> {
        if self.ready.is_empty() {
            self.collect(true);
        }
        match self.ready.pop_front() {
            Some(path) => Ok(path),
            None => self.take_new(self.size),
        }
    }

    /// Creates a new file of any size.
    pub(super) fn take_new(&mut self, size: usize) -> io::Result<PathBuf> {
        let path = self.name();
        let made = make(&*self.disk, &path, size);
        made.inspect_err(|_| {
            // A half-written file would only take up room.
            let _ = self.disk.remove(&path);
        })?;
        Ok(path)
    }

    /// Keeps a segment that is no longer needed as a spare file, or removes it.
    pub(super) fn recycle(&mut self, segment: &Path, size: usize) -> io::Result<()> {
        let max = if self.has_room_for_spare() { KEPT } else { 1 };
        if self.ready.len() >= max || size != self.size {
            return self.disk.remove(segment);
        }
        let path = self.name();
        self.disk.rename(segment, &path)?;
        // The old name must be durably gone before the file is used again. Otherwise a crash could
        // leave the new header under the old name.
        self.disk.sync_dir(&self.dir)?;
        self.ready.push_back(path);
        Ok(())
    }
}

impl Drop for SegmentPool {
    /// Waits for a file that is being created, so that the next open of the log does not find it
    /// half written.
    fn drop(&mut self) {
        if let Some((_, receiver)) = self.creating.take() {
            // The result does not matter: the next open checks which files exist.
            let _ = receiver.recv();
        }
    }
}

/// Creates a file and fills it with zeros. If blocks were only reserved, later syncs would have to
/// write metadata.
fn make(disk: &dyn Disk, path: &Path, size: usize) -> io::Result<()> {
    let file = disk.create(path)?;
    file.zero_at(0, size as u64)?;
    file.sync()
}
