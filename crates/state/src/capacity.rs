//! How large the state may become, so that every server can hold it.
//!
//! Each server logs its own capacity. `apply` goes by the smallest, and so decides alike on servers
//! of different sizes. All sizes are bytes as [`Usage`] counts them.

use std::fmt;

use serde::{Deserialize, Serialize};

use remora_model::{NodeId, Revision};

use crate::State;
use crate::footprint::{self, Usage};

/// Old versions and tombstones each get a sixteenth of the capacity, up to this size, however full
/// the state is. Watches and blocking queries need some of both.
const HISTORY_RESERVE: u64 = 32 * 1024 * 1024;
/// About 300 MiB on the disk.
const LOW_DISK: u64 = 64 * 1024 * 1024;

/// The size of the largest state that one server can hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    pub memory: u64,
    /// On the volume of its data directory, if that had no other files.
    pub volume: u64,
    /// On that volume beside the other files, but at most `memory`. It bounds only history:
    /// otherwise one full disk would stop the writes of the whole cluster.
    pub available: u64,
}

impl Capacity {
    /// Returns true if other files leave the server so little that its log may soon find no room.
    pub fn is_disk_low(self, usage: Usage) -> bool {
        // Otherwise the bound on live data is reached first.
        let is_limit = self.available < self.memory.min(self.volume) / 4 * 3;
        is_limit && self.available < 2 * usage.live() + LOW_DISK.min(self.volume / 4)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resource {
    Memory,
    Disk,
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Resource::Memory => "memory",
            Resource::Disk => "disk",
        })
    }
}

/// The bounds that follow from the capacities of all servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// The smallest capacity, and where it comes from.
    pub total: u64,
    pub server: NodeId,
    pub resource: Resource,
    available: u64,
}

impl Bounds {
    /// Returns the size of live data up to which keys, leases and sessions may grow.
    pub fn live(self) -> u64 {
        self.total / 4 * 3
    }

    /// Returns the size up to which the catalog and ACLs may grow. An eighth is theirs alone, so that
    /// keys cannot stop registrations and logins.
    pub fn catalog(self, usage: Usage) -> u64 {
        self.live().saturating_sub(usage.keys) + self.total / 8
    }

    /// Returns the size of the largest backup file. That of a full state has a little more than the
    /// capacity if its values do not compress.
    pub(crate) fn staged(self, usage: Usage) -> u64 {
        (self.total / 4).saturating_mul(5).min(self.restore_room(usage))
    }

    /// Returns how much live data may be read from the staged file.
    pub(crate) fn restored(self, usage: Usage) -> u64 {
        self.total.min(self.restore_room(usage).saturating_sub(usage.staged))
    }

    /// A server holds the old data, the file and the new data at once.
    fn restore_room(self, usage: Usage) -> u64 {
        (self.total / 8).saturating_mul(23).saturating_sub(usage.live())
    }

    pub fn tombstones(self) -> u64 {
        HISTORY_RESERVE.min(self.total / 16)
    }

    /// Returns the size above which old versions are compacted.
    pub fn versions(self, usage: Usage) -> u64 {
        let others = usage.total() - usage.versions;
        self.total.min(self.available).saturating_sub(others).max(self.tombstones())
    }
}

impl State {
    /// Returns what a server has logged, if anything.
    pub fn capacity(&self, server: NodeId) -> Option<Capacity> {
        self.capacities.get(&server).copied()
    }

    /// Returns `None` until a server has logged its capacity.
    pub fn bounds(&self) -> Option<Bounds> {
        self.bounds
    }

    /// Returns about the size at which a server's history shrinks, for the quota or the capacity.
    pub fn max_history(&self) -> Option<u64> {
        let usage = self.usage();
        let overhead = self.old_versions(self.history.as_ref()?) - self.history_size();
        let by_quota = self.max_history_size() + overhead;
        Some(self.bounds?.versions(usage).min(by_quota) + usage.tombstones)
    }

    /// Returns false if a new server with this capacity could not hold the live data, or would put
    /// the cluster above its bound. One of about the size of the smallest can still replace that.
    pub fn admits_server(&self, capacity: u64) -> bool {
        let lowered = self.bounds.filter(|bounds| capacity < bounds.total / 8 * 7);
        let max = lowered.map(|bounds| Bounds { total: capacity, ..bounds }.live());
        self.usage().live() <= max.unwrap_or(capacity.saturating_mul(2))
    }

    /// For a cluster below `Feature::Capacity`: returns the bounds that one server would set, and the
    /// revision to compact at if history exceeds them.
    pub fn preview_bounds(
        &self,
        server: NodeId,
        capacity: Capacity,
    ) -> Option<(Bounds, Option<Revision>)> {
        let mut state = self.clone();
        state.put_capacity(server, Some(capacity));
        Some((state.bounds?, state.compaction_for_capacity(self.usage(), usize::MAX)))
    }

    pub(crate) fn put_capacity(&mut self, server: NodeId, capacity: Option<Capacity>) {
        remora_access::table_diff::put_row(&mut self.capacities, &server, capacity.as_ref());
        let available = self.capacities.values().map(|it| it.available).min().unwrap_or_default();
        let all = self.capacities.iter().flat_map(|(&server, capacity)| {
            [(capacity.memory, Resource::Memory), (capacity.volume, Resource::Disk)]
                .map(|(total, resource)| Bounds { total, server, resource, available })
        });
        self.bounds = all.min_by_key(|bounds| bounds.total);
    }

    /// Returns the revision for one step of compaction, if old versions exceed their bound. A step
    /// frees a little more than it must, so that not every write has to compact.
    pub(crate) fn compaction_for_capacity(
        &self,
        usage: Usage,
        max_events: usize,
    ) -> Option<Revision> {
        let max = self.bounds?.versions(usage);
        let surplus = usage.versions.checked_sub(max + 1)? + max / 16;
        self.history.as_ref()?.compaction_for_space(surplus, max_events, footprint::VERSION)
    }

    /// The same for the revision up to which tombstones are removed.
    pub(crate) fn floor_for_capacity(&self, max_tombstones: usize) -> Option<Revision> {
        let max = self.bounds?.tombstones();
        let mut surplus = self.tombstones_size.checked_sub(max + 1)? + max / 16;
        let mut floor = None;
        for (revision, key) in self.deletions.iter().take(max_tombstones) {
            floor = Some(*revision);
            let Some(rest) = surplus.checked_sub(footprint::tombstone(key)) else { break };
            surplus = rest;
        }
        floor
    }

    pub(crate) fn exceeds_history_bounds(&self) -> bool {
        let usage = self.usage();
        self.bounds.is_some_and(|bounds| {
            usage.versions > bounds.versions(usage) || usage.tombstones > bounds.tombstones()
        })
    }
}
