//! Queries of past revisions. Servers know the whole history; other agents know the newest
//! revisions and pass the rest on.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_model::{KeyRange, Revision, limits};

use crate::State;
use crate::command::CommandRejected;
use crate::mvcc::history::{HistoryEvent, KeyEvent};
use crate::mvcc::key_table::KeyVersion;
use crate::mvcc::quota_usage;
use crate::mvcc::range::RangeError;
use crate::mvcc::revision_log::RevisionLog;
use crate::rows::{Key, KeyRow};
use crate::txn_etcd::{Txn, TxnDone};

/// The maximum number of revisions that are scanned for one page.
const PAGE_REVISIONS: usize = 1000;
/// The target size of a page. A single row or revision may exceed it.
const PAGE_BYTES: u64 = 1024 * 1024;

/// A query that an agent without a history sends to a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryQuery {
    Events(EventsQuery),
    /// The keys of a range at a past revision, in order and in pages.
    Rows {
        range: KeyRange,
        revision: Revision,
        /// The last key of the previous page.
        after: Option<Key>,
    },
    /// A read-only transaction that reads past revisions.
    Txn(Txn),
    /// The remaining events of revision `events.from`, after the first `told` that matched.
    Rest {
        events: EventsQuery,
        told: usize,
    },
}

/// A server's response to a `HistoryQuery`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryPage {
    Events(EventsPage),
    /// The rows, and whether there is another page.
    Rows(Vec<(Key, Arc<KeyRow>)>, bool),
    Txn(TxnDone),
    Refused(CommandRejected),
    /// Some of the events of revision `next`, because all of them exceed a frame.
    Part(EventsPage),
}

/// A query for the events of a range, starting at a revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsQuery {
    pub range: KeyRange,
    pub from: Revision,
    /// Up to this revision a page holds as many revisions as fit. After it, a page ends with each
    /// revision that has events.
    pub past: Revision,
    /// Include each key's previous row.
    pub prev: bool,
    /// The lineage of the state that the query refers to. Another lineage has another history.
    pub lineage: u64,
}

/// One page of the events that match an `EventsQuery`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsPage {
    pub events: Vec<HistoryEvent>,
    /// The revision to continue from. All earlier ones were scanned.
    pub next: Revision,
    /// The newest revision that exists.
    pub current: Revision,
}

/// A page of events under construction.
struct PageBuilder<'a> {
    query: &'a EventsQuery,
    events: Vec<HistoryEvent>,
    weight: u64,
    next: Revision,
}

impl PageBuilder<'_> {
    fn add(&mut self, revision: Revision, event: KeyEvent, prev: Option<&Arc<KeyRow>>) {
        // As in etcd, also if the same transaction has deleted the key before.
        let is_creation = event.row.as_ref().is_some_and(|row| row.create == revision);
        let past = HistoryEvent { revision, event, prev: prev.filter(|_| !is_creation).cloned() };
        self.weight += past.weight();
        self.events.push(past);
    }

    fn add_version(&mut self, log: &RevisionLog, KeyVersion { key, revision, row }: &KeyVersion) {
        let prev = if self.query.prev { log.events.replaced(key) } else { None };
        let prev = prev.and_then(|prev| prev.row.as_ref());
        self.add(*revision, KeyEvent { key: key.clone(), row: row.clone() }, prev);
    }

    /// Advances `next`, and returns true if the page ends after this revision.
    fn is_done(&mut self, revision: Revision) -> bool {
        self.next = revision + 1;
        !self.events.is_empty() && (revision > self.query.past || self.weight > PAGE_BYTES)
    }
}

impl HistoryEvent {
    /// Returns an estimate of the encoded size, as a lower bound.
    fn weight(&self) -> u64 {
        let prev = self.prev.as_deref().map_or(0, |row| quota_usage::version(&[], Some(row)));
        quota_usage::version(&self.event.key, self.event.row.as_deref()) + prev
    }
}

impl State {
    /// Returns a page of events. `RangeError::NoHistory` means that the caller must ask a server.
    pub fn events(&self, query: &EventsQuery) -> Result<EventsPage, RangeError> {
        let (current, compacted) = (self.revision, self.compacted_for(query)?);
        let (events, next) = (Vec::new(), query.from);
        let mut page = PageBuilder { query, events, weight: 0, next };
        let ended = match &self.history {
            Some(history) => {
                history.from(query.from).take(PAGE_REVISIONS).any(|(revision, log)| {
                    for event in log.events.iter().filter(|event| query.range.contains(&event.key))
                    {
                        page.add_version(log, event);
                    }
                    page.is_done(revision)
                })
            }
            None if !self.recent.reaches(query.from) => return Err(RangeError::NoHistory),
            None => self.recent.from(query.from).any(|(revision, events)| {
                for HistoryEvent { event, prev, .. } in events {
                    if query.range.contains(&event.key) {
                        let known = query.prev && revision > compacted;
                        page.add(revision, event.clone(), prev.as_ref().filter(|_| known));
                    }
                }
                page.is_done(revision)
            }),
        };
        let last = self.history.as_ref().is_none_or(|past| past.from(page.next).next().is_none());
        if last && !ended {
            page.next = page.next.max(current + 1);
        }
        Ok(EventsPage { events: page.events, next: page.next, current })
    }

    /// Returns the oldest revision at which a watch may start, or 0 if nothing was compacted. A
    /// compaction keeps the events of its own revision, but an import has none to keep.
    pub(crate) fn first_watchable(&self) -> Revision {
        let compacted = match &self.history {
            Some(history) => history.compacted(),
            None => self.recent.compacted(),
        };
        let imported = self.import.as_ref().map(|record| record.head.rebased);
        compacted.max(imported.filter(|revision| *revision > 0).map_or(0, |revision| revision + 1))
    }

    /// Returns the compacted revision, or an error if the query starts below it.
    fn compacted_for(&self, query: &EventsQuery) -> Result<Revision, RangeError> {
        let compacted = self.first_watchable();
        let gone = RangeError::Compacted { asked: query.from, compacted };
        if self.identity.lineage != query.lineage {
            // A server's answer is authoritative. An agent without a history must ask a server
            // instead.
            return Err(if self.history.is_some() { gone } else { RangeError::NoHistory });
        }
        if query.from < compacted { Err(gone) } else { Ok(compacted) }
    }

    /// Returns a page of events that fits into a frame, even if a single revision doesn't.
    fn events_page(&self, query: &EventsQuery) -> Result<HistoryPage, RangeError> {
        let mut page = self.events(query)?;
        let weight: u64 = page.events.iter().map(HistoryEvent::weight).sum();
        let last = page.events.last().map(|past| past.revision);
        let Some(last) = last.filter(|_| weight > limits::TXN_RESPONSE) else {
            return Ok(HistoryPage::Events(page));
        };
        // Only the last revision can exceed the limit, because a page ends after the revision that
        // fills it.
        page.events.retain(|past| past.revision < last);
        if page.events.is_empty() {
            return self.rest_of_revision(&EventsQuery { from: last, ..query.clone() }, 0);
        }
        page.next = last;
        Ok(HistoryPage::Events(page))
    }

    /// Returns the next part of one revision's events. The last part is an ordinary page.
    fn rest_of_revision(
        &self,
        query: &EventsQuery,
        told: usize,
    ) -> Result<HistoryPage, RangeError> {
        self.compacted_for(query)?;
        let history = self.history.as_ref().ok_or(RangeError::NoHistory)?;
        let (revision, current) = (query.from, self.revision);
        let mut part = PageBuilder { query, events: Vec::new(), weight: 0, next: revision };
        let log = history.from(revision).next().filter(|(at, _)| *at == revision);
        let events = log.iter().flat_map(|(_, log)| log.events.iter().map(move |it| (log, it)));
        for (log, event) in events.filter(|(_, event)| query.range.contains(&event.key)).skip(told)
        {
            if part.weight > PAGE_BYTES {
                let page = EventsPage { events: part.events, next: revision, current };
                return Ok(HistoryPage::Part(page));
            }
            part.add_version(log, event);
        }
        Ok(HistoryPage::Events(EventsPage { events: part.events, next: revision + 1, current }))
    }

    /// Answers the query of an agent without a history.
    pub fn read_history(&self, query: &HistoryQuery) -> HistoryPage {
        let answer = match query {
            HistoryQuery::Events(query) => self.events_page(query).map_err(CommandRejected::from),
            HistoryQuery::Rest { events, told } => {
                self.rest_of_revision(events, *told).map_err(CommandRejected::from)
            }
            HistoryQuery::Rows { range, revision, after } => {
                self.page_at(range, *revision, after.as_ref()).map_err(CommandRejected::from)
            }
            HistoryQuery::Txn(txn) => self.read_txn(txn).map(HistoryPage::Txn),
        };
        answer.unwrap_or_else(HistoryPage::Refused)
    }

    /// Returns a page of the keys in a range at a past revision, starting after a key.
    fn page_at(
        &self,
        range: &KeyRange,
        revision: Revision,
        after: Option<&Key>,
    ) -> Result<HistoryPage, RangeError> {
        let past = self.past().ok_or(RangeError::NoHistory)?;
        self.holds(revision)?;
        let (mut page, mut weight) = (Vec::new(), 0);
        let rest = after.map_or_else(|| Some(range.clone()), |after| range.after(after));
        let Some(rest) = rest else { return Ok(HistoryPage::Rows(page, false)) };
        for (key, row) in past.rows_at(&rest, revision) {
            if weight > PAGE_BYTES {
                return Ok(HistoryPage::Rows(page, true));
            }
            weight += quota_usage::version(&key, Some(&row));
            page.push((key, row));
        }
        Ok(HistoryPage::Rows(page, false))
    }
}
