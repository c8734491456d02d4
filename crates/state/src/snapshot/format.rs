//! The snapshot format: versioned sections with checksums.
//!
//! `magic, version u32, then sections of (kind u8, length u32, crc32 u32, rows)`, with
//! little-endian numbers. A section contains consecutive rows of one table (postcard). A large
//! table has many sections. The last section contains the number of sections before it. Every table
//! is written in key order, so equal states have equal bytes.

use std::convert::Infallible;

use serde::Serialize;

use remora_model::{Revision, limits};

use super::sections::{self, Tables};
use crate::State;
use crate::scope::SnapshotScope;

pub const MAGIC: &[u8; 8] = b"rmrsnap\0";
const VERSION: u32 = 1;
/// The length of kind, length and checksum.
pub const SECTION_HEAD: usize = 9;
/// A section is closed when it reaches this many bytes.
const SECTION: usize = 64 * 1024;
const END: u8 = 255;

/// Why a snapshot can't be loaded.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum SnapshotError {
    #[error("not a snapshot: it does not begin with the magic bytes")]
    Magic,
    #[error("snapshot format {0} is not among those that this release reads (up to {VERSION})")]
    Version(u32),
    #[error("the snapshot is cut off after {0} bytes")]
    Short(u64),
    #[error("{0} bytes follow the snapshot's end")]
    TrailingBytes(usize),
    #[error("section {kind} at byte {offset} does not match its checksum")]
    Checksum { kind: u8, offset: u64 },
    #[error("section {kind} at byte {offset} cannot be read: {why}")]
    Malformed { kind: u8, offset: u64, why: String },
    #[error("the history refers to a current row of revision {0} that the snapshot does not have")]
    DanglingRow(Revision),
    #[error("the snapshot lacks its {0} part")]
    Missing(&'static str),
    #[error("the data needs more than {0} bytes of memory")]
    TooLarge(u64),
}

impl State {
    /// Writes a snapshot of this state to `sink`, in pieces of about 64 KiB with one section each.
    /// An edge's state has no server part to write. Stops at the first error of `sink`.
    pub fn encode_to<E>(
        &self,
        part: SnapshotScope,
        mut sink: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        sink(&[MAGIC.as_slice(), &VERSION.to_le_bytes()].concat())?;
        let mut failure = None;
        let mut sink = |piece: &[u8]| sink(piece).map_err(|error| failure = Some(error));
        let mut writer = SectionWriter::new(&mut sink);
        _ = sections::write(self, part, &mut writer).and_then(|()| writer.end());
        failure.map_or(Ok(()), Err)
    }

    /// Returns the snapshot in one piece, for small states.
    pub fn encode(&self, part: SnapshotScope) -> Vec<u8> {
        let mut out = Vec::new();
        let Ok(()) = self.encode_to(part, |piece| {
            out.extend_from_slice(piece);
            Ok::<(), Infallible>(())
        });
        out
    }

    /// Reads a snapshot written by `encode`. A server needs both parts, an edge ignores the server
    /// part.
    pub fn decode(bytes: &[u8], part: SnapshotScope) -> Result<State, SnapshotError> {
        let mut decoder = Decoder::new(part);
        for piece in bytes.chunks(SECTION) {
            decoder.push(piece)?;
        }
        decoder.finish()
    }

    /// Returns a checksum of this part of the state in its canonical encoding. It is equal on all
    /// agents that have this part and have applied the same entries.
    pub fn checksum(&self, part: SnapshotScope) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        let Ok(()) = self.encode_to(part, |piece| {
            hasher.update(piece);
            Ok::<(), Infallible>(())
        });
        hasher.finalize()
    }
}

/// A sink keeps its error, so that the encoders of all tables are compiled once for all sinks.
type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), ()>;

/// Collects rows into sections.
pub(super) struct SectionWriter<'a> {
    sink: Sink<'a>,
    kind: u8,
    /// Space for the section's head, then its rows.
    section: Vec<u8>,
    sections: u64,
}

impl<'a> SectionWriter<'a> {
    fn new(sink: Sink<'a>) -> SectionWriter<'a> {
        SectionWriter { sink, kind: 0, section: vec![0; SECTION_HEAD], sections: 0 }
    }

    pub fn row<T: Serialize>(&mut self, kind: u8, row: &T) -> Result<(), ()> {
        if kind != self.kind {
            self.close()?;
            self.kind = kind;
        }
        self.section = match postcard::to_extend(row, std::mem::take(&mut self.section)) {
            Ok(section) => section,
            Err(error) => unreachable!("rows are plain data: {error}"),
        };
        if self.section.len() >= SECTION { self.close() } else { Ok(()) }
    }

    fn close(&mut self) -> Result<(), ()> {
        let Some((head, rows)) = self.section.split_first_chunk_mut::<SECTION_HEAD>() else {
            return Ok(());
        };
        if rows.is_empty() {
            return Ok(());
        }
        let len = u32::try_from(rows.len()).unwrap_or(u32::MAX).to_le_bytes();
        let crc = section_crc(self.kind, len, rows).to_le_bytes();
        let fields = [self.kind].into_iter().chain(len).chain(crc);
        head.iter_mut().zip(fields).for_each(|(to, from)| *to = from);
        (self.sink)(&self.section)?;
        self.section.truncate(SECTION_HEAD);
        self.sections += 1;
        Ok(())
    }

    fn end(mut self) -> Result<(), ()> {
        self.close()?;
        let sections = self.sections;
        self.row(END, &sections)?;
        self.close()
    }
}

/// Returns the checksum of a whole section, so that it also detects a damaged kind or length.
pub fn section_crc(kind: u8, len: [u8; 4], rows: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[kind]);
    hasher.update(&len);
    hasher.update(rows);
    hasher.finalize()
}

/// Reads a snapshot from pieces of any length. Holds the state under construction and at most one
/// section of bytes.
pub struct Decoder {
    tables: Tables,
    part: SnapshotScope,
    /// Received bytes that couldn't be read yet.
    rest: Vec<u8>,
    /// The position of `rest` in the snapshot.
    offset: u64,
    begun: bool,
    sections: u64,
    ended: bool,
    max_footprint: u64,
}

impl Decoder {
    pub fn new(part: SnapshotScope) -> Decoder {
        Decoder {
            tables: Tables::default(),
            part,
            rest: Vec::new(),
            offset: 0,
            begun: false,
            sections: 0,
            ended: false,
            max_footprint: u64::MAX,
        }
    }

    /// Fails as soon as the state takes more memory than this.
    pub fn within(self, max_footprint: u64) -> Decoder {
        Decoder { max_footprint, ..self }
    }

    /// Shares the rows of keys that `old` has too, so that the state fits beside it.
    pub fn beside(mut self, old: &State) -> Decoder {
        self.tables.old_keys = old.keys.clone();
        self
    }

    /// Measures the state in bytes of the quota.
    pub(super) fn charged(mut self) -> Decoder {
        self.tables.is_charged = true;
        self
    }

    /// Reads only what a restore uses.
    pub(super) fn only_live(mut self) -> Decoder {
        self.tables.only_live = true;
        self
    }

    pub(super) fn check_footprint(&self) -> Result<(), SnapshotError> {
        let max = self.max_footprint;
        if self.tables.footprint() > max { Err(SnapshotError::TooLarge(max)) } else { Ok(()) }
    }

    /// Reads the next piece. After an error the decoder can't be used any more.
    pub fn push(&mut self, piece: &[u8]) -> Result<(), SnapshotError> {
        let mut bytes = std::mem::take(&mut self.rest);
        bytes.extend_from_slice(piece);
        let mut at = 0;
        while let Some(taken) = self.take(bytes.get(at..).unwrap_or_default(), at as u64)? {
            at += taken;
        }
        bytes.drain(..at);
        self.offset += at as u64;
        self.rest = bytes;
        // `finish` reports a few trailing bytes with their exact number. More must not pile up.
        if self.ended && self.rest.len() > SECTION {
            return Err(SnapshotError::TrailingBytes(self.rest.len()));
        }
        Ok(())
    }

    /// Returns the state, after all pieces were read.
    pub fn finish(self) -> Result<State, SnapshotError> {
        if !self.ended {
            return Err(SnapshotError::Short(self.offset + self.rest.len() as u64));
        }
        if !self.rest.is_empty() {
            return Err(SnapshotError::TrailingBytes(self.rest.len()));
        }
        self.tables.finish(self.part)
    }

    /// Reads one section, or the snapshot's head, and returns its length. Returns `None` if it
    /// isn't complete yet.
    fn take(&mut self, bytes: &[u8], at: u64) -> Result<Option<usize>, SnapshotError> {
        if self.ended {
            return Ok(None);
        }
        if !self.begun {
            return self.begin(bytes);
        }
        let Some((head, rest)) = bytes.split_first_chunk::<SECTION_HEAD>() else {
            return Ok(None);
        };
        let [kind, l0, l1, l2, l3, c0, c1, c2, c3] = *head;
        let (len, offset) = ([l0, l1, l2, l3], self.offset + at);
        let long = u32::from_le_bytes(len) as usize;
        let malformed = |why: String| SnapshotError::Malformed { kind, offset, why };
        if long > limits::SNAPSHOT_SECTION {
            return Err(malformed(format!("{long} bytes are too long for a section")));
        }
        let Some(rows) = rest.get(..long) else { return Ok(None) };
        if section_crc(kind, len, rows) != u32::from_le_bytes([c0, c1, c2, c3]) {
            return Err(SnapshotError::Checksum { kind, offset });
        }
        if kind == END {
            let sections: u64 =
                postcard::from_bytes(rows).map_err(|error| malformed(error.to_string()))?;
            if sections != self.sections {
                let why = format!("found {} sections, expected {sections}", self.sections);
                return Err(malformed(why));
            }
            self.ended = true;
        } else {
            self.sections += 1;
            self.tables.take(kind, self.part, rows).map_err(|error| match error {
                sections::RowError::Malformed(why) => malformed(why),
                sections::RowError::DanglingRow(revision) => SnapshotError::DanglingRow(revision),
            })?;
            self.check_footprint()?;
        }
        Ok(Some(SECTION_HEAD + long))
    }

    fn begin(&mut self, bytes: &[u8]) -> Result<Option<usize>, SnapshotError> {
        let known = bytes.len().min(MAGIC.len());
        if bytes.get(..known) != MAGIC.get(..known) {
            return Err(SnapshotError::Magic);
        }
        let Some(version) = bytes.get(MAGIC.len()..).and_then(<[u8]>::first_chunk::<4>) else {
            return Ok(None);
        };
        match u32::from_le_bytes(*version) {
            VERSION => self.begun = true,
            version => return Err(SnapshotError::Version(version)),
        }
        Ok(Some(MAGIC.len() + version.len()))
    }
}
