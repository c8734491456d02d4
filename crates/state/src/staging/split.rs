//! Splits a backup into what stages it, and tells what that costs the servers.

use std::io;

use bytes::Bytes;

use remora_model::{Feature, limits};

use super::{KeyBatch, key_overhead};
use crate::State;
use crate::footprint::{self, KEY_DELETION};
use crate::mvcc::key_table::KeyVersion;
use crate::rows::KeyRow;

/// About what a key's numbers and lengths take in the log.
const ENCODED_OVERHEAD: u64 = 48;

/// What the final command takes for each key beyond its new row: its change, and its topic. Restores of
/// empty keys peak at about 550 bytes for both together.
const KEY_CHANGE: u64 = 256;
/// The memory to remove the current rows other than keys, in relation to their size. Each gets a change,
/// and is removed from a copy of its tables. Twice their size would refuse restores that peak at 69 % of
/// the memory.
const REMOVAL_PERCENT: u64 = 125;
/// The most that this takes for one row. Neither its change nor the copy repeats its contents.
const MAX_ROW_REMOVAL: u64 = 2048;

/// What the restore or import of a backup takes on each server, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestoreCost {
    /// The memory of its rows, without the values that the server has already.
    pub data: u64,
    /// The memory of the staged file.
    pub file: u64,
    /// The memory of the final command, which copies all tables.
    pub changes: u64,
    /// What is written to the log.
    pub log: u64,
}

impl State {
    /// Returns whether a row is staged in a batch. One near the limit of a command might not fit.
    fn stages_as_row(&self, row: &KeyRow) -> bool {
        self.supports(Feature::StagedKeys) && row.value.len() <= limits::LOG_COMMAND / 2
    }

    /// Returns the memory of the catalog, leases, sessions and access control.
    fn size_without_key_rows(&self) -> u64 {
        let key_rows = self.keys_size + self.keys.len() as u64 * footprint::VERSION;
        self.usage().live().saturating_sub(key_rows)
    }

    /// Returns an upper bound of the rows other than keys that a restore removes. It removes the whole
    /// catalog, but of the ACLs and users only some of those that differ.
    fn removed_rows(&self, backup: &State) -> u64 {
        let catalog = &self.catalog;
        let rows = catalog.nodes.len()
            + catalog.instances.len()
            + catalog.checks.len()
            + self.queries.rows.len()
            + self.leases.len()
            + self.sessions.rows.len()
            + backup.acl.changes_since(&self.acl).count()
            + backup.accounts.changes_since(&self.accounts).count();
        rows as u64
    }

    /// Returns the cost of a backup that has arrived in a file of `file_len` bytes. Visits all its keys.
    pub fn restore_cost(&self, backup: &State, file_len: u64) -> RestoreCost {
        let other_rows = backup.size_without_key_rows();
        let current = self.size_without_key_rows();
        let removal =
            (current * REMOVAL_PERCENT / 100).min(self.removed_rows(backup) * MAX_ROW_REMOVAL);
        // The indexes of large rows, such as that of tags, are copied even if no new rows follow.
        let changes = (other_rows + removal).max(current);
        let mut cost = RestoreCost { data: other_rows, file: other_rows, changes, log: 0 };
        let mut deletions = self.keys.len() as u64;
        for (key, row) in backup.keys.iter() {
            cost.data += self.staged_size(key, row);
            cost.changes += key_overhead(key) + KEY_CHANGE;
            if self.stages_as_row(row) {
                cost.log += encoded_size(key, row);
            } else {
                cost.file += encoded_size(key, row);
            }
            deletions -= u64::from(self.keys.contains_key(key));
        }
        cost.changes += deletions * KEY_DELETION;
        // The staged file has only a part of the uploaded one, and is compressed alike.
        cost.file = cost.file.min(file_len);
        cost.log += cost.file;
        cost
    }

    /// Splits a backup into the file and the batches of keys that stage it under `id`.
    pub fn split_for_staging(
        &self,
        mut backup: State,
        id: u128,
        cost: RestoreCost,
    ) -> io::Result<(Bytes, Vec<KeyBatch>)> {
        let mut batches = Vec::new();
        let mut batch =
            KeyBatch { id, offset: 0, rows: Vec::new(), pending: cost.data + cost.changes };
        let mut batch_size = 0;
        for (key, row) in std::mem::take(&mut backup.keys).iter() {
            if !self.stages_as_row(row) {
                backup.keys.insert(KeyVersion::of(key.clone(), row.clone()));
                continue;
            }
            if batch_size >= limits::RESTORE_CHUNK as u64 {
                let offset = batch.offset + batch.rows.len() as u64;
                let next = KeyBatch { offset, rows: Vec::new(), ..batch };
                batches.push(std::mem::replace(&mut batch, next));
                batch_size = 0;
            }
            batch.rows.push((key.clone(), row.clone()));
            batch.pending = batch.pending.saturating_sub(self.staged_size(key, row));
            batch_size += key_overhead(key) + row.value.len() as u64;
        }
        // Even without keys, it announces the memory of the final command.
        if self.supports(Feature::StagedKeys) {
            batches.push(batch);
        }
        // A buffer that doubles as it grows would exceed the cost.
        let mut file = Vec::with_capacity(cost.file as usize + limits::RESTORE_CHUNK);
        backup.back_up(&mut file)?;
        Ok((file.into(), batches))
    }
}

fn encoded_size(key: &[u8], row: &KeyRow) -> u64 {
    ENCODED_OVERHEAD + (key.len() + row.value.len()) as u64
}
