//! Consistent hashing: requests with the same key go to the same endpoint, and when endpoints come
//! and go, few keys move.
//!
//! A key belongs to the point with the least distance divided by its endpoint's weight
//! (Schindelhauer and Schomaker, 2005). Points in proportion to weights would leave a light endpoint
//! too few of them for an accurate share.

/// Points on the ring for each endpoint. More points make the shares more accurate.
const POINTS: u64 = 128;

#[derive(Debug)]
pub(super) struct HashRing {
    /// The endpoints' points in the order of their hashes.
    points: Box<[(u64, u32)]>,
    max_share: f64,
}

impl HashRing {
    /// Builds the ring. Each member has an identity, which determines its points, and a share of
    /// the traffic.
    pub(super) fn new<'i>(members: impl Iterator<Item = (&'i [u8], f64)>) -> HashRing {
        let (mut points, mut max_share) = (Vec::new(), 0.0);
        for ((identity, share), position) in members.zip(0_u32..) {
            let seed = hash(identity);
            points.extend((0..POINTS).map(|nth| (mix(seed.wrapping_add(nth)), position)));
            max_share = share.max(max_share);
        }
        points.sort_unstable();
        HashRing { points: points.into(), max_share }
    }

    /// Returns the endpoint that a key belongs to. `share` is 0 for those that are unusable.
    pub(super) fn find(&self, key: u64, share: impl Fn(usize) -> f64) -> Option<usize> {
        let begin = self.points.partition_point(|(point, _)| *point < key);
        let (before, after) = self.points.split_at(begin);
        let (mut nearest, mut least) = (None, f64::INFINITY);
        for &(point, position) in after.iter().chain(before) {
            let distance = point.wrapping_sub(key) as f64;
            if distance / self.max_share >= least {
                break;
            }
            let weighted = distance / share(position as usize);
            if weighted < least {
                (nearest, least) = (Some(position as usize), weighted);
            }
        }
        nearest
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
