//! Converts between the undo log and the rows of a snapshot, which list each version once.

use std::collections::BTreeMap;
use std::iter::from_fn;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_model::{ClusterTime, Revision};

use super::sections::RowError;
use crate::mvcc::history::History;
use crate::mvcc::key_table::{KeyVersion, Keys};
use crate::mvcc::revision_log::KeyWrite;
use crate::rows::{Key, KeyRow};

/// A version of a key in the history. A row that is still current is stored in the shared part
/// only.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Version<Row = Arc<KeyRow>> {
    Deleted,
    Current,
    Past(Row),
}

/// Returns the keys as they were at the compacted revision, in order.
pub fn kept_rows<'a>(
    keys: &'a Keys,
    history: &'a History,
) -> impl Iterator<Item = (&'a Key, Revision, Version<&'a KeyRow>)> {
    let is_kept = |version: &&Arc<KeyVersion>| version.revision <= history.compacted;
    let writes = history.from(Revision::MIN).flat_map(|(_, log)| log.events.writes());
    let mut replaced: Vec<_> = writes.flat_map(|write| &write.replaced).filter(is_kept).collect();
    // The versions are scattered in memory, so each is visited once.
    replaced.sort_by_cached_key(|version| &version.key[..]);
    let mut replaced = replaced.into_iter().peekable();
    let mut currents = keys.entries().filter(is_kept).peekable();
    from_fn(move || {
        match replaced.next_if(|old| currents.peek().is_none_or(|current| old.key < current.key)) {
            Some(old) => Some((&old.key, old.revision, Version::Past(old.row.as_deref()?))),
            None => currents.next().map(|it| (&it.key, it.revision, Version::Current)),
        }
    })
}

/// The current versions that the log has, sorted by revision and key. A search in the table of keys
/// for each event would take half the time of a snapshot.
pub struct CurrentVersions<'a>(Vec<(Revision, &'a Key)>);

impl<'a> CurrentVersions<'a> {
    pub fn of(keys: &'a Keys, history: &History) -> CurrentVersions<'a> {
        let logged = keys.entries().filter(|version| version.revision >= history.compacted);
        let mut versions: Vec<_> = logged.map(|version| (version.revision, &version.key)).collect();
        versions.sort_unstable();
        CurrentVersions(versions)
    }

    pub fn stored<'v>(&self, version: &'v KeyVersion) -> Version<&'v KeyRow> {
        match version.row.as_deref() {
            None => Version::Deleted,
            Some(_) if self.0.binary_search(&(version.revision, &version.key)).is_ok() => {
                Version::Current
            }
            Some(row) => Version::Past(row),
        }
    }
}

/// A history under construction.
pub struct HistoryLoader {
    pub history: History,
    /// The versions that a later event will replace.
    outdated: BTreeMap<Key, Arc<KeyVersion>>,
    /// The revision whose events are being read.
    open: (Revision, ClusterTime, Vec<KeyWrite>),
}

impl HistoryLoader {
    pub fn new(history: History) -> HistoryLoader {
        HistoryLoader { history, outdated: BTreeMap::new(), open: Default::default() }
    }

    pub fn take_kept(
        &mut self,
        keys: &Keys,
        (key, revision, stored): (Key, Revision, Version),
    ) -> Result<(), RowError> {
        let write = self.take(keys, key, revision, stored)?;
        self.history.add_version(&write.version);
        Ok(())
    }

    pub fn take_event(
        &mut self,
        keys: &Keys,
        (revision, at, key, stored): (Revision, ClusterTime, Key, Version),
    ) -> Result<(), RowError> {
        if revision != self.open.0 {
            let (done, at, writes) = std::mem::replace(&mut self.open, (revision, at, Vec::new()));
            self.history.push(done, at, writes);
        }
        let write = match revision > self.history.compacted {
            true => self.take(keys, key, revision, stored)?,
            false => KeyWrite { version: version(keys, key, revision, stored)?, replaced: None },
        };
        self.open.2.push(write);
        Ok(())
    }

    /// Makes a version the newest one of its key.
    fn take(
        &mut self,
        keys: &Keys,
        key: Key,
        revision: Revision,
        stored: Version,
    ) -> Result<KeyWrite, RowError> {
        let is_outdated = matches!(stored, Version::Past(_));
        let version = version(keys, key, revision, stored)?;
        let replaced = match is_outdated {
            true => self.outdated.insert(version.key.clone(), version.clone()),
            false => self.outdated.remove(&version.key),
        };
        // A walk back must end, whatever a backup says.
        Ok(KeyWrite { version, replaced: replaced.filter(|old| old.revision < revision) })
    }

    pub fn finish(mut self) -> History {
        let (revision, at, writes) = self.open;
        self.history.push(revision, at, writes);
        self.history
    }
}

fn version(
    keys: &Keys,
    key: Key,
    revision: Revision,
    stored: Version,
) -> Result<Arc<KeyVersion>, RowError> {
    let current = keys.entry(&key);
    let row = match stored {
        Version::Deleted => None,
        Version::Past(row) => Some(row),
        Version::Current => {
            let current = current.filter(|current| current.revision == revision);
            return current.cloned().ok_or(RowError::DanglingRow(revision));
        }
    };
    let key = current.map_or(key, |current| current.key.clone());
    Ok(Arc::new(KeyVersion { key, revision, row }))
}
