//! Decides when a working stream is given up. That happens only for a better one that is already
//! open: behind a stateful firewall, the current stream may be the last one that works.

use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use remora_lifecycle::Backoff;
use remora_rpc::RpcChannel;

use super::receiver::CurrentSource;
use super::source_search::{Offer, Sources};
use crate::replication::apply_stream::RequestOptions;
use crate::replication::source_selection::{Fitness, HEAD_START, fitness, much_slower_than};

/// Backoff between the probes of a suspected source.
const PROBE_BACKOFF: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));
/// How long an agent that replicates from the leader looks for a less busy source.
const LEADER_SEARCH: Duration = Duration::from_secs(5);
/// The time between two searches for a source whose disk is not slow.
const SLOW_PAUSE: Duration = Duration::from_secs(60);

/// Why a source is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    Unfit(Fitness),
    /// It takes new connections much more slowly than its successor, or not at all.
    Unresponsive,
}

/// The review of one stream.
#[derive(Clone, Copy)]
pub struct SourceReview<'a> {
    pub sources: &'a Sources,
    pub options: RequestOptions,
    pub addr: SocketAddr,
    /// How long the connection of the stream took to open.
    pub connect_time: Duration,
    /// False once this agent has left a leader. To move with every change of the leader would cost
    /// more than it saves.
    pub may_leave_leader: bool,
}

impl SourceReview<'_> {
    pub async fn until_better_source(self) -> (Offer, Reason) {
        tokio::select! {
            biased;
            (offer, fitness) = self.until_fitter_source() => (offer, Reason::Unfit(fitness)),
            offer = self.until_quicker_source() => (offer, Reason::Unresponsive),
        }
    }

    /// Waits until the fitness of the source meets a condition, and returns it.
    async fn until_fitness(&self, condition: impl Fn(Fitness) -> bool) -> Fitness {
        let mut upstream = self.sources.selector.upstream.clone();
        loop {
            let is_current = |now: &&CurrentSource| now.addr == self.addr && !now.lost;
            let current = upstream
                .borrow_and_update()
                .as_ref()
                .filter(is_current)
                .map(|now| fitness(&now.status));
            if let Some(current) = current.filter(|current| condition(*current)) {
                return current;
            }
            if upstream.changed().await.is_err() {
                return pending().await;
            }
        }
    }

    /// Returns a source that is fitter than the current one, and the fitness of the latter.
    async fn until_fitter_source(&self) -> (Offer, Fitness) {
        let mut may_leave_leader = self.may_leave_leader;
        loop {
            let is_unfit = |fitness| match fitness {
                Fitness::Leaderless | Fitness::Slow => true,
                // A switch would restart the transfer of the keys.
                Fitness::Leader if self.sources.replica.awaits_keys() => false,
                Fitness::Leader => may_leave_leader && self.has_other_members(),
                Fitness::Good => false,
            };
            let current = self.until_fitness(is_unfit).await;
            let is_leader = current == Fitness::Leader;
            let is_better = |offer: &Offer| {
                let is_slow = offer.connect_time > much_slower_than(self.connect_time);
                fitness(&offer.status) > current && !(is_leader && is_slow)
            };
            let search = self.sources.search(self.options, Some(self.addr));
            tokio::select! {
                biased;
                _ = self.until_fitness(|fitness| fitness != current) => {}
                offer = search.find(is_better) => return (offer, current),
                () = sleep(LEADER_SEARCH), if is_leader => may_leave_leader = false,
                () = sleep(LEADER_SEARCH), if current == Fitness::Slow => {
                    // All may be slow, and must not be probed by every edge all the time.
                    let _ = timeout(SLOW_PAUSE, self.until_fitness(|it| it != current)).await;
                }
            }
        }
    }

    fn has_other_members(&self) -> bool {
        self.sources.selector.candidates(std::iter::empty()).iter().any(|it| *it != self.addr)
    }

    /// Returns a source that connects much more quickly than the current one, once requests have
    /// raised a doubt about that.
    async fn until_quicker_source(&self) -> Offer {
        let mut backoff = Backoff::new(PROBE_BACKOFF.0, PROBE_BACKOFF.1);
        loop {
            let waiting_since = Instant::now();
            self.sources.selector.until_suspected(self.addr).await;
            if waiting_since.elapsed() > PROBE_BACKOFF.1 {
                backoff.reset();
            }
            tokio::select! {
                biased;
                () = self.until_source_connects() => self.sources.selector.clear_suspicion(),
                offer = self.challenge() => return offer,
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn until_source_connects(&self) {
        let mut backoff = Backoff::new(PROBE_BACKOFF.0, PROBE_BACKOFF.1);
        while self.sources.streams.exchange(self.addr, RpcChannel::Control).await.is_err() {
            self.sources.selector.confirm_suspicion();
            sleep(backoff.next_delay()).await;
        }
    }

    /// Returns another source, at the time by which the current one has proved much slower.
    async fn challenge(&self) -> Offer {
        // The keys fill a slow link, so any source looks slow, and a switch would start them anew.
        if self.sources.replica.awaits_keys() {
            self.until_fitness(|_| !self.sources.replica.awaits_keys()).await;
        }
        let started = Instant::now();
        sleep(HEAD_START).await;
        let has_leader = |offer: &Offer| fitness(&offer.status) > Fitness::Leaderless;
        let offer = self.sources.search(self.options, Some(self.addr)).find(has_leader).await;
        sleep_until(started + much_slower_than(offer.connect_time)).await;
        offer
    }
}
