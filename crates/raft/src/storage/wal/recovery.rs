//! Reads all segments at the start and truncates a torn tail.

use std::path::Path;

use remora_lifecycle::disk::Disk;
use remora_lifecycle::memory;

use super::entry_reader::{EntryReader, first_entry};
use super::error::WalError;
use super::frame;
use super::record::{self, Record};
use super::replay::Recovered;
use super::segment::{self, Header, HeaderError};

/// The log that was found on disk.
#[derive(Debug)]
pub(super) struct ScannedLog {
    pub(super) recovered: Recovered,
    /// Oldest first. New frames are appended to the last one.
    pub(super) segments: Vec<Segment>,
}

/// A segment file as recovery has read it.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) header: Header,
    /// The highest index of an entry in this segment.
    pub(super) last_index: Option<u64>,
    pub(super) size: usize,
    /// Offset of its last intact frame; the same as `end` if it has none.
    last: usize,
    /// Offset after its last intact frame.
    pub(super) end: usize,
    /// The number of the next frame.
    pub(super) next_frame: u64,
}

/// Reads the log, and indexes its entries in `reader`.
pub(super) fn recover(
    disk: &dyn Disk,
    dir: &Path,
    segment_size: usize,
    reader: &EntryReader,
) -> Result<ScannedLog, WalError> {
    // A segment may have been renamed just before a crash.
    disk.sync_dir(dir).map_err(WalError::io("sync", dir))?;
    let names = disk.list(dir).map_err(WalError::io("list", dir))?;
    let sequences: Vec<u64> = names.iter().filter_map(|name| segment::sequence(name)).collect();
    let mut found = ScannedLog { recovered: Recovered::default(), segments: Vec::new() };
    let mut unmarked = Vec::new();
    for (position, sequence) in sequences.iter().enumerate() {
        if let Some(before) = found.segments.last()
            && before.header.sequence + 1 != *sequence
        {
            let missing = segment::path(dir, before.header.sequence + 1);
            return Err(WalError::MissingSegment(missing));
        }
        let path = segment::path(dir, *sequence);
        let bytes = disk.read(&path).map_err(WalError::io("read", &path))?;
        let header = read_header(&path, &bytes, *sequence)?;
        check_size(&path, &bytes, segment_size)?;
        if let Some(before) = found.segments.last() {
            check_joint(dir, before, &header)?;
        }
        let next = read_frames(&path, &bytes, header, &mut found.recovered, reader)?;
        if position + 1 == sequences.len() {
            if segment::has_successor(&bytes) {
                return Err(WalError::MissingSegment(segment::path(dir, sequence + 1)));
            }
            let torn = is_torn(&path, &bytes, &next)?;
            secure_tail(disk, &path, &bytes, &next, torn)?;
        } else if !segment::has_successor(&bytes) {
            unmarked.push(path);
        }
        found.segments.push(next);
        found.recovered.evict(memory::budget().replayed_log());
    }
    if let Some(first) = found.recovered.gap() {
        let purged = found.recovered.purged.map_or("nothing".to_owned(), |p| p.index.to_string());
        return Err(WalError::Gap { dir: dir.to_owned(), first, purged });
    }
    // An earlier release wrote these, or a crash prevented the mark. Only now is it certain that the
    // files after them belong to this log.
    for path in unmarked {
        if let Err(error) = disk.open(&path).and_then(|file| segment::mark_successor(&*file)) {
            tracing::warn!(%error, "cannot mark a log segment as complete");
        }
    }
    Ok(found)
}

/// A segment has its full size before it gets its name, so no crash leaves a short one. Earlier
/// releases did not record the size, but created no segment below `min_size`.
fn check_size(path: &Path, bytes: &[u8], min_size: usize) -> Result<(), WalError> {
    let expected = segment::allocated_size(bytes).unwrap_or(min_size as u64);
    let len = bytes.len() as u64;
    if len >= expected {
        return Ok(());
    }
    let why = format!("it is truncated, and should have {expected} bytes");
    Err(WalError::Corrupt { path: path.to_owned(), offset: len, why })
}

/// Checks that a segment begins with the frame that must follow the segment before it. Otherwise
/// the end of that segment is damaged.
fn check_joint(dir: &Path, before: &Segment, next: &Header) -> Result<(), WalError> {
    if before.next_frame == next.first_frame {
        return Ok(());
    }
    Err(WalError::Corrupt {
        path: segment::path(dir, before.header.sequence),
        offset: before.end as u64,
        why: format!(
            "frame {} is damaged, though the next segment begins with frame {}",
            before.next_frame, next.first_frame
        ),
    })
}

fn newer(path: &Path, why: String) -> WalError {
    WalError::Newer { path: path.to_owned(), why }
}

fn read_header(path: &Path, bytes: &[u8], sequence: u64) -> Result<Header, WalError> {
    let corrupt = |why| WalError::Corrupt { path: path.to_owned(), offset: 0, why };
    let header = Header::decode(bytes).map_err(|error| match error {
        HeaderError::Version(_) => newer(path, error.to_string()),
        _ => corrupt(error.to_string()),
    })?;
    if header.sequence != sequence {
        return Err(corrupt(format!("it is segment {} under another name", header.sequence)));
    }
    Ok(header)
}

fn read_frames(
    path: &Path,
    bytes: &[u8],
    header: Header,
    recovered: &mut Recovered,
    reader: &EntryReader,
) -> Result<Segment, WalError> {
    let corrupt = |offset: usize, why: String| WalError::Corrupt {
        path: path.to_owned(),
        offset: offset as u64,
        why,
    };
    let mut found = Segment {
        header,
        last_index: None,
        size: bytes.len(),
        last: segment::HEADER,
        end: segment::HEADER,
        next_frame: header.first_frame,
    };
    while let Some(frame) = frame::read(bytes, found.end, header.salt)
        && frame.number == found.next_frame
    {
        let records = record::decode_all(frame.payload)
            .ok_or_else(|| newer(path, "it has a record of an unknown kind".to_owned()))?;
        if let Some(first) = first_entry(&records) {
            reader.add_frame(first, header, found.end..frame.next);
        }
        for record in records {
            if let Record::Entry(position, _) = &record {
                found.last_index = found.last_index.max(Some(position.index));
            }
            recovered.apply(record).map_err(|error| corrupt(found.end, error.to_string()))?;
        }
        (found.last, found.end) = (found.end, frame.next);
        found.next_frame += 1;
    }
    Ok(found)
}

/// Returns true if the last intact frame is followed by a torn write. Otherwise nothing follows it,
/// or the remains of the file's earlier use. If a valid frame of the present use comes later, a
/// frame that was acknowledged is damaged, which is an error.
fn is_torn(path: &Path, bytes: &[u8], found: &Segment) -> Result<bool, WalError> {
    let salt = found.header.salt;
    if let Some(later) = frame::find_later(bytes, found.end, salt, found.next_frame - 1) {
        let why = format!(
            "frame {} is damaged, though a later one at byte {later} is whole",
            found.next_frame
        );
        return Err(WalError::Corrupt { path: path.to_owned(), offset: found.end as u64, why });
    }
    Ok(frame::number(bytes, found.end) == Some(found.next_frame))
}

/// Makes the last frame durable, and clears a torn write after it. The last frame may exist only in
/// the page cache: it was never synced, or the sync failed, after which Linux treats its pages as
/// written. Writing it again brings it to the disk. Every frame before it was synced.
fn secure_tail(
    disk: &dyn Disk,
    path: &Path,
    bytes: &[u8],
    found: &Segment,
    torn: bool,
) -> Result<(), WalError> {
    let file = disk.open(path).map_err(WalError::io("open", path))?;
    let last = bytes.get(found.last..found.end).unwrap_or_default();
    // If the disk has no room to write it again, the sync below has to suffice.
    let fits = |written: Result<(), WalError>| match written {
        Err(error) if error.is_full() => {
            tracing::warn!(file = %path.display(), "the disk is full");
            Ok(())
        }
        written => written,
    };
    fits(file.write_at(last, found.last as u64).map_err(WalError::grow("write", path)))?;
    if torn {
        tracing::warn!(
            file = %path.display(),
            offset = found.end,
            "truncated the last write, torn by a crash: nothing in it was acknowledged"
        );
        let rest = (found.size - found.end) as u64;
        let cleared = file.zero_at(found.end as u64, rest);
        fits(cleared.map_err(WalError::grow("clear the tail of", path)))?;
    }
    file.sync().map_err(WalError::io("sync", path))
}
