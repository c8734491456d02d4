//! The file format of backups.
//!
//! `magic 8, version u32, head length u32, head crc32 u32, head (postcard), the state's own
//! snapshot format in zstd, end 8, crc32 u32 of all that is before it`, numbers little-endian.
//! The head may end with the encrypted certificate authority, which earlier releases skip.

use std::io::{self, Write};

use serde::{Deserialize, Serialize};

use remora_model::{Applied, Index, Revision, limits};

use super::format::{Decoder, SnapshotError};
use super::sections::Counted;
use crate::State;
use crate::capacity::{Bounds, MajorityCapacity};
use crate::footprint::Usage;
use crate::rows::{Key, KeyRow};
use crate::scope::SnapshotScope;
use crate::staging::Staging;

const MAGIC: &[u8; 8] = b"rmrbkup\0";
/// The magic bytes of a gzip file.
const GZIP: &[u8] = &[0x1f, 0x8b];
/// The end marker, which is followed by a checksum. A file without it was truncated.
const END: &[u8; 8] = b"rmrbend\0";
/// The length of the end marker and the checksum.
const TAIL: usize = 12;
const VERSION: u32 = 1;
/// The length of magic, version, head length and head checksum.
const PREAMBLE_LEN: usize = 20;
/// The maximum length of a head, far more than any has.
const HEAD_MAX: usize = 64 * 1024;
/// The default compression level of zstd.
const LEVEL: i32 = 3;

/// The metadata at the start of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHead {
    pub cluster: u128,
    pub lineage: u64,
    pub level: u32,
    /// The release that wrote the backup.
    pub release: String,
    pub applied: Applied,
    pub index: Index,
    pub revision: Revision,
    pub members: u64,
    pub keys: u64,
    pub leases: u64,
    pub nodes: u64,
    pub instances: u64,
    pub checks: u64,
    /// The agents' certificate authority, encrypted with a key that no backup has. May be empty.
    #[serde(skip)]
    pub sealed_authority: Vec<u8>,
}

/// Why a backup can't be restored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    #[error("not a file of `remora snapshot save`: it does not begin with the magic bytes")]
    Magic,
    #[error("packed with gzip: `zcat FILE | remora snapshot restore -` unpacks it on the way")]
    Packed,
    #[error("backup format {0} is newer than this release reads ({VERSION})")]
    Version(u32),
    #[error("the backup is cut off after {0} bytes")]
    Short(u64),
    #[error("the backup's head is damaged: {0}")]
    Head(String),
    #[error("the backup is damaged somewhere in its first {0} bytes")]
    Body(u64),
    #[error("the backup is damaged: it does not match its checksum")]
    Checksum,
    #[error("the backup's content does not match the counts in its header")]
    Counts,
    #[error("the backup is too large: it unpacks to more than {} bytes", limits::BACKUP_UNPACKED)]
    TooLarge,
    #[error("the backup is too large: its file has more than {} bytes", limits::BACKUP)]
    FileTooLarge,
    #[error(
        "the data needs more than the {0} bytes that the servers can hold beside their current \
         data: delete that first, or give them more memory or disk"
    )]
    OverCapacity(u64),
    #[error(
        "the restore needs more memory than the servers have beside their data and clients. \
         Try again if another restore or dry run was running. Otherwise restore only the keys, with \
         --keys-only or --prefix; or first delete the data and compact its history; or give the \
         servers more memory"
    )]
    NoRoom,
    #[error(
        "this server has too little memory to hold the backup beside its data and clients: restore \
         one --prefix at a time, use a server with more free memory, or give this one more"
    )]
    NoRoomToRead,
    #[error(
        "the restore needs more disk space than the servers have beside their data. Restore only \
         the keys, with --keys-only or --prefix; or free space on their volumes, or enlarge those"
    )]
    NoDisk,
    #[error(
        "the server {0} does not answer, so it may lack the memory. Try again once it does, or once \
         `remora members` shows it as failed"
    )]
    Unanswered(String),
    #[error(
        "another backup is being restored or previewed: try again once that has ended. If its server \
         has failed, that takes up to two minutes"
    )]
    InProgress,
    #[error("the backup was not read to its end, because the server stops")]
    Interrupted,
}

/// What a command reports about a backup that it has verified.
#[derive(Debug)]
pub struct BackupSummary {
    pub head: BackupHead,
    /// The cluster had edges or relays.
    pub has_edges: bool,
    /// Its agents had a certificate authority.
    pub has_root: bool,
    /// An empty cluster of its size accepts the backup. That fails only far above the automatic quota.
    pub is_restorable: bool,
}

impl BackupHead {
    /// `counts` has the rows that the state lacks.
    fn of(state: &State, mut counts: Counted) -> BackupHead {
        counts.add(state);
        BackupHead {
            cluster: state.identity.cluster,
            lineage: state.identity.lineage,
            level: state.identity.level,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            applied: state.applied,
            index: state.index,
            revision: state.revision,
            members: state.members.len() as u64,
            keys: counts.keys,
            leases: counts.leases,
            nodes: counts.nodes,
            instances: counts.instances,
            checks: counts.checks,
            sealed_authority: Vec::new(),
        }
    }
}

impl State {
    /// Writes a backup of this state. It must be a server's, because an edge has no history.
    pub fn back_up(&self, out: &mut dyn Write) -> io::Result<()> {
        self.back_up_with(&[], out)
    }

    /// Like [`State::back_up`], with [`BackupHead::sealed_authority`].
    pub fn back_up_with(&self, sealed_authority: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.back_up_with_keys(sealed_authority, &mut std::iter::empty(), out)
    }

    /// Like [`State::back_up_with`], with further keys that need not be in memory all at once.
    pub(crate) fn back_up_with_keys(
        &self,
        sealed_authority: &[u8],
        keys: &mut dyn ExactSizeIterator<Item = io::Result<(Key, KeyRow)>>,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let counts = Counted { keys: keys.len() as u64, ..Counted::default() };
        let head = match postcard::to_vec(&BackupHead::of(self, counts)) {
            Ok(head) => [&head, sealed_authority].concat(),
            Err(error) => unreachable!("a head is plain data: {error}"),
        };
        let mut out = ChecksumWriter { out, sum: crc32fast::Hasher::new() };
        out.write_all(MAGIC)?;
        out.write_all(&VERSION.to_le_bytes())?;
        out.write_all(&u32::try_from(head.len()).unwrap_or(u32::MAX).to_le_bytes())?;
        out.write_all(&crc32fast::hash(&head).to_le_bytes())?;
        out.write_all(&head)?;
        let mut packer = zstd::stream::Encoder::new(&mut out, LEVEL)?;
        packer.include_checksum(true)?;
        let mut read = Ok(());
        let keys = keys.map_while(|row| row.map_err(|error| read = Err(error)).ok());
        self.encode_with_keys(SnapshotScope::Server, keys, |piece| packer.write_all(piece))?;
        read?;
        packer.finish()?;
        out.write_all(END)?;
        let ChecksumWriter { out, sum } = out;
        out.write_all(&sum.finalize().to_le_bytes())?;
        out.flush()
    }
}

/// A writer that computes a checksum of what passes through it.
struct ChecksumWriter<'a> {
    out: &'a mut dyn Write,
    sum: crc32fast::Hasher,
}

impl Write for ChecksumWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = self.out.write(bytes)?;
        self.sum.update(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Reads a backup from pieces of any length. Holds the state under construction, and little else.
#[derive(Default)]
pub struct BackupReader {
    /// The bytes received before the head was complete.
    first: Vec<u8>,
    body: Option<(BackupHead, zstd::stream::write::Decoder<'static, Body>)>,
    /// The last bytes, which may be the end marker and the checksum.
    last: Vec<u8>,
    /// The checksum of everything before `last`.
    sum: crc32fast::Hasher,
    read: u64,
    /// Reads the body, once the head is complete. Without one, everything is read.
    decoder: Option<Decoder>,
}

/// Receives the decompressed bytes.
struct Body {
    decoder: Decoder,
    /// The number of bytes so far.
    len: usize,
}

impl Body {
    fn is_too_large(&self) -> bool {
        self.len > limits::BACKUP_UNPACKED
    }

    /// Returns why unpacking failed after `read` bytes of the file.
    fn error(&self, read: u64) -> BackupError {
        if let Err(SnapshotError::TooLarge(max)) = self.decoder.check_footprint() {
            return BackupError::OverCapacity(max);
        }
        if self.is_too_large() { BackupError::TooLarge } else { BackupError::Body(read) }
    }
}

impl Write for Body {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.len += bytes.len();
        if self.is_too_large() {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.decoder.push(bytes).map_err(|error| io::Error::other(error.to_string()))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl BackupReader {
    /// Returns a reader of data that is to enter `target`. It stops at what the servers can hold.
    pub fn for_restore(target: &State) -> BackupReader {
        let within = |bounds| BackupReader::within(bounds, target, target.usage().staged);
        target.bounds().map_or_else(BackupReader::default, within)
    }

    /// The same for a file that is not staged yet. It drops the history, which no restore needs.
    pub fn for_upload(target: &State) -> BackupReader {
        let within = |bounds| BackupReader::within(bounds, target, 0);
        target.bounds().map_or_else(BackupReader::default, within).with_decoder(Decoder::only_live)
    }

    /// Returns a reader that verifies a backup in little memory, for [`BackupReader::summarize`].
    pub fn verifier() -> BackupReader {
        BackupReader::default().with_decoder(Decoder::counting)
    }

    /// Makes the reader drop the keys without this prefix, so that they take no memory.
    pub fn only_keys_with_prefix(self, prefix: Key) -> BackupReader {
        self.with_decoder(|decoder| decoder.only_keys_with_prefix(prefix))
    }

    fn with_decoder(mut self, change: impl FnOnce(Decoder) -> Decoder) -> BackupReader {
        let decoder = self.decoder.take().unwrap_or_else(|| Decoder::new(SnapshotScope::Server));
        BackupReader { decoder: Some(change(decoder)), ..self }
    }

    /// Returns the memory that the data which was read so far takes in a restore.
    pub fn footprint(&self) -> u64 {
        self.body.as_ref().map_or(0, |(_, unpacker)| unpacker.get_ref().decoder.footprint())
    }

    fn within(bounds: Bounds, target: &State, len: u64) -> BackupReader {
        let max = bounds.restored(Usage { staged: len, ..target.usage() });
        let mut decoder = Decoder::new(SnapshotScope::Server).only_live().with_memory_limit(max);
        if bounds.discounts_values {
            decoder = decoder.limit_by_quota_size().sharing_rows_with(target);
        }
        BackupReader { decoder: Some(decoder), ..BackupReader::default() }
    }

    /// Reads the next piece. After an error the reader can't be used any more.
    pub fn push(&mut self, piece: &[u8]) -> Result<(), BackupError> {
        self.read += piece.len() as u64;
        let mut bytes = std::mem::take(&mut self.last);
        bytes.extend_from_slice(piece);
        let (now, last) = bytes.split_at(bytes.len().saturating_sub(TAIL));
        self.last = last.to_vec();
        self.sum.update(now);
        self.unpack(now)
    }

    fn unpack(&mut self, piece: &[u8]) -> Result<(), BackupError> {
        let read = self.read;
        if let Some((_, unpacker)) = &mut self.body {
            return unpacker.write_all(piece).map_err(|_| unpacker.get_ref().error(read));
        }
        self.first.extend_from_slice(piece);
        let Some((head, rest)) = read_head(&self.first)? else { return Ok(()) };
        let decoder = self.decoder.take().unwrap_or_else(|| Decoder::new(SnapshotScope::Server));
        let body = Body { decoder, len: 0 };
        let Ok(mut unpacker) = zstd::stream::write::Decoder::new(body) else {
            return Err(BackupError::Body(read));
        };
        let began = unpacker.write_all(rest).map_err(|_| unpacker.get_ref().error(read));
        self.body = Some((head, unpacker));
        self.first = Vec::new();
        began
    }

    /// Returns the metadata, once it was read.
    pub fn head(&self) -> Option<&BackupHead> {
        self.body.as_ref().map(|(head, _)| head)
    }

    /// Returns the state, after all pieces were read.
    pub fn finish(self) -> Result<(BackupHead, State), BackupError> {
        self.finish_with_counts().map(|(head, state, _)| (head, state))
    }

    /// Like [`BackupReader::finish`], also for a reader that keeps no rows.
    pub fn summarize(self) -> Result<BackupSummary, BackupError> {
        let (head, state, mut counts) = self.finish_with_counts()?;
        counts.add(&state);
        let is_restorable = state.majority_capacity.is_none_or(|capacity| {
            // Even an empty cluster has its agents in the catalog.
            let empty = Usage { catalog: capacity.total / 256, ..Usage::default() };
            let bounds = Bounds::of_majority(capacity, None, empty);
            counts.charge <= bounds.restored(empty)
        });
        let has_edges = state.members().any(|member| member.role.follows());
        Ok(BackupSummary {
            head,
            has_edges,
            has_root: state.identity.root.is_some(),
            is_restorable,
        })
    }

    fn finish_with_counts(self) -> Result<(BackupHead, State, Counted), BackupError> {
        let short = BackupError::Short(self.read);
        let Some((head, mut unpacker)) = self.body else { return Err(short) };
        let Some((END, sum)) = self.last.split_first_chunk() else { return Err(short) };
        let mut all = self.sum;
        all.update(END);
        if sum != all.finalize().to_le_bytes() {
            return Err(BackupError::Checksum);
        }
        unpacker.flush().map_err(|_| unpacker.get_ref().error(self.read))?;
        let counts = unpacker.get_ref().decoder.counted();
        let state = unpacker.into_inner().decoder.finish().map_err(|error| match error {
            SnapshotError::Short(_) => short,
            _ => BackupError::Body(self.read),
        })?;
        let BackupHead { release, sealed_authority, .. } = head.clone();
        if (BackupHead { release, sealed_authority, ..BackupHead::of(&state, counts) }) != head {
            return Err(BackupError::Counts);
        }
        Ok((head, state, counts))
    }
}

/// Returns the position in `tail` at which the backup ends, if `tail` has the end of the file and
/// other data may follow the backup.
pub fn backup_end(tail: &[u8]) -> Option<usize> {
    let end = tail.windows(END.len()).rposition(|bytes| bytes == END)? + TAIL;
    (end <= tail.len()).then_some(end)
}

/// Returns the head and the bytes after it, or `None` if it isn't complete yet.
fn read_head(bytes: &[u8]) -> Result<Option<(BackupHead, &[u8])>, BackupError> {
    if bytes.starts_with(GZIP) {
        return Err(BackupError::Packed);
    }
    let known = bytes.len().min(MAGIC.len());
    if bytes.get(..known) != MAGIC.get(..known) {
        return Err(BackupError::Magic);
    }
    let Some((fixed, rest)) = bytes.split_first_chunk::<PREAMBLE_LEN>() else { return Ok(None) };
    let number = |at: usize| {
        let number = fixed.get(at..).and_then(<[u8]>::first_chunk::<4>);
        number.map_or(0, |number| u32::from_le_bytes(*number))
    };
    let (version, len, crc) = (number(8), number(12) as usize, number(16));
    if version != VERSION {
        return Err(BackupError::Version(version));
    }
    if len > HEAD_MAX {
        return Err(BackupError::Head(format!("{len} bytes are too long")));
    }
    let Some((head, rest)) = rest.split_at_checked(len) else { return Ok(None) };
    if crc32fast::hash(head) != crc {
        return Err(BackupError::Head("it does not match its checksum".to_owned()));
    }
    let (head, sealed) = postcard::take_from_bytes(head)
        .map_err(|_| BackupError::Head("this release cannot decode it".to_owned()))?;
    Ok(Some((BackupHead { sealed_authority: sealed.to_vec(), ..head }, rest)))
}

impl State {
    /// Returns whether a server that has only `room` for a restore can hold the staged backup, and
    /// with `is_decoded` its data too. One that is about as large as the majority always can, because
    /// `apply` stops in time. Any other has to try, which takes as long as the restore.
    pub fn can_hold_staged(&self, room: u64, is_decoded: bool) -> bool {
        let larger = self.majority_capacity.filter(|_| self.is_below_majority(room));
        let (Some(capacity), Some(staging)) = (larger, &self.staging) else { return true };
        let announced = staging.key_memory.map_or(0, |memory| memory.pending);
        let fits = self.usage().live() + staging.held() + announced <= room;
        if !is_decoded || !fits {
            return fits;
        }
        let bounds = Bounds::of_majority(
            MajorityCapacity { restore: room, total: 0, ..capacity },
            None,
            self.usage(),
        );
        let mut reader = BackupReader::within(bounds, self, staging.held());
        let read = staging.pieces.values().try_for_each(|piece| reader.push(piece));
        !matches!(read, Err(BackupError::OverCapacity(_)))
    }
}

impl Staging {
    /// Returns the backup. Fails if its file is damaged, or does not fit beside `target`.
    pub fn read(&self, target: &State) -> Result<State, BackupError> {
        let mut reader = BackupReader::for_restore(target);
        for piece in self.pieces.values() {
            reader.push(piece)?;
        }
        let (_, mut backup) = reader.finish()?;
        self.keys.entries().for_each(|version| backup.adopt_key(version));
        Ok(backup)
    }
}

#[cfg(test)]
mod tests {
    use remora_model::{ClusterTime, NodeName};

    use super::*;
    use crate::{ClusterBootstrap, Command, Proposal};

    /// Returns a state, the head of its backup, and the rest of the file.
    fn split_backup() -> (State, Vec<u8>, Vec<u8>) {
        let mut state = State::new(SnapshotScope::Server);
        let bootstrap = ClusterBootstrap::unshared(NodeName::new("n1").unwrap());
        let proposal = Proposal { stamp: ClusterTime(1), command: Command::Bootstrap(bootstrap) };
        let (_, changes) = state.apply(Applied { term: 1, index: 1 }, &proposal);
        state.apply_changes(&changes);
        let mut file = Vec::new();
        state.back_up(&mut file).unwrap();
        let rest = read_head(&file).unwrap().unwrap().1.to_vec();
        file.truncate(file.len() - rest.len());
        (state, file, rest)
    }

    #[test]
    fn the_unpacked_size_is_limited() {
        let (state, head, rest) = split_backup();
        let len = state.encode(SnapshotScope::Server).len();
        for (room, expected) in [(len, None), (len - 1, Some(BackupError::TooLarge))] {
            let mut reader = BackupReader::default();
            reader.push(&head).unwrap();
            reader.push(&rest[..TAIL]).unwrap();
            // As if gigabytes had been unpacked already.
            reader.body.as_mut().unwrap().1.get_mut().len = limits::BACKUP_UNPACKED - room;
            let result = reader.push(&rest[TAIL..]).and_then(|()| reader.finish());
            assert_eq!(result.err(), expected);
        }
    }

    #[test]
    fn data_after_the_last_section_is_not_buffered() {
        let (state, mut file, _) = split_backup();
        let mut content = state.encode(SnapshotScope::Server);
        content.resize(content.len() + 4 * 1024 * 1024, 0);
        file.extend(zstd::encode_all(content.as_slice(), LEVEL).unwrap());
        file.extend([0; TAIL]);
        assert!(matches!(BackupReader::default().push(&file), Err(BackupError::Body(_))));
    }
}
