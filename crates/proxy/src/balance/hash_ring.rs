//! Consistent hashing: requests with the same key go to the same endpoint, and when endpoints come
//! and go, few keys move.

use std::cmp::Ordering;

/// Points on the ring of an endpoint of mean weight. More points make the shares more equal.
const POINTS: f64 = 128.0;
/// The most points of one endpoint, however large its weight is.
const MAX_POINTS: f64 = 8.0 * POINTS;

/// The endpoints' points in the order of their hashes.
#[derive(Debug)]
pub(super) struct HashRing(Box<[(u64, u32)]>);

impl HashRing {
    /// Builds the ring. Each member has an identity, which determines its points, and a share of
    /// the traffic, where 1 is the mean.
    pub(super) fn new<'i>(members: impl Iterator<Item = (&'i [u8], f64)>) -> HashRing {
        let mut points = Vec::new();
        for ((identity, share), position) in members.zip(0_u32..) {
            let seed = hash(identity);
            let count = (POINTS * share).min(MAX_POINTS).round() as u64;
            points.extend((0..count).map(|nth| (mix(seed.wrapping_add(nth)), position)));
        }
        points.sort_unstable();
        HashRing(points.into())
    }

    /// Returns the endpoints from the one that a key belongs to onwards. The same one may come more
    /// than once.
    pub(super) fn from(&self, key: u64) -> impl Iterator<Item = usize> {
        let compare = |(point, _): &(u64, u32)| match point.cmp(&key) {
            Ordering::Less => Ordering::Less,
            _ => Ordering::Greater,
        };
        let begin = self.0.binary_search_by(compare).unwrap_or_else(|begin| begin);
        let (before, after) = self.0.split_at(begin);
        after.iter().chain(before).map(|(_, position)| *position as usize)
    }
}

/// Returns the hash of a key (FNV-1a, mixed). It is the same in every agent and every release, so
/// all agents send a client to the same endpoint.
pub fn hash(key: &[u8]) -> u64 {
    let add = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    mix(key.iter().fold(0xcbf2_9ce4_8422_2325, add))
}

/// Spreads similar numbers over the whole range (the end of MurmurHash3).
fn mix(mut hash: u64) -> u64 {
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}
