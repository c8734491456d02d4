//! Wraps a backup in the archive that `consul snapshot save` verifies: a tar.gz of `meta.json`,
//! `state.bin` and `SHA256SUMS`. Consul's command does not look into `state.bin`.
//!
//! The gzip stream is written here, in stored blocks. The backup is compressed already, and without
//! a compressor the length of the archive is known before its first byte.
//!
//! Existing backup jobs therefore keep working. The archive has a version that Consul's servers
//! reject, so the file restores only into Remora.

use std::io;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use flate2::Crc;
use futures::{Stream, StreamExt as _, stream};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::peer::export::Backup;

pub const META: &str = "meta.json";
pub const STATE: &str = "state.bin";
pub const SUMS: &str = "SHA256SUMS";
/// The size of a tar header, and the unit that members are padded to.
pub const TAR_BLOCK: usize = 512;

/// A gzip header without name and time (RFC 1952, section 2.3).
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
const GZIP_TRAILER_LEN: u64 = 8;
/// The maximum content of a stored block (RFC 1951, section 3.2.4).
const STORED_MAX: u64 = u16::MAX as u64;
const STORED_HEADER_LEN: u64 = 5;
/// Consul's servers know the versions 0 and 1, and reject others before they change anything. With
/// a known version, they would accept the archive and then crash on its state.
const SNAPSHOT_VERSION: u32 = 1000;

/// Returns the length and the pieces of the archive of a backup. If the backup is interrupted, the
/// pieces end with an error.
pub fn pack_archive(
    backup: Backup,
    term: u64,
    index: u64,
) -> (u64, impl Stream<Item = io::Result<Bytes>> + use<>) {
    let (packer, head) = Packer::begin(backup.len, term, index);
    let len = packer.gzip.len();
    let rest = stream::try_unfold(Some((packer, backup.pieces)), |progress| async move {
        let Some((mut packer, mut pieces)) = progress else { return Ok(None) };
        Ok(Some(match pieces.next().await {
            Some(piece) => (packer.push(&piece.map_err(io::Error::other)?), Some((packer, pieces))),
            None => (packer.finish()?, None),
        }))
    });
    (len, stream::iter([Ok(head)]).chain(rest))
}

/// Returns the number of zeros that follow a tar member of this length.
pub fn padding(len: u64) -> usize {
    (len.next_multiple_of(TAR_BLOCK as u64) - len) as usize
}

/// Returns a member's line in `SHA256SUMS`.
pub fn sum_line(sum: Sha256, name: &str) -> String {
    format!("{}  {name}\n", HEXLOWER.encode(&sum.finalize()))
}

struct Packer {
    gzip: StoredGzip,
    meta_sum: Sha256,
    state_sum: Sha256,
    state_len: u64,
}

impl Packer {
    /// Also returns the part of the archive that precedes the backup.
    fn begin(state_len: u64, term: u64, index: u64) -> (Packer, Bytes) {
        let meta = json!({
            "Version": SNAPSHOT_VERSION,
            "ID": format!("remora-{term}-{index}"),
            "Index": index,
            "Term": term,
            "Peers": null,
            "Configuration": { "Servers": [] },
            "ConfigurationIndex": 0,
            "Size": state_len,
        });
        let meta = format!("{meta}\n");
        let head = [member(META, meta.as_bytes()), header(STATE, state_len)].concat();
        let tail_len = tail(state_len, Sha256::new(), Sha256::new()).len();
        let mut gzip = StoredGzip::new((head.len() + tail_len) as u64 + state_len);
        let head = [&GZIP_HEADER[..], &gzip.push(&head)].concat();
        let meta_sum = Sha256::new_with_prefix(meta);
        (Packer { gzip, meta_sum, state_sum: Sha256::new(), state_len }, head.into())
    }

    fn push(&mut self, piece: &[u8]) -> Bytes {
        self.state_sum.update(piece);
        self.gzip.push(piece).into()
    }

    fn finish(mut self) -> io::Result<Bytes> {
        let mut last = self.gzip.push(&tail(self.state_len, self.meta_sum, self.state_sum));
        last.extend(self.gzip.finish()?);
        Ok(last.into())
    }
}

/// Returns the part of the tar file that follows the backup. Consul rejects any padding after the
/// two empty blocks that end it.
fn tail(state_len: u64, meta_sum: Sha256, state_sum: Sha256) -> Vec<u8> {
    let sums = sum_line(meta_sum, META) + &sum_line(state_sum, STATE);
    [vec![0; padding(state_len)], member(SUMS, sums.as_bytes()), vec![0; 2 * TAR_BLOCK]].concat()
}

pub fn member(name: &str, content: &[u8]) -> Vec<u8> {
    let len = content.len() as u64;
    [&header(name, len), content, &vec![0; padding(len)]].concat()
}

fn header(name: &str, len: u64) -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.as_old_mut().name.iter_mut().zip(name.bytes()).for_each(|(to, from)| *to = from);
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o600);
    header.set_size(len);
    header.set_cksum();
    header.as_bytes().to_vec()
}

/// Writes content of a known length as stored blocks. All but the last one are full.
struct StoredGzip {
    content_len: u64,
    written: u64,
    crc: Crc,
}

impl StoredGzip {
    fn new(content_len: u64) -> StoredGzip {
        StoredGzip { content_len, written: 0, crc: Crc::new() }
    }

    /// Returns the length of the whole gzip file.
    fn len(&self) -> u64 {
        let headers = self.content_len.div_ceil(STORED_MAX) * STORED_HEADER_LEN;
        GZIP_HEADER.len() as u64 + headers + self.content_len + GZIP_TRAILER_LEN
    }

    fn push(&mut self, mut bytes: &[u8]) -> Vec<u8> {
        self.crc.update(bytes);
        let mut output = Vec::with_capacity(bytes.len() + STORED_HEADER_LEN as usize);
        while !bytes.is_empty() {
            let in_block = self.written % STORED_MAX;
            if in_block == 0 {
                let remaining = self.content_len.saturating_sub(self.written);
                let len = u16::try_from(remaining).unwrap_or(u16::MAX);
                output.push(u8::from(remaining <= STORED_MAX));
                output.extend(len.to_le_bytes());
                output.extend((!len).to_le_bytes());
            }
            let (now, rest) = bytes.split_at(bytes.len().min((STORED_MAX - in_block) as usize));
            output.extend_from_slice(now);
            self.written += now.len() as u64;
            bytes = rest;
        }
        output
    }

    /// Returns the trailer. Fails if the content did not have the announced length.
    fn finish(self) -> io::Result<Vec<u8>> {
        if self.written != self.content_len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok([self.crc.sum().to_le_bytes(), self.crc.amount().to_le_bytes()].concat())
    }
}
