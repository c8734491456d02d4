//! Chooses the relays and servers that an edge or a relay talks to: the candidates for its
//! replication stream, and the recipient of each call, login and export.
//!
//! # The problem
//!
//! An agent usually knows several relays and servers, and any of them may be down, slow or behind a
//! firewall. If each kind of request kept its own list of failures, each would have to discover an
//! outage by its own timeout. So the choice is made in one place: every request asks the
//! [`Selector`], and only the selector remembers how the other agents have behaved.
//!
//! # Rules
//!
//! * **History orders the candidates, but excludes none.** `edge/race.rs` opens staggered
//!   connections in that order, as Happy Eyeballs does (RFC 8305). A wrong guess therefore costs a
//!   fraction of a second, and the record of failures does not have to be right. A failure is
//!   forgotten after a minute.
//! * **Requests follow the stream.** They go to the *source*, the agent that this one replicates
//!   from, because its heartbeats show continuously that it works. While there is no source, some
//!   requests can go to a *contact*: an agent that is reachable but does not feed this one.
//! * **Each request states who may see it and whether it may be repeated** (`peer/delivery.rs`),
//!   and `CallError` says whether it was sent. An agent with a *view*, which holds only a part of
//!   the state, sends requests for KV data or with secrets to a server, even if its source is a
//!   relay. The relay may tunnel that connection, but cannot read it. The agent chooses the server
//!   itself, and moves to another after any failure.
//! * **A working stream is closed only after its replacement is open** (`edge/source_review.rs`).
//!   Behind a stateful firewall, the old stream may be the last connection that works. A request
//!   that cannot be sent, or a series of slow heartbeats, only marks the source as suspected, and
//!   the review then probes it.
//!
//! # Example
//!
//! An edge knows the relays r1 and r2 and three servers, and replicates from r1. r1 closes the
//! stream to restart. It remains the first candidate, because a firewall may allow no other. Then
//! come r2, the two followers, and last the leader, which is the busiest server. r1 refuses the
//! connection, so the attempt at r2 starts at once. Had r1 dropped the packets instead, the attempt
//! at r2 would have started at most 200 ms after the one at r1. r2 becomes the source, and the
//! edge's requests go there too.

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
use remora_state::{Extent, State};

use super::local_node::LocalNode;
use super::receiver::CurrentSource;
use crate::peer::calls::RequestError;
use crate::peer::delivery::Recipient;
use crate::replication::source_selection::{Rank, SourceCandidate, order, rank};
use experience::PeerHistory;
use slowness::Slowness;

pub use experience::{Contact, Gateway};

/// The choice of relays and servers for one agent, and the history that it is based on.
pub struct Selector {
    me: Arc<LocalNode>,
    replica: Replica,
    /// The source, or the last one if it was lost. `None` until there was one.
    pub upstream: watch::Receiver<Option<CurrentSource>>,
    /// The history of failures and contacts. It may be locked while `upstream` is borrowed, so
    /// never borrow `upstream` while holding this lock.
    peer_history: Mutex<PeerHistory>,
    slowness: Mutex<Slowness>,
    stored: Mutex<Option<Arc<State>>>,
    suspicion: watch::Sender<Option<Suspicion>>,
    /// A random offset into the list of servers, which spreads the agents over equally good ones.
    server_offset: usize,
}

/// Evidence that the source does not accept new connections in time, although its stream works.
#[derive(Debug, Clone, Copy)]
struct Suspicion {
    source: SocketAddr,
    /// The start of the first request that could not be sent, or was slow.
    since: Instant,
    /// True once a probe has failed too. A failed request alone proves little: it may have been
    /// refused, or too large.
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
            peer_history: Mutex::default(),
            slowness: Mutex::default(),
            stored: Mutex::default(),
            suspicion: watch::Sender::new(None),
            server_offset: rng::random_range(0..limits::SERVERS),
        }
    }

    /// Returns whether this agent has a view, or does not know yet whether it will.
    fn has_view(&self) -> bool {
        let state = self.replica.snapshot();
        !state.is_bootstrapped() || state.view().is_some()
    }

    /// Returns the address to which a request for `recipient` goes now, or `None` if no suitable
    /// agent is known.
    pub fn choose(&self, recipient: Recipient) -> Option<SocketAddr> {
        self.choose_with_source(self.upstream.borrow().as_ref(), recipient)
    }

    /// Like `choose`, for callers that have already borrowed the current source.
    fn choose_with_source(
        &self,
        source: Option<&CurrentSource>,
        recipient: Recipient,
    ) -> Option<SocketAddr> {
        let next_hop = match (source.filter(|source| !source.lost), recipient) {
            (Some(source), _) => Contact { addr: source.addr, is_relay: source.is_relay() },
            // The agent's own heartbeats are among the requests for `Recipient::Contact`. Before
            // its first sync, it does not report the results of its checks, so a heartbeat would
            // keep its node alive with outdated results.
            (None, Recipient::Contact) if !self.replica.snapshot().is_bootstrapped() => {
                return None;
            }
            (None, Recipient::Contact | Recipient::ServerOrContact) => {
                self.peer_history.lock().contact()?
            }
            (None, _) => return None,
        };
        let bypasses_relay = next_hop.is_relay
            && match recipient {
                Recipient::Source | Recipient::Contact => false,
                Recipient::Confidential => self.has_view(),
                Recipient::Server | Recipient::ServerOrContact => true,
            };
        if !bypasses_relay {
            return Some(next_hop.addr);
        }
        let servers = self.servers();
        self.peer_history.lock().best_server(&servers, self.server_offset)
    }

    /// Returns the relay that can tunnel connections to servers: the source if it is a relay, or
    /// else the gateway.
    pub fn relay(&self) -> Option<SocketAddr> {
        let is_usable = |source: &&CurrentSource| !source.lost && source.is_relay();
        let source = self.upstream.borrow().as_ref().filter(is_usable).map(|source| source.addr);
        source.or_else(|| self.gateway())
    }

    /// Returns the gateway: a relay that cannot feed this agent itself, but tunnels its stream to a
    /// server.
    pub fn gateway(&self) -> Option<SocketAddr> {
        self.peer_history.lock().gateway.as_ref().map(|gateway| gateway.addr)
    }

    pub fn record_gateway(&self, gateway: Gateway) {
        self.peer_history.lock().gateway = Some(gateway);
    }

    /// Waits until the choice for `recipient` meets `condition`, or until replication has ended.
    /// The condition is evaluated again on each heartbeat of the source.
    pub async fn until_choice(
        &self,
        recipient: Recipient,
        condition: impl Fn(Option<SocketAddr>) -> bool,
    ) {
        let mut upstream = self.upstream.clone();
        let is_met = |now: &Option<CurrentSource>| {
            condition(self.choose_with_source(now.as_ref(), recipient))
        };
        let _ = upstream.wait_for(is_met).await;
    }

    fn servers(&self) -> Vec<SocketAddr> {
        self.replica.snapshot().servers().map(|member| member.peer_addr).collect()
    }

    /// Takes the candidates from a stored catalog that lookups do not use yet. It lists the relays, which
    /// may be the only agents that a firewall lets this one reach.
    pub fn remember_members(&self, stored: Option<&State>) {
        *self.stored.lock() = stored.cloned().map(Arc::new);
    }

    /// Returns the members that this agent may replicate from, and the `configured` addresses, in
    /// the order in which to try them.
    pub fn candidates(&self, configured: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
        let (me, mut state, now) = (self.me.id(), self.replica.snapshot(), Instant::now());
        if !state.is_bootstrapped() {
            state = self.stored.lock().clone().unwrap_or_else(|| self.replica.lookup_snapshot());
        }
        let leader = self.upstream.borrow().as_ref().and_then(|upstream| upstream.status.leader);
        let can_feed = |member: &Member| match member.role {
            Role::Server => true,
            // A relay with policies holds only a part of the state. It can feed this agent only if
            // that part includes every row that this agent may hold.
            Role::Relay => state.can_serve(state.view_of(member.id, Extent::All).as_ref(), me),
            Role::Edge => false,
        };
        let peer_history = self.peer_history.lock();
        let mut candidates = Vec::new();
        for member in
            state.servers_and_relays().filter(|member| can_feed(member) && member.id != me)
        {
            let has_departed = state.has_left(member) || !state.is_alive(member);
            candidates.push(SourceCandidate {
                addr: member.peer_addr,
                standing: peer_history.standing(member.peer_addr, has_departed, now),
                rank: rank(self.me.role, member.role, leader == Some(member.id)),
            });
        }
        let behind_gateway =
            peer_history.gateway.iter().flat_map(|gateway| gateway.servers.clone());
        // These addresses have no known role, so they get the lowest rank. If one belongs to a
        // member above, `order` keeps the entry of the member.
        for addr in configured.chain(behind_gateway) {
            let standing = peer_history.standing(addr, false, now);
            candidates.push(SourceCandidate { addr, standing, rank: Rank::Third });
        }
        order(candidates, rng::random())
    }

    /// Returns how long to wait before the next attempt to replicate from an agent.
    pub fn retry_delay(&self, addr: SocketAddr) -> Duration {
        self.peer_history.lock().delay(addr, Instant::now())
    }

    /// Records that the source has brought this agent up to date.
    pub fn record_synced(&self, addr: SocketAddr) {
        self.peer_history.lock().record_success(addr);
    }

    /// Records that the stream of the source has ended, for whatever reason.
    pub fn record_stream_end(&self, addr: SocketAddr) {
        self.clear_suspicion();
        *self.slowness.lock() = Slowness::default();
        self.demote(addr);
    }

    /// Records that an agent was unreachable, slow or unfit as a source.
    pub fn record_failed_source(&self, addr: SocketAddr) {
        self.peer_history.lock().record_failure(addr, Instant::now());
    }

    /// Records that an agent has accepted a stream, but has not brought this agent up to date.
    pub fn record_useless_stream(&self, addr: SocketAddr) {
        self.peer_history.lock().record_useless_stream(addr, Instant::now());
    }

    /// Records an agent that takes requests, although it does not feed this one.
    pub fn record_contact(&self, contact: Contact) {
        // A relay never uses another relay as its contact: two relays without a source would
        // forward each request back and forth.
        if !contact.is_relay || self.me.role == Role::Edge {
            self.peer_history.lock().add_contact(contact);
        }
    }

    /// Records the duration of one of this agent's own heartbeats, which began at `started`.
    pub fn record_heartbeat(&self, started: Instant) {
        if let Some(source) = self.choose(Recipient::Source)
            && self.slowness.lock().record(started.elapsed())
        {
            self.suspect(source, started);
        }
    }

    /// Waits until the source at `addr` is suspected of not accepting new connections in time.
    pub async fn until_suspected(&self, addr: SocketAddr) {
        let mut suspicion = self.suspicion.subscribe();
        // This cannot fail, because `self` owns the sender of the channel.
        let _ = suspicion.wait_for(|now| now.is_some_and(|now| now.source == addr)).await;
    }

    /// Records the result of a request that began at `started`.
    fn record_request(&self, addr: SocketAddr, started: Instant, error: Option<&RequestError>) {
        let source = self.choose(Recipient::Source);
        // A failed request demotes a contact or a server behind a relay. The source is judged by
        // its stream and by the suspicion below.
        if error.is_some() && source != Some(addr) {
            self.demote(addr);
        }
        let Some(source) = source else { return };
        match error {
            // This counts against the source even if the request was for a server behind it,
            // because the connection may be tunneled through the source.
            Some(RequestError::Call(CallError::NotSent(_))) => self.suspect(source, started),
            // A missing response is no evidence either way: the source may be waiting for a leader.
            // If it has none, its heartbeats report that.
            Some(RequestError::Call(CallError::Lost(_))) => {}
            // Any response, even a refusal, shows that the source accepts requests.
            _ if source == addr => self.clear_suspicion(),
            _ => {}
        }
    }

    /// Marks the source as suspected. An existing suspicion of it keeps its start time.
    fn suspect(&self, source: SocketAddr, since: Instant) {
        self.suspicion.send_if_modified(|suspicion| {
            let is_new = suspicion.is_none_or(|known| known.source != source);
            if is_new {
                *suspicion = Some(Suspicion { source, since, is_confirmed: false });
            }
            is_new
        });
    }

    /// Records that a probe of the suspected source has failed.
    pub fn confirm_suspicion(&self) {
        self.suspicion.send_modify(|suspicion| {
            suspicion.iter_mut().for_each(|known| known.is_confirmed = true);
        });
    }

    pub fn clear_suspicion(&self) {
        // Every response from the source gets here, so avoid the write lock if there is nothing to
        // clear.
        if self.suspicion.borrow().is_some() {
            self.suspicion.send_replace(None);
        }
    }

    /// Moves an agent to the end of the contacts and of the servers that requests can go to. Its
    /// position among the candidates for the stream does not change.
    fn demote(&self, addr: SocketAddr) {
        let servers = self.servers();
        self.peer_history.lock().demote(addr, &servers);
    }

    /// Returns how long the source at `addr` has accepted neither a request nor a new connection.
    /// Returns zero unless a probe has confirmed that.
    pub fn unreachable_for(&self, addr: SocketAddr) -> Duration {
        let suspicion = self.suspicion.borrow().filter(|it| it.source == addr && it.is_confirmed);
        suspicion.map_or(Duration::ZERO, |suspicion| suspicion.since.elapsed())
    }

    /// Makes `addr` the server for requests that bypass a relay, by demoting all other servers.
    pub fn prefer_server(&self, addr: SocketAddr) {
        let others = self.servers().into_iter().filter(|server| *server != addr);
        others.for_each(|server| self.demote(server));
    }
}
