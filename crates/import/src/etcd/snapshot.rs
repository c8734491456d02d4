//! Verifies a snapshot of etcd 3.4 to 3.6, and extracts the current data from its history.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;

use bytes::Bytes;
use prost::Message;
use sha2::{Digest as _, Sha256};

use remora_etcd_proto::KeyValue;
use remora_etcd_proto::authpb::{Permission, UserAddOptions};

use super::bolt::{Bucket, Database, Error, MAGIC_END, has_magic, read_at};

const CHECKSUM: u64 = 32;
/// A database's size is a multiple of this, which is how etcd detects a checksum after it.
const SECTOR: u64 = 512;
const CHUNK_SIZE: usize = 256 * 1024;
const INVALID_RECORD: Error = Error::Damaged("a record is invalid");

#[derive(Default)]
pub struct Snapshot {
    /// False for a member's own database, `member/snap/db`.
    pub has_checksum: bool,
    pub revision: i64,
    /// Sorted by key.
    pub keys: Vec<KeyValue>,
    pub leases: Vec<Lease>,
    pub users: Vec<User>,
    pub roles: Vec<Role>,
    pub auth_enabled: bool,
    /// Increases with every change of users, passwords and roles.
    pub(super) auth_revision: u64,
    pub(super) compacted: i64,
    /// Each change that is not compacted, oldest first: its revision, its key, and the key's digest
    /// from then on.
    pub(super) history: Vec<(i64, Bytes, u32)>,
}

pub(super) const PERMANENT_BITS: u32 = 0xffff;

/// etcd's `leasepb.Lease`.
#[derive(Message)]
pub struct Lease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) ttl: i64,
}

/// etcd's `authpb.User`.
#[derive(Message)]
pub struct User {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) password_hash: String,
    #[prost(string, repeated, tag = "3")]
    pub(super) roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    pub(super) options: Option<UserAddOptions>,
}

/// etcd's `authpb.Role`.
#[derive(Message)]
pub struct Role {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) permissions: Vec<Permission>,
}

impl Snapshot {
    pub fn read(file: &File) -> Result<Snapshot, Error> {
        if !has_magic(&read_at(file, 0, MAGIC_END as usize)?) {
            return Err(Error::Foreign);
        }
        let size = file.metadata()?.len();
        let len = size - size % SECTOR;
        match size - len {
            0 => {}
            CHECKSUM => verify_checksum(file, len)?,
            _ => return Err(Error::Damaged("it is truncated, or has extra bytes")),
        }
        let mut database = Database::open(file, len)?;
        let mut buckets = BTreeMap::new();
        database.for_each(database.root(), |name, value| {
            buckets.insert(name.to_vec(), Bucket::parse(value)?);
            Ok(())
        })?;
        if !buckets.contains_key(&b"key"[..]) {
            return Err(Error::Foreign);
        }
        // An empty etcd is at revision 1.
        let mut snapshot = Snapshot { has_checksum: size > len, revision: 1, ..Self::default() };
        let mut keys = BTreeMap::new();
        for name in ["key", "meta", "lease", "auth", "authUsers", "authRoles"] {
            let bucket = buckets.remove(name.as_bytes());
            let bucket = bucket.ok_or(Error::Damaged("a bucket is missing"))?;
            database.for_each(bucket, |key, value| snapshot.add(name, key, value, &mut keys))?;
        }
        snapshot.keys = keys.into_values().collect();
        Ok(snapshot)
    }

    /// Returns a digest of the keys at `revision`. Its [`PERMANENT_BITS`] leave out the keys with a
    /// lease, so that they outlast their expiry and a compaction.
    pub(super) fn digest_at(&self, revision: i64) -> u32 {
        let changes = self.history.iter().take_while(|(at, ..)| *at <= revision);
        let keys: HashMap<_, _> = changes.map(|(_, key, digest)| (key, *digest)).collect();
        keys.into_values().fold(0, u32::wrapping_add)
    }

    fn add(
        &mut self,
        bucket: &str,
        key: &[u8],
        value: &[u8],
        keys: &mut BTreeMap<Bytes, KeyValue>,
    ) -> Result<(), Error> {
        match (bucket, key) {
            ("key", _) => {
                let (revision, is_deletion) = parse_revision(key)?;
                let entry: KeyValue = decode(value)?;
                self.revision = self.revision.max(revision);
                let bits = if entry.lease == 0 { u32::MAX } else { !PERMANENT_BITS };
                let digest = if is_deletion { 0 } else { crc32fast::hash(value) & bits };
                self.history.push((revision, entry.key.clone(), digest));
                if is_deletion {
                    keys.remove(&entry.key);
                } else if entry.mod_revision == revision {
                    keys.insert(entry.key.clone(), entry);
                } else {
                    return Err(INVALID_RECORD);
                }
            }
            // A compaction can remove the last change, if that is a deletion.
            ("meta", b"finishedCompactRev" | b"scheduledCompactRev") => {
                self.compacted = self.compacted.max(parse_revision(value)?.0);
                self.revision = self.revision.max(self.compacted);
            }
            ("lease", _) => self.leases.push(decode(value)?),
            ("auth", b"authEnabled") => self.auth_enabled = value != [0],
            ("auth", b"authRevision") => {
                let bytes = value.try_into().map_err(|_| INVALID_RECORD)?;
                self.auth_revision = u64::from_be_bytes(bytes);
            }
            ("authUsers", _) => self.users.push(decode(value)?),
            ("authRoles", _) => self.roles.push(decode(value)?),
            _ => {}
        }
        Ok(())
    }
}

fn decode<T: Message + Default>(value: &[u8]) -> Result<T, Error> {
    T::decode(value).map_err(|_| INVALID_RECORD)
}

/// Parses the main revision, `_`, the sub revision, and `t` for a deletion.
fn parse_revision(bytes: &[u8]) -> Result<(i64, bool), Error> {
    let (main, rest) = bytes.split_first_chunk().ok_or(INVALID_RECORD)?;
    match (rest.first(), rest.get(9..)) {
        (Some(b'_'), Some(mark @ ([] | [b't']))) => {
            Ok((i64::from_be_bytes(*main), !mark.is_empty()))
        }
        _ => Err(INVALID_RECORD),
    }
}

fn verify_checksum(file: &File, len: u64) -> Result<(), Error> {
    let mut hash = Sha256::new();
    for offset in (0..len).step_by(CHUNK_SIZE) {
        hash.update(read_at(file, offset, (len - offset).min(CHUNK_SIZE as u64) as usize)?);
    }
    if hash.finalize()[..] != read_at(file, len, CHECKSUM as usize)? {
        return Err(Error::Damaged("its checksum does not match"));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
