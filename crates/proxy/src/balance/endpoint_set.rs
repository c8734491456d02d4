//! An immutable set of endpoints with a balancing policy.
//!
//! Every policy scales a member's weight by a *factor*: 0 if the member is unusable, else its
//! warmth. So the share that a member does not take spreads over all others.
//!
//! The policies that follow load draw a member by weight, and then let a *rival* take its request.
//! Only members of the same weight are rivals. A light member is mostly idle and has few latency
//! samples, so it would win every comparison with a heavy one.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::{Rng, RngExt};
use serde::Deserialize;

use super::PeakEwma;
use super::hash_ring::HashRing;
use super::weights::{Weights, draw_among};

/// A member may take a request from a more loaded one only if it has this much of that one's
/// warmth. A new member has the least load, so it would otherwise win every comparison. The margin
/// lets members that joined at nearly the same time compete as equals.
const RIVAL_WARMTH: f64 = 0.9;
/// The number of members that are offered a request if weights differ.
const SPILL_DRAWS: u8 = 8;

/// How an endpoint is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Policy {
    /// Of two random endpoints, the one with the lower latency and queue (Mitzenmacher's "power of
    /// two choices" over a peak-sensitive moving average).
    #[default]
    P2c,
    /// The endpoint with the fewest requests in flight.
    LeastRequest,
    /// One endpoint after the other.
    RoundRobin,
    /// Requests with the same key go to the same endpoint. Those without a key go as with p2c.
    RingHash,
}

#[cfg(test)]
impl Policy {
    pub const ALL: [Policy; 4] =
        [Policy::P2c, Policy::LeastRequest, Policy::RoundRobin, Policy::RingHash];
}

/// A member of an endpoint set.
pub trait SetMember {
    /// Share of the traffic, in proportion to the other members.
    fn weight(&self) -> u16;
    fn load(&self) -> &PeakEwma;
    /// Identifies the member among those of its service, on every agent.
    fn identity(&self) -> &[u8];
    /// The slow-start factor: the fraction of its share that a new member already gets. It is above
    /// 0, and at most 1.
    fn warmth(&self, now: Duration) -> f64;
}

/// An immutable set of endpoints, from which a policy picks one for each request.
#[derive(Debug)]
pub struct EndpointSet<T> {
    members: Box<[T]>,
    weights: Weights,
    policy: Policy,
    turn: AtomicU64,
    /// For [`Policy::RingHash`].
    ring: Option<HashRing>,
}

impl<T: SetMember> EndpointSet<T> {
    /// Creates a set. `turn` is where round robin begins. It should be random: a set lives until
    /// the next change, and with few requests between two changes the first member would get them
    /// all.
    pub fn new(policy: Policy, members: Vec<T>, turn: u64) -> EndpointSet<T> {
        let weights: Vec<u16> = members.iter().map(SetMember::weight).collect();
        let weights = Weights::new(&weights);
        let ring = (policy == Policy::RingHash).then(|| {
            let shares = members.iter().enumerate();
            HashRing::new(shares.map(|(nth, member)| (member.identity(), weights.share(nth))))
        });
        let turn = AtomicU64::new(turn);
        EndpointSet { members: members.into_boxed_slice(), weights, policy, turn, ring }
    }

    pub fn members(&self) -> &[T] {
        &self.members
    }

    /// Returns a member for which `usable` is true; none if there is no such member. `now` is from
    /// any monotonic clock, the same as for the members' loads. `key`: the hash that
    /// [`Policy::RingHash`] follows. A key ignores slow start, which would move its session twice.
    pub fn pick(
        &self,
        now: Duration,
        key: Option<u64>,
        rng: &mut impl Rng,
        usable: impl Fn(&T) -> bool,
    ) -> Option<&T> {
        if let (Some(ring), Some(key)) = (&self.ring, key) {
            let share = |position: usize| match self.members.get(position) {
                Some(member) if usable(member) => self.weights.share(position),
                _ => 0.0,
            };
            if let Some(position) = ring.find(key, share) {
                return self.members.get(position);
            }
        }
        let factor = |position: usize| match self.members.get(position) {
            Some(member) if usable(member) => member.warmth(now),
            _ => 0.0,
        };
        let position = match self.policy {
            Policy::P2c | Policy::RingHash => self.p2c(now, factor, rng),
            Policy::LeastRequest => self.least_request(factor, rng),
            Policy::RoundRobin => self.round_robin(factor, rng),
        };
        // Members of weight 0 are the last resort.
        let all = (0..self.members.len()).map(|position| (position, factor(position)));
        self.members.get(position.or_else(|| draw_among(all, rng))?)
    }

    /// Draws the first member by weight, so that equal endpoints get exactly their shares. A
    /// second, cheaper one replaces it with a probability that grows with the advantage (a tenth
    /// cheaper: 27 %, half the cost: 87 %, a tenth of the cost: always). A probability instead of a
    /// fixed rule keeps many balancers from switching to the same endpoint at once.
    fn p2c(
        &self,
        now: Duration,
        factor: impl Fn(usize) -> f64,
        rng: &mut impl Rng,
    ) -> Option<usize> {
        let mut first = self.draw_first(&factor, rng)?;
        let weight = |position| self.weights.share(position) * factor(position);
        // The square keeps a heavy member's rare slow responses from flooding a light one.
        if !self.weights.are_equal()
            && let Some(other) = self.weights.draw_scaled(Some(first), &factor, rng)
            && let ratio = weight(other) / weight(first)
            && self.load(first)?.is_clearly_slower(self.load(other)?, ratio.max(1.0 / ratio), now)
            && rng.random::<f64>() < ratio.powi(2)
        {
            first = other;
        }
        let rivals = self.rivals_of(first, &factor);
        let Some(second) = self.weights.draw_scaled(Some(first), rivals, rng) else {
            return Some(first);
        };
        let (load, rival) = (self.load(first)?, self.load(second)?);
        let ratio = rival.cost(now) * rival.handicap(load) / load.cost(now);
        let stays = ratio >= 1.0 || rng.random::<f64>() < ratio.powi(3);
        Some(if stays { first } else { second })
    }

    fn load(&self, position: usize) -> Option<&PeakEwma> {
        self.members.get(position).map(SetMember::load)
    }

    /// Draws a member by weight. If it has more than its share of the requests in flight, the
    /// request may spill to another one. The probability is linear in that excess, whose mean is 0
    /// between equally fast members, so these keep their shares.
    fn draw_first(&self, factor: impl Fn(usize) -> f64, rng: &mut impl Rng) -> Option<usize> {
        let mut first = self.weights.draw_scaled(None, &factor, rng)?;
        if self.weights.are_equal() {
            return Some(first);
        }
        let weight = |position| self.weights.share(position) * factor(position);
        for _ in 0..SPILL_DRAWS {
            let other = self.weights.draw_scaled(None, &factor, rng)?;
            let (load, other_load) = (self.load(first)?, self.load(other)?);
            let own = f64::from(load.outstanding());
            let both = own + other_load.queue() * other_load.handicap(load) - 1.0;
            let excess = own - both * weight(first) / (weight(first) + weight(other));
            if rng.random::<f64>() * f64::from(SPILL_DRAWS) < excess {
                first = other;
            }
        }
        Some(first)
    }

    /// Returns `factor`, but with 0 for the members that may not take a request from `first`.
    fn rivals_of(&self, first: usize, factor: impl Fn(usize) -> f64) -> impl Fn(usize) -> f64 {
        let min = factor(first) * RIVAL_WARMTH;
        let weight = |position: usize| self.members.get(position).map(SetMember::weight);
        move |position| {
            let warmth = if weight(position) == weight(first) { factor(position) } else { 0.0 };
            if warmth >= min { warmth } else { 0.0 }
        }
    }

    /// Returns the member with the shortest queue. The search begins at a random one, so that
    /// endpoints that are equally idle are chosen equally often.
    fn least_request(&self, factor: impl Fn(usize) -> f64, rng: &mut impl Rng) -> Option<usize> {
        let begin = self.draw_first(&factor, rng)?;
        let (load, rivals) = (self.load(begin)?, self.rivals_of(begin, &factor));
        let mut best = (begin, f64::INFINITY);
        for position in (begin..self.members.len()).chain(0..begin) {
            let rival = self.load(position)?;
            let queue = rival.queue() * rival.handicap(load);
            if queue < best.1 && rivals(position) > 0.0 {
                best = (position, queue);
            }
        }
        Some(best.0)
    }

    /// Returns the member whose turn it is. An unusable member loses its turn, and a new one loses
    /// some of its turns, so the others stay even.
    fn round_robin(&self, factor: impl Fn(usize) -> f64, rng: &mut impl Rng) -> Option<usize> {
        let len = self.members.len();
        let find_warmest = || {
            let weighted = (0..len).filter(|position| self.weights.share(*position) > 0.0);
            weighted.map(&factor).fold(0.0, f64::max)
        };
        let mut warmest = None;
        for _ in 0..len {
            let position = self.weights.turn(self.turn.fetch_add(1, Ordering::Relaxed))?;
            let warmth = factor(position);
            if warmth >= 1.0 {
                return Some(position);
            }
            if warmth > 0.0 {
                // The warmest members lose no turn, even if all are new.
                let max = *warmest.get_or_insert_with(find_warmest);
                if rng.random::<f64>() < warmth / max {
                    return Some(position);
                }
            }
        }
        // Unusable members have most of the weight, or other threads took the usable turns.
        self.weights.draw_scaled(None, &factor, rng)
    }
}
