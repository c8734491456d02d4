//! Orders endpoints by priority, then by locality. Within one priority, traffic stays in the local
//! zone while enough of its endpoints are healthy.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::{Rng, RngExt};

use super::{EndpointSet, Policy, SetMember, hash};

/// Overprovisioning factor: a healthy endpoint takes up to 40 % more traffic for the unhealthy ones
/// of its zone. With 7 of 10 healthy, a zone still keeps almost all of its traffic.
const OVERPROVISIONING: f64 = 1.4;

/// How far an endpoint is away.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Distance {
    /// In the same zone, or nothing is known of zones.
    #[default]
    Near,
    /// In another zone of the region.
    Region,
    Far,
}

/// The place of an endpoint in its set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Tier {
    /// Its datacenter is out of contact and may be dead, so it ranks below all others.
    pub is_stale: bool,
    /// 0 for the upstream's own service, 1 for its first fallback, and so on.
    pub priority: usize,
    pub distance: Distance,
}

/// The endpoints of an upstream, by priority.
#[derive(Debug)]
pub struct PrioritySet<T> {
    /// None of them is empty.
    levels: Vec<LocalitySet<T>>,
}

/// The endpoints of one priority, the nearest first.
#[derive(Debug)]
pub struct LocalitySet<T> {
    pub priority: usize,
    pub is_stale: bool,
    policy: Policy,
    /// One non-empty set for each distance, with the cumulative share of the traffic that goes no
    /// farther.
    tiers: Vec<(f64, EndpointSet<T>)>,
}

impl<T: SetMember> PrioritySet<T> {
    /// Creates a set. `registered` counts the endpoints of each tier, the unhealthy ones too.
    /// `turn`: see [`EndpointSet::new`].
    pub fn new(
        policy: Policy,
        members: Vec<(Tier, T)>,
        registered: &BTreeMap<Tier, usize>,
        turn: u64,
    ) -> PrioritySet<T> {
        let mut tiers: BTreeMap<Tier, Vec<T>> = BTreeMap::new();
        for (tier, member) in members {
            tiers.entry(tier).or_default().push(member);
        }
        let mut levels = BTreeMap::new();
        for (tier @ Tier { is_stale, priority, .. }, members) in tiers {
            let level = levels.entry((is_stale, priority)).or_insert(LocalitySet {
                priority,
                is_stale,
                policy,
                tiers: Vec::new(),
            });
            let registered = registered.get(&tier).copied().unwrap_or(0).max(members.len());
            let healthy = members.len() as f64 / registered as f64;
            let nearer = level.tiers.last().map_or(0.0, |(stays, _)| *stays);
            let stays = nearer + (1.0 - nearer) * (healthy * OVERPROVISIONING).min(1.0);
            level.tiers.push((stays, EndpointSet::new(policy, members, turn)));
        }
        PrioritySet { levels: levels.into_values().collect() }
    }

    /// Returns the endpoints of each priority, the preferred ones first.
    pub fn levels(&self) -> std::slice::Iter<'_, LocalitySet<T>> {
        self.levels.iter()
    }

    pub fn members(&self) -> impl Iterator<Item = &T> {
        self.levels().flat_map(LocalitySet::members)
    }

    pub fn len(&self) -> usize {
        self.levels().flat_map(|level| &level.tiers).map(|(_, set)| set.members().len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.levels.is_empty()
    }
}

impl<T: SetMember> LocalitySet<T> {
    pub fn members(&self) -> impl Iterator<Item = &T> {
        self.tiers.iter().flat_map(|(_, set)| set.members())
    }

    /// Returns a member for which `usable` is true; see [`EndpointSet::pick`]. If there is none at
    /// the distance that was drawn, the others are searched, the nearest first.
    ///
    /// A policy compares only members at one distance, so a hung one that is alone there would get every
    /// call, and its peers none to be compared by. Those go to the nearest member that has not stalled,
    /// unless they are sticky.
    pub fn pick(
        &self,
        now: Duration,
        key: Option<u64>,
        rng: &mut impl Rng,
        usable: impl Fn(&T) -> bool,
    ) -> Option<&T> {
        let drawn = match &self.tiers[..] {
            [] => return None,
            [(_, only)] => return only.pick(now, key, rng, usable),
            tiers => {
                // Traffic that no tier takes goes to the nearest tier. A key always maps to the
                // same tier.
                let point: f64 = match key {
                    Some(key) if self.policy == Policy::RingHash => {
                        hash(&key.to_ne_bytes()) as f64 / u64::MAX as f64
                    }
                    _ => rng.random(),
                };
                tiers.iter().position(|(stays, _)| point < *stays).unwrap_or(0)
            }
        };
        let others = (0..self.tiers.len()).filter(|tier| *tier != drawn);
        let mut sets = [drawn].into_iter().chain(others).filter_map(|tier| self.tiers.get(tier));
        let picked = sets.find_map(|(_, set)| set.pick(now, key, rng, &usable))?;
        let is_sticky = key.is_some() && self.policy == Policy::RingHash;
        if is_sticky || !picked.load().is_stalled(now) {
            return Some(picked);
        }
        let is_better = |member: &T| {
            let load = member.load();
            member.weight() > 0
                && usable(member)
                && load.silence.may_answer()
                && !load.is_stalled(now)
        };
        self.tiers.iter().find_map(|(_, set)| set.pick(now, None, rng, is_better)).or(Some(picked))
    }
}
