//! The newest revisions, on agents without history.

use std::sync::Arc;

use imbl::OrdMap;

use remora_model::{Revision, limits};

use super::history::{HistoryEvent, KeyEvent};

/// The events after revision `since`. Bounded: the oldest revisions are evicted first.
#[derive(Debug, Clone, Default)]
pub struct RecentRevisions {
    since: Revision,
    /// Events below this revision must not be returned any more. 0 if no compaction is known.
    compacted: Revision,
    log: OrdMap<Revision, Arc<RecentRevision>>,
    bytes: usize,
}

/// The events of one revision, with the previous rows of their keys.
#[derive(Debug)]
struct RecentRevision {
    events: Vec<HistoryEvent>,
    bytes: usize,
}

impl RecentRevisions {
    /// Returns an empty log, which knows nothing of `revision` and earlier ones.
    pub fn after(revision: Revision) -> RecentRevisions {
        RecentRevisions { since: revision, ..RecentRevisions::default() }
    }

    pub fn compacted(&self) -> Revision {
        self.compacted
    }

    /// Returns true if all events since this revision, inclusive, are known.
    pub fn reaches(&self, revision: Revision) -> bool {
        revision > self.since
    }

    pub fn compact(&mut self, revision: Revision) {
        self.compacted = self.compacted.max(revision);
    }

    pub fn push(&mut self, revision: Revision, events: Vec<HistoryEvent>) {
        let bytes = events.iter().map(HistoryEvent::bytes).sum();
        self.bytes += bytes;
        self.log.insert(revision, Arc::new(RecentRevision { events, bytes }));
        while self.log.len() > limits::RECENT_REVISIONS || self.bytes > limits::RECENT_BYTES {
            let Some((oldest, gone)) = self.log.get_min().cloned() else { return };
            self.log.remove(&oldest);
            self.bytes -= gone.bytes;
            self.since = oldest;
        }
    }

    pub fn from(
        &self,
        revision: Revision,
    ) -> impl Iterator<Item = (Revision, &[HistoryEvent])> + '_ {
        self.log.range(revision..).map(|(at, recent)| (*at, recent.events.as_slice()))
    }
}

impl HistoryEvent {
    fn bytes(&self) -> usize {
        let HistoryEvent { event: KeyEvent { key, row }, prev, .. } = self;
        let rows = row.iter().chain(prev);
        size_of::<HistoryEvent>() + key.len() + rows.map(|row| row.value.len()).sum::<usize>()
    }
}
