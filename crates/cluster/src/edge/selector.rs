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
use super::receiver::CurrentSource;
use crate::peer::calls::RequestError;
use crate::peer::delivery::Recipient;
use crate::replication::source_selection::{Rank, SourceCandidate, order, rank};
use failures::Failures;

pub struct Selector {
    me: Arc<LocalNode>,
    replica: Replica,
    /// The source, or the last one if it was lost. `None` until there was one.
    pub upstream: watch::Receiver<Option<CurrentSource>>,
    failures: Mutex<Failures>,
    suspicion: watch::Sender<Option<Suspicion>>,
    server_offset: usize,
}

/// A doubt that the source takes new connections, although its stream works.
#[derive(Debug, Clone, Copy)]
struct Suspicion {
    source: SocketAddr,
    /// The start of the first request that could not be sent.
    since: Instant,
    /// A probe has failed too. A request alone may have been refused, or too large.
    is_confirmed: bool,
}

impl Selector {
    pub fn new(
        me: Arc<LocalNode>,
        replica: Replica,
        upstream: watch::Receiver<Option<CurrentSource>>,
    ) -> Selector {
        Selector {
            me,
            replica,
            upstream,
            failures: Mutex::default(),
            suspicion: watch::Sender::new(None),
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

    fn choose_behind(
        &self,
        source: Option<&CurrentSource>,
        recipient: Recipient,
    ) -> Option<SocketAddr> {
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
            |now: &Option<CurrentSource>| condition(self.choose_behind(now.as_ref(), recipient));
        let _ = upstream.wait_for(is_met).await;
    }

    fn servers(&self) -> Vec<SocketAddr> {
        self.replica.snapshot().servers().map(|member| member.peer_addr).collect()
    }

    /// Returns the members that this agent may replicate from.
    pub fn member_sources(&self) -> Vec<SourceCandidate> {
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
    ) -> Vec<SourceCandidate> {
        let mut candidates = Vec::new();
        for name in join {
            let addrs = pool.resolve(name).await.unwrap_or_default();
            candidates.extend(addrs.into_iter().map(|addr| self.candidate(addr, Rank::Second)));
        }
        candidates
    }

    fn candidate(&self, addr: SocketAddr, rank: Rank) -> SourceCandidate {
        SourceCandidate { addr, rank, failed: self.failures.lock().has_failed_as_source(addr) }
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

    /// Records that the source has a leader, and that its stream has caught up.
    pub fn record_healthy_source(&self) {
        self.failures.lock().end_round();
    }

    /// Records the end of a stream. Returns false if all candidates have failed by now.
    pub fn record_stream_end(&self, addr: SocketAddr) -> bool {
        self.clear_suspicion();
        self.record_failure(addr);
        self.failures.lock().record_source(addr)
    }

    /// Records the result of a request that began at `started`.
    fn record_request(&self, addr: SocketAddr, started: Instant, error: Option<&RequestError>) {
        let source = self.choose(Recipient::Source);
        if error.is_some() && source != Some(addr) {
            self.record_failure(addr);
        }
        let Some(source) = source else { return };
        match error {
            // Also for a server behind a relay, because the connection may lead through the relay.
            Some(RequestError::Call(CallError::NotSent(_))) => self.suspect(source, started),
            // The source may wait for a leader. If it has none, its heartbeats say so.
            Some(RequestError::Call(CallError::Lost(_))) => {}
            _ if source == addr => self.clear_suspicion(),
            _ => {}
        }
    }

    fn suspect(&self, source: SocketAddr, since: Instant) {
        self.suspicion.send_if_modified(|suspicion| {
            let is_new = suspicion.is_none_or(|known| known.source != source);
            if is_new {
                *suspicion = Some(Suspicion { source, since, is_confirmed: false });
            }
            is_new
        });
    }

    fn confirm_suspicion(&self) {
        self.suspicion.send_modify(|suspicion| {
            suspicion.iter_mut().for_each(|known| known.is_confirmed = true);
        });
    }

    fn clear_suspicion(&self) {
        // Every request passes here, and most need no write lock.
        if self.suspicion.borrow().is_some() {
            self.suspicion.send_replace(None);
        }
    }

    fn record_failure(&self, addr: SocketAddr) {
        let servers = self.servers();
        self.failures.lock().record_server(addr, &servers);
    }

    /// Returns how long the source at `addr` is known to have taken neither a request nor a new
    /// connection.
    pub fn unreachable_for(&self, addr: SocketAddr) -> Duration {
        let suspicion = self.suspicion.borrow().filter(|it| it.source == addr && it.is_confirmed);
        suspicion.map_or(Duration::ZERO, |suspicion| suspicion.since.elapsed())
    }

    /// Makes a server the choice behind a relay, as if all others had failed since.
    pub fn prefer_server(&self, addr: SocketAddr) {
        let others = self.servers().into_iter().filter(|server| *server != addr);
        others.for_each(|server| self.record_failure(server));
    }
}
