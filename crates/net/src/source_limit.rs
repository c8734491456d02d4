//! Limits concurrent connections or queries, in total and per source.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// A limit for connections or queries. Clones share it.
#[derive(Clone)]
pub struct SourceLimit<S = IpAddr> {
    /// Limit for all sources together.
    total: usize,
    held: Arc<Mutex<HashMap<S, usize>>>,
}

/// The permit of one connection or query, released when dropped.
pub struct SourcePermit<S: Copy + Eq + Hash = IpAddr> {
    limit: SourceLimit<S>,
    source: S,
}

impl SourceLimit {
    /// Returns none if an address holds `most` permits, or if all permits are taken.
    pub fn acquire(&self, source: IpAddr, most: usize) -> Option<SourcePermit> {
        self.permit(source.to_canonical(), most)
    }
}

impl<S: Copy + Eq + Hash> SourceLimit<S> {
    pub fn new(total: usize) -> SourceLimit<S> {
        SourceLimit { total, held: Arc::default() }
    }

    /// Returns none if `source` holds `most` permits, or if all permits are taken.
    pub fn permit(&self, source: S, most: usize) -> Option<SourcePermit<S>> {
        let mut held = self.held.lock();
        let own = held.get(&source).copied().unwrap_or_default();
        if own >= most || held.values().sum::<usize>() >= self.total {
            return None;
        }
        held.insert(source, own + 1);
        Some(SourcePermit { limit: self.clone(), source })
    }
}

impl<S: Copy + Eq + Hash> Drop for SourcePermit<S> {
    fn drop(&mut self) {
        let mut held = self.limit.held.lock();
        match held.get_mut(&self.source) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                held.remove(&self.source);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_limited_per_source_and_in_total() {
        let limit = SourceLimit::new(200);
        let take = |ip: &str, most| limit.acquire(ip.parse().unwrap(), most);
        let mut all: Vec<SourcePermit> =
            (0..128).map(|_| take("192.0.2.1", 128).unwrap()).collect();
        assert!(take("192.0.2.1", 128).is_none());
        assert!(take("::ffff:192.0.2.1", 128).is_none(), "it is the same");
        assert!(take("192.0.2.2", 128).is_some());
        all.extend((0..72).map(|_| take("127.0.0.1", usize::MAX).unwrap()));
        assert!(take("127.0.0.1", usize::MAX).is_none(), "no room at all");
        assert!(take("192.0.2.2", 128).is_none(), "no room at all");
        all.remove(0);
        assert!(take("192.0.2.1", 128).is_some());
        all.clear();
        assert!(limit.held.lock().is_empty(), "nothing is left behind");
    }
}
