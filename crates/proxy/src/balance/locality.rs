//! Locality-aware balancing: traffic stays in the local zone while enough of its endpoints are
//! healthy.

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

/// The endpoints of a service, the nearest first.
#[derive(Debug)]
pub struct LocalitySet<T> {
    policy: Policy,
    /// One non-empty set for each distance, with the cumulative share of the traffic that goes no
    /// farther.
    tiers: Vec<(f64, EndpointSet<T>)>,
}

impl<T: SetMember> LocalitySet<T> {
    /// Creates a set. `registered` counts the endpoints of each distance, the unhealthy ones too.
    /// `turn`: see [`EndpointSet::new`].
    pub fn new(
        policy: Policy,
        members: Vec<(Distance, T)>,
        registered: [usize; 3],
        turn: u64,
    ) -> LocalitySet<T> {
        let mut of_distance: [Vec<T>; 3] = [const { Vec::new() }; 3];
        for (distance, member) in members {
            if let Some(tier) = of_distance.get_mut(distance as usize) {
                tier.push(member);
            }
        }
        let mut stays = 0.0;
        let mut tiers = Vec::new();
        for (members, registered) in of_distance.into_iter().zip(registered) {
            if !members.is_empty() {
                let healthy = members.len() as f64 / registered.max(members.len()) as f64;
                stays += (1.0 - stays) * (healthy * OVERPROVISIONING).min(1.0);
                tiers.push((stays, EndpointSet::new(policy, members, turn)));
            }
        }
        LocalitySet { policy, tiers }
    }

    pub fn members(&self) -> impl Iterator<Item = &T> {
        self.tiers.iter().flat_map(|(_, set)| set.members())
    }

    pub fn len(&self) -> usize {
        self.tiers.iter().map(|(_, set)| set.members().len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.tiers.is_empty()
    }

    /// Returns a member for which `usable` is true; see [`EndpointSet::pick`]. If there is none at
    /// the distance that was drawn, the others are searched, the nearest first.
    pub fn pick(
        &self,
        now: Duration,
        key: Option<u64>,
        rng: &mut impl Rng,
        usable: impl Fn(&T) -> bool,
    ) -> Option<&T> {
        let drawn = match &self.tiers[..] {
            [] => return None,
            [_] => 0,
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
        sets.find_map(|(_, set)| set.pick(now, key, rng, &usable))
    }
}
