//! The relays and servers that have failed this agent, and when. Pure.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

/// How long a failure puts an agent last among the sources.
const RECENT: Duration = Duration::from_secs(10);

/// The last failure of each agent. It has the servers, and other addresses while they are recent.
#[derive(Debug, Default)]
pub struct Failures(BTreeMap<SocketAddr, Instant>);

impl Failures {
    pub fn record(&mut self, addr: SocketAddr, servers: &[SocketAddr], now: Instant) {
        self.0.retain(|addr, at| now < *at + RECENT || servers.contains(addr));
        self.0.insert(addr, now);
    }

    pub fn forget(&mut self, addr: SocketAddr) {
        self.0.remove(&addr);
    }

    pub fn is_recent(&self, addr: SocketAddr, now: Instant) -> bool {
        self.0.get(&addr).is_some_and(|at| now < *at + RECENT)
    }

    /// Returns the server that has never failed, or else longest ago. Time alone does not change
    /// the result, so connections stay. `offset` spreads the agents over equal servers.
    pub fn best_server(&self, servers: &[SocketAddr], offset: usize) -> Option<SocketAddr> {
        let rotated = servers.iter().cycle().skip(offset).take(servers.len());
        rotated.min_by_key(|addr| self.0.get(addr)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[test]
    fn a_server_stays_the_choice_until_it_fails_and_returns_after_all_others() {
        let (servers, start) = ([1, 2, 3].map(addr), Instant::now());
        let mut failures = Failures::default();
        let mut chosen = Vec::new();
        for minute in 0..5 {
            let server = failures.best_server(&servers, 4).unwrap();
            chosen.push(server.port());
            failures.record(server, &servers, start + Duration::from_secs(60 * minute));
        }
        assert_eq!(chosen, [2, 3, 1, 2, 3]);
        assert_eq!(failures.best_server(&[], 4), None);
    }

    #[test]
    fn the_failure_of_another_address_expires() {
        let (start, mut failures) = (Instant::now(), Failures::default());
        failures.record(addr(1), &[], start);
        assert!(failures.is_recent(addr(1), start + RECENT / 2));
        assert!(!failures.is_recent(addr(1), start + RECENT));
        failures.record(addr(2), &[], start + RECENT);
        assert_eq!(failures.0.len(), 1);
    }
}
