//! The difference between the keys that an edge with policies holds and those that it should hold.
//!
//! A server remembers nothing about the edge. It finds the difference from the revisions of its
//! rows and tombstones, so any server can continue where another one stopped.
//!
//! The edge states its revision, because a followed prefix may be too large to send again. A
//! comparison of checksums every 5 minutes repairs a copy that has diverged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_model::{KeyRange, NodeId, Revision, limits};

use super::State;
use super::held_keys::{Grants, HeldKeys, KeyGrant, KeysPosition, held_ranges};
use super::mvcc::quota_usage;
use super::rows::{Key, KeyRow};

/// What an edge asks for, and what it has already.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownKeys {
    /// The requested ranges, each with the last decision on it.
    ranges: BTreeMap<KeyRange, Option<KeyGrant>>,
    position: KeysPosition,
    /// The bytes of the edge's keys, as the quota counts them.
    size: u64,
    /// Asks for the grants even if none of the requested ranges has another one.
    pub needs_grants: bool,
    /// [`HeldKeys::checksum`], to be verified. That reads all keys, and replaces them all if any has
    /// changed meanwhile.
    pub checksum: Option<u32>,
}

/// Brings the keys of an edge to a new position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyDiff {
    /// The position that the difference applies to. `None` if it replaces all keys.
    pub(super) base: Option<KeysPosition>,
    pub(super) position: KeysPosition,
    /// `None` if the grants stay as they are.
    pub(super) grants: Option<Arc<Grants>>,
    /// In order: the writes and deletions in the ranges that stay held, and all keys of the ranges
    /// that become held.
    pub(super) rows: Vec<(Key, Option<Arc<KeyRow>>)>,
}

impl KnownKeys {
    /// Returns the difference for a server's statement that the keys are still those of a revision.
    pub fn unchanged_at(&self, revision: Revision) -> KeyDiff {
        let position = KeysPosition { lineage: None, revision };
        KeyDiff { base: Some(self.position), position, grants: None, rows: Vec::new() }
    }

    /// Returns the revision of the keys that the edge has.
    pub fn revision(&self) -> Revision {
        self.position.revision
    }

    /// Returns the requested ranges that a server considers.
    pub fn ranges(&self) -> impl Iterator<Item = &KeyRange> {
        self.ranges.keys().take(limits::HELD_RANGES)
    }

    fn grant(&self, range: &KeyRange) -> Option<KeyGrant> {
        self.ranges.get(range).copied().flatten()
    }
}

impl KeyDiff {
    /// Returns true if only the position advances.
    pub fn is_empty(&self) -> bool {
        self.base.is_some() && self.grants.is_none() && self.rows.is_empty()
    }

    /// Returns whether a key is written or deleted.
    pub fn has_rows(&self) -> bool {
        !self.rows.is_empty()
    }

    /// Returns the ranges that are held afterwards, or `None` if they stay the same.
    pub fn held_ranges(&self) -> Option<BTreeSet<KeyRange>> {
        self.grants.as_deref().map(|grants| held_ranges(grants).cloned().collect())
    }

    fn replacing(held: HeldKeys, lineage: Option<u64>) -> KeyDiff {
        KeyDiff {
            base: None,
            position: KeysPosition { lineage, revision: held.revision },
            grants: Some(held.grants),
            rows: held.rows.into_iter().map(|(key, row)| (key, Some(row))).collect(),
        }
    }
}

impl From<HeldKeys> for KeyDiff {
    fn from(held: HeldKeys) -> KeyDiff {
        KeyDiff::replacing(held, None)
    }
}

impl State {
    /// Returns this edge's request for these ranges, if its policies restrict its keys.
    pub fn known_keys(&self, asked: &BTreeSet<KeyRange>) -> Option<KnownKeys> {
        let held = self.held.as_ref()?;
        let asked = asked.iter().take(limits::HELD_RANGES);
        let ranges: BTreeMap<KeyRange, Option<KeyGrant>> =
            asked.map(|range| (range.clone(), held.grants.get(range).copied())).collect();
        let needs_grants = held.grants.keys().any(|range| !ranges.contains_key(range));
        let position = held.position;
        Some(KnownKeys { ranges, position, size: self.keys_size, needs_grants, checksum: None })
    }

    /// Returns the difference that gives another state the keys that this edge holds.
    pub fn held_keys_as_diff(&self) -> Option<KeyDiff> {
        Some(KeyDiff::replacing(self.held_keys()?, self.held.as_ref()?.position.lineage))
    }

    /// Returns what an edge lacks. The policies decide on every range again, whatever the edge
    /// claims to hold.
    pub fn key_diff(&self, edge: NodeId, known: &KnownKeys) -> KeyDiff {
        let all_keys = || self.readable_keys(edge, known.ranges());
        let is_intact = |diff: &KeyDiff| {
            known.checksum.is_none_or(|sum| diff.is_empty() && sum == all_keys().checksum())
        };
        let diff = self.diff_since(edge, known).filter(is_intact);
        diff.unwrap_or_else(|| KeyDiff::replacing(all_keys(), Some(self.identity.lineage)))
    }

    /// Returns `None` if the changes since the edge's position are unknown, or exceed a frame.
    fn diff_since(&self, edge: NodeId, known: &KnownKeys) -> Option<KeyDiff> {
        let KeysPosition { lineage, revision } = known.position;
        if lineage != Some(self.identity.lineage) || !self.knows_changes_after(revision) {
            return None;
        }
        // While the edge has room for the difference, the ranges need not be measured.
        let room = limits::HELD_KEYS.saturating_sub(known.size);
        let has_fit = !known.ranges.values().any(|grant| *grant == Some(KeyGrant::TooLarge));
        let unmeasured =
            || self.diff_within(known, self.permitted_ranges(edge, known.ranges()), room);
        has_fit.then(unmeasured).flatten().or_else(|| {
            self.diff_within(known, self.measured_ranges(edge, known.ranges()), limits::HELD_KEYS)
        })
    }

    /// Returns the difference that leads to these grants, unless it has more than `max_bytes`.
    fn diff_within(&self, known: &KnownKeys, grants: Grants, max_bytes: u64) -> Option<KeyDiff> {
        let mut rows = BTreeMap::new();
        let mut bytes = 0;
        let mut add = |key: &Key, row: Option<&Arc<KeyRow>>| {
            if rows.insert(key.clone(), row.cloned()).is_none() {
                bytes += quota_usage::version(key, row.map(Arc::as_ref));
            }
            (bytes <= max_bytes).then_some(())
        };
        for range in held_ranges(&grants) {
            if known.grant(range) == Some(KeyGrant::Held) {
                let mut changes = self.changes_in(range, known.position.revision);
                changes.try_for_each(|(key, row)| add(key, row))?;
            } else {
                self.keys_in(range).try_for_each(|(key, row)| add(key, Some(row)))?;
            }
        }
        let has_changed = grants.iter().any(|(range, grant)| known.grant(range) != Some(*grant));
        let lineage = Some(self.identity.lineage);
        Some(KeyDiff {
            base: Some(known.position),
            position: KeysPosition { lineage, revision: self.revision },
            grants: (has_changed || known.needs_grants).then(|| Arc::new(grants)),
            rows: rows.into_iter().collect(),
        })
    }

    /// Returns the keys that this edge loses with their ranges, apart from those in `diff.rows`.
    pub(super) fn withdrawn_keys(&self, old: &Grants, diff: &KeyDiff) -> BTreeSet<Key> {
        let Some(new) = &diff.grants else { return BTreeSet::new() };
        let stays = |range: &&KeyRange| new.get(*range) == Some(&KeyGrant::Held);
        let mut keys = BTreeSet::new();
        if diff.base.is_none() {
            keys.extend(self.keys_with_prefix(b"").map(|(key, _)| key.clone()));
        } else {
            for range in held_ranges(old).filter(|range| !stays(range)) {
                keys.extend(self.keys_in(range).map(|(key, _)| key.clone()));
            }
            // Ranges may overlap.
            for range in held_ranges(old).filter(stays).filter(|range| !range.is_empty()) {
                let kept: Vec<Key> = keys.range::<[u8], _>(range.bounds()).cloned().collect();
                for key in kept {
                    keys.remove(&key);
                }
            }
        }
        for (key, _) in &diff.rows {
            keys.remove(key);
        }
        keys
    }
}
