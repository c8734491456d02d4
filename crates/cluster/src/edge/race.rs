//! Races attempts at several addresses, as Happy Eyeballs does (RFC 8305).
//!
//! Each address gets a head start on the next, unless an attempt fails first. So the first address
//! usually wins alone, while one that drops packets delays the others only by its head start. Unlike
//! in the RFC, an address whose attempt has lost runs again: its agent may be restarting.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::{Instant, sleep_until};

use remora_lifecycle::Backoff;

use crate::replication::source_selection::HEAD_START;

/// The head starts shrink so that all addresses start within this time.
const ALL_STARTED: Duration = Duration::from_secs(1);
/// Bounds the rate of new connections, however many addresses there are.
const MIN_HEAD_START: Duration = Duration::from_millis(50);

type Attempt<'a, T> = Box<dyn Fn(SocketAddr) -> BoxFuture<'a, T> + Send + 'a>;

pub struct Race<'a, T> {
    /// Returns a future that does nothing until it is polled.
    attempt: Attempt<'a, T>,
    /// The time from the start of an attempt to that of the next one at the same address.
    backoff: Backoff,
    entrants: BTreeMap<SocketAddr, Backoff>,
    waiting: VecDeque<SocketAddr>,
    running: FuturesUnordered<BoxFuture<'a, (SocketAddr, Instant, T)>>,
    next_start: Instant,
}

impl<'a, T: Send + 'a> Race<'a, T> {
    pub fn new(attempt: Attempt<'a, T>, backoff: Backoff) -> Race<'a, T> {
        Race {
            attempt,
            backoff,
            entrants: BTreeMap::new(),
            waiting: VecDeque::new(),
            running: FuturesUnordered::new(),
            next_start: Instant::now(),
        }
    }

    /// Replaces the addresses. Those that have not started yet start in this order. One that is
    /// left out completes its attempt.
    pub fn set_entrants(&mut self, ordered: &[SocketAddr]) {
        for addr in self.waiting.drain(..) {
            self.entrants.remove(&addr);
        }
        self.entrants.retain(|addr, _| ordered.contains(addr));
        for addr in ordered {
            if !self.entrants.contains_key(addr) {
                self.entrants.insert(*addr, self.backoff.clone());
                self.waiting.push_back(*addr);
            }
        }
    }

    pub fn entrants(&self) -> impl Iterator<Item = SocketAddr> {
        self.entrants.keys().copied()
    }

    /// Returns the next result. It has lost if the caller asks for another one. Cancel safe.
    pub async fn next(&mut self) -> (SocketAddr, T) {
        loop {
            tokio::select! {
                biased;
                Some((addr, started, result)) = self.running.next() => {
                    self.next_start = Instant::now();
                    if let Some(delay) = self.entrants.get_mut(&addr).map(Backoff::next_delay) {
                        self.schedule(addr, started + delay);
                    }
                    return (addr, result);
                }
                () = sleep_until(self.next_start), if !self.waiting.is_empty() => self.start_next(),
                else => std::future::pending().await,
            }
        }
    }

    fn start_next(&mut self) {
        let Some(addr) = self.waiting.pop_front() else { return };
        let count = u32::try_from(self.entrants.len()).unwrap_or(u32::MAX);
        let now = Instant::now();
        self.next_start = now + (ALL_STARTED / count).clamp(MIN_HEAD_START, HEAD_START);
        self.schedule(addr, now);
    }

    fn schedule(&mut self, addr: SocketAddr, start: Instant) {
        let attempt = (self.attempt)(addr);
        let run = async move {
            sleep_until(start).await;
            (addr, Instant::now(), attempt.await)
        };
        self.running.push(run.boxed());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// How an address behaves: the milliseconds that an attempt takes, and from when it succeeds.
    type Entrant = (u64, u64);

    const WORKS: Entrant = (5, 0);
    const REFUSES: Entrant = (1, u64::MAX);
    const DROPS: Entrant = (1000, u64::MAX);
    const FAR: Entrant = (2400, 0);
    const RESTARTS: Entrant = (1, 300);

    /// Returns the position of the winner, and the time of its success in milliseconds.
    async fn run(entrants: &[Entrant]) -> (usize, u128) {
        let start = Instant::now();
        let attempt = |addr: SocketAddr| {
            let (takes, works_from) = entrants[usize::from(addr.port())];
            let attempt = async move {
                sleep(Duration::from_millis(takes)).await;
                start.elapsed().as_millis() >= works_from.into()
            };
            attempt.boxed()
        };
        let backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
        let mut race = Race::new(Box::new(attempt), backoff);
        let ports = (0..).take(entrants.len());
        race.set_entrants(&Vec::from_iter(ports.map(|port| ([127, 0, 0, 1], port).into())));
        loop {
            if let (addr, true) = race.next().await {
                return (addr.port().into(), start.elapsed().as_millis());
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_address_that_works_wins_soon_whatever_the_others_do() {
        let many_gone = [[DROPS; 19].as_slice(), &[WORKS]].concat();
        for (case, entrants, winner, within) in [
            ("all work", &[WORKS, WORKS][..], 0, 10),
            ("a refusal costs no head start", &[REFUSES, REFUSES, WORKS], 2, 20),
            ("a drop costs only the head start", &[DROPS, WORKS], 1, 220),
            ("a much slower one", &[FAR, WORKS], 1, 220),
            ("all are far away", &[FAR, FAR, FAR], 0, 2420),
            ("a restart behind a firewall", &[RESTARTS, DROPS, DROPS, DROPS, DROPS], 0, 720),
            ("many are gone", &many_gone, 19, 1000),
        ] {
            let (position, took) = run(entrants).await;
            assert_eq!(position, winner, "{case}");
            assert!(took <= within, "{case}: {took} ms");
        }
    }
}
