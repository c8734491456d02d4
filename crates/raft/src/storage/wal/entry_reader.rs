//! Reads entries back from the segments, so that they need not stay in memory.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use remora_lifecycle::disk::Disk;

use super::error::WalError;
use super::frame;
use super::record::{self, Position, Record};
use super::segment::{self, Header};

/// Frames are indexed together up to this many bytes, which keeps the index small.
const SPAN_BYTES: usize = if cfg!(test) { 1024 } else { 64 * 1024 };

/// Adjacent frames of one segment.
#[derive(Debug, Clone)]
struct Span {
    /// The lowest index of an entry in these frames.
    first: u64,
    segment: Header,
    bytes: Range<usize>,
}

/// Reads durable entries while the log is written. Clones share one index.
#[derive(Clone)]
pub struct EntryReader {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Sorted by `first`. An entry is in the last span that starts at or before it.
    spans: Arc<Mutex<VecDeque<Span>>>,
}

/// Returns the lowest index of the entries among these records.
pub(super) fn first_entry(records: &[Record]) -> Option<u64> {
    let index = |record: &Record| match record {
        Record::Entry(position, _) => Some(position.index),
        _ => None,
    };
    records.iter().filter_map(index).min()
}

impl EntryReader {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: &Path) -> EntryReader {
        EntryReader { disk, dir: dir.to_owned(), spans: Arc::default() }
    }

    /// Indexes a durable frame, whose entries start at `first`.
    pub(super) fn add_frame(&self, first: u64, segment: Header, bytes: Range<usize>) {
        let mut spans = self.spans.lock();
        // An index is written again only after a truncation.
        while spans.pop_back_if(|span| span.first >= first).is_some() {}
        match spans.back_mut() {
            Some(last) if last.segment == segment && bytes.end - last.bytes.start <= SPAN_BYTES => {
                last.bytes.end = bytes.end;
            }
            _ => spans.push_back(Span { first, segment, bytes }),
        }
    }

    /// Drops the index of the entries up to `index`.
    pub(super) fn purge(&self, index: u64) {
        let mut spans = self.spans.lock();
        while spans.get(1).is_some_and(|next| next.first <= index + 1) {
            spans.pop_front();
        }
    }

    /// Returns a committed entry and some of those that follow it. Blocks on the disk.
    pub fn read(&self, wanted: Range<u64>) -> Result<Vec<(Position, Bytes)>, WalError> {
        let missing = || WalError::MissingEntry { dir: self.dir.clone(), index: wanted.start };
        let (span, end) = self.span_of(wanted.start).ok_or_else(missing)?;
        let wanted = wanted.start..wanted.end.min(end);
        let path = segment::path(&self.dir, span.segment.sequence);
        let bytes = self.disk.read_at(&path, span.bytes.start as u64, span.bytes.len());
        let bytes = bytes.map_err(WalError::io("read", &path))?;
        let (mut entries, mut at) = (Vec::<(Position, Bytes)>::new(), 0);
        while at < span.bytes.len() {
            let corrupt = || WalError::Corrupt {
                path: path.clone(),
                offset: (span.bytes.start + at) as u64,
                why: "a frame was damaged after it was written".to_owned(),
            };
            let frame = frame::read(&bytes, at, span.segment.salt).ok_or_else(corrupt)?;
            for record in record::decode_all(frame.payload).ok_or_else(corrupt)? {
                let Record::Entry(position, payload) = record else { continue };
                while entries.pop_if(|(known, _)| known.index >= position.index).is_some() {}
                if wanted.contains(&position.index) {
                    entries.push((position, payload));
                }
            }
            at = frame.next;
        }
        let is_found = entries.first().is_some_and(|(first, _)| first.index == wanted.start);
        if is_found { Ok(entries) } else { Err(missing()) }
    }

    /// Returns true if a segment that holds entries was deleted. Blocks on the disk.
    pub fn has_lost_segment(&self) -> bool {
        // The first span may be purged.
        let needed = || -> BTreeSet<u64> {
            self.spans.lock().iter().skip(1).map(|span| span.segment.sequence).collect()
        };
        let before = needed();
        let Ok(names) = self.disk.list_if_present(&self.dir) else { return false };
        let found: BTreeSet<u64> =
            names.iter().filter_map(|name| segment::sequence(name)).collect();
        found.is_empty() || before.intersection(&needed()).any(|it| !found.contains(it))
    }

    /// Returns the span of an entry, and the index at which the next span takes over.
    fn span_of(&self, index: u64) -> Option<(Span, u64)> {
        let spans = self.spans.lock();
        let next = spans.partition_point(|span| span.first <= index);
        let span = spans.get(next.checked_sub(1)?)?.clone();
        Some((span, spans.get(next).map_or(u64::MAX, |next| next.first)))
    }
}
