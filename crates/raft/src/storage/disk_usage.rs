//! What a server's files take of their volume, and how large a state that volume can hold.

use std::path::Path;

use remora_lifecycle::disk::{Disk, Space};

use super::open::{SNAPSHOTS, WAL};

/// The current segment, the next one, and one that is not yet purged.
const MIN_SEGMENTS: u64 = 3;
/// The last snapshot, the next one, the log between them, and the tail for lagging followers.
const STATE_COPIES: u64 = 4;

/// All sizes are in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskUsage {
    pub volume: Space,
    /// The log and the snapshots.
    pub used: u64,
    pub(crate) segment: u64,
}

impl DiskUsage {
    /// Blocks on the disk. Returns `None` if the file system does not report its size.
    pub(crate) fn measure(disk: &dyn Disk, dir: &Path, segment: usize) -> Option<DiskUsage> {
        let volume = disk.space(dir)?;
        let mut used = 0;
        for dir in [dir.join(WAL), dir.join(SNAPSHOTS)] {
            for name in disk.list_if_present(&dir).ok()? {
                // The file may have been removed since.
                used += disk.len(&dir.join(name)).unwrap_or_default();
            }
        }
        Some(DiskUsage { volume, used, segment: segment as u64 })
    }

    /// Returns the usage of a server that has no log yet.
    pub fn empty(volume: Space) -> DiskUsage {
        DiskUsage { volume, used: 0, segment: crate::LogSizes::default().segment_bytes as u64 }
    }

    /// Returns the size of the largest state that fits if the volume has no other files.
    pub fn volume_capacity(self) -> u64 {
        self.capacity_of(self.volume.total)
    }

    /// The same beside the other files.
    pub fn available_capacity(self) -> u64 {
        self.capacity_of(self.volume.total.min(self.volume.free.saturating_add(self.used)))
    }

    /// Returns whether a restore can write `staged` bytes to the log, beside `live` bytes of data. A
    /// snapshot has both until the restore ends, so it may be twice as large as any other.
    pub fn can_stage(self, live: u64, staged: u64) -> bool {
        let capacity = self.available_capacity();
        // Two such snapshots take all of the volume but the tail, which has up to half of the capacity.
        live.min(self.used) + staged <= 2 * capacity - capacity / 4
    }

    /// Never 0: on a tiny volume, the log runs out of room by itself.
    fn capacity_of(self, bytes: u64) -> u64 {
        bytes.saturating_sub(MIN_SEGMENTS * self.segment).max(self.segment) / STATE_COPIES
    }
}
