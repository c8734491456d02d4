//! `/admin/snapshot/`: what a restore changes.

use serde::{Deserialize, Serialize};

use remora_text::lists::and_more;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreSummary {
    /// The revision of the keys with which the backup was compared.
    pub revision: i64,
    /// The server's Unix time in seconds, from which the restore derives its revision. None for a
    /// restore of keys alone, and from an older release.
    pub server_time_s: Option<u64>,
    /// One entry for each kind of data that differs.
    pub changes: Vec<DataChanges>,
    /// What differs from the backup, and is not restored.
    pub kept: Vec<String>,
    /// Every token, password and auth method that is invalid now, and valid after the restore, and
    /// every policy or role that returns to a token or user.
    pub revived: Vec<String>,
    pub affected: Vec<AffectedClient>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataChanges {
    /// A plural, such as `keys` or `policies`.
    pub kind: String,
    pub added: Names,
    pub changed: Names,
    pub removed: Names,
}

/// A number of items, with the names of the first ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Names {
    pub count: u64,
    pub first: Vec<String>,
}

/// A running app or another client of the cluster, and one consequence that a restore has for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AffectedClient {
    pub client: String,
    pub effect: String,
}

/// The result of a restore of keys alone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoredKeys {
    pub written: u64,
    pub deleted: u64,
    /// Keys that a client has changed since the summary. They keep that newer state.
    pub skipped: u64,
}

impl Names {
    pub const MAX_FIRST: usize = 10;

    /// Counts an item. `name` is called only for the first ones.
    pub fn push(&mut self, name: impl FnOnce() -> String) {
        self.count += 1;
        if self.first.len() < Names::MAX_FIRST {
            self.first.push(name());
        }
    }
}

impl FromIterator<String> for Names {
    fn from_iter<I: IntoIterator<Item = String>>(all: I) -> Names {
        let mut names = Names::default();
        all.into_iter().for_each(|name| names.push(|| name));
        names
    }
}

impl std::fmt::Display for Names {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let omitted = (self.count as usize).saturating_sub(self.first.len());
        formatter.write_str(&and_more(self.first.join(", "), omitted))
    }
}
