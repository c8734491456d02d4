//! What servers remember of the last import.
//!
//! A second import must carry etcd's deletions, and a repeated one must not undo later writes. With
//! this record, an import deletes only what an earlier one brought. It is a single command, so it
//! applies completely or not at all.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_model::{Index, Revision};

use crate::import_summary::ImportSummary;
use crate::rows::{Key, KeyRow, LeaseRow};

/// Lets the next import recognize the same data, and tell etcd's rows from the cluster's own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportRecord {
    pub(crate) head: ImportHead,
    /// The keys that were created up to `head.rebased`, but not in etcd. They are listed instead of
    /// the imported keys because most clusters are empty before an import.
    pub(crate) own_keys: BTreeSet<Key>,
}

/// The part of the record whose size is bounded, and which is one row of a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ImportHead {
    /// The id under which the data was staged.
    pub id: u128,
    /// The checksum of etcd's data.
    pub checksum: u32,
    /// The revision at which an import last restarted the history, or 0 if none did.
    pub rebased: Revision,
    /// The index of the import, which all of its leases have.
    pub index: Index,
    pub users: BTreeSet<Arc<str>>,
    pub roles: BTreeSet<Arc<str>>,
    pub summary: ImportSummary,
}

/// The id under which an import is staged and recorded: a tag, a digest of the source,
/// and a nonce. The record is a released format, so the digest has no field of its own.
pub struct ImportId(pub u128);

impl ImportId {
    const TAG: u128 = u64::from_be_bytes(*b"etcd-imp") as u128;

    pub fn new(source: u32, nonce: u32) -> ImportId {
        ImportId((Self::TAG << 64) | (u128::from(source) << 32) | u128::from(nonce))
    }

    /// Returns false for the id of a staged backup.
    pub fn is_import(&self) -> bool {
        self.0 >> 64 == Self::TAG
    }

    pub(crate) fn source(&self) -> u32 {
        (self.0 >> 32) as u32
    }
}

impl ImportRecord {
    pub(super) fn has_key(&self, key: &Key, row: &KeyRow) -> bool {
        row.create <= self.head.rebased && !self.own_keys.contains(key)
    }

    pub(super) fn has_lease(&self, lease: &LeaseRow) -> bool {
        lease.index == self.head.index
    }
}
