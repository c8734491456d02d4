//! Rebuilds the log from its records.

use std::collections::VecDeque;

use bytes::Bytes;

use super::record::{Position, Record};

/// The contents of a log when it is opened.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Recovered {
    pub vote: Option<Bytes>,
    pub committed: Option<Position>,
    pub purged: Option<Position>,
    /// Consecutive entries that follow `purged`.
    pub entries: VecDeque<(Position, Bytes)>,
}

/// An entry whose index does not follow that of the entry before it.
#[derive(Debug, thiserror::Error)]
#[error("entry {index} follows {previous}")]
pub(super) struct OutOfOrder {
    index: u64,
    previous: u64,
}

impl Recovered {
    /// Returns the position of the last entry, purged or not.
    pub fn last(&self) -> Option<Position> {
        self.entries.back().map(|(position, _)| *position).or(self.purged)
    }

    /// Returns the size of the entries after `index`, or of all entries if it is `None`.
    pub fn bytes_behind(&self, index: Option<u64>) -> u64 {
        let behind = self.entries.iter().filter(|(at, _)| Some(at.index) > index);
        behind.map(|(at, payload)| Record::Entry(*at, payload.clone()).size() as u64).sum()
    }

    /// Applies one record. Fails if it cannot follow the records before it.
    pub(super) fn apply(&mut self, record: Record) -> Result<(), OutOfOrder> {
        match record {
            Record::Entry(position, payload) => {
                if let Some((last, _)) = self.entries.back()
                    && position.index != last.index + 1
                {
                    return Err(OutOfOrder { index: position.index, previous: last.index });
                }
                self.entries.push_back((position, payload));
            }
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Committed(position) => self.committed = position,
            Record::Truncate(position) => {
                let keep = |at: &Position| position.is_some_and(|last| at.index <= last.index);
                while self.entries.back().is_some_and(|(at, _)| !keep(at)) {
                    self.entries.pop_back();
                }
            }
            Record::Purge(position) => {
                self.purged = self.purged.max(Some(position));
                while self.entries.front().is_some_and(|(at, _)| at.index <= position.index) {
                    self.entries.pop_front();
                }
            }
        }
        Ok(())
    }

    /// Returns the index of the first entry, if it does not follow the purged ones.
    pub(super) fn gap(&self) -> Option<u64> {
        let (first, _) = self.entries.front()?;
        let expected = self.purged.map_or(0, |purged| purged.index + 1);
        (first.index != expected).then_some(first.index)
    }
}
