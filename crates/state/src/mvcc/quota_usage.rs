//! The size that counts against the quota.

use remora_model::{ClusterTime, Revision};

use super::history::History;
use crate::State;
use crate::rows::{KeyRow, SessionRow};

/// The overhead of one version of a key beside its key and value: its numbers and its entries in
/// the tables.
pub const VERSION: u64 = 128;
/// The size of a lease.
pub const LEASE: u64 = 128;

/// The overhead of a session beside its strings, and of a lock delay beside its key.
const SESSION: u64 = 384;
const DELAY: u64 = 128;
/// The overhead of a string in a list beside its bytes.
const LIST: usize = 48;

/// The maximum number of events that one command may compact besides its own work.
pub const STEP: usize = 1024;
/// The maximum number of events for a command that only compacts.
const FULL_STEP: usize = 4 * STEP;

/// Returns the size of one version of a key.
pub fn version(key: &[u8], row: Option<&KeyRow>) -> u64 {
    VERSION + (key.len() + row.map_or(0, |row| row.value.len())) as u64
}

/// Returns the size of a session.
pub fn session(row: &SessionRow) -> u64 {
    let def = &row.def;
    let checks: usize = def.all_checks().map(|id| LIST + id.len()).sum();
    let namespaces = def.service_checks.iter().flatten().map(|check| check.namespace.len());
    let strings = def.name.len() + def.node.len() + def.ttl_text.len();
    SESSION + (checks + strings + namespaces.sum::<usize>()) as u64
}

/// Returns the size of a lock delay.
pub fn delay(key: &[u8]) -> u64 {
    DELAY + key.len() as u64
}

impl State {
    /// Returns the bytes of the current keys, the leases and the sessions, which is what would
    /// remain after compacting all history. The quota limits this size.
    pub fn live_size(&self) -> u64 {
        self.keys_size + self.leases.len() as u64 * LEASE + self.sessions.weight()
    }

    /// Returns the bytes of all stored data: `live_size` and the history. An edge has no history.
    pub fn size(&self) -> u64 {
        self.live_size() + self.history_size()
    }

    /// Returns the bytes of versions that aren't current any more.
    pub(crate) fn history_size(&self) -> u64 {
        self.history.as_ref().map_or(0, |history| history.size().saturating_sub(self.keys_size))
    }

    /// Returns the space that history may use beside the current data. An eighth of the quota stays
    /// free, but history always gets at least a 64th of it.
    fn history_budget(&self) -> u64 {
        let quota = self.identity.settings.max_quota();
        (quota - quota / 8).saturating_sub(self.live_size()).max(quota / 64)
    }

    /// Returns true if history should be compacted now, before a write has to do it.
    pub fn needs_compaction(&self) -> bool {
        self.history_exceeds_quota() || self.exceeds_history_bounds()
    }

    fn history_exceeds_quota(&self) -> bool {
        self.history_size() > self.max_history_size()
    }

    pub(crate) fn max_history_size(&self) -> u64 {
        self.history_budget() + self.identity.settings.max_quota() / 16
    }

    /// Returns the revision for one step of compaction, or `None` if history doesn't take too much
    /// space.
    pub fn quota_compaction(&self) -> Option<Revision> {
        if self.history_exceeds_quota() { self.compaction_for_space(FULL_STEP) } else { None }
    }

    /// Returns the age for one step of compaction, when everything older than `age` has to go.
    pub fn age_compaction_limit(&self, age: ClusterTime) -> ClusterTime {
        self.history.as_ref().map_or(age, |history| history.age_compaction_limit(age, FULL_STEP))
    }

    /// Returns the revision for one step of a compaction to `wanted`, when everything before `gone`
    /// was compacted already. An agent without a history counts revisions instead of events,
    /// because few revisions have more than one.
    pub fn compaction_step(&self, gone: Revision, wanted: Revision) -> Revision {
        match &self.history {
            _ if wanted > self.revision => wanted,
            Some(history) => history.step(gone, wanted, FULL_STEP),
            None => wanted.min(gone + STEP as Revision),
        }
    }

    /// Returns the revision for one step of compaction, or `None` if history fits into its space. A
    /// step scans at most `most` events, plus the rest of the last revision.
    pub fn compaction_for_space(&self, most: usize) -> Option<Revision> {
        let surplus = self.history_size().saturating_sub(self.history_budget());
        if surplus == 0 {
            return None;
        }
        self.history.as_ref()?.compaction_for_space(surplus, most, 0)
    }
}

impl History {
    /// Returns a time with about `most` events before it, but `age` at the latest. Always includes
    /// all events of the oldest time, so that each step makes progress.
    fn age_compaction_limit(&self, age: ClusterTime, most: usize) -> ClusterTime {
        let (mut seen, mut first) = (0, None);
        let old = self.from(self.compacted() + 1).map(|(_, log)| log);
        for log in old.take_while(|log| log.at < age) {
            if seen >= most && first != Some(log.at) {
                return log.at;
            }
            first.get_or_insert(log.at);
            seen += log.events.len();
        }
        age
    }

    /// Returns the first revision after `gone` by which `most` events have happened, but `wanted`
    /// at the latest.
    fn step(&self, gone: Revision, wanted: Revision, most: usize) -> Revision {
        let mut seen = 0;
        let going = self.from(gone.max(self.compacted()) + 1);
        let mut going = going.take_while(|(revision, _)| *revision < wanted);
        let last = going.find(|(_, log)| {
            seen += log.events.len();
            seen >= most
        });
        last.map_or(wanted, |(revision, _)| revision)
    }

    /// Returns the revision up to which a compaction frees this many bytes, scanning about `most`
    /// events. Each version counts with `overhead` beyond its size for the quota.
    pub(crate) fn compaction_for_space(
        &self,
        bytes: u64,
        most: usize,
        overhead: u64,
    ) -> Option<Revision> {
        let (mut freed, mut seen, mut upto) = (0, 0, None);
        for (revision, log) in self.from(self.compacted() + 1) {
            if freed >= bytes || seen >= most {
                break;
            }
            for event in log.events.iter() {
                let before = log.events.replaced(&event.key);
                freed += before
                    .map_or(0, |before| overhead + version(&event.key, before.row.as_deref()));
                if event.row.is_none() {
                    freed += overhead + version(&event.key, None);
                }
            }
            seen += log.events.len();
            upto = Some(revision);
        }
        upto
    }
}
