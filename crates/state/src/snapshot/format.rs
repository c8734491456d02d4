//! The encoding of a state as a snapshot. Raft's snapshot files, backups and the initial transfer
//! to an edge all use it.
//!
//! A state can take most of a server's memory, so there is no room for an encoded copy beside it.
//! The format is therefore a stream of small sections, each of which is written, verified and
//! decoded on its own. Numbers are little-endian, and rows are encoded with postcard.
//!
//! ```text
//! snapshot = magic (8 bytes) | version u32 | section ... | end section
//! section  = kind u8 | length u32 | crc32 u32 | rows
//! ```
//!
//! # Invariants
//!
//! * A section contains whole rows of one table, which its kind identifies (`sections.rs`). It is
//!   closed once it reaches 64 KiB, so a large table has many sections.
//! * Every table is written in a fixed order, so equal states have equal bytes. Agents rely on
//!   that when they compare the result of `State::checksum`.
//! * The end section contains the number of sections before it. So the decoder detects a truncated
//!   snapshot or a missing section, even though all remaining checksums match.
//! * The decoder ignores sections of an unknown kind, so a later release can add a table without a
//!   new format version.
//! * Rows have neither a length nor field names, so a row type cannot gain a field. Put new data in
//!   a new kind of section. Raise `VERSION` only if earlier releases must reject the snapshot.
//!
//! # Example
//!
//! A table with 150 KiB of small rows becomes three sections of the same kind, with about 64, 64
//! and 22 KiB. If `Decoder::push` receives the first 100 KiB of them, it verifies the first section
//! and adds its rows to the state. It buffers the other 36 KiB until the second section is
//! complete.

use serde::Serialize;

use remora_model::{Revision, limits};

use super::sections::{self, Counted, Tables};
use crate::State;
use crate::rows::{Key, KeyRow};
use crate::scope::SnapshotScope;

pub const MAGIC: &[u8; 8] = b"rmrsnap\0";
/// The only version that the decoder accepts. Raising it requires a decoder for the earlier ones.
const VERSION: u32 = 1;
/// The length of kind, length and checksum.
pub const SECTION_HEAD: usize = 9;
/// A section is closed when it reaches this many bytes.
const SECTION_BYTES: usize = 64 * 1024;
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
    /// The state exceeds the limit of `Decoder::with_memory_limit`. After
    /// `Decoder::limit_by_quota_size`, the number is in bytes of the quota, although the message
    /// says memory.
    #[error("the data needs more than {0} bytes of memory")]
    TooLarge(u64),
}

impl State {
    /// Writes a snapshot of this state to `sink`, in pieces of about 64 KiB with one section each.
    /// Stops at the first error of `sink`. `part` selects the tables that all agents share, or also
    /// those that only servers have. An edge (an agent that only replicates) has just the former.
    pub fn encode_to<E>(
        &self,
        part: SnapshotScope,
        sink: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.encode_with_keys(part, std::iter::empty(), sink)
    }

    /// Like [`State::encode_to`], with further keys that need not be in memory all at once.
    pub(super) fn encode_with_keys<E>(
        &self,
        part: SnapshotScope,
        mut keys: impl Iterator<Item = (Key, KeyRow)>,
        mut sink: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        sink(&[MAGIC.as_slice(), &VERSION.to_le_bytes()].concat())?;
        // The writer only learns that the sink has failed (see `Sink`). The error itself is kept
        // here, so the writer's own result adds nothing.
        let mut failure = None;
        let mut sink = |piece: &[u8]| sink(piece).map_err(|error| failure = Some(error));
        let mut writer = SectionWriter::new(&mut sink);
        _ = sections::write(self, part, &mut writer)
            .and_then(|()| keys.try_for_each(|row| sections::write_key(&row, &mut writer)))
            .and_then(|()| writer.end());
        failure.map_or(Ok(()), Err)
    }

    /// Returns the snapshot in one piece, for small states.
    pub fn encode(&self, part: SnapshotScope) -> Vec<u8> {
        let mut out = Vec::new();
        let Ok(()) = self.encode_to(part, |piece| {
            out.extend_from_slice(piece);
            Ok::<(), !>(())
        });
        out
    }

    /// Reads a snapshot written by `encode`. With `SnapshotScope::Server`, it must contain both the
    /// shared and the server-only tables. With `SnapshotScope::Shared`, the latter are ignored.
    pub fn decode(bytes: &[u8], part: SnapshotScope) -> Result<State, SnapshotError> {
        let mut decoder = Decoder::new(part);
        for piece in bytes.chunks(SECTION_BYTES) {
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
            Ok::<(), !>(())
        });
        hasher.finalize()
    }
}

/// The destination of the sections. It is a trait object without an error type, because a generic
/// sink would compile the encoders of all tables again for each caller of `State::encode_to`.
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

    /// Appends a row to the table `kind`. Fails if the sink does.
    pub fn row<T: Serialize>(&mut self, kind: u8, row: &T) -> Result<(), ()> {
        if kind != self.kind {
            self.close()?;
            self.kind = kind;
        }
        if let Err(error) = postcard::to_extend(row, &mut self.section) {
            unreachable!("rows are plain data: {error}");
        }
        if self.section.len() >= SECTION_BYTES { self.close() } else { Ok(()) }
    }

    /// Completes the current section and passes it to the sink, unless it has no rows.
    fn close(&mut self) -> Result<(), ()> {
        let (head, rows) = self.section.split_at_mut(SECTION_HEAD);
        if rows.is_empty() {
            return Ok(());
        }
        let len = u32::try_from(rows.len()).unwrap_or(u32::MAX).to_le_bytes();
        let crc = section_crc(self.kind, len, rows).to_le_bytes();
        head[0] = self.kind;
        head[1..5].copy_from_slice(&len);
        head[5..].copy_from_slice(&crc);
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
/// incomplete section. `push` also copies its piece into the buffer, so pieces should be small.
pub struct Decoder {
    tables: Tables,
    part: SnapshotScope,
    /// Received bytes that do not form a complete section yet.
    buffer: Vec<u8>,
    /// The position of `buffer` in the snapshot.
    offset: u64,
    /// The magic bytes and the version were read.
    has_header: bool,
    sections: u64,
    /// The end section was read.
    has_ended: bool,
    max_footprint: u64,
}

impl Decoder {
    pub fn new(part: SnapshotScope) -> Decoder {
        Decoder {
            tables: Tables::default(),
            part,
            buffer: Vec::new(),
            offset: 0,
            has_header: false,
            sections: 0,
            has_ended: false,
            max_footprint: u64::MAX,
        }
    }

    /// Fails as soon as the state takes more memory than this.
    pub fn with_memory_limit(self, max_footprint: u64) -> Decoder {
        Decoder { max_footprint, ..self }
    }

    /// Saves memory while both the new state and `old`, which it will replace, are loaded: if a key
    /// has the same row in both, they share one copy of that row.
    pub fn sharing_rows_with(mut self, old: &State) -> Decoder {
        self.tables.old_keys = old.keys.clone();
        self
    }

    /// Makes the limit of `with_memory_limit` apply to the state's size as the quota counts it,
    /// instead of to its memory use.
    pub(super) fn limit_by_quota_size(mut self) -> Decoder {
        self.tables.is_charged = true;
        self
    }

    /// Skips what a restore discards: old versions of keys, tombstones and a staged backup.
    pub(super) fn only_live(mut self) -> Decoder {
        self.tables.only_live = true;
        self
    }

    /// Counts the rows instead of keeping them, so that the memory does not grow with the snapshot.
    pub(super) fn counting(mut self) -> Decoder {
        self.tables.counted = Some(Counted::default());
        self
    }

    /// Keeps only the live keys with this prefix, and all other tables.
    pub(super) fn only_keys_with_prefix(mut self, prefix: Key) -> Decoder {
        self.tables.key_prefix = prefix;
        self.only_live()
    }

    pub(super) fn counted(&self) -> Counted {
        let counted = self.tables.counted.unwrap_or_default();
        Counted { keys: counted.keys + self.tables.skipped_keys, ..counted }
    }

    /// Returns the size of what was read so far, as the limit counts it.
    pub(super) fn footprint(&self) -> u64 {
        self.tables.footprint()
    }

    pub(super) fn check_footprint(&self) -> Result<(), SnapshotError> {
        let max = self.max_footprint;
        if self.tables.footprint() > max { Err(SnapshotError::TooLarge(max)) } else { Ok(()) }
    }

    /// Reads the next piece. After an error the decoder can't be used any more.
    pub fn push(&mut self, piece: &[u8]) -> Result<(), SnapshotError> {
        let mut bytes = std::mem::take(&mut self.buffer);
        bytes.extend_from_slice(piece);
        let mut at = 0;
        while let Some(consumed) = self.read_next(&bytes[at..], at as u64)? {
            at += consumed;
        }
        bytes.drain(..at);
        self.offset += at as u64;
        self.buffer = bytes;
        // Bytes after the end section are an error, which `finish` reports with their exact number.
        // Fail early if there are many, so that a sender cannot grow the buffer without limit.
        if self.has_ended && self.buffer.len() > SECTION_BYTES {
            return Err(SnapshotError::TrailingBytes(self.buffer.len()));
        }
        Ok(())
    }

    /// Returns the state, after all pieces were read.
    pub fn finish(self) -> Result<State, SnapshotError> {
        if !self.has_ended {
            return Err(SnapshotError::Short(self.offset + self.buffer.len() as u64));
        }
        if !self.buffer.is_empty() {
            return Err(SnapshotError::TrailingBytes(self.buffer.len()));
        }
        self.tables.finish(self.part)
    }

    /// Reads one section, or the snapshot's head, and returns its length. Returns `None` if it
    /// isn't complete yet.
    fn read_next(&mut self, bytes: &[u8], at: u64) -> Result<Option<usize>, SnapshotError> {
        if self.has_ended {
            return Ok(None);
        }
        if !self.has_header {
            return self.read_header(bytes);
        }
        let Some((head, rest)) = bytes.split_first_chunk::<SECTION_HEAD>() else {
            return Ok(None);
        };
        let [kind, l0, l1, l2, l3, c0, c1, c2, c3] = *head;
        let offset = self.offset + at;
        let len_bytes = [l0, l1, l2, l3];
        let len = u32::from_le_bytes(len_bytes) as usize;
        let malformed = |why: String| SnapshotError::Malformed { kind, offset, why };
        // The checksum can be verified only once the whole section is buffered. Without this limit,
        // a damaged length could make the decoder buffer up to 4 GiB first.
        if len > limits::SNAPSHOT_SECTION {
            return Err(malformed(format!("{len} bytes are too long for a section")));
        }
        let Some(rows) = rest.get(..len) else { return Ok(None) };
        if section_crc(kind, len_bytes, rows) != u32::from_le_bytes([c0, c1, c2, c3]) {
            return Err(SnapshotError::Checksum { kind, offset });
        }
        if kind == END {
            let sections: u64 =
                postcard::from_bytes(rows).map_err(|error| malformed(error.to_string()))?;
            if sections != self.sections {
                let why = format!("found {} sections, expected {sections}", self.sections);
                return Err(malformed(why));
            }
            self.has_ended = true;
        } else {
            self.sections += 1;
            self.tables.take(kind, self.part, rows).map_err(|error| match error {
                sections::RowError::Malformed(why) => malformed(why),
                sections::RowError::DanglingRow(revision) => SnapshotError::DanglingRow(revision),
            })?;
            self.check_footprint()?;
        }
        Ok(Some(SECTION_HEAD + len))
    }

    /// Reads the magic bytes and the version, and returns their length. Returns `None` if they are
    /// not complete yet.
    fn read_header(&mut self, bytes: &[u8]) -> Result<Option<usize>, SnapshotError> {
        // Compare as much as has arrived, so that a short input of another format is not reported
        // as a truncated snapshot.
        let len = bytes.len().min(MAGIC.len());
        if bytes[..len] != MAGIC[..len] {
            return Err(SnapshotError::Magic);
        }
        let Some(version) = bytes.get(MAGIC.len()..).and_then(<[u8]>::first_chunk::<4>) else {
            return Ok(None);
        };
        match u32::from_le_bytes(*version) {
            VERSION => self.has_header = true,
            version => return Err(SnapshotError::Version(version)),
        }
        Ok(Some(MAGIC.len() + version.len()))
    }
}
