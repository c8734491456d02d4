//! A disk in memory: slow, full or failing on demand; unsynced data is lost with the power.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use remora_lifecycle::disk::{Disk, DiskFile};

/// Unit in which a write survives or is lost when the power fails.
const SECTOR: usize = 512;

type Bytes = Vec<u8>;

#[derive(Default)]
struct File {
    durable: Bytes,
    now: Bytes,
    /// Writes that are not synced yet, in order.
    pending: Vec<(usize, Bytes)>,
}

fn put(bytes: &mut Bytes, at: usize, written: &[u8]) {
    bytes.resize(bytes.len().max(at + written.len()), 0);
    bytes[at..at + written.len()].copy_from_slice(written);
}

/// A change of a directory entry.
#[derive(Clone)]
enum DirChange {
    Link(PathBuf, usize),
    Unlink(PathBuf),
}

fn rename(names: &mut BTreeMap<PathBuf, usize>, change: &DirChange) {
    match change {
        DirChange::Link(path, file) => drop(names.insert(path.clone(), *file)),
        DirChange::Unlink(path) => drop(names.remove(path)),
    }
}

/// A fault of the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// Each sync takes this long.
    Slow(Duration),
    /// No file can grow.
    Full,
    /// The next sync fails, and every one after it.
    Failing,
    /// The power fails after this many more changes.
    PowerLossAfter(u64),
}

struct Content {
    random: SmallRng,
    files: BTreeMap<usize, File>,
    next: usize,
    names: BTreeMap<PathBuf, usize>,
    /// Directory changes that are not synced yet, in order. Each inner list is atomic.
    dir_changes: Vec<Vec<DirChange>>,
    durable_names: BTreeMap<PathBuf, usize>,
    latency: Duration,
    /// Duration of a sync without a fault.
    usual: Duration,
    full: bool,
    failing: bool,
    /// Remaining changes until the power fails.
    changes_until_power_loss: u64,
    /// Counts starts of the process. Files that were opened before a start can't be used after it.
    starts: u64,
    /// The last start since which the disk refused an operation.
    refused: Option<u64>,
}

/// A handle of one host's simulated disk.
#[derive(Clone)]
pub struct SimDisk(Arc<Mutex<Content>>);

impl SimDisk {
    /// Duration of a sync on a fast disk.
    pub const QUICK: Duration = Duration::from_micros(1500);

    /// Creates an empty disk. The seed decides what survives a power loss.
    pub fn new(seed: u64) -> SimDisk {
        SimDisk(Arc::new(Mutex::new(Content {
            random: SmallRng::seed_from_u64(seed),
            files: BTreeMap::new(),
            next: 0,
            names: BTreeMap::new(),
            dir_changes: Vec::new(),
            durable_names: BTreeMap::new(),
            latency: SimDisk::QUICK,
            usual: SimDisk::QUICK,
            full: false,
            failing: false,
            changes_until_power_loss: u64::MAX,
            starts: 0,
            refused: None,
        })))
    }

    pub fn inject(&self, fault: DiskFault) {
        let mut content = self.0.lock();
        match fault {
            DiskFault::Slow(latency) => content.latency = latency,
            DiskFault::Full => content.full = true,
            DiskFault::Failing => content.failing = true,
            DiskFault::PowerLossAfter(changes_until_power_loss) => {
                content.changes_until_power_loss = changes_until_power_loss
            }
        }
    }

    /// Sets the duration of a sync without a fault.
    pub fn set_sync_time(&self, sync: Duration) {
        let mut content = self.0.lock();
        (content.usual, content.latency) = (sync, sync);
    }

    /// Ends all faults of the disk.
    pub fn repair(&self) {
        let mut content = self.0.lock();
        (content.latency, content.full, content.failing) = (content.usual, false, false);
        content.changes_until_power_loss = u64::MAX;
    }

    /// Returns whether the disk has refused no operation since the last start.
    pub fn is_healthy(&self) -> bool {
        let content = self.0.lock();
        content.refused != Some(content.starts)
    }

    /// Returns whether the power has failed during a write. The process on this disk must then be
    /// stopped.
    pub fn is_dead(&self) -> bool {
        self.0.lock().changes_until_power_loss == 0
    }

    /// Loses the power. Of the unsynced writes, a random part of the sectors survives; of the
    /// unsynced directory changes, the first few.
    pub fn lose_power(&self) {
        let mut content = self.0.lock();
        let content = &mut *content;
        for file in content.files.values_mut() {
            for (at, written) in std::mem::take(&mut file.pending) {
                for (number, sector) in written.chunks(SECTOR).enumerate() {
                    if content.random.random_bool(0.5) {
                        put(&mut file.durable, at + number * SECTOR, sector);
                    }
                }
            }
            file.now = file.durable.clone();
        }
        let kept = content.random.random_range(0..=content.dir_changes.len());
        for change in content.dir_changes.drain(..).take(kept).flatten() {
            rename(&mut content.durable_names, &change);
        }
        content.names = content.durable_names.clone();
        content.starts += 1;
        content.changes_until_power_loss = u64::MAX;
        content.sweep();
    }

    /// Treats all writes as synced, as Linux does after a failed sync. They can be read until the
    /// power fails, and are then lost.
    pub fn drop_pending_writes(&self) {
        self.0.lock().files.values_mut().for_each(|file| file.pending.clear());
    }

    /// Replaces the disk by an empty one.
    pub fn wipe(&self) {
        let mut content = self.0.lock();
        content.files.clear();
        content.names.clear();
        content.dir_changes.clear();
        content.durable_names.clear();
        content.starts += 1;
    }

    /// Ends the process, but not the machine. Everything written stays, as the kernel still syncs
    /// it.
    pub fn end_process(&self) {
        let mut content = self.0.lock();
        content.starts += 1;
        content.changes_until_power_loss = u64::MAX;
    }

    /// Returns the content for a change. Fails for files that were opened before the last start,
    /// and once the power has failed.
    fn change(&self, start: Option<u64>) -> io::Result<MutexGuard<'_, Content>> {
        let mut content = self.0.lock();
        if start.is_some_and(|start| start != content.starts) {
            return Err(io::Error::other("the file was opened before the last restart"));
        }
        match content.changes_until_power_loss {
            u64::MAX => {}
            0 | 1 => {
                content.changes_until_power_loss = 0;
                return Err(io::Error::other("the disk has lost its power"));
            }
            _ => content.changes_until_power_loss -= 1,
        }
        Ok(content)
    }

    fn opened(&self, file: usize) -> Box<dyn DiskFile> {
        let start = self.0.lock().starts;
        Box::new(Open { disk: self.clone(), file, start })
    }
}

impl Content {
    fn apply(&mut self, dir_changes: Vec<DirChange>) {
        for change in &dir_changes {
            rename(&mut self.names, change);
        }
        self.dir_changes.push(dir_changes);
        self.sweep();
    }

    fn find(&self, path: &Path) -> io::Result<usize> {
        self.names.get(path).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Frees files that have no name, neither now nor after a power loss.
    fn sweep(&mut self) {
        if !self.dir_changes.is_empty() {
            return;
        }
        let (names, durable) = (&self.names, &self.durable_names);
        self.files.retain(|file, _| names.values().chain(durable.values()).any(|at| at == file));
    }
}

// Each operation looks a name up and uses it under one lock, because the log prepares segments on a
// second thread.
impl Disk for SimDisk {
    fn create_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let content = self.0.lock();
        let inside = content.names.keys().filter(|path| path.parent() == Some(dir));
        let names = inside.filter_map(|path| path.file_name());
        Ok(names.map(|name| name.to_string_lossy().into_owned()).collect())
    }

    fn read(&self, path: &Path) -> io::Result<Bytes> {
        let content = self.0.lock();
        Ok(content.files[&content.find(path)?].now.clone())
    }

    fn len(&self, path: &Path) -> io::Result<u64> {
        let content = self.0.lock();
        Ok(content.files[&content.find(path)?].now.len() as u64)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        // The inode and its name are two changes.
        drop(self.change(None)?);
        let mut content = self.change(None)?;
        content.next += 1;
        let file = content.next;
        content.files.insert(file, File::default());
        content.apply(vec![DirChange::Link(path.to_owned(), file)]);
        drop(content);
        Ok(self.opened(file))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = self.0.lock().find(path)?;
        Ok(self.opened(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut content = self.change(None)?;
        let link = DirChange::Link(to.to_owned(), content.find(from)?);
        content.apply(vec![DirChange::Unlink(from.to_owned()), link]);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut content = self.change(None)?;
        content.find(path)?;
        content.apply(vec![DirChange::Unlink(path.to_owned())]);
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        let mut content = self.change(None)?;
        content.durable_names = content.names.clone();
        content.dir_changes.clear();
        content.sweep();
        Ok(())
    }

    fn lock(&self, _: &Path) -> io::Result<Box<dyn Send + Sync>> {
        Ok(Box::new(()))
    }

    fn latency(&self) -> Duration {
        self.0.lock().latency
    }
}

struct Open {
    disk: SimDisk,
    file: usize,
    /// The start of the process that opened the file.
    start: u64,
}

impl Open {
    fn write(&self, bytes: Bytes, offset: u64) -> io::Result<()> {
        let mut content = self.disk.change(Some(self.start))?;
        let full = content.full;
        let at = usize::try_from(offset).map_err(io::Error::other)?;
        let Some(file) = content.files.get_mut(&self.file) else { return Ok(()) };
        if full && at + bytes.len() > file.now.len() {
            content.refused = Some(self.start);
            return Err(io::ErrorKind::StorageFull.into());
        }
        put(&mut file.now, at, &bytes);
        file.pending.push((at, bytes));
        Ok(())
    }
}

impl DiskFile for Open {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write(bytes.to_vec(), offset)
    }

    fn zero_at(&self, offset: u64, len: u64) -> io::Result<()> {
        self.write(vec![0; usize::try_from(len).map_err(io::Error::other)?], offset)
    }

    fn sync(&self) -> io::Result<()> {
        let mut content = self.disk.change(Some(self.start))?;
        if content.failing {
            content.refused = Some(self.start);
            // Like Linux, treats the data as written after a failed sync: it can be read until the
            // power fails, and is then lost.
            if let Some(file) = content.files.get_mut(&self.file) {
                file.pending.clear();
            }
            return Err(io::Error::from_raw_os_error(5));
        }
        let Some(file) = content.files.get_mut(&self.file) else { return Ok(()) };
        for (at, written) in std::mem::take(&mut file.pending) {
            put(&mut file.durable, at, &written);
        }
        Ok(())
    }
}
