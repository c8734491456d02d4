//! Verifies a snapshot of etcd 3.4 to 3.6, and extracts the current data from its history.
//!
//! Values and history stay in the file, because a restore may run beside a server, within its memory limit.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;

use bytes::Bytes;
use prost::Message;
use sha2::{Digest as _, Sha256};

use remora_etcd_proto::KeyValue;
use remora_etcd_proto::authpb::{Permission, UserAddOptions};

use super::bolt::{Bucket, Database, Entry, Error, MAGIC_END, has_magic, read_at};

const CHECKSUM: u64 = 32;
/// A database's size is a multiple of this, which is how etcd detects a checksum after it.
const SECTOR: u64 = 512;
const CHUNK_SIZE: usize = 256 * 1024;
const INVALID_RECORD: Error = Error::Damaged("a record is invalid");

pub struct Snapshot {
    file: File,
    /// The size of the database, without its checksum.
    len: u64,
    /// False for a member's own database, `member/snap/db`.
    pub has_checksum: bool,
    pub revision: i64,
    pub keys: BTreeMap<Bytes, Record>,
    pub leases: Vec<Lease>,
    pub users: Vec<User>,
    pub roles: Vec<Role>,
    pub auth_enabled: bool,
    /// Increases with every change of users, passwords and roles.
    pub(super) auth_revision: u64,
    pub(super) compacted: i64,
}

/// Where the file has the current version of a key.
pub struct Record {
    offset: u64,
    pub(super) len: usize,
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
        let mut snapshot = Snapshot {
            file: file.try_clone()?,
            len,
            has_checksum: size > len,
            // An empty etcd is at revision 1.
            revision: 1,
            keys: BTreeMap::new(),
            leases: Vec::new(),
            users: Vec::new(),
            roles: Vec::new(),
            auth_enabled: false,
            auth_revision: 0,
            compacted: 0,
        };
        let buckets = ["key", "meta", "lease", "auth", "authUsers", "authRoles"];
        scan(file, len, &buckets, |bucket, entry| snapshot.add(bucket, entry))?;
        Ok(snapshot)
    }

    /// Reads the current keys with their values, in order.
    pub(super) fn entries(&self) -> impl ExactSizeIterator<Item = Result<KeyValue, Error>> {
        self.keys.iter().map(|(key, record)| {
            let entry: KeyValue = decode(&read_at(&self.file, record.offset, record.len)?)?;
            if entry.key == key {
                Ok(entry)
            } else {
                Err(Error::Damaged("it changed while it was read"))
            }
        })
    }

    /// Returns a digest of the keys at `revision`. Its [`PERMANENT_BITS`] leave out the keys with a
    /// lease, so that they outlast their expiry and a compaction.
    pub(super) fn digest_at(&self, revision: i64) -> Result<u32, Error> {
        let mut digests = HashMap::new();
        scan(&self.file, self.len, &["key"], |_, Entry { key, value, .. }| {
            let (changed_at, is_deletion) = parse_revision(key)?;
            if changed_at <= revision {
                let entry: KeyValue = decode(value)?;
                let bits = if entry.lease == 0 { u32::MAX } else { !PERMANENT_BITS };
                digests
                    .insert(entry.key, if is_deletion { 0 } else { crc32fast::hash(value) & bits });
            }
            Ok(())
        })?;
        Ok(digests.into_values().fold(0, u32::wrapping_add))
    }

    fn add(&mut self, bucket: &str, Entry { key, value, offset }: Entry<'_>) -> Result<(), Error> {
        match (bucket, key) {
            ("key", _) => {
                let (revision, is_deletion) = parse_revision(key)?;
                let entry: KeyValue = decode(value)?;
                self.revision = self.revision.max(revision);
                if is_deletion {
                    self.keys.remove(&entry.key);
                } else if entry.mod_revision == revision {
                    self.keys.insert(entry.key, Record { offset, len: value.len() });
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

/// Visits the entries of these buckets.
fn scan(
    file: &File,
    len: u64,
    names: &[&str],
    mut visit: impl FnMut(&str, Entry<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut database = Database::open(file, len)?;
    let mut buckets = BTreeMap::new();
    database.for_each(database.root(), |entry| {
        buckets.insert(entry.key.to_vec(), Bucket::parse(entry)?);
        Ok(())
    })?;
    if !buckets.contains_key(&b"key"[..]) {
        return Err(Error::Foreign);
    }
    for name in names {
        let bucket =
            buckets.remove(name.as_bytes()).ok_or(Error::Damaged("a bucket is missing"))?;
        database.for_each(bucket, |entry| visit(name, entry))?;
    }
    Ok(())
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
pub(super) mod tests;
