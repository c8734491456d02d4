//! What Consul had when it was last copied. Only a difference to that is a change in Consul; any
//! other difference between the two sides comes from Remora's clients.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Write as _};
use std::path::Path;

use anyhow::{Context as _, anyhow};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::super::catalog::Inventory;
use super::super::keys::Keys;
use crate::cli::Result;

const VERSION: u32 = 1;

/// A digest of the value and flags of each key.
pub(super) type Digests = BTreeMap<String, u64>;

/// What one of Consul's lists had, at its index.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Copied<T> {
    pub(super) index: u64,
    pub(super) items: T,
}

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::cli::import::consul) struct Checkpoint {
    version: u32,
    /// The id of the Remora cluster. To another one, nothing has been copied.
    cluster: String,
    pub(super) keys: Copied<Digests>,
    pub(super) catalog: Copied<Inventory>,
}

pub(super) fn digests(keys: &Keys) -> Digests {
    let digest = |value: &[u8], flags: u64| {
        let hash = Sha256::new().chain_update(flags.to_be_bytes()).chain_update(value).finalize();
        hash.iter().take(8).fold(0, |digest, byte| digest << 8 | u64::from(*byte))
    };
    keys.iter().map(|(key, entry)| (key.clone(), digest(&entry.value, entry.flags))).collect()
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
        Checkpoint { version: VERSION, cluster, keys, catalog: Copied { index: 0, items: catalog } }
    }

    /// Returns the checkpoint of an earlier run for this cluster, if there is one.
    pub(super) fn load(path: &Path, cluster: &str) -> Result<Option<Checkpoint>> {
        let name = path.display();
        let bytes = match std::fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("cannot read {name}"))?,
        };
        let checkpoint = serde_json::from_slice::<Checkpoint>(&bytes).ok();
        let checkpoint = checkpoint.filter(|it| it.version == VERSION).ok_or_else(|| {
            anyhow!("{name} is not a state file of this release: specify another with --state")
        })?;
        Ok((checkpoint.cluster == cluster).then_some(checkpoint))
    }

    /// Replaces the file atomically.
    pub(super) fn save(&self, path: &Path) -> Result {
        let write = || -> anyhow::Result<()> {
            let mut file = tempfile::NamedTempFile::new_in(directory_of(path)?)?;
            file.write_all(&serde_json::to_vec(self)?)?;
            file.as_file().sync_all()?;
            file.persist(path)?;
            Ok(())
        };
        Ok(write().with_context(|| unwritable(path))?)
    }
}

/// Fails if the file cannot be saved.
pub(super) fn check_writable(path: &Path) -> Result {
    directory_of(path).and_then(tempfile::tempfile_in).with_context(|| unwritable(path))?;
    Ok(())
}

fn directory_of(path: &Path) -> std::io::Result<std::path::PathBuf> {
    let mut directory = std::path::absolute(path)?;
    directory.pop();
    Ok(directory)
}

fn unwritable(path: &Path) -> String {
    format!("cannot write {}; specify another file with --state", path.display())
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
