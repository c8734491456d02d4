//! Detects that a server has lost acknowledged entries, which openraft would not notice.
//!
//! Such a server has also lost its vote, and could vote twice in one term. So each response to an
//! append or a vote identifies the log and its length. The leader notices the loss, and the server
//! joins again.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use remora_model::NodeId;

/// The extent of a server's log, as the server reports it in every response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogExtent {
    pub incarnation: u64,
    /// The index after its last entry.
    pub next: u64,
}

/// The entries that each server has acknowledged to this one. A server must keep what it
/// acknowledged in the present term. Of earlier terms it must keep only committed entries, as a new
/// leader may have truncated the others.
#[derive(Debug, Default)]
pub struct AckTracker {
    acked: Mutex<AckedLogs>,
}

#[derive(Debug, Default)]
struct AckedLogs {
    term: u64,
    logs: BTreeMap<u64, Log>,
    lost: BTreeSet<u64>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Log {
    incarnation: u64,
    /// The index after the highest entry that was acknowledged in this term, or committed before.
    next: u64,
    /// The index after the highest entry that was acknowledged and is committed.
    committed: u64,
}

impl AckTracker {
    /// Returns the data of a term, or `None` if the term is over.
    fn acked_in(&self, term: u64) -> Option<MutexGuard<'_, AckedLogs>> {
        let mut acked = self.acked.lock();
        if acked.term < term {
            acked.term = term;
            acked.logs.values_mut().for_each(|log| log.next = log.committed);
        }
        (acked.term == term).then_some(acked)
    }

    /// Returns what a server's log must hold when the server answers a request that is sent from
    /// now on.
    pub fn required(&self, term: u64, server: u64) -> Option<LogExtent> {
        let acked = self.acked_in(term)?;
        let log = acked.logs.get(&server).filter(|log| log.next > 0)?;
        Some(LogExtent { incarnation: log.incarnation, next: log.next })
    }

    /// Like [`AckTracker::required`], but for a response that may be given in any term.
    pub fn required_always(&self, server: u64) -> Option<LogExtent> {
        let acked = self.acked.lock();
        let log = acked.logs.get(&server).filter(|log| log.committed > 0)?;
        Some(LogExtent { incarnation: log.incarnation, next: log.committed })
    }

    /// Records that a server has every entry before `log.next` on disk. Entries before `committed`
    /// are committed.
    pub fn note(&self, term: u64, server: u64, log: LogExtent, committed: u64) {
        let Some(mut acked) = self.acked_in(term) else { return };
        let known = acked.logs.entry(server).or_default();
        known.incarnation = log.incarnation;
        known.next = known.next.max(log.next);
        known.committed = known.committed.max(known.next.min(committed));
    }

    /// Returns true if a response shows that the server has lost its log. The response must then be
    /// ignored. `required` is from before the request was sent.
    pub fn is_lost(&self, server: u64, required: Option<LogExtent>, extent: LogExtent) -> bool {
        let Some(required) = required else { return false };
        let intact = extent.incarnation == required.incarnation && extent.next >= required.next;
        if !intact && self.acked.lock().lost.insert(server) {
            tracing::error!(
                server,
                acknowledged = required.next - 1,
                ends_before = extent.next,
                "a server has lost entries that it acknowledged; its responses are ignored, and it \
                 must join again under a new id"
            );
        }
        !intact
    }

    /// Returns the servers that have lost their log.
    pub fn lost(&self) -> Vec<NodeId> {
        self.acked.lock().lost.iter().copied().map(NodeId).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extent(next: u64) -> LogExtent {
        LogExtent { incarnation: 5, next }
    }

    #[test]
    fn losing_acknowledged_entries_is_detected() {
        let acked = AckTracker::default();
        assert!(!acked.is_lost(7, acked.required(2, 7), extent(0)));
        acked.note(2, 7, extent(51), 10);
        acked.note(2, 7, extent(41), 10);
        let required = acked.required(2, 7);
        assert_eq!(required, Some(extent(51)));
        assert!(!acked.is_lost(7, required, extent(51)));
        assert!(acked.lost().is_empty());
        assert!(acked.is_lost(7, required, extent(50)));
        assert_eq!(acked.lost(), [NodeId(7)]);
        assert!(!acked.is_lost(8, acked.required(2, 8), extent(0)));
    }

    #[test]
    fn another_incarnation_under_the_same_id_counts_as_lost() {
        let acked = AckTracker::default();
        acked.note(2, 7, extent(51), 10);
        assert!(acked.is_lost(7, acked.required(2, 7), LogExtent { incarnation: 6, next: 90 }));
    }

    #[test]
    fn a_response_is_checked_against_the_acks_before_its_request() {
        let acked = AckTracker::default();
        acked.note(2, 7, extent(41), 10);
        let before = acked.required(2, 7);
        acked.note(2, 7, extent(51), 10);
        assert!(!acked.is_lost(7, before, extent(41)));
    }

    #[test]
    fn in_a_later_term_only_committed_entries_are_required() {
        let acked = AckTracker::default();
        acked.note(2, 7, extent(51), 31);
        assert_eq!(acked.required(3, 7), Some(extent(31)));
        acked.note(4, 7, extent(60), 40);
        assert_eq!(acked.required(4, 7), Some(extent(60)));
        assert_eq!(acked.required_always(7), Some(extent(40)));
        acked.note(2, 7, extent(90), 90);
        assert_eq!(acked.required(4, 7), Some(extent(60)), "that term is over");
    }
}
