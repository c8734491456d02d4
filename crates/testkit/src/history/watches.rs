//! Checks etcd's six guarantees for watches.

use std::collections::BTreeSet;

use super::Revision;
use super::versions::Versions;

/// A put (`value` is `Some`) or a deletion of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub revision: Revision,
    pub key: String,
    pub value: Option<String>,
    /// The number of the message that contained the event, counted from the start of the watch.
    pub message: u64,
}

/// A watch, which may have been resumed over several connections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Watch {
    pub name: String,
    pub prefix: String,
    /// The requested start revision.
    pub from: Revision,
    pub events: Vec<Event>,
    /// Revisions up to which the server reported the watch as complete, and the number of events
    /// received by then.
    pub bookmarks: Vec<(Revision, usize)>,
    /// Revisions from which the client resumed the watch, and the number of events received by
    /// then.
    pub resumed: Vec<(Revision, usize)>,
}

impl Watch {
    pub(super) fn check(&self, versions: &Versions<'_>) -> Vec<String> {
        let mut violations = self.check_order();
        violations.extend(self.check_complete(versions));
        violations.extend(self.check_bookmarks());
        let name = &self.name;
        violations.into_iter().map(|why| format!("watch {name}: {why}")).collect()
    }

    /// Checks the guarantees *ordered*, *unique* and *atomic*.
    fn check_order(&self) -> Vec<String> {
        let mut violations = Vec::new();
        for (before, event) in self.events.iter().zip(self.events.iter().skip(1)) {
            if event.revision < before.revision {
                violations.push(format!("not ordered: {event:?} comes after {before:?}"));
            }
            if event.revision == before.revision && event.message != before.message {
                violations.push(format!("not atomic: {before:?} and {event:?} came apart"));
            }
        }
        let mut positions: Vec<(Revision, &str)> =
            self.events.iter().map(|event| (event.revision, event.key.as_str())).collect();
        positions.sort_unstable();
        for (one, other) in positions.iter().zip(positions.iter().skip(1)) {
            if one == other {
                violations.push(format!("not unique: {} at {} came twice", one.1, one.0));
            }
        }
        let early = self.events.iter().filter(|event| event.revision < self.from);
        violations.extend(early.map(|event| format!("{event:?} is from before {}", self.from)));
        violations
    }

    /// Checks *reliable* and *resumable*: no event between the first and the last revision is
    /// missing.
    fn check_complete(&self, versions: &Versions<'_>) -> Vec<String> {
        let marked = self.bookmarks.iter().map(|(revision, _)| *revision).max();
        let upto = self.events.iter().map(|event| event.revision).max().max(marked);
        let Some(upto) = upto else { return Vec::new() };
        let known = versions.from(self.from).into_iter();
        let received: BTreeSet<(Revision, &str)> =
            self.events.iter().map(|event| (event.revision, event.key.as_str())).collect();
        known
            .filter(|(at, key, _)| *at <= upto && key.starts_with(&self.prefix))
            .filter(|(at, key, _)| !received.contains(&(*at, *key)))
            .map(|missed| format!("not reliable: {missed:?} is left out"))
            .collect()
    }

    /// Checks *bookmarkable*: no event arrives after a bookmark that covers it, and no bookmark is
    /// older than the start of the watch or than an event already received. Checks *resumable*: no
    /// event after a resumption is older than its start revision.
    fn check_bookmarks(&self) -> Vec<String> {
        let mut violations = Vec::new();
        let mut highest = self.from;
        for (revision, received) in &self.bookmarks {
            let last_event = received.checked_sub(1).and_then(|last| self.events.get(last));
            highest = highest.max(last_event.map_or(0, |event| event.revision));
            if *revision < highest {
                violations.push(format!("not bookmarkable: a mark at {revision} after {highest}"));
            }
            highest = highest.max(*revision);
        }
        for (revision, received) in &self.bookmarks {
            let late =
                self.events.iter().skip(*received).filter(|event| event.revision <= *revision);
            violations
                .extend(late.map(|event| format!("not bookmarkable: {event:?} after {revision}")));
        }
        for (revision, received) in &self.resumed {
            let late =
                self.events.iter().skip(*received).filter(|event| event.revision < *revision);
            violations
                .extend(late.map(|event| format!("not resumable: {event:?}, from {revision}")));
        }
        violations
    }
}
