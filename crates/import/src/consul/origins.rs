//! Records what imports have brought from Consul. Of what only Remora has, that tells what Consul
//! has deleted from what was created in Remora.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::items::Item;
use super::state_file;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Origins {
    /// The id of the Remora cluster. To another one, nothing has been copied.
    cluster: String,
    /// The kind and id of ACL objects and prepared queries, but no secret.
    items: BTreeSet<String>,
    pub(super) keys: BTreeSet<String>,
    #[serde(skip)]
    path: PathBuf,
}

fn name(item: &Item) -> String {
    format!("{} {}", item.kind.words().0, item.id)
}

impl Origins {
    /// Reads the record beside the follower's state file.
    pub(super) fn load(state: &Path, cluster: &str) -> Result<Origins> {
        let mut path = state.as_os_str().to_owned();
        path.push(".origins");
        let path = PathBuf::from(path);
        let known = state_file::load::<Origins>(&path)?.filter(|it| it.cluster == cluster);
        Ok(Origins { cluster: cluster.to_owned(), path, ..known.unwrap_or_default() })
    }

    pub(super) fn save(&self) -> Result<()> {
        state_file::save(&self.path, self)
    }

    pub(super) fn has_items(&self) -> bool {
        !self.items.is_empty()
    }

    pub(super) fn has(&self, item: &Item) -> bool {
        self.items.contains(&name(item))
    }

    pub(super) fn add(&mut self, item: &Item) {
        self.items.insert(name(item));
    }
}
