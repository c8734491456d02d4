//! A segment file and its header.
//!
//! `magic 8, version u32, crc32 u32, sequence u64, salt u64, first frame u64`, little-endian. The
//! header is synced before the file gets its name, so a named segment always has one.
//!
//! Then come `size u64` and `successor mark 8`, which reveal that the end of the log is missing.
//! Earlier releases write zeros there and ignore both, so the checksum does not cover them.

use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};

use remora_lifecycle::disk::{Disk, DiskFile};

use super::error::WalError;

/// Bytes reserved for the header. Frames begin after it.
pub(super) const HEADER: usize = 64;
const MAGIC: &[u8; 8] = b"rmrawal\0";
const VERSION: u32 = 1;
const SIZE_OFFSET: usize = 40;
const SUCCESSOR_OFFSET: usize = 48;
const SUCCESSOR_MARK: &[u8; 8] = b"has-next";
const SUFFIX: &str = ".wal";
pub(super) const SPARE_PREFIX: &str = "spare-";

/// The header at the start of each segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    /// Number of this segment, and its file name.
    pub(super) sequence: u64,
    /// Random number, drawn for each use of the file.
    pub(super) salt: u64,
    /// The number of its first frame. The segment before it must end with the frame before that.
    pub(super) first_frame: u64,
}

/// Why a segment's header is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum HeaderError {
    #[error("it is not a log segment: wrong magic number")]
    Magic,
    #[error("segment format {0} is newer than this release reads ({VERSION})")]
    Version(u32),
    #[error("its header does not match its checksum")]
    Checksum,
}

impl Header {
    /// Encodes the header of a file of `size` bytes.
    pub(super) fn encode(&self, size: usize) -> [u8; HEADER] {
        let body = [self.sequence, self.salt, self.first_frame].map(u64::to_le_bytes).concat();
        let mut header = [0; HEADER];
        let mut rest = header.as_mut_slice();
        rest.put_slice(MAGIC);
        rest.put_u32_le(VERSION);
        rest.put_u32_le(crc32fast::hash(&body));
        rest.put_slice(&body);
        rest.put_u64_le(size as u64);
        header
    }

    pub(super) fn decode(segment: &[u8]) -> Result<Header, HeaderError> {
        let rest = segment.strip_prefix(MAGIC).ok_or(HeaderError::Magic)?;
        let (version, rest) = rest.split_first_chunk::<4>().ok_or(HeaderError::Magic)?;
        match u32::from_le_bytes(*version) {
            VERSION => {}
            version => return Err(HeaderError::Version(version)),
        }
        let (crc, rest) = rest.split_first_chunk::<4>().ok_or(HeaderError::Checksum)?;
        let mut body = rest.get(..24).ok_or(HeaderError::Checksum)?;
        if crc32fast::hash(body) != u32::from_le_bytes(*crc) {
            return Err(HeaderError::Checksum);
        }
        let mut next = || body.get_u64_le();
        Ok(Header { sequence: next(), salt: next(), first_frame: next() })
    }
}

/// Returns the size with which a segment was created, or `None` if its header has none.
pub(super) fn allocated_size(segment: &[u8]) -> Option<u64> {
    let size = u64::from_le_bytes(*segment.get(SIZE_OFFSET..)?.first_chunk::<8>()?);
    (size > 0).then_some(size)
}

/// Returns true if the segment after this one is known to have existed.
pub(super) fn has_successor(segment: &[u8]) -> bool {
    segment.get(SUCCESSOR_OFFSET..).is_some_and(|rest| rest.starts_with(SUCCESSOR_MARK))
}

/// Records in a segment that the next one exists. The name of that one must be durable.
pub(super) fn mark_successor(file: &dyn DiskFile) -> io::Result<()> {
    file.write_at(SUCCESSOR_MARK, SUCCESSOR_OFFSET as u64)?;
    file.sync()
}

/// Returns `<twenty digits>.wal`, so that names sort like sequence numbers.
pub(super) fn path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{sequence:020}{SUFFIX}"))
}

/// Returns the sequence number that a file name stands for.
pub(super) fn sequence(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    if digits.len() == 20 { digits.parse().ok() } else { None }
}

/// Returns true if a directory has any segment of a log.
pub fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, WalError> {
    let names = disk.list_if_present(dir).map_err(WalError::io("list", dir))?;
    Ok(names.iter().any(|name| sequence(name).is_some()))
}

/// Returns the path of the spare file with this number.
pub(super) fn spare_path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{SPARE_PREFIX}{sequence:020}"))
}
