//! Bounds pending handshakes by eviction, so that stalled ones never keep a new one out.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The pending handshakes of a listener. Clones share them.
#[derive(Clone)]
pub struct Handshakes {
    max: usize,
    table: Arc<Mutex<Table>>,
}

#[derive(Default)]
struct Table {
    next_id: u64,
    len: usize,
    by_source: BTreeMap<IpAddr, BTreeMap<u64, CancellationToken>>,
}

/// The slot of one handshake, released when dropped.
pub struct HandshakeSlot {
    handshakes: Handshakes,
    source: IpAddr,
    id: u64,
    evicted: CancellationToken,
}

impl Handshakes {
    pub fn new(max: usize) -> Handshakes {
        Handshakes { max, table: Arc::default() }
    }

    /// Returns a slot. If none is free, evicts the oldest handshake of the address that has the
    /// most, so that a flood from one address displaces only its own connections.
    pub fn begin(&self, source: IpAddr) -> HandshakeSlot {
        let source = source.to_canonical();
        let evicted = CancellationToken::new();
        let mut table = self.table.lock();
        if table.len >= self.max {
            table.evict();
        }
        let id = table.next_id;
        table.next_id += 1;
        table.len += 1;
        table.by_source.entry(source).or_default().insert(id, evicted.clone());
        HandshakeSlot { handshakes: self.clone(), source, id, evicted }
    }
}

impl Table {
    fn evict(&mut self) {
        let candidates = self.by_source.iter().filter_map(|(source, pending)| {
            Some((pending.len(), Reverse(*pending.keys().next()?), *source))
        });
        if let Some((_, Reverse(id), source)) = candidates.max()
            && let Some(evicted) = self.remove(source, id)
        {
            evicted.cancel();
        }
    }

    fn remove(&mut self, source: IpAddr, id: u64) -> Option<CancellationToken> {
        let pending = self.by_source.get_mut(&source)?;
        let evicted = pending.remove(&id)?;
        if pending.is_empty() {
            self.by_source.remove(&source);
        }
        self.len -= 1;
        Some(evicted)
    }
}

impl HandshakeSlot {
    /// Runs the handshake. Returns `None` if it is evicted first.
    pub async fn run<T>(self, handshake: impl Future<Output = T>) -> Option<T> {
        self.evicted.run_until_cancelled(handshake).await
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.handshakes.table.lock().remove(self.source, self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_handshake_of_the_busiest_address_is_evicted() {
        for (sources, expected) in [([1, 1, 1, 1], 0), ([1, 2, 2, 3], 1), ([3, 2, 1, 4], 0)] {
            let handshakes = Handshakes::new(3);
            let slots = sources.map(|host: u8| handshakes.begin(IpAddr::from([192, 0, 2, host])));
            for (position, slot) in slots.iter().enumerate() {
                assert_eq!(slot.evicted.is_cancelled(), position == expected, "{sources:?}");
            }
            drop(slots);
            let table = handshakes.table.lock();
            assert_eq!((table.len, table.by_source.len()), (0, 0));
        }
    }
}
