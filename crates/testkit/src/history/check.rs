//! Checks linearizability by revision: sort by time and sweep.

use super::versions::Versions;
use super::{Action, History, Micros, OpResult, Operation, ReadResult, Revision};

/// Returns the revision that an operation proves to have existed when it returned.
fn reached(operation: &Operation) -> Option<Revision> {
    match &operation.end {
        OpResult::Wrote(revision) => *revision,
        OpResult::Read(seen) => Some(seen.revision),
        OpResult::Failed | OpResult::Unknown => None,
    }
}

pub(super) fn operations(history: &History, versions: &Versions<'_>) -> Vec<String> {
    let mut violations = real_time(history);
    for operation in &history.operations {
        match (&operation.action, &operation.end) {
            (_, OpResult::Read(seen)) => violations.extend(check_read(operation, seen, versions)),
            (Action::Cas { key, expected, .. }, OpResult::Wrote(Some(revision))) => {
                violations.extend(check_comparison(operation, key, *expected, *revision, versions));
            }
            _ => {}
        }
    }
    violations
}

/// Checks the real-time order. An operation that is called after another has returned must see at
/// least its revision, and a write must create a newer one. Stale reads are exempt.
fn real_time(history: &History) -> Vec<String> {
    let mut ends: Vec<(Micros, Revision, &Operation)> = history
        .operations
        .iter()
        .filter_map(|operation| Some((operation.returned, reached(operation)?, operation)))
        .collect();
    ends.sort_by_key(|(returned, revision, _)| (*returned, *revision));
    let mut calls: Vec<&Operation> = history.operations.iter().collect();
    calls.sort_by_key(|operation| operation.called);
    let (mut violations, mut highest) = (Vec::new(), None::<(Revision, &Operation)>);
    let mut ends = ends.into_iter().peekable();
    for operation in calls {
        while let Some((_, revision, ended)) = ends.next_if(|(at, ..)| *at < operation.called) {
            if highest.is_none_or(|(before, _)| before < revision) {
                highest = Some((revision, ended));
            }
        }
        let (Some((before, first)), Some(own)) = (highest, reached(operation)) else { continue };
        let behind = match (&operation.action, &operation.end) {
            (Action::StaleGet { .. }, _) => false,
            (_, OpResult::Read(_)) => own < before,
            _ => own <= before,
        };
        if behind {
            violations
                .push(format!("{operation:?} was called after {first:?}, but is not after it"));
        }
    }
    violations
}

/// Checks that a read returned the newest version at its revision.
fn check_read(operation: &Operation, seen: &ReadResult, versions: &Versions<'_>) -> Option<String> {
    let key = operation.action.key();
    let known = versions.at(key, seen.revision);
    let missed = match (&seen.value, known) {
        (Some((_, at)), Some((newest, _))) => newest > *at,
        (None, Some((_, Some(_)))) => !versions.may_be_gone(key, operation.returned),
        _ => false,
    };
    missed.then(|| format!("{operation:?} missed {known:?}"))
}

/// Checks that the comparison of a compare-and-set was true of the version before it.
fn check_comparison(
    operation: &Operation,
    key: &str,
    expected: Revision,
    revision: Revision,
    versions: &Versions<'_>,
) -> Option<String> {
    let before = versions.at(key, revision.saturating_sub(1));
    let right = match before {
        Some((_, Some(_))) if expected == 0 => versions.may_be_gone(key, operation.returned),
        Some((at, Some(_))) => at == expected,
        Some((_, None)) => expected == 0,
        None => true,
    };
    (!right).then(|| format!("{operation:?} came after {before:?}"))
}

/// Checks that no acknowledged write is missing at the end.
pub(super) fn last(history: &History, versions: &Versions<'_>) -> Vec<String> {
    let Some(last) = &history.last else { return Vec::new() };
    let mut violations = Vec::new();
    let mut keys: Vec<&str> = history.operations.iter().map(|op| op.action.key()).collect();
    keys.sort_unstable();
    keys.dedup();
    for key in keys {
        let found = last.iter().find(|(name, ..)| name == key);
        let known = versions.at(key, Revision::MAX);
        let lost = match (found, known) {
            (Some((_, _, at)), Some((newest, _))) => newest > *at,
            (None, Some((_, Some(_)))) => !versions.may_be_gone(key, Micros::MAX),
            _ => false,
        };
        if lost {
            violations.push(format!("{key}: {known:?} is lost, at the end there is {found:?}"));
        }
    }
    violations
}
