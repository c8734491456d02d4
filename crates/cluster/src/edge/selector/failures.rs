//! The relays and servers that have failed this agent. Pure.

use std::collections::BTreeSet;
use std::net::SocketAddr;

#[derive(Debug, Default)]
pub struct Failures {
    /// The sources that have failed in this round. None expires by time: however many candidates
    /// there are, each gets its turn.
    round: BTreeSet<SocketAddr>,
    /// The servers that have ever failed a stream or a request, in the order of their last failure.
    servers: Vec<SocketAddr>,
}

impl Failures {
    /// Records a failed source. Returns false if it had failed before, and so was chosen only
    /// because all had. That ends the round.
    pub fn record_source(&mut self, addr: SocketAddr) -> bool {
        let is_first = self.round.insert(addr);
        if !is_first {
            self.end_round();
        }
        is_first
    }

    pub fn end_round(&mut self) {
        self.round.clear();
    }

    pub fn has_failed_as_source(&self, addr: SocketAddr) -> bool {
        self.round.contains(&addr)
    }

    /// Records a failure, if the address is among the current `servers`.
    pub fn record_server(&mut self, addr: SocketAddr, servers: &[SocketAddr]) {
        self.servers.retain(|failed| *failed != addr);
        self.servers.push(addr);
        self.servers.retain(|failed| servers.contains(failed));
    }

    /// Returns the server that has never failed, or else longest ago. `offset` spreads the agents
    /// over equal servers.
    pub fn best_server(&self, servers: &[SocketAddr], offset: usize) -> Option<SocketAddr> {
        let rotated = servers.iter().cycle().skip(offset).take(servers.len());
        rotated.min_by_key(|addr| self.servers.iter().position(|failed| failed == *addr)).copied()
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
        let (servers, mut failures) = ([1, 2, 3].map(addr), Failures::default());
        let mut chosen = Vec::new();
        for _ in 0..5 {
            let server = failures.best_server(&servers, 4).unwrap();
            chosen.push(server.port());
            failures.record_server(server, &servers);
            failures.record_server(addr(9), &servers);
        }
        assert_eq!(chosen, [2, 3, 1, 2, 3]);
        assert_eq!(failures.servers.len(), servers.len());
        assert_eq!(failures.best_server(&[], 4), None);
    }

    #[test]
    fn only_a_second_failure_as_the_source_ends_a_round() {
        let mut failures = Failures::default();
        failures.record_server(addr(1), &[addr(1), addr(2)]);
        assert!((1..=20).all(|port| failures.record_source(addr(port))));
        assert!(failures.has_failed_as_source(addr(1)));
        assert!(!failures.record_source(addr(7)));
        assert!(!failures.has_failed_as_source(addr(1)));
        assert_eq!(failures.best_server(&[addr(1), addr(2)], 0), Some(addr(2)));
    }
}
