//! Gathers every version of every key that any client saw into one table.

use std::collections::BTreeMap;

use super::{Action, History, Micros, OpResult, Operation, Revision};

/// A key's value from a revision on; `None` if the key was deleted there.
type Version = Option<String>;

pub(super) struct Versions<'a> {
    of: BTreeMap<&'a str, BTreeMap<Revision, Version>>,
    /// The write of each value.
    writes: BTreeMap<&'a str, &'a Operation>,
    /// When the first deletion with an unknown revision was called, by key.
    maybe_deleted: BTreeMap<&'a str, Micros>,
}

impl<'a> Versions<'a> {
    /// Builds the table. Also returns the contradictions that it finds.
    pub(super) fn collect(history: &'a History) -> (Versions<'a>, Vec<String>) {
        let mut versions = Versions {
            of: BTreeMap::new(),
            writes: BTreeMap::new(),
            maybe_deleted: BTreeMap::new(),
        };
        let mut violations = Vec::new();
        for operation in &history.operations {
            violations.extend(versions.add_write(operation));
        }
        for operation in &history.operations {
            violations.extend(versions.add_read(operation));
        }
        for event in history.watches.iter().flat_map(|watch| &watch.events) {
            let (key, value) = (event.key.as_str(), event.value.as_deref());
            violations.extend(versions.insert(key, event.revision, value, "a watch"));
        }
        for (key, value, revision) in history.last.iter().flatten() {
            violations.extend(versions.insert(key, *revision, Some(value), "the end"));
        }
        violations.extend(versions.check_unique_revisions());
        (versions, violations)
    }

    fn add_write(&mut self, operation: &'a Operation) -> Option<String> {
        let key = operation.action.key();
        let twice = operation
            .action
            .value()
            .and_then(|value| self.writes.insert(value, operation))
            .map(|_| format!("invalid history: {operation:?} writes a value twice"));
        if twice.is_some() {
            return twice;
        }
        match (&operation.end, &operation.action) {
            (OpResult::Unknown | OpResult::Wrote(None), Action::Delete { .. }) => {
                let since = self.maybe_deleted.entry(key).or_insert(operation.called);
                *since = operation.called.min(*since);
                None
            }
            (OpResult::Wrote(Some(revision)), action) => {
                self.insert(key, *revision, action.value(), &operation.client)
            }
            _ => None,
        }
    }

    fn add_read(&mut self, operation: &'a Operation) -> Option<String> {
        let OpResult::Read(seen) = &operation.end else { return None };
        let (value, revision) = seen.value.as_ref()?;
        let key = operation.action.key();
        if *revision > seen.revision {
            let newer = format!("its value is of revision {revision}");
            return Some(format!("{operation:?} is of revision {}, but {newer}", seen.revision));
        }
        let from = self.writes.get(value.as_str());
        if from.is_some_and(|write| write.called > operation.returned) {
            return Some(format!("{operation:?} saw a value that was written only later"));
        }
        self.insert(key, *revision, Some(value), &operation.client)
    }

    fn insert(
        &mut self,
        key: &'a str,
        revision: Revision,
        value: Option<&str>,
        source: &str,
    ) -> Option<String> {
        let value = value.map(str::to_owned);
        let before = self.of.entry(key).or_default().insert(revision, value.clone());
        let other = before.filter(|before| *before != value)?;
        Some(format!("{key} at revision {revision}: {source} has {value:?}, others {other:?}"))
    }

    /// Checks that each value has one revision only, and comes from a write to the same key that
    /// may have been applied.
    fn check_unique_revisions(&self) -> Vec<String> {
        let mut violations = Vec::new();
        let mut positions: BTreeMap<&str, (&str, Revision)> = BTreeMap::new();
        let all = self.of.iter().flat_map(|(key, of)| of.iter().map(move |(at, v)| (*key, *at, v)));
        for (key, at, value) in all {
            let Some(value) = value.as_deref() else { continue };
            if let Some((other, before)) = positions.insert(value, (key, at)) {
                let both = format!("{other} at {before} and {key} at {at}");
                violations.push(format!("{value} was written once and happened twice: {both}"));
            }
            match self.writes.get(value) {
                None => violations.push(format!("{key} at {at}: nobody wrote {value}")),
                Some(write) if write.action.key() != key => {
                    violations.push(format!("{key} at {at} has a value of another key: {write:?}"));
                }
                Some(write) if write.end == OpResult::Failed => {
                    violations
                        .push(format!("it failed, yet {key} has its value at {at}: {write:?}"));
                }
                Some(_) => {}
            }
        }
        violations
    }

    /// Returns the newest known version of a key at or before a revision.
    pub(super) fn at(&self, key: &str, revision: Revision) -> Option<(Revision, &Version)> {
        let (at, version) = self.of.get(key)?.range(..=revision).next_back()?;
        Some((*at, version))
    }

    /// Returns all known versions from a revision on, ordered by revision.
    pub(super) fn from(&self, revision: Revision) -> Vec<(Revision, &'a str, Version)> {
        let all = self.of.iter().flat_map(|(key, of)| {
            of.range(revision..).map(|(at, version)| (*at, *key, version.clone()))
        });
        let mut all: Vec<_> = all.collect();
        all.sort();
        all
    }

    /// Returns whether a deletion with an unknown revision may have deleted the key before `now`.
    pub(super) fn may_be_gone(&self, key: &str, now: Micros) -> bool {
        self.maybe_deleted.get(key).is_some_and(|called| *called < now)
    }
}
