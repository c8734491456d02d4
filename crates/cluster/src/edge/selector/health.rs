//! Checks of relays and servers, for the faults that the heartbeats of the source do not show.

use std::collections::BTreeSet;
use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, select_ok};
use tokio::time::{Instant, sleep};

use remora_lifecycle::{Backoff, rng};
use remora_model::Role;
use remora_rpc::{ConnectionPool, RpcChannel};
use remora_state::HeldKeys;

use super::Selector;
use crate::edge::receiver::CurrentSource;
use crate::peer::calls::{self, RequestError};
use crate::peer::delivery::Recipient;
use crate::peer::status::LEADERLESS;
use crate::replication::messages::{ReplicationRequest, SourceStatus};
use crate::replication::source_selection::{order, unsuitable};

/// The time by which each candidate for the source is tried later than the one before it.
const HEAD_START: Duration = Duration::from_millis(200);
/// Backoff between searches for another source.
const SEARCH_BACKOFF: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));
/// How often an agent checks the server to which it forwards requests.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// This agent switches to another server if its server has not caught up after this time.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

impl Selector {
    /// Returns a better source, once the one at `addr` takes no new connections and another does.
    /// Without that evidence the stream stays, because it might be the last that works.
    pub async fn until_better_source(&self, pool: &ConnectionPool, addr: SocketAddr) -> SocketAddr {
        let mut suspicion = self.suspicion.subscribe();
        let mut backoff = Backoff::new(SEARCH_BACKOFF.0, SEARCH_BACKOFF.1);
        loop {
            let waiting_since = Instant::now();
            // The sender lives as long as `self`.
            let _ = suspicion.wait_for(|now| now.is_some_and(|now| now.source == addr)).await;
            if waiting_since.elapsed() > SEARCH_BACKOFF.1 {
                backoff.reset();
            }
            let mut probes = vec![self.probe_source(pool, addr).boxed()];
            probes.extend(self.probes_of_others(pool, addr));
            match select_ok(probes).await.map(|(winner, _)| winner) {
                Ok(winner) if winner == addr => self.clear_suspicion(),
                Ok(winner) => return winner,
                Err(()) => {}
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Returns a less busy source, once the one at `addr` leads. Tries only once, and never returns
    /// if no other agent works then.
    pub async fn until_less_busy_source(
        &self,
        pool: &ConnectionPool,
        addr: SocketAddr,
    ) -> SocketAddr {
        let leads = |now: &Option<CurrentSource>| {
            let status =
                now.as_ref().filter(|now| now.addr == addr && !now.lost).map(|now| &now.status);
            status.is_some_and(|status| status.leader == Some(status.id))
                && self
                    .replica
                    .snapshot()
                    .servers_and_relays()
                    .any(|other| other.peer_addr != addr && other.id != self.me.id())
        };
        if self.upstream.clone().wait_for(leads).await.is_ok() {
            let probes = self.probes_of_others(pool, addr);
            if !probes.is_empty()
                && let Ok((winner, _)) = select_ok(probes).await
            {
                return winner;
            }
        }
        pending().await
    }

    /// Returns a probe of each candidate but the source. The better ones start earlier.
    fn probes_of_others<'a>(
        &'a self,
        pool: &'a ConnectionPool,
        source: SocketAddr,
    ) -> Vec<BoxFuture<'a, Result<SocketAddr, ()>>> {
        let mut others = order(self.member_sources(), rng::random());
        others.retain(|other| *other != source);
        let probe = |(other, turn): (SocketAddr, u32)| {
            sleep(HEAD_START * turn).then(move |()| self.probe_other(pool, other)).boxed()
        };
        others.into_iter().zip(1..).map(probe).collect()
    }

    async fn probe_source(
        &self,
        pool: &ConnectionPool,
        addr: SocketAddr,
    ) -> Result<SocketAddr, ()> {
        let opened = pool.exchange(addr, RpcChannel::Control).await;
        opened.map(|_| addr).map_err(|_| self.confirm_suspicion())
    }

    /// Succeeds if an agent would feed this one now. A relay may replicate from this agent, or have
    /// lost its own source.
    async fn probe_other(&self, pool: &ConnectionPool, addr: SocketAddr) -> Result<SocketAddr, ()> {
        let request =
            ReplicationRequest::after(&self.replica.snapshot(), self.me.role == Role::Relay);
        let opened = pool.open_stream(addr, RpcChannel::Replication, request.encode()).await;
        let frame = opened.map_err(drop)?.next_within(LEADERLESS).await.map_err(drop)?;
        let status = frame.and_then(SourceStatus::of_heartbeat).ok_or(())?;
        let is_suitable = unsuitable(self.me.id(), self.me.role, &status.path).is_none();
        if is_suitable && status.last_contact <= LEADERLESS { Ok(addr) } else { Err(()) }
    }

    /// Fails if the server at `addr` has lost the leader, while the source of this agent has one.
    pub async fn require_leader_at(
        &self,
        pool: &ConnectionPool,
        addr: SocketAddr,
    ) -> Result<(), RequestError> {
        let has_other_path = self
            .upstream
            .borrow()
            .as_ref()
            .is_some_and(|source| source.addr != addr && source.status.leader.is_some());
        if !has_other_path {
            return Ok(());
        }
        let (_, report) = calls::hello_as_edge().send(pool, addr, CATCH_UP_TIMEOUT).await?;
        if report.is_some_and(|report| report.last_contact > LEADERLESS) {
            Err(RequestError::Declined(addr))
        } else {
            Ok(())
        }
    }

    /// Watches the server to which requests are forwarded. Returns once it lacks changes that this
    /// agent has from another one, or does not answer. One that only lacks a leader keeps its open
    /// requests, but gets no further ones.
    pub async fn until_server_fails(&self, pool: &ConnectionPool, addr: SocketAddr) {
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.choose(Recipient::Server).is_none() {
                continue;
            }
            // Without a checksum, the server answers as soon as it has the entry.
            let seen = self.replica.snapshot().applied().index;
            let call = calls::follow_keys(BTreeSet::new(), HeldKeys::NO_CHECKSUM, seen);
            if let Err(RequestError::Call(_)) = call.send(pool, addr, CATCH_UP_TIMEOUT).await {
                return self.record_failure(addr);
            }
            if self.require_leader_at(pool, addr).await.is_err() {
                self.record_failure(addr);
            }
        }
    }
}
