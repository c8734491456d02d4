//! What an import changes. The field names are those of the admin API's JSON.

use serde::{Deserialize, Serialize};

use remora_model::Revision;

/// The number of conflicts that a summary lists.
const CONFLICTS_LISTED: usize = 100;

/// What an import has changed, or would change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportSummary {
    /// The cluster's revision after the import.
    pub revision: Revision,
    /// etcd's revision.
    pub source_revision: Revision,
    /// The last import had the same data, so this one changes nothing.
    pub repeated: bool,
    /// A watch that has seen etcd's last revision continues. Otherwise it gets `ErrCompacted`.
    pub continues_watches: bool,
    /// Whether authentication is enabled after the import.
    pub auth_enabled: bool,
    pub keys: ImportCounts,
    pub leases: ImportCounts,
    pub users: ImportCounts,
    pub roles: ImportCounts,
    /// The number of changes that need `force`.
    pub conflict_count: u64,
    /// The first of them.
    pub conflicts: Vec<ImportConflict>,
}

/// The rows of one table, by what an import does to them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportCounts {
    pub added: u64,
    pub replaced: u64,
    /// Rows of an earlier import that etcd no longer has.
    pub deleted: u64,
    pub unchanged: u64,
    /// The cluster's own rows.
    pub kept: u64,
}

/// A change that needs `force`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportConflict {
    /// `key`, `lease`, `user` or `role`.
    pub kind: String,
    /// Escaped and shortened for display.
    pub name: String,
    pub reason: String,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Table {
    Keys,
    Leases,
    Users,
    Roles,
}

/// What an import does to one row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Add,
    /// Adds a user that can't log in to etcd, where authentication is disabled, but could here.
    Activate,
    /// Adds a row that an earlier import brought, and that was deleted here since.
    Revive,
    Replace,
    Delete,
    /// Both sides have the same row.
    Match,
    Keep,
}

impl Action {
    /// Returns the action for a row of etcd. `is_equal` is `None` if the cluster doesn't have it.
    pub(super) fn for_source_row(is_equal: Option<bool>) -> Action {
        match is_equal {
            None => Action::Add,
            Some(true) => Action::Match,
            Some(false) => Action::Replace,
        }
    }

    /// Turns an addition into a revival if an earlier import had the row.
    pub(super) fn or_revive(self, was_imported: bool) -> Action {
        if self == Action::Add && was_imported { Action::Revive } else { self }
    }

    /// Returns why the action needs `force`, if it does.
    fn conflict(self) -> Option<&'static str> {
        match self {
            Action::Add | Action::Match | Action::Keep => None,
            Action::Activate => Some("would gain access: authentication is disabled in etcd"),
            Action::Revive => Some("was deleted here after the last import"),
            Action::Replace => Some("exists and differs from etcd's"),
            Action::Delete => Some("came from an earlier import, and this etcd does not have it"),
        }
    }
}

impl ImportSummary {
    pub(super) fn count(&mut self, table: Table, name: &[u8], action: Action) {
        let (kind, counts) = match table {
            Table::Keys => ("key", &mut self.keys),
            Table::Leases => ("lease", &mut self.leases),
            Table::Users => ("user", &mut self.users),
            Table::Roles => ("role", &mut self.roles),
        };
        match action {
            Action::Add | Action::Activate | Action::Revive => counts.added += 1,
            Action::Replace => counts.replaced += 1,
            Action::Delete => counts.deleted += 1,
            Action::Match => counts.unchanged += 1,
            Action::Keep => counts.kept += 1,
        }
        if let Some(reason) = action.conflict() {
            self.add_conflict(kind, name, reason);
        }
    }

    pub(super) fn add_conflict(&mut self, kind: &str, name: &[u8], reason: &str) {
        self.conflict_count += 1;
        if self.conflicts.len() < CONFLICTS_LISTED {
            let name = printable(name);
            self.conflicts.push(ImportConflict { kind: kind.into(), name, reason: reason.into() });
        }
    }
}

/// Why a cluster refuses an import. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ImportRejected {
    #[error("{0}")]
    Invalid(String),
    #[error("{} changes to existing data need `--force`", .0.conflict_count)]
    Conflicts(Box<ImportSummary>),
    #[error(
        "keys and leases would take {needed} bytes, and the quota is {quota}: raise it with \
         `remora servers set --quota`"
    )]
    Quota { needed: u64, quota: u64 },
    #[error("an alarm is raised: see `etcdctl alarm list`, and disarm it first")]
    Alarm,
    #[error("there would be {count} {table}, and the limit is {max}: delete some first")]
    TooMany { table: String, count: u64, max: u64 },
}

/// The number of bytes of a key or name that a message shows.
const SHOWN: usize = 256;

/// Returns the start of a key or name as text without control characters.
pub(super) fn printable(name: &[u8]) -> String {
    let start = String::from_utf8_lossy(name.get(..SHOWN).unwrap_or(name));
    let ellipsis = if name.len() > SHOWN { "..." } else { "" };
    format!("{}{ellipsis}", start.escape_debug())
}
