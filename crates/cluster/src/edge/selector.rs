//! Chooses the relays and servers of an agent without a log: for its stream, calls, logins and
//! exports. Only this module records that one of them has failed.
//!
//! Requests go to the source, whose heartbeats show its health. An agent with policies sends keys
//! and secrets past a relay, to a server that it chooses itself and leaves after any failure.

mod failures;
mod health;
mod requests;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use remora_lifecycle::rng;
use remora_model::{CallError, Member, Role, limits};
use remora_replica::Replica;
use remora_rpc::ConnectionPool;

use super::local_node::LocalNode;
use super::receiver::Upstream;
use crate::peer::calls::RequestError;
use crate::peer::delivery::Recipient;
use crate::replication::upstream_selection::{Rank, UpstreamCandidate, order, rank};
use failures::Failures;

pub struct Selector {
    me: Arc<LocalNode>,
    replica: Replica,
    /// The source, or the last one if it was lost. `None` until there was one.
    pub upstream: watch::Receiver<Option<Upstream>>,
    failures: Mutex<Failures>,
    /// Since when no request could be sent to the source, although its stream may work.
    unsendable: watch::Sender<Option<(SocketAddr, Instant)>>,
    server_offset: usize,
}

impl Selector {
    pub fn new(
        me: Arc<LocalNode>,
        replica: Replica,
        upstream: watch::Receiver<Option<Upstream>>,
    ) -> Selector {
        Selector {
            me,
            replica,
            upstream,
            failures: Mutex::default(),
            unsendable: watch::Sender::new(None),
            server_offset: rng::random_range(0..limits::SERVERS),
        }
    }

    /// Returns whether this agent has policies, or does not know yet whether it has.
    pub fn has_policies(&self) -> bool {
        let state = self.replica.snapshot();
        !state.is_bootstrapped() || !state.holds_all_keys()
    }

    /// Returns the agent that gets a request now. `None` while there is no source.
    pub fn choose(&self, recipient: Recipient) -> Option<SocketAddr> {
        self.choose_behind(self.upstream.borrow().as_ref(), recipient)
    }

    fn choose_behind(&self, source: Option<&Upstream>, recipient: Recipient) -> Option<SocketAddr> {
        let source = source.filter(|source| !source.lost)?;
        let passes_relay = source.is_relay()
            && match recipient {
                Recipient::Source => false,
                Recipient::Trusted => self.has_policies(),
                Recipient::Server => true,
            };
        if !passes_relay {
            return Some(source.addr);
        }
        let servers = self.servers();
        self.failures.lock().best_server(&servers, self.server_offset)
    }

    /// Returns the address of the source if it is a relay.
    pub fn relay(&self) -> Option<SocketAddr> {
        let upstream = self.upstream.borrow();
        upstream.as_ref().filter(|now| !now.lost && now.is_relay()).map(|now| now.addr)
    }

    /// Waits until the choice for a recipient meets a condition, or replication has ended. Each
    /// heartbeat of the source checks it again.
    pub async fn until_choice(
        &self,
        recipient: Recipient,
        condition: impl Fn(Option<SocketAddr>) -> bool,
    ) {
        let mut upstream = self.upstream.clone();
        let is_met =
            |now: &Option<Upstream>| condition(self.choose_behind(now.as_ref(), recipient));
        let _ = upstream.wait_for(is_met).await;
    }

    fn servers(&self) -> Vec<SocketAddr> {
        self.replica.snapshot().servers().map(|member| member.peer_addr).collect()
    }

    /// Returns the members that this agent may replicate from.
    pub fn member_sources(&self) -> Vec<UpstreamCandidate> {
        let (me, state) = (self.me.id(), self.replica.snapshot());
        let leader = self.upstream.borrow().as_ref().and_then(|upstream| upstream.status.leader);
        let feeds = |member: &Member| match member.role {
            Role::Server => true,
            Role::Relay => state.can_serve(state.view_of(member.id).as_ref(), me),
            Role::Edge => false,
        };
        let mut candidates = Vec::new();
        for member in state.servers_and_relays().filter(|member| feeds(member) && member.id != me) {
            let rank = rank(self.me.role, member.role, leader == Some(member.id));
            candidates.push(self.candidate(member.peer_addr, rank));
        }
        candidates
    }

    /// Returns the agents at the addresses in `cluster.join`.
    pub async fn join_sources(
        &self,
        pool: &ConnectionPool,
        join: &[String],
    ) -> Vec<UpstreamCandidate> {
        let mut candidates = Vec::new();
        for name in join {
            let addrs = pool.resolve(name).await.unwrap_or_default();
            candidates.extend(addrs.into_iter().map(|addr| self.candidate(addr, Rank::Second)));
        }
        candidates
    }

    fn candidate(&self, addr: SocketAddr, rank: Rank) -> UpstreamCandidate {
        UpstreamCandidate {
            addr,
            rank,
            failed: self.failures.lock().is_recent(addr, Instant::now()),
        }
    }

    /// Returns the agent from which to replicate next: a member, or else one of `cluster.join`.
    pub async fn choose_source(
        &self,
        pool: &ConnectionPool,
        join: &[String],
    ) -> Option<SocketAddr> {
        let mut candidates = self.member_sources();
        if candidates.iter().all(|candidate| candidate.failed) {
            candidates.extend(self.join_sources(pool, join).await);
        }
        order(candidates, rng::random()).into_iter().next()
    }

    /// Records that a stream has caught up with its source.
    pub fn record_stream(&self, addr: SocketAddr) {
        self.failures.lock().forget(addr);
    }

    /// Records the end of a stream. Returns false if the agent had failed before, and so was chosen
    /// only because all had. The next round then begins.
    pub fn record_stream_end(&self, addr: SocketAddr) -> bool {
        self.unsendable.send_replace(None);
        if self.failures.lock().is_recent(addr, Instant::now()) {
            *self.failures.lock() = Failures::default();
            return false;
        }
        self.record_failure(addr);
        true
    }

    /// Records the result of a request that began at `started`.
    fn record_request(&self, addr: SocketAddr, started: Instant, error: Option<&RequestError>) {
        let is_source = self.choose(Recipient::Source) == Some(addr);
        match error {
            Some(_) if !is_source => self.record_failure(addr),
            None if !is_source => {}
            Some(RequestError::Call(CallError::NotSent(_))) => {
                self.unsendable.send_if_modified(|since| {
                    let is_new = since.is_none_or(|(known, _)| known != addr);
                    if is_new {
                        *since = Some((addr, started));
                    }
                    is_new
                });
            }
            // The source may wait for a leader. If it has none, its heartbeats say so.
            Some(RequestError::Call(CallError::Lost(_))) => {}
            Some(_) | None => self.record_sendable(),
        }
    }

    fn record_sendable(&self) {
        // Every request passes here, and most need no write lock.
        if self.unsendable.borrow().is_some() {
            self.unsendable.send_replace(None);
        }
    }

    fn record_failure(&self, addr: SocketAddr) {
        let servers = self.servers();
        self.failures.lock().record(addr, &servers, Instant::now());
    }

    /// Returns how long no request could be sent to the source at `addr`.
    pub fn unsendable_for(&self, addr: SocketAddr) -> Duration {
        let since = self.unsendable.borrow().filter(|(known, _)| *known == addr);
        since.map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }

    /// Makes a server the choice behind a relay, as if all others had failed.
    #[cfg(test)]
    pub fn prefer_server(&self, addr: SocketAddr) {
        self.servers().into_iter().for_each(|server| self.record_failure(server));
        self.failures.lock().forget(addr);
    }
}
