//! An immutable set of endpoints with a balancing policy.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::{Rng, RngExt};

use super::PeakEwma;
use super::hash_ring::HashRing;
use super::weights::Weights;

/// How an endpoint is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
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

impl Policy {
    pub const ALL: [Policy; 4] =
        [Policy::P2c, Policy::LeastRequest, Policy::RoundRobin, Policy::RingHash];

    pub fn as_str(self) -> &'static str {
        match self {
            Policy::P2c => "p2c",
            Policy::LeastRequest => "least_request",
            Policy::RoundRobin => "round_robin",
            Policy::RingHash => "ring_hash",
        }
    }
}

/// A member of an endpoint set.
pub trait SetMember {
    /// Share of the traffic, in proportion to the other members.
    fn weight(&self) -> u16;
    fn load(&self) -> &PeakEwma;
    /// Identifies the member among those of its service, on every agent.
    fn identity(&self) -> &[u8];
    /// The slow-start factor: the fraction of its share that a new member already gets, from 0 to
    /// 1.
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
    /// [`Policy::RingHash`] follows.
    pub fn pick(
        &self,
        now: Duration,
        key: Option<u64>,
        rng: &mut impl Rng,
        usable: impl Fn(&T) -> bool,
    ) -> Option<&T> {
        if let (Some(ring), Some(key)) = (&self.ring, key) {
            let mut members = ring.from(key).filter_map(|position| self.members.get(position));
            return members.find(|member| usable(member)).or_else(|| self.cheapest(now, usable));
        }
        let mut picked = self.choose(now, rng)?;
        let warmth = picked.warmth(now);
        if warmth < 1.0 && rng.random::<f64>() >= warmth {
            picked = self.choose(now, rng)?;
        }
        if usable(picked) { Some(picked) } else { self.cheapest(now, usable) }
    }

    fn choose(&self, now: Duration, rng: &mut impl Rng) -> Option<&T> {
        let position = match self.policy {
            Policy::P2c | Policy::RingHash => self.p2c(now, rng),
            Policy::LeastRequest => self.least_request(rng),
            Policy::RoundRobin => self.weights.turn(self.turn.fetch_add(1, Ordering::Relaxed)),
        };
        self.members.get(position?)
    }

    /// Draws the first member by weight, so that equal endpoints get exactly their shares. A
    /// second, cheaper one replaces it with a probability that grows with the advantage (a tenth
    /// cheaper: 27 %, half the cost: 87 %, a tenth of the cost: always). A probability instead of a
    /// fixed rule keeps many balancers from switching to the same endpoint at once.
    fn p2c(&self, now: Duration, rng: &mut impl Rng) -> Option<usize> {
        let first = self.weights.draw(rng)?;
        let Some(second) = self.weights.draw_other(first, rng) else { return Some(first) };
        let ratio = self.cost(second, now) / self.cost(first, now);
        let stays = ratio >= 1.0 || rng.random::<f64>() < ratio.powi(3);
        Some(if stays { first } else { second })
    }

    fn cost(&self, position: usize, now: Duration) -> f64 {
        let share = self.weights.share(position);
        match self.members.get(position) {
            Some(member) if share > 0.0 => member.load().cost(now, share),
            _ => f64::INFINITY,
        }
    }

    /// Returns the member with the shortest queue. The search begins at a random one, so that
    /// endpoints that are equally idle are chosen equally often.
    fn least_request(&self, rng: &mut impl Rng) -> Option<usize> {
        let len = self.members.len();
        let begin = self.weights.draw(rng)?;
        let mut best = (begin, f64::INFINITY);
        for position in (begin..len).chain(0..begin) {
            let Some(member) = self.members.get(position) else { continue };
            let queue = member.load().queue(self.weights.share(position));
            if queue < best.1 {
                best = (position, queue);
            }
        }
        Some(best.0)
    }

    /// Returns the cheapest usable member for a second attempt. Those of weight 0 come last.
    fn cheapest(&self, now: Duration, usable: impl Fn(&T) -> bool) -> Option<&T> {
        let mut best: Option<(f64, &T)> = None;
        for (position, member) in self.members.iter().enumerate() {
            if !usable(member) {
                continue;
            }
            let cost = self.cost(position, now);
            if best.is_none_or(|(least, _)| cost < least) {
                best = Some((cost, member));
            }
        }
        best.map(|(_, member)| member)
    }
}
