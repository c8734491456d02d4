//! The registrations that this agent has accepted while the catalog could not take them. Pure.
//!
//! For these rows the local state is the truth, whatever the catalog has. They are sent as they are
//! then, without a comparison, so that an earlier write with an unknown outcome does not matter.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_model::CheckDef;
use remora_state::CatalogOp;

use super::author::Permission;
use super::local_state::{Edit, LocalState};

/// A row that was put or removed. The order of the variants is that in which they are sent.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Row {
    /// An instance with all its checks. Without them, it would count as healthy.
    Service(Arc<str>),
    /// A check of the node, or any check that was removed.
    Check(Arc<str>),
    /// The result of a TTL check.
    Result(Arc<str>),
}

impl Row {
    /// Returns the rows that an edit is about to change.
    pub(super) fn of(edit: &Edit, local: &LocalState) -> Vec<Row> {
        match edit {
            Edit::PutService(service) => vec![Row::Service(service.def.id.clone())],
            // The checks stay removed even if the instance is registered again.
            Edit::RemoveService(id) => {
                let checks = local.checks_of(id).cloned().map(Row::Check);
                checks.chain([Row::Service(id.clone())]).collect()
            }
            Edit::PutCheck(check) => vec![Row::of_check(&check.def)],
            Edit::RemoveCheck(id) => vec![Row::Check(id.clone())],
        }
    }

    /// Returns what an edit is about to change, in the order of [`Row::of`]. Here, a check stands for
    /// itself even if it is sent with its instance.
    pub(super) fn subjects(edit: &Edit, local: &LocalState) -> Vec<Row> {
        match edit {
            Edit::PutCheck(check) => vec![Row::Check(check.def.id.clone())],
            _ => Row::of(edit, local),
        }
    }

    /// Returns the edit that gives this subject its present content again, if it exists.
    pub(super) fn to_edit(&self, local: &LocalState) -> Option<Edit> {
        match self {
            Row::Service(id) => local.service(id).cloned().map(Edit::PutService),
            Row::Check(id) => local.check(id).cloned().map(Edit::PutCheck),
            Row::Result(_) => None,
        }
    }

    /// Returns the row with which a check is sent.
    pub(super) fn of_check(def: &CheckDef) -> Row {
        def.service_id.clone().map_or_else(|| Row::Check(def.id.clone()), Row::Service)
    }

    /// Returns the operations that give the catalog this row as the local state has it.
    pub(super) fn ops(&self, local: &LocalState) -> Vec<CatalogOp> {
        match self {
            Row::Service(id) => {
                let Some(service) = local.service(id) else {
                    return vec![Edit::RemoveService(id.clone()).op(local)];
                };
                let checks = local.checks_of(id).filter_map(|id| local.check(id));
                let instance = Edit::PutService(service.clone()).op(local);
                [instance].into_iter().chain(checks.map(|check| check.put(local))).collect()
            }
            Row::Check(id) => match local.check(id) {
                None => vec![Edit::RemoveCheck(id.clone()).op(local)],
                // It was registered again since, and is sent with its instance.
                Some(check) if check.def.service_id.is_some() => Vec::new(),
                Some(check) => vec![check.put(local)],
            },
            Row::Result(id) => Vec::from_iter(local.check(id).map(|it| it.report(&local.folded))),
        }
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Row::Service(id) => write!(f, "instance {id}"),
            Row::Check(id) => write!(f, "check {id}"),
            Row::Result(id) => write!(f, "result of {id}"),
        }
    }
}

/// What has become of the rows in a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sent {
    Applied,
    /// The cluster was unavailable.
    Failed,
    Refused,
}

/// The last change of one instance or check, while that is pending.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Change {
    /// The row with which it is sent.
    pub(super) row: Row,
    /// One of them must still hold. Empty if it relies on none that the cluster could withdraw.
    pub(super) permissions: Vec<Permission>,
    /// It registers an instance whose removal was pending. That returns if the change is discarded.
    pub(super) follows_removal: bool,
    /// Brings back what the subject was before the outage. A discard needs that only if the catalog has
    /// lost the whole node meanwhile, which is too rare to store it.
    #[serde(skip)]
    pub(super) original: Option<Box<Edit>>,
}

impl Change {
    pub(super) fn new(row: Row, permission: Option<Permission>) -> Change {
        Change {
            row,
            permissions: Vec::from_iter(permission),
            follows_removal: false,
            original: None,
        }
    }

    /// Keeps what must outlast this change of the `last` one, which it replaces. `local` does not
    /// include the edit yet.
    pub(super) fn inherit(&mut self, last: &Change, edit: &Edit, local: &LocalState) {
        self.original.clone_from(&last.original);
        let is_repetition = match edit {
            Edit::PutService(service) => {
                let old = local.service(&service.def.id);
                let is_same = old == Some(service);
                self.follows_removal = match old {
                    None => last.permissions.is_empty(),
                    Some(_) => {
                        last.follows_removal && (is_same || last.permissions == self.permissions)
                    }
                };
                is_same
            }
            Edit::PutCheck(check) => {
                local.check(&check.def.id).is_some_and(|old| old.def == check.def)
            }
            Edit::RemoveService(_) | Edit::RemoveCheck(_) => false,
        };
        // While a token is replaced, processes with either may register the same instance. The first
        // permission and the latest are enough for that.
        if is_repetition && !self.permissions.is_empty() {
            match last.permissions.first() {
                None => self.permissions.clear(),
                Some(first) if self.permissions.contains(first) => {
                    self.permissions.clone_from(&last.permissions)
                }
                Some(first) => self.permissions.insert(0, first.clone()),
            }
        }
    }

    pub(super) fn is_withdrawn(&self, withdrawn: &[Permission]) -> bool {
        !self.permissions.is_empty() && self.permissions.iter().all(|own| withdrawn.contains(own))
    }
}

/// Changes by their [subjects](Row::subjects). Several clients may have changed parts of one row.
pub(super) type Changes = BTreeMap<Row, Change>;

/// Has at most `limits::PENDING_REGISTRATIONS` rows, those of one more request, and a result for
/// each check.
#[derive(Debug, Clone, Default)]
pub(super) struct PendingRows {
    all: BTreeSet<Row>,
    /// Those that are sent with the next command.
    due: BTreeSet<Row>,
    /// Those of a refused command. They take turns alone, so that one cannot hold up the others.
    refused: VecDeque<Row>,
    /// Those in the command in flight.
    sending: Vec<Row>,
    changes: Changes,
}

impl PendingRows {
    pub(super) fn insert(&mut self, row: Row) {
        if !self.all.insert(row.clone()) {
            self.refused.retain(|refused| *refused != row);
        }
        self.due.insert(row);
    }

    /// Makes the row of a change pending. The change replaces earlier ones of its subject.
    pub(super) fn insert_change(&mut self, subject: Row, change: Change) {
        self.insert(change.row.clone());
        self.changes.insert(subject, change);
    }

    pub(super) fn changes(&self) -> &Changes {
        &self.changes
    }

    /// Drops these permissions from the changes that have another.
    pub(super) fn drop_alternatives(&mut self, withdrawn: &[Permission]) {
        for change in self.changes.values_mut().filter(|change| !change.is_withdrawn(withdrawn)) {
            change.permissions.retain(|own| !withdrawn.contains(own));
        }
    }

    pub(super) fn permissions_in_flight(&self) -> impl Iterator<Item = &Permission> {
        let sending = BTreeSet::from_iter(&self.sending);
        let changes = self.changes.values().filter(move |change| sending.contains(&change.row));
        changes.flat_map(|change| &change.permissions)
    }

    /// Gives up the changes of these subjects, and the rows that have no other. None is in flight.
    pub(super) fn discard(&mut self, subjects: &BTreeSet<Row>) {
        let discarded = subjects.iter().filter_map(|subject| self.changes.remove(subject));
        let mut rows: BTreeSet<Row> = discarded.map(|change| change.row).collect();
        for change in self.changes.values() {
            rows.remove(&change.row);
        }
        self.all.retain(|row| !rows.contains(row));
        self.due.retain(|row| !rows.contains(row));
        self.refused.retain(|row| !rows.contains(row));
    }

    pub(super) fn rows(&self) -> &BTreeSet<Row> {
        &self.all
    }

    /// Returns whether the check, or the instance that it belongs to, is pending.
    pub(super) fn has_check(&self, id: &Arc<str>, service: Option<&Arc<str>>) -> bool {
        self.all.contains(&Row::Check(id.clone())) || service.is_some_and(|id| self.has_service(id))
    }

    pub(super) fn has_result(&self, check: &Arc<str>) -> bool {
        self.all.contains(&Row::Result(check.clone()))
    }

    fn has_service(&self, id: &Arc<str>) -> bool {
        self.all.contains(&Row::Service(id.clone()))
    }

    /// Returns whether an edit that follows from the catalog would undo a pending change.
    pub(super) fn has_edit(&self, edit: &Edit, local: &LocalState) -> bool {
        !self.all.is_empty() && self.has_op(&edit.op(local), local)
    }

    pub(super) fn has_op(&self, op: &CatalogOp, local: &LocalState) -> bool {
        match op {
            CatalogOp::PutInstance { def, .. } => self.has_service(&def.id),
            CatalogOp::RemoveInstance { id, .. } => self.has_service(id),
            CatalogOp::PutCheck { def, .. } => self.has_check(&def.id, def.service_id.as_ref()),
            CatalogOp::RemoveCheck { id, .. } | CatalogOp::Report { check: id, .. } => {
                self.has_check(id, local.check(id).and_then(|check| check.def.service_id.as_ref()))
            }
            CatalogOp::PutNode(_) | CatalogOp::RemoveNode(_) => false,
        }
    }

    /// Returns whether a row of an edit in the command in flight has changed since. No row is due
    /// when such a command is built.
    pub(super) fn supersedes(&self, edit: &Edit, local: &LocalState) -> bool {
        self.has_due() && Row::of(edit, local).iter().any(|row| self.due.contains(row))
    }

    pub(super) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    pub(super) fn has_refused(&self) -> bool {
        !self.refused.is_empty()
    }

    /// Moves the next due row into the command.
    pub(super) fn take_due(&mut self) -> Option<Row> {
        self.due.pop_first().inspect(|row| self.sending.push(row.clone()))
    }

    /// Moves the row that was refused longest ago into the command.
    pub(super) fn take_refused(&mut self) -> Option<Row> {
        self.refused.pop_front().inspect(|row| self.sending.push(row.clone()))
    }

    /// Records the outcome of the command, and returns its rows. One that has changed again since
    /// stays due.
    pub(super) fn finish(&mut self, sent: Sent) -> Vec<Row> {
        let rows = std::mem::take(&mut self.sending);
        for row in &rows {
            match sent {
                _ if self.due.contains(row) => {}
                Sent::Applied => _ = self.all.remove(row),
                Sent::Failed => _ = self.due.insert(row.clone()),
                Sent::Refused => self.refused.push_back(row.clone()),
            }
        }
        self.changes.retain(|_, change| self.all.contains(&change.row));
        rows
    }
}
