//! The data of a restore or an import on its way through the log, until one command applies all of it.
//!
//! Every server holds that data beside its state. Were it all staged as a file, the command would decode
//! it beside that file, and take as much memory again within one entry, which nothing can refuse any
//! more. So the keys, which are most of a backup, are staged as the rows that the new state will point
//! to. Only the rest is a file.

pub(crate) mod split;

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use remora_model::ClusterTime;

use crate::State;
use crate::footprint;
use crate::mvcc::key_table::{KeyVersion, Keys};
use crate::mvcc::quota_usage;
use crate::rows::{Key, KeyRow, unshared};

/// What has been staged so far. Only servers have it.
#[derive(Clone, Default)]
pub struct Staging {
    pub id: u128,
    /// The cluster time of the last piece or batch.
    pub at: ClusterTime,
    /// The length of the file.
    pub bytes: u64,
    /// The pieces of the file by their offset.
    pub pieces: OrdMap<u64, Bytes>,
    pub(crate) keys: Keys,
    /// `None` until the first batch of keys.
    pub(crate) key_memory: Option<KeyMemory>,
}

/// One piece of a staged file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    pub id: u128,
    pub at: ClusterTime,
    pub offset: u64,
    pub bytes: Bytes,
}

/// Keys that are staged after the file with this id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyBatch {
    pub id: u128,
    /// The number of keys in the earlier batches.
    pub offset: u64,
    pub rows: Vec<(Key, Arc<KeyRow>)>,
    /// The memory that the later batches and the final command will take.
    pub pending: u64,
}

/// The change that a [`KeyBatch`] makes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedKeys {
    pub at: ClusterTime,
    pub rows: Vec<(Key, Arc<KeyRow>)>,
    pub memory: KeyMemory,
}

/// In bytes. It is stored and not derived, because it depends on the rows that were current at each batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyMemory {
    /// What all staged keys take.
    pub held: u64,
    /// See [`KeyBatch::pending`].
    pub pending: u64,
}

impl Staging {
    /// Returns the memory that is taken.
    pub fn held(&self) -> u64 {
        self.bytes + self.key_memory.map_or(0, |memory| memory.held)
    }

    /// Returns the memory that is still to be taken. A file alone is guessed to take as much again.
    pub fn pending(&self) -> u64 {
        self.key_memory.map_or(self.bytes, |memory| memory.pending)
    }

    pub(crate) fn add_key(&mut self, key: &Key, row: &Arc<KeyRow>) {
        self.keys.insert(KeyVersion::of(unshared(key), row.clone()));
    }
}

impl State {
    /// Returns this state without what is staged. No further entry may be applied to it.
    pub fn without_staging(&self) -> State {
        State { staging: None, ..self.clone() }
    }

    /// Returns what is staged, if it belongs to the upload with this id.
    pub fn staged_under(&self, id: u128) -> Option<&Staging> {
        self.staging.as_ref().filter(|staging| staging.id == id)
    }

    /// Returns this state's own copy of an equal row, so that the value takes no further memory.
    pub(crate) fn shared_row(&self, key: &[u8], row: &KeyRow) -> Option<&Arc<KeyRow>> {
        self.keys.get(key).filter(|own| ***own == *row)
    }

    /// Returns the memory that a staged key takes beside this state.
    pub(crate) fn staged_size(&self, key: &[u8], row: &KeyRow) -> u64 {
        let is_shared = self.shared_row(key, row).is_some();
        key_overhead(key) + if is_shared { 0 } else { footprint::block_size(&row.value) }
    }
}

/// Returns the memory of a key without its value.
fn key_overhead(key: &[u8]) -> u64 {
    footprint::VERSION + quota_usage::version(key, None)
}
