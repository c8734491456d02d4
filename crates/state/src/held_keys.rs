//! The keys that an edge with a view holds: those that it has asked for and may read.
//!
//! Servers decide what is sent. An edge asks for whole ranges, and gets all keys of a range or
//! none, so it can always tell a key that does not exist from one that it does not hold.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_model::{
    AclId, Feature, KeyRange, NodeId, Position, RELOAD_LOCKS, Revision, TokenId, limits,
};

use super::State;
use super::mvcc::quota_usage;
use super::rows::{Key, KeyRow};

/// The ranges that an edge has asked for, each with the servers' decision.
pub(super) type Grants = BTreeMap<KeyRange, KeyGrant>;

/// A server's decision on a range of keys that an edge has requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyGrant {
    Held,
    /// The edge's policies do not let it read every key of the range.
    Denied,
    /// The keys have more than `limits::HELD_KEYS` bytes, together with those of earlier ranges.
    TooLarge,
}

/// Why an agent cannot tell which keys a range has, or whether a service or a node exists.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotHeld {
    #[error("{0} has not arrived from the servers yet")]
    Pending(String),
    #[error(
        "this agent's policies do not let it read {0} (see its join token, or the chart's sidecar.keys)"
    )]
    Denied(String),
    #[error("{0} does not fit: this agent holds at most {max} bytes of keys",
        max = limits::HELD_KEYS)]
    TooLarge(String),
    #[error("this agent has too little memory for the catalog, and does not hold {0}")]
    NoMemory(String),
    #[error(
        "the service {0:?} is not in the `services` of the link to its datacenter, or the link's \
         token may not read it"
    )]
    NotLinked(String),
}

/// A server's response to an edge that has requested ranges of keys.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HeldKeys {
    pub(super) grants: Arc<Grants>,
    /// All keys of the ranges that are held, in order.
    pub(super) rows: Vec<(Key, Arc<KeyRow>)>,
    /// The revision at which the server has read them.
    pub revision: Revision,
}

/// The point in the history of the keys at which a server has read them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct KeysPosition {
    /// `None` if no server has stated it. No difference can start from such a position.
    pub lineage: Option<u64>,
    pub revision: Revision,
}

/// The grants and the position of the keys that an edge holds.
#[derive(Debug, Clone, Default)]
pub(super) struct HeldRanges {
    pub grants: Arc<Grants>,
    pub position: KeysPosition,
}

/// Returns the ranges whose keys are held.
pub(super) fn held_ranges(grants: &Grants) -> impl Iterator<Item = &KeyRange> {
    grants.iter().filter(|(_, grant)| **grant == KeyGrant::Held).map(|(range, _)| range)
}

impl HeldKeys {
    /// Sent in place of a checksum, so that a server answers without waiting for a change. Keys
    /// that have this checksum by chance only delay the answer.
    pub const NO_CHECKSUM: u32 = 0;

    /// Returns a checksum, by which a server detects that an edge already has these keys.
    pub fn checksum(&self) -> u32 {
        match postcard::to_vec(&(&self.grants, &self.rows)) {
            Ok(bytes) => crc32fast::hash(&bytes),
            Err(error) => unreachable!("keys are plain data: {error}"),
        }
    }
}

impl State {
    /// Returns the policies that restrict what an edge holds, if it has any.
    pub fn policies_of(&self, id: NodeId) -> Option<&Arc<[AclId]>> {
        self.member_policies.get(&id)
    }

    /// Returns the policies of a join token, if it has any and this is a server's state.
    pub fn token_policies(&self, id: TokenId) -> Option<&Arc<[AclId]>> {
        self.token_policies.get(&id)
    }

    /// Returns the policies' decision on each of the requested ranges, whatever its size.
    pub(super) fn permitted_ranges<'a>(
        &self,
        edge: NodeId,
        asked: impl IntoIterator<Item = &'a KeyRange>,
    ) -> Grants {
        let policies = self.policies_of(edge).map_or(&[][..], |policies| policies);
        // Every agent needs to see who is ahead of it in the queue of a reload.
        let slots = KeyRange::prefix(&Key::from_static(RELOAD_LOCKS.as_bytes()));
        let takes_slots = self.supports(Feature::Slots) && self.agent(edge).is_some();
        let decide = |range: &KeyRange| {
            let may_read = self.may_hold_all(edge)
                || self.acl.policies_read(policies, range)
                || takes_slots && slots.includes(range);
            (range.clone(), if may_read { KeyGrant::Held } else { KeyGrant::Denied })
        };
        asked.into_iter().take(limits::HELD_RANGES).map(decide).collect()
    }

    /// Like `permitted_ranges`, but refuses each range that exceeds the room left by those before it.
    pub(super) fn measured_ranges<'a>(
        &self,
        edge: NodeId,
        asked: impl IntoIterator<Item = &'a KeyRange>,
    ) -> Grants {
        let mut grants = self.permitted_ranges(edge, asked);
        let mut counted = BTreeSet::new();
        let mut bytes = 0;
        for (range, grant) in grants.iter_mut().filter(|(_, grant)| **grant == KeyGrant::Held) {
            let new = self.keys_in(range).filter(|(key, _)| !counted.contains(key));
            let mut sizes = new.map(|(key, row)| quota_usage::version(key, Some(row)));
            let add = |sum: u64, size| Some(sum + size).filter(|sum| *sum <= limits::HELD_KEYS);
            match sizes.try_fold(bytes, add) {
                Some(sum) => {
                    bytes = sum;
                    counted.extend(self.keys_in(range).map(|(key, _)| key));
                }
                None => *grant = KeyGrant::TooLarge,
            }
        }
        grants
    }

    /// Returns the keys of the requested ranges that an edge may hold, with a grant for each range.
    pub fn readable_keys<'a>(
        &self,
        edge: NodeId,
        asked: impl IntoIterator<Item = &'a KeyRange>,
    ) -> HeldKeys {
        let grants = self.measured_ranges(edge, asked);
        let mut rows = BTreeMap::new();
        rows.extend(held_ranges(&grants).flat_map(|range| self.keys_in(range)));
        let rows = rows.into_iter().map(|(key, row)| (key.clone(), row.clone())).collect();
        HeldKeys { grants: Arc::new(grants), rows, revision: self.revision }
    }

    /// Returns this state as one that holds only the granted ranges of keys. `remora render` reads
    /// with it what a token allows, by the rules for an edge with policies.
    pub fn with_key_grants(self, grants: BTreeMap<KeyRange, KeyGrant>) -> State {
        let position = KeysPosition { lineage: None, revision: self.revision };
        let held = HeldRanges { grants: Arc::new(grants), position };
        State { held: Some(held), ..self }
    }

    /// Returns true unless this agent holds only the keys that it uses.
    pub fn holds_all_keys(&self) -> bool {
        self.held.is_none()
    }

    /// Returns the keys that this agent holds, if its policies restrict them.
    pub fn held_keys(&self) -> Option<HeldKeys> {
        let HeldRanges { grants, position } = self.held.clone()?;
        let rows = self.keys.iter().map(|(key, row)| (key.clone(), row.clone())).collect();
        Some(HeldKeys { grants, rows, revision: position.revision })
    }

    /// Returns the ranges whose keys this agent holds, if its policies restrict them.
    pub fn held_ranges(&self) -> Option<BTreeSet<KeyRange>> {
        Some(held_ranges(&self.held.as_ref()?.grants).cloned().collect())
    }

    /// Returns the revision of the keys. An edge with policies receives keys separately from the
    /// other changes, so its keys may be older or newer than the rest of its state.
    pub fn keys_revision(&self) -> Revision {
        self.held.as_ref().map_or(self.revision, |held| held.position.revision)
    }

    /// Returns the writes that this state includes.
    pub fn position(&self) -> Position {
        Position { index: self.index, revision: self.keys_revision() }
    }

    /// Checks that this agent holds all keys of a range. Otherwise a key that is missing here may
    /// still exist in the cluster.
    pub fn holds_range(&self, range: &KeyRange) -> Result<(), NotHeld> {
        let Some(HeldRanges { grants, .. }) = &self.held else { return Ok(()) };
        let includes = |(held, grant): (&KeyRange, &KeyGrant)| {
            *grant == KeyGrant::Held && held.includes(range)
        };
        if grants.get(range) == Some(&KeyGrant::Held) || grants.iter().any(includes) {
            return Ok(());
        }
        let name = match String::from_utf8_lossy(&range.key) {
            key if range.end.is_empty() => format!("the key {key:?}"),
            key if *range == KeyRange::prefix(&range.key) => format!("every key below {key:?}"),
            _ => "every key".to_owned(),
        };
        Err(match grants.get(range) {
            Some(KeyGrant::Denied) => NotHeld::Denied(name),
            Some(KeyGrant::TooLarge) => NotHeld::TooLarge(name),
            Some(KeyGrant::Held) | None => NotHeld::Pending(name),
        })
    }
}
