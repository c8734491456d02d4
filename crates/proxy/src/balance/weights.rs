//! Draws positions in proportion to weights.

use rand::{Rng, RngExt};

/// The golden ratio's fraction times 2^64: multiples of it spread evenly over 0..2^64.
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// Draws that [`Weights::draw_scaled`] may reject before it visits every position.
const QUICK_DRAWS: usize = 3;

/// Cumulative weights of the positions in an endpoint set.
#[derive(Debug)]
pub(super) struct Weights {
    /// The sum of all weights up to and including each position.
    sums: Box<[u64]>,
    equal: bool,
}

impl Weights {
    /// A weight of 0 means no traffic, unless all are 0: then all are equal.
    pub(super) fn new(weights: &[u16]) -> Weights {
        let all_zero = weights.iter().all(|weight| *weight == 0);
        let mut sum = 0;
        let sums = weights.iter().map(|weight| {
            sum += if all_zero { 1 } else { u64::from(*weight) };
            sum
        });
        let sums = sums.collect();
        Weights { sums, equal: weights.windows(2).all(|pair| pair[0] == pair[1]) }
    }

    pub(super) fn are_equal(&self) -> bool {
        self.equal
    }

    fn total(&self) -> u64 {
        self.sums.last().copied().unwrap_or(0)
    }

    /// Returns the position's range within 0..total.
    fn range(&self, position: usize) -> (u64, u64) {
        let start = position.checked_sub(1).and_then(|before| self.sums.get(before));
        (start.copied().unwrap_or(0), self.sums.get(position).copied().unwrap_or(0))
    }

    fn at(&self, point: u64) -> usize {
        self.sums.partition_point(|sum| *sum <= point)
    }

    /// Returns the weight divided by the mean weight; 0 if the position gets no traffic.
    pub(super) fn share(&self, position: usize) -> f64 {
        let (start, end) = self.range(position);
        (end - start) as f64 * self.sums.len() as f64 / self.total() as f64
    }

    /// Draws a position other than `except`, in proportion to its weight times its `factor`, which
    /// is from 0 to 1. Returns none if all products are 0.
    ///
    /// Rejection sampling is fast while most factors are 1, and a pass over all positions bounds
    /// the time otherwise. Both have the same distribution.
    pub(super) fn draw_scaled(
        &self,
        except: Option<usize>,
        factor: impl Fn(usize) -> f64,
        rng: &mut impl Rng,
    ) -> Option<usize> {
        for _ in 0..QUICK_DRAWS {
            let position = self.draw(except, rng)?;
            let chance = factor(position);
            if chance >= 1.0 || rng.random::<f64>() < chance {
                return Some(position);
            }
        }
        let others = (0..self.sums.len()).filter(|position| Some(*position) != except);
        draw_among(others.map(|position| (position, self.share(position) * factor(position))), rng)
    }

    /// Draws a position other than `except` by weight; none if no such position has a weight.
    fn draw(&self, except: Option<usize>, rng: &mut impl Rng) -> Option<usize> {
        let (start, end) = except.map_or((0, 0), |except| self.range(except));
        let rest = self.total() - (end - start);
        if rest == 0 {
            return None;
        }
        let point = rng.random_range(0..rest);
        Some(self.at(if point < start { point } else { point + (end - start) }))
    }

    /// Returns the position for a turn: one after the other if the weights are equal, else each in
    /// proportion to its weight, without bursts.
    pub(super) fn turn(&self, turn: u64) -> Option<usize> {
        let len = self.sums.len() as u64;
        if len == 0 {
            return None;
        }
        if self.equal {
            return Some((turn % len) as usize);
        }
        let spread = u128::from(turn.wrapping_mul(GOLDEN)) * u128::from(self.total());
        Some(self.at((spread >> 64) as u64))
    }
}

/// Draws one of the positions in proportion to its weight; none if all weights are 0. It makes a
/// single pass, because other threads change what the weights derive from.
pub(super) fn draw_among(
    weights: impl Iterator<Item = (usize, f64)>,
    rng: &mut impl Rng,
) -> Option<usize> {
    let mut total = 0.0;
    let mut drawn = None;
    for (position, weight) in weights.filter(|(_, weight)| *weight > 0.0) {
        total += weight;
        if rng.random::<f64>() * total <= weight {
            drawn = Some(position);
        }
    }
    drawn
}
