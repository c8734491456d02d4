//! Writes batches to segments: one write and one fsync each.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;

use remora_lifecycle::disk::{Disk, DiskFile};
use remora_lifecycle::rng;

use super::entry_reader::{EntryReader, first_entry};
use super::error::WalError;
use super::frame;
use super::record::{Position, Record};
use super::recovery::{self, ScannedLog};
use super::replay::Recovered;
use super::segment::{self, Header};
use super::segment_pool::SegmentPool;

/// Writes the log. It is synchronous, and owned by one thread: the writer's, or a simulation's.
pub(super) struct SegmentWriter {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_size: usize,
    current: Current,
    /// The segments before the current one, oldest first.
    sealed: VecDeque<Sealed>,
    spares: SegmentPool,
    reader: EntryReader,
    carried: CarriedOver,
    next_frame: u64,
    /// True if a new segment was started since the floor was last stored.
    rolled: bool,
    /// The frame that is written but not yet synced.
    frame: Option<Frame>,
}

/// Changes that take effect once a frame is synced.
struct Frame {
    len: usize,
    carried: CarriedOver,
    first_index: Option<u64>,
    last_index: Option<u64>,
    /// True if the frame purges entries.
    purges: bool,
}

struct Current {
    file: Box<dyn DiskFile>,
    path: PathBuf,
    header: Header,
    last_index: Option<u64>,
    size: usize,
    at: usize,
}

#[derive(Debug)]
struct Sealed {
    sequence: u64,
    last_index: Option<u64>,
    size: usize,
}

/// State that each segment repeats in its first frame, so that older segments can be removed.
#[derive(Debug, Default, Clone)]
struct CarriedOver {
    vote: Option<Bytes>,
    committed: Option<Position>,
    purged: Option<Position>,
}

impl CarriedOver {
    fn note(&mut self, record: &Record) {
        match record {
            Record::Vote(vote) => self.vote = Some(vote.clone()),
            Record::Committed(position) => self.committed = *position,
            Record::Purge(position) => self.purged = self.purged.max(Some(*position)),
            Record::Entry(..) | Record::Truncate(_) => {}
        }
    }

    fn records(&self) -> Vec<Record> {
        let mut records = Vec::new();
        records.extend(self.vote.clone().map(Record::Vote));
        records.extend(self.committed.map(|committed| Record::Committed(Some(committed))));
        records.extend(self.purged.map(Record::Purge));
        records
    }
}

impl SegmentWriter {
    /// Opens the log in an existing directory. Creates a first segment if there is none.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        segment_size: usize,
    ) -> Result<(SegmentWriter, Recovered), WalError> {
        let reader = EntryReader::new(disk.clone(), dir);
        let ScannedLog { recovered, mut segments } =
            recovery::recover(&*disk, dir, segment_size, &reader)?;
        let mut spares = SegmentPool::open(disk.clone(), dir, segment_size)
            .map_err(WalError::io("look for spare segments in", dir))?;
        let (current, next_frame) = match segments.pop() {
            Some(last) => {
                let path = segment::path(dir, last.header.sequence);
                let file = disk.open(&path).map_err(WalError::io("open", &path))?;
                let (header, last_index) = (last.header, last.last_index);
                let current =
                    Current { file, path, header, last_index, size: last.size, at: last.end };
                (current, last.next_frame)
            }
            None => {
                // Frame numbers begin at 1, so that zeros are not a valid frame.
                let header = Header { sequence: 1, salt: rng::random(), first_frame: 1 };
                (begin(&*disk, dir, &mut spares, header, segment_size, segment_size)?, 1)
            }
        };
        let sealed = segments.into_iter().map(|segment| Sealed {
            sequence: segment.header.sequence,
            last_index: segment.last_index,
            size: segment.size,
        });
        let carried = CarriedOver {
            vote: recovered.vote.clone(),
            committed: recovered.committed,
            purged: recovered.purged,
        };
        let dir = dir.to_owned();
        let (sealed, rolled) = (sealed.collect(), false);
        let mut journal = SegmentWriter {
            disk,
            dir,
            segment_size,
            current,
            sealed,
            spares,
            reader,
            carried,
            next_frame,
            rolled,
            frame: None,
        };
        journal.spares.prepare();
        Ok((journal, recovered))
    }

    pub(super) fn reader(&self) -> EntryReader {
        self.reader.clone()
    }

    /// Writes and syncs a batch.
    #[cfg(test)]
    pub(super) fn commit(&mut self, records: &[Record]) -> Result<usize, WalError> {
        let bytes = self.write(records)?;
        self.sync()?;
        Ok(bytes)
    }

    /// Returns how long the caller must wait before it syncs. Zero except on a simulated disk.
    pub(super) fn latency(&self) -> Duration {
        self.disk.latency()
    }

    /// Writes a batch, which is durable only after the `sync` that must follow. After an error of
    /// either, the content of the disk is unknown and nothing more may be written. `NoRoom` is an
    /// exception: the next batch then overwrites this one. Returns the number of bytes written.
    pub(super) fn write(&mut self, records: &[Record]) -> Result<usize, WalError> {
        let size = |records: &[Record]| records.iter().map(Record::size).sum::<usize>();
        let mut head = self.carried.records();
        // The first frame of a segment always fits, as the segment is created for it.
        if !self.fits(records) {
            self.roll(frame::size(size(&head) + size(records)))?;
        }
        // Only the first frame of a segment repeats that state. After a crash, a segment can be
        // without one.
        if self.current.at != segment::HEADER {
            head.clear();
        }
        let (mut carried, mut last_index) = (self.carried.clone(), self.current.last_index);
        let mut bytes = Vec::with_capacity(frame::size(size(&head) + size(records)));
        bytes.resize(frame::HEADER, 0);
        for record in head.iter().chain(records) {
            record.encode(&mut bytes);
            carried.note(record);
            if let Record::Entry(position, _) = record {
                last_index = last_index.max(Some(position.index));
            }
        }
        frame::seal(&mut bytes, self.current.header.salt, self.next_frame);
        let write = || self.current.file.write_at(&bytes, self.current.at as u64);
        let write = || write().map_err(WalError::grow("write", &self.current.path));
        match write() {
            // Spare segments are of no use while the current one has no room.
            Err(error) if error.is_full() && self.spares.release() => write()?,
            written => written?,
        }
        let purges = records.iter().any(|record| matches!(record, Record::Purge(_)));
        let first_index = first_entry(records);
        self.frame = Some(Frame { len: bytes.len(), carried, first_index, last_index, purges });
        Ok(bytes.len())
    }

    /// Syncs what was written.
    pub(super) fn sync(&mut self) -> Result<(), WalError> {
        let frame = self.frame.take();
        self.current.file.sync().map_err(WalError::grow("sync", &self.current.path))?;
        if let Some(Frame { len, carried, first_index, last_index, purges }) = frame {
            if let Some(first) = first_index {
                let Current { header, at, .. } = self.current;
                self.reader.add_frame(first, header, at..at + len);
            }
            self.current.at += len;
            self.next_frame += 1;
            (self.carried, self.current.last_index) = (carried, last_index);
            if purges {
                self.drop_purged();
            }
        }
        self.spares.prepare();
        Ok(())
    }

    /// Tries again to create the next segment, if that has failed.
    pub(super) fn retry_spare(&mut self) {
        self.spares.prepare();
    }

    /// Returns true if there is no next segment, because the disk has no room for it.
    pub(super) fn is_short(&self) -> bool {
        self.spares.is_short()
    }

    /// Returns how many bytes can be written without another segment. Half of the segment is a
    /// reserve.
    pub(super) fn room(&self) -> usize {
        (self.current.size / 2).saturating_sub(self.current.at)
    }

    /// Like `room`, with half of the reserve. The other half is for votes.
    pub(super) fn room_with_reserve(&self) -> usize {
        (self.current.size / 4 * 3).saturating_sub(self.current.at)
    }

    pub(super) fn reserved(&self) -> Arc<AtomicU64> {
        self.spares.reserved.clone()
    }

    /// Returns true if these records fit into the current segment.
    pub(super) fn fits(&self, records: &[Record]) -> bool {
        let size = records.iter().map(Record::size).sum();
        self.current.at + frame::size(size) <= self.current.size
    }

    /// Returns the index that this log can never fall behind again, if it is time to store it.
    /// `kept` is the index that was stored last.
    pub(super) fn floor_due(&self, kept: u64) -> Option<u64> {
        // Committed entries are never truncated. Entry 1 is from the server that bootstrapped the
        // cluster. It was the only voter then, so the entry is committed in every log that has it.
        let first = self.current.last_index.map_or(0, |last| last.min(1));
        let reached = self.carried.committed.map_or(0, |committed| committed.index).max(first);
        ((self.rolled || kept == 0) && reached > kept).then_some(reached)
    }

    /// Records that the floor was stored.
    pub(super) fn floor_kept(&mut self) {
        self.rolled = false;
    }

    fn roll(&mut self, needed: usize) -> Result<(), WalError> {
        let header = Header {
            sequence: self.current.header.sequence + 1,
            salt: rng::random(),
            first_frame: self.next_frame,
        };
        let size = (segment::HEADER + needed).max(self.segment_size);
        let next =
            begin(&*self.disk, &self.dir, &mut self.spares, header, size, self.segment_size)?;
        self.rolled = true;
        let before = std::mem::replace(&mut self.current, next);
        if let Err(error) = segment::mark_successor(&*before.file) {
            // No entry depends on the mark, and the next start writes it again.
            tracing::warn!(%error, "cannot mark a log segment as complete");
        }
        self.sealed.push_back(Sealed {
            sequence: before.header.sequence,
            last_index: before.last_index,
            size: before.size,
        });
        Ok(())
    }

    /// Frees the oldest segments if they hold only purged entries. A failure costs only disk space.
    fn drop_purged(&mut self) {
        let Some(purged) = self.carried.purged else { return };
        self.reader.purge(purged.index);
        while let Some(oldest) = self.sealed.front()
            && oldest.last_index.is_none_or(|last| last <= purged.index)
        {
            let path = segment::path(&self.dir, oldest.sequence);
            if let Err(error) = self.spares.recycle(&path, oldest.size) {
                tracing::warn!(%error, file = %path.display(), "cannot free a purged segment");
                return;
            }
            self.sealed.pop_front();
        }
    }
}

/// Turns a spare file into a segment. The file is renamed only after its header is durable.
fn begin(
    disk: &dyn Disk,
    dir: &Path,
    spares: &mut SegmentPool,
    header: Header,
    size: usize,
    spare_size: usize,
) -> Result<Current, WalError> {
    let spare = if size == spare_size { spares.take() } else { spares.take_new(size) };
    let spare = spare.map_err(WalError::grow("create the next segment in", dir))?;
    let file = disk.open(&spare).map_err(WalError::io("open", &spare))?;
    // Writing the last byte makes the size durable, even if an earlier sync of the spare has failed.
    let begun = file
        .zero_at(size as u64 - 1, 1)
        .and_then(|()| file.write_at(&header.encode(size), 0))
        .and_then(|()| file.sync());
    begun.map_err(WalError::grow("begin", &spare)).inspect_err(|_| {
        // On a full disk, the file would only take up room.
        let _ = disk.remove(&spare);
    })?;
    let path = segment::path(dir, header.sequence);
    disk.rename(&spare, &path).map_err(WalError::io("rename a spare segment to", &path))?;
    disk.sync_dir(dir).map_err(WalError::io("sync", dir))?;
    Ok(Current { file, path, header, last_index: None, size, at: segment::HEADER })
}
