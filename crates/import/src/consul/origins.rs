//! Records what imports have brought from Consul. Of what only Remora has, that tells what Consul
//! has deleted from what was created in Remora.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use remora_lifecycle::rng;

use super::client::Consul;
use super::items::{Action, Item, Kind, Present};
use super::state_file;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Origins {
    /// The id of the Remora cluster. To another one, nothing has been copied.
    cluster: String,
    /// The kind and id of ACL objects and prepared queries, but no secret.
    items: BTreeSet<String>,
    /// A digest of each item as it was last copied. Only a difference to that is a change in Consul.
    #[serde(default)]
    versions: BTreeMap<String, Vec<u8>>,
    /// What Remora had for each item when both were last equal.
    #[serde(default)]
    counterparts: BTreeMap<String, Counterpart>,
    /// The digests of the items whose creation is planned, or was interrupted.
    #[serde(default)]
    pending: BTreeMap<String, Vec<u8>>,
    /// The id of the last import that the cluster has shown, and that of the next one, which it may
    /// have stored without a response.
    #[serde(default)]
    import_ids: [u64; 2],
    /// An import with another record has run, and may have brought items that this one lacks.
    #[serde(default)]
    pub(super) is_outdated: bool,
    /// Remora's index before the first import. The servers' older records are those of a rehearsal.
    #[serde(default)]
    pub(super) start: u64,
    /// The index of Consul's tokens when `versions` were copied.
    #[serde(default)]
    pub(super) acl_index: u64,
    /// The id of the history of Remora in which `versions` were copied.
    #[serde(default)]
    history: String,
    pub(super) keys: BTreeSet<String>,
    /// None until a copy of the keys is complete.
    pub(super) baseline: Option<Baseline>,
    #[serde(skip)]
    path: PathBuf,
}

/// Remora's copy of an item.
#[derive(Serialize, Deserialize)]
struct Counterpart {
    /// Differs from Consul's id if Remora already had an item of that name.
    id: String,
    /// Its `Item::modified`. A later write was not made by an import.
    modified: u64,
    /// Its [`substance`].
    #[serde(default)]
    substance: Vec<u8>,
}

/// Consul's keys when Remora last had all of them. A rollback may discard only these versions.
#[derive(Serialize, Deserialize)]
pub(super) struct Baseline {
    /// The id of Remora's history at that time.
    pub(super) history: String,
    pub(super) digests: BTreeMap<String, u64>,
    /// The node ids of Consul's servers. Consul has no id of a cluster.
    #[serde(default)]
    pub(super) servers: BTreeSet<String>,
}

impl Baseline {
    /// Returns whether one of the recorded servers still belongs to this Consul.
    pub(super) async fn is_of(&self, consul: &Consul) -> Result<bool> {
        Ok(!self.servers.is_disjoint(&read_servers(consul).await?))
    }
}

pub(super) async fn read_servers(consul: &Consul) -> Result<BTreeSet<String>> {
    let (servers, _) = consul.get::<Vec<Value>>("/v1/catalog/service/consul?consistent").await?;
    Ok(servers.iter().filter_map(|server| server["ID"].as_str()).map(str::to_owned).collect())
}

fn name(item: &Item) -> String {
    format!("{} {}", item.kind.words().0, item.id)
}

fn version(item: &Item) -> Vec<u8> {
    let mut body = item.linked_by_id();
    body.remove("SecretID");
    Sha256::digest(Value::from(body).to_string()).into_iter().take(8).collect()
}

/// Returns the version of an item without its description, which grants nothing.
fn substance(item: &Item) -> Vec<u8> {
    let mut item = item.clone();
    item.body.remove("Description");
    version(&item)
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

    /// Takes note of the cluster's last import, which outdates this record unless it was its own.
    pub(super) fn observe_last_import(&mut self, id: u64) {
        if id == self.import_ids[1] {
            self.import_ids.reverse();
        } else if id != self.import_ids[0] {
            (self.import_ids[0], self.is_outdated) = (id, true);
        }
    }

    /// Returns the id for the next import, to be saved before the cluster gets it.
    pub(super) fn draw_import_id(&mut self) -> u64 {
        self.import_ids[1] = rng::random();
        self.import_ids[1]
    }

    pub(super) fn has_kind(&self, kind: Kind) -> bool {
        self.items.iter().any(|name| name.starts_with(kind.words().0))
    }

    pub(super) fn has(&self, item: &Item) -> bool {
        self.items.contains(&name(item))
    }

    pub(super) fn was_copied(&self, item: &Item) -> bool {
        self.versions.contains_key(&name(item))
    }

    /// Returns whether Consul's item is as it was last copied.
    pub(super) fn is_current(&self, item: &Item) -> bool {
        self.versions.get(&name(item)) == Some(&version(item))
    }

    /// Returns whether Consul's item was copied, and has changed since.
    pub(super) fn has_changed(&self, item: &Item) -> bool {
        self.was_copied(item) && !self.is_current(item)
    }

    /// Returns whether Consul's item grants rights, and its copy was deleted in Remora. One that a
    /// restore has removed looks the same, and must not be revived on a guess.
    pub(super) fn is_revoked(&self, item: &Item, in_remora: &Present<'_>) -> bool {
        item.grants_rights()
            && in_remora.find(item).is_none()
            && self.was_copied(item)
            && !self.is_renamed(item, in_remora)
    }

    /// Returns whether a policy or role that only its name has matched still exists under another.
    fn is_renamed(&self, item: &Item, in_remora: &Present<'_>) -> bool {
        let copy = self.counterparts.get(&name(item));
        item.is_linkable() && copy.is_some_and(|copy| in_remora.has_id(item.kind, &copy.id))
    }

    /// Returns whether the copy of Consul's ACL object was edited or replaced in Remora since both
    /// were equal.
    pub(super) fn is_edited(&self, item: &Item, in_remora: &Present<'_>) -> bool {
        let Some(old) = in_remora.find(item) else { return false };
        // The record of 0.4.0 has no counterparts, so any difference may be an edit.
        let Some(copy) = self.counterparts.get(&name(item)) else {
            let differs = !matches!(in_remora.action(item), Action::Keep(_));
            return item.grants_rights() && self.was_copied(item) && differs;
        };
        // The index of a query is unknown if the import was interrupted right after its write.
        let is_known = item.kind != Kind::Query || copy.modified != 0;
        item.grants_rights() && is_known && old.modified > copy.modified
    }

    /// Returns whether Remora's copy still is what was last copied, but for its description.
    pub(super) fn is_only_described(&self, item: &Item, in_remora: &Present<'_>) -> bool {
        let pair = in_remora.find(item).zip(self.counterparts.get(&name(item)));
        pair.is_some_and(|(old, copy)| substance(old) == copy.substance)
    }

    /// Records that Remora's item with this id and `Item::modified` is equal to Consul's.
    pub(super) fn set_counterpart(&mut self, item: &Item, id: &str, modified: u64) {
        self.counterparts.insert(
            name(item),
            Counterpart { id: id.to_owned(), modified, substance: substance(item) },
        );
    }

    pub(super) fn is_logged_out(&self, item: &Item, in_remora: &Present<'_>) -> bool {
        item.kind == Kind::Token
            && !item.text("AuthMethod").is_empty()
            && self.is_revoked(item, in_remora)
    }

    pub(super) fn set_pending(&mut self, item: &Item) {
        self.pending.insert(name(item), version(item));
        // A renamed item gets a new copy, whose absence is no revocation until it was created.
        self.versions.remove(&name(item));
        self.counterparts.remove(&name(item));
    }

    /// Records the interrupted creations that have succeeded, so that a later change in Remora does
    /// not look like one in Consul.
    pub(super) fn confirm_pending(&mut self, in_remora: &[Item]) {
        let mut pending = std::mem::take(&mut self.pending);
        self.versions.extend(in_remora.iter().filter_map(|it| pending.remove_entry(&name(it))));
    }

    pub(super) fn set_current(&mut self, item: &Item) {
        self.pending.remove(&name(item));
        self.versions.insert(name(item), version(item));
    }

    /// Makes the next round compare the item with Remora's.
    pub(super) fn set_outdated(&mut self, item: &Item) {
        self.versions.entry(name(item)).and_modify(Vec::clear);
    }

    /// Records that the importer deletes the item, so that its absence is no revocation.
    pub(super) fn set_withdrawn(&mut self, item: &Item) {
        self.versions.remove(&name(item));
        if item.is_linkable() {
            // Consul may know it by another id.
            for (original, copy) in &self.counterparts {
                if copy.id == item.id && original.starts_with(item.kind.words().0) {
                    self.versions.remove(original);
                }
            }
        }
    }

    /// Returns whether Remora was restored since the last call.
    pub(super) fn enter_history(&mut self, history: String) -> bool {
        std::mem::replace(&mut self.history, history) != self.history
    }

    pub(super) fn add(&mut self, item: &Item) {
        self.items.insert(name(item));
    }
}
