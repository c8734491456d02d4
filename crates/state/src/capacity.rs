//! How large the state may become on the servers that the cluster has.
//!
//! Each server logs its own [`Capacity`], and the leader logs the [`MajorityCapacity`] of the voters.
//! `apply` reads only those numbers, and so decides alike on servers of different sizes. Users see
//! the result as one number: see [`quota`].
//!
//! Feature level 7 goes by the smallest server instead. Its logs must replay as before, so both
//! levels have their own way to derive the [`Bounds`], and share the code that enforces them. All
//! sizes are bytes as [`Usage`] counts them.

pub(crate) mod quota;

use std::fmt;

use serde::{Deserialize, Serialize};

use remora_model::{Feature, NodeId, Revision};

use crate::State;
use crate::footprint::{self, Usage};

/// Old versions and tombstones each get a sixteenth of the capacity, up to this size, however full
/// the state is. Watches and blocking queries need some of both.
const HISTORY_RESERVE: u64 = 32 * 1024 * 1024;
/// About 300 MiB on the disk.
const LOW_DISK: u64 = 64 * 1024 * 1024;
/// How much more a byte of overhead or of the catalog weighs than a byte of a value. A restore or a
/// large deletion copies every row at once, but only points to the values.
const ROW_WEIGHT: u64 = 2;

/// The size of the state up to which one server keeps history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    pub memory: u64,
    /// On the volume of its data directory, if that had no other files.
    pub volume: u64,
    /// On that volume beside the other files, but at most `memory`. It bounds only history, because
    /// other files come and go.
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

/// What a majority of the voters can hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MajorityCapacity {
    /// The largest quota that fits into memory and disk.
    pub quota: u64,
    /// The same for memory alone.
    pub memory_quota: u64,
    /// The most that a quota of an operator lets the data take of the memory. Rows count three times.
    pub ceiling: u64,
    /// The smallest server of that majority, and what limits it.
    pub server: NodeId,
    pub resource: Resource,
    /// The size of the state up to which history is kept.
    pub total: u64,
    /// The same for now, while memory or disks are short.
    pub available: u64,
    /// The memory for the old data, what is staged and the new data of a restore together.
    pub restore: u64,
}

/// The sizes that `apply` enforces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// The size of the state up to which history is kept. The reserves are shares of it.
    pub total: u64,
    pub server: NodeId,
    pub resource: Resource,
    available: u64,
    /// The quota without a setting, before its maximum applies.
    automatic: u64,
    live: u64,
    max_file: u64,
    max_restored: u64,
    restore_room: u64,
    /// False at feature level 7.
    pub(crate) discounts_values: bool,
}

impl Bounds {
    /// Returns the bounds of feature level 7, whose fractions are frozen.
    fn of_smallest(total: u64, server: NodeId, resource: Resource, available: u64) -> Bounds {
        Bounds {
            total,
            server,
            resource,
            available,
            automatic: total / 4 * 3,
            live: total / 4 * 3,
            max_file: (total / 4).saturating_mul(5),
            max_restored: total,
            restore_room: (total / 8).saturating_mul(23),
            discounts_values: false,
        }
    }

    /// `explicit_quota` raises only the bound on live data: history and restores need real room.
    pub(crate) fn of_majority(
        capacity: MajorityCapacity,
        explicit_quota: Option<u64>,
        usage: Usage,
    ) -> Bounds {
        let MajorityCapacity { quota, memory_quota, ceiling, total, .. } = capacity;
        // The quota counts these bytes twice. A disk needs them once, and the ceiling three times:
        // it has no second state, whose room would absorb the copies of a large deletion.
        let rows = usage.live() - 2 * usage.value_discount;
        let automatic = memory_quota.min(quota.saturating_add(rows));
        let explicit = explicit_quota.unwrap_or_default().min(ceiling.saturating_sub(rows));
        Bounds {
            total,
            server: capacity.server,
            resource: capacity.resource,
            available: capacity.available,
            automatic: quota,
            live: automatic.max(explicit) / ROW_WEIGHT,
            // A file has history too, and its values may not compress.
            max_file: quota.saturating_add(quota / 4),
            // The backup may be that of a cluster above its quota.
            max_restored: memory_quota.min(quota.saturating_mul(ROW_WEIGHT)) / 2 * 3,
            // The reserve of the catalog counts twice in the new data, but takes its memory once.
            restore_room: capacity.restore.saturating_add(total / 8),
            discounts_values: true,
        }
    }

    /// Returns the usage as it counts against [`Bounds::live`].
    pub fn weigh(self, usage: Usage) -> Usage {
        if self.discounts_values { usage.discounted() } else { usage }
    }

    /// Converts a weighed size, so that a byte of a value is a byte of the quota.
    pub(crate) fn in_quota_bytes(self, weighed: u64) -> u64 {
        if self.discounts_values { weighed.saturating_mul(ROW_WEIGHT) } else { weighed }
    }

    /// Returns the weighed size of live data up to which keys, leases and sessions may grow.
    pub fn live(self) -> u64 {
        self.live
    }

    /// Returns the size up to which the catalog and ACLs may grow. An eighth of the total is theirs
    /// alone, so that keys cannot stop registrations and logins.
    pub fn catalog(self, usage: Usage) -> u64 {
        self.live.saturating_sub(self.weigh(usage).keys) + self.total / 8
    }

    /// Returns the memory for what is staged and what is decoded from that.
    pub(crate) fn restore_room(self, usage: Usage) -> u64 {
        self.restore_room.saturating_sub(usage.live())
    }

    /// Returns the size of the largest backup file.
    pub(crate) fn staged(self, usage: Usage) -> u64 {
        self.max_file.min(self.restore_room(usage))
    }

    /// Returns how much live data may be read from the staged file, in bytes of the quota. A server
    /// holds the old data, all that is staged and that data at once.
    pub(crate) fn restored(self, usage: Usage) -> u64 {
        self.max_restored.min(self.restore_room(usage).saturating_sub(usage.staged))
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

impl Usage {
    fn discounted(self) -> Usage {
        Usage { keys: self.keys - self.value_discount, value_discount: 0, ..self }
    }

    /// Returns the live data in bytes of the quota: values count once, and all else twice.
    pub(crate) fn charge(self) -> u64 {
        self.discounted().live() * ROW_WEIGHT
    }
}

impl State {
    /// Returns what a server has logged, if anything.
    pub fn capacity(&self, server: NodeId) -> Option<Capacity> {
        self.capacities.get(&server).copied()
    }

    /// Returns what the leader has logged, if anything.
    pub fn majority_capacity(&self) -> Option<MajorityCapacity> {
        self.majority_capacity
    }

    /// Returns whether a server with this much room for a restore is clearly smaller than most voters.
    /// Machines of one type differ slightly.
    pub fn is_below_majority(&self, room: u64) -> bool {
        self.majority_capacity.is_some_and(|it| room < it.restore - it.restore / 16)
    }

    /// Returns `None` until a capacity has been logged.
    pub fn bounds(&self) -> Option<Bounds> {
        self.bounds_for(self.usage())
    }

    /// Like [`State::bounds`], for a caller that has the usage already.
    pub(crate) fn bounds_for(&self, usage: Usage) -> Option<Bounds> {
        self.bounds_with(self.identity.settings.explicit_quota(), usage)
    }

    fn bounds_with(&self, explicit_quota: Option<u64>, usage: Usage) -> Option<Bounds> {
        if !self.supports(Feature::MajorityQuota) {
            return self.smallest_bounds;
        }
        Some(Bounds::of_majority(self.majority_capacity?, explicit_quota, usage))
    }

    /// Returns about the size at which a server's history shrinks, for the quota or the capacity.
    pub fn max_history(&self) -> Option<u64> {
        let usage = self.usage();
        let overhead = self.old_versions(self.history.as_ref()?) - self.history_size();
        let by_quota = self.max_history_size() + overhead;
        Some(self.bounds_for(usage)?.versions(usage).min(by_quota) + usage.tombstones)
    }

    /// Returns false if a new server with this capacity could not even load the live data. At
    /// feature level 7, also if it would put the cluster above its bound. One of about the size of
    /// the smallest can still replace that.
    pub fn admits_server(&self, capacity: u64) -> bool {
        if self.supports(Feature::MajorityQuota) {
            // A capacity is less than a quarter of the memory.
            return self.usage().live() <= capacity.saturating_mul(3);
        }
        let lowers = self.smallest_bounds.is_some_and(|bounds| capacity < bounds.total / 8 * 7);
        self.usage().live() <= if lowers { capacity / 4 * 3 } else { capacity.saturating_mul(2) }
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
        let usage = self.usage();
        let bounds = state.bounds_for(usage)?;
        Some((bounds, state.compaction_for_capacity(bounds, usage, usize::MAX)))
    }

    pub(crate) fn put_capacity(&mut self, server: NodeId, capacity: Option<Capacity>) {
        remora_access::table_diff::put_row(&mut self.capacities, &server, capacity.as_ref());
        let available = self.capacities.values().map(|it| it.available).min().unwrap_or_default();
        let all = self.capacities.iter().flat_map(|(&server, capacity)| {
            [(capacity.memory, Resource::Memory), (capacity.volume, Resource::Disk)]
                .map(|(total, resource)| Bounds::of_smallest(total, server, resource, available))
        });
        self.smallest_bounds = all.min_by_key(|bounds| bounds.total);
    }

    /// Returns the revision for one step of compaction, if old versions exceed their bound. A step
    /// frees a little more than it must, so that not every write has to compact.
    pub(crate) fn compaction_for_capacity(
        &self,
        bounds: Bounds,
        usage: Usage,
        max_events: usize,
    ) -> Option<Revision> {
        let max = bounds.versions(usage);
        let surplus = usage.versions.checked_sub(max + 1)? + max / 16;
        self.history.as_ref()?.compaction_for_space(surplus, max_events, footprint::VERSION)
    }

    /// The same for the revision up to which tombstones are removed.
    pub(crate) fn floor_for_capacity(
        &self,
        bounds: Bounds,
        max_tombstones: usize,
    ) -> Option<Revision> {
        let max = bounds.tombstones();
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
        self.bounds_for(usage).is_some_and(|bounds| {
            usage.versions > bounds.versions(usage) || usage.tombstones > bounds.tombstones()
        })
    }
}
