//! A disk in memory that loses some or all unsynced data when the power fails.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::storage::fs::{Disk, DiskFile};

/// A power loss can tear a write into parts of this size.
const SECTOR: usize = 512;

type Bytes = Vec<u8>;

#[derive(Clone, Default)]
struct File {
    durable: Bytes,
    /// The content that a reader sees.
    now: Bytes,
    /// Writes that are not yet synced, in order.
    pending: Vec<(usize, Bytes)>,
}

fn put(bytes: &mut Bytes, at: usize, written: &[u8]) {
    bytes.resize(bytes.len().max(at + written.len()), 0);
    bytes[at..at + written.len()].copy_from_slice(written);
}

/// A change of a directory.
#[derive(Clone)]
enum DirChange {
    Link(PathBuf, usize),
    Unlink(PathBuf),
}

fn rename(names: &mut BTreeMap<PathBuf, usize>, dir_change: DirChange) {
    match dir_change {
        DirChange::Link(path, file) => drop(names.insert(path, file)),
        DirChange::Unlink(path) => drop(names.remove(&path)),
    }
}

#[derive(Default)]
struct Content {
    files: Vec<File>,
    names: BTreeMap<PathBuf, usize>,
    /// Changes that are not yet synced, in order. Each item is atomic.
    dir_changes: Vec<Vec<DirChange>>,
    durable_names: BTreeMap<PathBuf, usize>,
    /// Number of operations until the power fails.
    operations_left: u64,
}

#[derive(Clone, Default)]
pub struct PowerLossDisk(Arc<Mutex<Content>>);

impl PowerLossDisk {
    /// Makes the power fail after this many operations that change something.
    pub fn fail_power_after(&self, operations_left: u64) {
        self.0.lock().operations_left = operations_left;
    }

    /// Treats all writes as synced, as Linux does after a failed sync. They are only in memory.
    pub fn drop_pending_writes(&self) {
        self.0.lock().files.iter_mut().for_each(|file| file.pending.clear());
    }

    /// Returns the disk that a new process finds after a power loss.
    pub fn after_power_loss(&self, seed: u64) -> PowerLossDisk {
        let random = &mut StdRng::seed_from_u64(seed);
        let content = self.0.lock();
        let mut files = content.files.clone();
        for file in &mut files {
            for (at, written) in std::mem::take(&mut file.pending) {
                let sectors = written.chunks(SECTOR).enumerate();
                for (number, sector) in sectors.filter(|_| random.random_bool(0.5)) {
                    put(&mut file.durable, at + number * SECTOR, sector);
                }
            }
            file.now = file.durable.clone();
        }
        let mut names = content.durable_names.clone();
        let kept = random.random_range(0..=content.dir_changes.len());
        for dir_change in content.dir_changes[..kept].iter().flatten() {
            rename(&mut names, dir_change.clone());
        }
        let durable_names = names.clone();
        let operations_left = u64::MAX;
        let dir_changes = Vec::new();
        PowerLossDisk(Arc::new(Mutex::new(Content {
            files,
            names,
            dir_changes,
            durable_names,
            operations_left,
        })))
    }

    /// Returns the content to change it, or an error once the power has failed.
    fn change(&self) -> io::Result<MutexGuard<'_, Content>> {
        let mut content = self.0.lock();
        match content.operations_left.checked_sub(1) {
            Some(operations_left) => content.operations_left = operations_left,
            None => return Err(io::Error::other("no power")),
        }
        Ok(content)
    }

    fn name(&self, dir_changes: Vec<DirChange>) -> io::Result<()> {
        let mut content = self.change()?;
        dir_changes.iter().for_each(|dir_change| rename(&mut content.names, dir_change.clone()));
        content.dir_changes.push(dir_changes);
        Ok(())
    }

    fn find(&self, path: &Path) -> io::Result<usize> {
        let found = self.0.lock().names.get(path).copied();
        found.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))
    }
}

impl Disk for PowerLossDisk {
    fn create_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let content = self.0.lock();
        let inside = content.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(inside.map(|path| path.file_name().unwrap().to_string_lossy().into_owned()).collect())
    }

    fn read(&self, path: &Path) -> io::Result<Bytes> {
        let file = self.find(path)?;
        Ok(self.0.lock().files[file].now.clone())
    }

    fn len(&self, path: &Path) -> io::Result<u64> {
        Ok(self.read(path)?.len() as u64)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = {
            let mut content = self.change()?;
            content.files.push(File::default());
            content.files.len() - 1
        };
        self.name(vec![DirChange::Link(path.to_owned(), file)])?;
        Ok(Box::new(OpenFile { disk: self.clone(), file }))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(OpenFile { disk: self.clone(), file: self.find(path)? }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let file = self.find(from)?;
        self.name(vec![DirChange::Unlink(from.to_owned()), DirChange::Link(to.to_owned(), file)])
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.name(vec![DirChange::Unlink(path.to_owned())])
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        let mut content = self.change()?;
        content.durable_names = content.names.clone();
        content.dir_changes.clear();
        Ok(())
    }

    fn lock(&self, _: &Path) -> io::Result<Box<dyn Send + Sync>> {
        Ok(Box::new(()))
    }
}

struct OpenFile {
    disk: PowerLossDisk,
    file: usize,
}

impl DiskFile for OpenFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut content = self.disk.change()?;
        let (file, at) = (&mut content.files[self.file], usize::try_from(offset).unwrap());
        put(&mut file.now, at, bytes);
        file.pending.push((at, bytes.to_vec()));
        Ok(())
    }

    fn zero_at(&self, offset: u64, len: u64) -> io::Result<()> {
        self.write_at(&vec![0; usize::try_from(len).unwrap()], offset)
    }

    fn sync(&self) -> io::Result<()> {
        let mut content = self.disk.change()?;
        let file = &mut content.files[self.file];
        for (at, written) in std::mem::take(&mut file.pending) {
            put(&mut file.durable, at, &written);
        }
        Ok(())
    }
}
