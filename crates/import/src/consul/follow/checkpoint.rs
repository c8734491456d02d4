//! What Consul had when it was last copied. Only a difference to that is a change in Consul; any
//! other difference between the two sides comes from Remora's clients.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::super::catalog::{Inventory, Takeovers};
use super::super::keys::{Entry, Keys};
use super::super::state_file;

const VERSION: u32 = 1;

/// A digest of the value and flags of each key.
pub(super) type Digests = BTreeMap<String, u64>;

/// What one of Consul's lists had, at its index.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Copied<T> {
    pub(super) index: u64,
    pub(super) items: T,
}

/// Why a key in Remora lacks its last change in Consul.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Miss {
    /// A client of Remora held or wrote the key, which had this digest there.
    InUse(Option<u64>),
    /// Consul has lost the key, and Remora keeps it.
    Lost,
    /// An earlier import has copied the key, and Consul deleted it before the first checkpoint.
    LeftOver,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::consul) struct Checkpoint {
    version: u32,
    /// The id of the Remora cluster. To another one, nothing has been copied.
    cluster: String,
    /// The id of Remora's history when it last had all that was copied.
    #[serde(default)]
    pub(super) history: String,
    #[serde(default)]
    pub(super) misses: BTreeMap<String, Miss>,
    pub(super) keys: Copied<Digests>,
    pub(super) catalog: Copied<Inventory>,
    #[serde(default)]
    pub(super) takeovers: Takeovers,
}

pub(super) fn digest(entry: &Entry) -> u64 {
    let hash = Sha256::new().chain_update(entry.flags.to_be_bytes()).chain_update(&entry.value);
    hash.finalize().iter().take(8).fold(0, |digest, byte| digest << 8 | u64::from(*byte))
}

pub(in crate::consul) fn digests(keys: &Keys) -> Digests {
    keys.iter().map(|(key, entry)| (key.clone(), digest(entry))).collect()
}

impl Copied<Digests> {
    /// Returns the keys that Consul has deleted. If its index went backwards, it has lost them.
    pub(super) fn deleted(&self, now: &Copied<Digests>) -> BTreeSet<String> {
        let is_deleted = |key: &&String| now.index >= self.index && !now.items.contains_key(*key);
        self.items.keys().filter(is_deleted).cloned().collect()
    }
}

impl Checkpoint {
    pub(super) fn new(cluster: String, keys: Copied<Digests>, catalog: Inventory) -> Checkpoint {
        let catalog = Copied { index: 0, items: catalog };
        Checkpoint { version: VERSION, cluster, keys, catalog, ..Checkpoint::default() }
    }

    /// Returns the checkpoint of an earlier run for this cluster, if there is one.
    pub(super) fn load(path: &Path, cluster: &str) -> Result<Option<Checkpoint>> {
        match state_file::load::<Checkpoint>(path)? {
            Some(it) if it.version != VERSION => Err(state_file::foreign(path)),
            checkpoint => Ok(checkpoint.filter(|it| it.cluster == cluster)),
        }
    }

    pub(super) fn save(&self, path: &Path) -> Result<()> {
        state_file::save(path, self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copied(index: u64, keys: &[&str]) -> Copied<Digests> {
        Copied { index, items: keys.iter().map(|key| ((*key).to_owned(), 1)).collect() }
    }

    #[test]
    fn keys_that_consul_has_lost_are_not_deletions() {
        let before = copied(9, &["a", "b"]);
        assert_eq!(before.deleted(&copied(10, &["a"])), ["b".to_owned()].into());
        assert!(before.deleted(&copied(3, &[])).is_empty());
    }

    #[test]
    fn a_checkpoint_counts_only_for_its_cluster() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("state");
        let checkpoint = Checkpoint::new("one".to_owned(), copied(9, &["a"]), Inventory::new());
        assert!(checkpoint.save(&path).is_ok());
        let keys = |cluster| Checkpoint::load(&path, cluster).ok().map(|it| it.map(|it| it.keys));
        assert_eq!(keys("one"), Some(Some(copied(9, &["a"]))));
        assert_eq!(keys("two"), Some(None));
    }
}
