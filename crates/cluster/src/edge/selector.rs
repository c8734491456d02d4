//! Chooses the relays and servers of an agent without a log: the candidates for its stream, and the
//! recipients of its calls, logins and exports. It alone remembers how they have behaved.
//!
//! Requests go to the source, whose heartbeats show its health. An agent with a view sends keys
//! and secrets past a relay, to a server that it chooses itself and leaves after any failure.

mod experience;
mod health;
mod requests;
mod slowness;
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
use remora_state::Extent;

use super::local_node::LocalNode;
use super::receiver::CurrentSource;
use crate::peer::calls::RequestError;
use crate::peer::delivery::Recipient;
use crate::replication::source_selection::{Rank, SourceCandidate, order, rank};
use experience::Experience;
use slowness::Slowness;

pub use experience::{Contact, Gateway};

pub struct Selector {
    me: Arc<LocalNode>,
    replica: Replica,
    /// The source, or the last one if it was lost. `None` until there was one.
    pub upstream: watch::Receiver<Option<CurrentSource>>,
    experience: Mutex<Experience>,
    slowness: Mutex<Slowness>,
    suspicion: watch::Sender<Option<Suspicion>>,
    server_offset: usize,
}

/// A doubt that the source takes new connections in time, although its stream works.
#[derive(Debug, Clone, Copy)]
struct Suspicion {
    source: SocketAddr,
    /// The start of the first request that could not be sent, or was slow.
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
            experience: Mutex::default(),
            slowness: Mutex::default(),
            suspicion: watch::Sender::new(None),
            server_offset: rng::random_range(0..limits::SERVERS),
        }
    }

    /// Returns whether this agent has a view, or does not know yet whether it will.
    fn has_view(&self) -> bool {
        let state = self.replica.snapshot();
        !state.is_bootstrapped() || state.view().is_some()
    }

    /// Returns the agent that gets a request now. `None` while there is none.
    pub fn choose(&self, recipient: Recipient) -> Option<SocketAddr> {
        self.choose_behind(self.upstream.borrow().as_ref(), recipient)
    }

    fn choose_behind(
        &self,
        source: Option<&CurrentSource>,
        recipient: Recipient,
    ) -> Option<SocketAddr> {
        let next_hop = match (source.filter(|source| !source.lost), recipient) {
            (Some(source), _) => Contact { addr: source.addr, is_relay: source.is_relay() },
            // Before its first sync, an agent reports no checks, so no heartbeat may vouch for them.
            (None, Recipient::Contact) if !self.replica.snapshot().is_bootstrapped() => {
                return None;
            }
            (None, Recipient::Contact | Recipient::ServerOrContact) => {
                self.experience.lock().contact()?
            }
            (None, _) => return None,
        };
        let passes_relay = next_hop.is_relay
            && match recipient {
                Recipient::Source | Recipient::Contact => false,
                Recipient::Trusted => self.has_view(),
                Recipient::Server | Recipient::ServerOrContact => true,
            };
        if !passes_relay {
            return Some(next_hop.addr);
        }
        let servers = self.servers();
        self.experience.lock().best_server(&servers, self.server_offset)
    }

    /// Returns the relay that passes on the connections for requests: the source, or the gateway.
    pub fn relay(&self) -> Option<SocketAddr> {
        let is_usable = |source: &&CurrentSource| !source.lost && source.is_relay();
        let source = self.upstream.borrow().as_ref().filter(is_usable).map(|source| source.addr);
        source.or_else(|| self.gateway())
    }

    /// Returns the relay that passes on streams, because it cannot feed this agent itself.
    pub fn gateway(&self) -> Option<SocketAddr> {
        self.experience.lock().gateway.as_ref().map(|gateway| gateway.addr)
    }

    pub fn record_gateway(&self, gateway: Gateway) {
        self.experience.lock().gateway = Some(gateway);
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

    /// Returns the members that this agent may replicate from, and the `configured` addresses, in
    /// the order in which to try them.
    pub fn candidates(&self, configured: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
        let (me, mut state, now) = (self.me.id(), self.replica.snapshot(), Instant::now());
        if !state.is_bootstrapped() {
            // The stored catalog has the relays, which may be all that a firewall lets through.
            state = self.replica.lookup_snapshot();
        }
        let leader = self.upstream.borrow().as_ref().and_then(|upstream| upstream.status.leader);
        let feeds = |member: &Member| match member.role {
            Role::Server => true,
            Role::Relay => state.can_serve(state.view_of(member.id, Extent::All).as_ref(), me),
            Role::Edge => false,
        };
        let experience = self.experience.lock();
        let mut candidates = Vec::new();
        for member in state.servers_and_relays().filter(|member| feeds(member) && member.id != me) {
            let has_departed = state.has_left(member) || !state.is_alive(member);
            candidates.push(SourceCandidate {
                addr: member.peer_addr,
                standing: experience.standing(member.peer_addr, has_departed, now),
                rank: rank(self.me.role, member.role, leader == Some(member.id)),
            });
        }
        let behind_gateway = experience.gateway.iter().flat_map(|gateway| gateway.servers.clone());
        for addr in configured.chain(behind_gateway) {
            let standing = experience.standing(addr, false, now);
            candidates.push(SourceCandidate { addr, standing, rank: Rank::Third });
        }
        order(candidates, rng::random())
    }

    /// Returns how long to wait before the next attempt to replicate from an agent.
    pub fn delay(&self, addr: SocketAddr) -> Duration {
        self.experience.lock().delay(addr, Instant::now())
    }

    /// Records that the source has brought this agent up to date.
    pub fn record_synced(&self, addr: SocketAddr) {
        self.experience.lock().record_success(addr);
    }

    /// Records that the stream of the source has ended, for whatever reason.
    pub fn record_stream_end(&self, addr: SocketAddr) {
        self.clear_suspicion();
        *self.slowness.lock() = Slowness::default();
        self.record_failure(addr);
    }

    /// Records that an agent was unreachable, slow or unfit as a source.
    pub fn record_failed_source(&self, addr: SocketAddr) {
        self.experience.lock().record_failure(addr, Instant::now());
    }

    /// Records that an agent has accepted a stream, but has not brought this agent up to date.
    pub fn record_useless_stream(&self, addr: SocketAddr) {
        self.experience.lock().record_useless_stream(addr, Instant::now());
    }

    /// Records an agent that takes requests, although it does not feed this one.
    pub fn record_contact(&self, contact: Contact) {
        // Two relays without a source would pass each request back and forth.
        if !contact.is_relay || self.me.role == Role::Edge {
            self.experience.lock().add_contact(contact);
        }
    }

    /// Records how long a heartbeat that began at `started` has taken.
    pub fn record_heartbeat(&self, started: Instant) {
        if let Some(source) = self.choose(Recipient::Source)
            && self.slowness.lock().record(started.elapsed())
        {
            self.suspect(source, started);
        }
    }

    /// Returns once there is a doubt that the source at `addr` takes new connections in time.
    pub async fn until_suspected(&self, addr: SocketAddr) {
        let mut suspicion = self.suspicion.subscribe();
        // The sender lives as long as `self`.
        let _ = suspicion.wait_for(|now| now.is_some_and(|now| now.source == addr)).await;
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

    pub fn confirm_suspicion(&self) {
        self.suspicion.send_modify(|suspicion| {
            suspicion.iter_mut().for_each(|known| known.is_confirmed = true);
        });
    }

    pub fn clear_suspicion(&self) {
        // Every request passes here, and most need no write lock.
        if self.suspicion.borrow().is_some() {
            self.suspicion.send_replace(None);
        }
    }

    fn record_failure(&self, addr: SocketAddr) {
        let servers = self.servers();
        self.experience.lock().demote(addr, &servers);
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
