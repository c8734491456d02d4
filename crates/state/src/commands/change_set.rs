//! The changes that a command has made so far.

use imbl::OrdMap;

use remora_access::table_diff::puts;
use remora_model::{Applied, ClusterTime, Index, Revision};

use crate::State;
use crate::change::{Change, Changes};
use crate::command::{CommandRejected, Outcome};
use crate::rows::Identity;
use crate::topic::Touch;

/// Collects the row changes of a command. A step that reads after an earlier step has written sees
/// the changed rows. The copy of the state that this needs is made only then, so a command with a
/// single step needs none.
pub(super) struct ChangeSet<'a> {
    base: &'a State,
    /// Boxed, because most commands need none, and would only move its space around.
    working: Option<Box<State>>,
    /// The number of `rows` that the working copy contains.
    taken: usize,
    at: Applied,
    stamp: ClusterTime,
    rows: Vec<Change>,
    /// The index and revision after the command, if they aren't simply the next ones.
    jump: Option<(Index, Revision)>,
}

impl<'a> ChangeSet<'a> {
    pub(super) fn new(base: &'a State, at: Applied, stamp: ClusterTime) -> ChangeSet<'a> {
        ChangeSet { base, working: None, taken: 0, at, stamp, rows: Vec::new(), jump: None }
    }

    /// Returns the state with all changes so far.
    pub(super) fn state(&mut self) -> &State {
        if self.taken < self.rows.len() {
            let (index, revision, stamp) = (self.index(), self.revision(), self.stamp);
            let working = self.working.get_or_insert_with(|| {
                let mut copy = Box::new(self.base.clone());
                copy.index = index;
                copy.revision = revision;
                copy.stamp = stamp;
                copy
            });
            let mut touch = Touch::at(index);
            for change in &self.rows[self.taken..] {
                working.apply_row(change, &mut touch);
            }
            self.taken = self.rows.len();
        }
        self.working.as_deref().unwrap_or(self.base)
    }

    /// Returns the state before the command.
    pub(super) fn base(&self) -> &'a State {
        self.base
    }

    pub(super) fn push(&mut self, change: Change) {
        // Most commands change one row, and a vector would allocate room for four.
        self.rows.reserve_exact(usize::from(self.rows.is_empty()));
        self.rows.push(change);
    }

    pub(super) fn extend(&mut self, changes: impl IntoIterator<Item = Change>) {
        changes.into_iter().for_each(|change| self.push(change));
    }

    /// Deletes the rows that only `old` has, then puts all rows of `new`.
    pub(super) fn replace_table<K: Ord + Clone, V: Clone>(
        &mut self,
        old: &OrdMap<K, V>,
        new: &OrdMap<K, V>,
        change: fn(K, Option<V>) -> Change,
    ) {
        let gone = old.keys().filter(|key| !new.contains_key(*key));
        self.extend(gone.map(|key| change(key.clone(), None)).chain(puts(new, change)));
    }

    /// Replaces the changes collected so far.
    pub(super) fn rewrite(&mut self, change: impl FnOnce(Vec<Change>) -> Vec<Change>) {
        self.rows = change(std::mem::take(&mut self.rows));
        self.working = None;
        self.taken = 0;
    }

    /// Returns the changes collected so far.
    pub(super) fn rows(&self) -> &[Change] {
        &self.rows
    }

    /// Returns the cluster time of the command.
    pub(super) fn stamp(&self) -> ClusterTime {
        self.stamp
    }

    /// Sets the index and revision to continue from, so that numbers assigned elsewhere aren't
    /// reused.
    pub(super) fn jump(&mut self, index: Index, revision: Revision) {
        self.jump = Some((index, revision));
    }

    /// Returns the index that this command's rows get.
    pub(super) fn index(&self) -> Index {
        self.jump.map_or(self.base.index + 1, |(index, _)| index)
    }

    /// Returns the revision that this command's keys get.
    pub(super) fn revision(&self) -> Revision {
        self.jump.map_or(self.base.revision + 1, |(_, revision)| revision)
    }

    /// Returns true if the command has changed anything.
    pub(super) fn has_written(&self) -> bool {
        !self.rows.is_empty()
    }

    /// Discards all changes, because the command is rejected as a whole.
    pub(super) fn discard(&mut self) {
        self.rows.clear();
        self.jump = None;
        self.working = None;
        self.taken = 0;
    }

    pub(super) fn finish(mut self) -> Changes {
        // Recent changes stay in memory for edges that lag.
        self.rows.shrink_to_fit();
        let wrote_keys = self.rows.iter().any(|row| matches!(row, Change::Key(..)));
        let wrote = self.rows.iter().any(|row| !row.is_quiet());
        let next = (self.base.index + u64::from(wrote), self.base.revision + i64::from(wrote_keys));
        let (index, revision) = self.jump.unwrap_or(next);
        Changes { applied: self.at, stamp: self.stamp, index, revision, rows: self.rows }
    }
}

pub(super) fn change_identity(
    change_set: &mut ChangeSet<'_>,
    change: impl FnOnce(&mut Identity),
) -> Result<Outcome, CommandRejected> {
    let mut identity = change_set.state().identity.clone();
    change(&mut identity);
    if identity != change_set.state().identity {
        change_set.push(Change::Identity(identity));
    }
    Ok(Outcome::Done)
}
