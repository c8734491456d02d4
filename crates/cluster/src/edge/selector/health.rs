//! Checks of relays and servers, for the faults that the heartbeats of the source do not show.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::select_ok;
use tokio::time::sleep;

use remora_lifecycle::{Backoff, rng};
use remora_rpc::{ConnectionPool, RpcChannel};
use remora_state::HeldKeys;

use super::Selector;
use crate::membership::discovery::HELLO_TIMEOUT;
use crate::peer::calls::{self, Call, RequestError};
use crate::peer::delivery::Recipient;
use crate::peer::messages::PeerInfo;
use crate::peer::messages::health::ServerReport;
use crate::peer::status::LEADERLESS;
use crate::replication::upstream_selection::order;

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
        let mut unsendable = self.unsendable.subscribe();
        let mut backoff = Backoff::new(SEARCH_BACKOFF.0, SEARCH_BACKOFF.1);
        loop {
            // The sender lives as long as `self`.
            let _ =
                unsendable.wait_for(|since| since.is_some_and(|(known, _)| known == addr)).await;
            let others = order(self.member_sources(), rng::random());
            let others = others.into_iter().filter(|other| *other != addr);
            let attempts = [addr].into_iter().chain(others).zip(0..).map(|(candidate, turn)| {
                async move {
                    sleep(HEAD_START * turn).await;
                    let report = probe(pool, candidate).await.ok_or(())?;
                    let is_usable = candidate == addr || !is_cut_off(report.as_ref());
                    if is_usable { Ok(candidate) } else { Err(()) }
                }
                .boxed()
            });
            match select_ok(attempts).await.map(|(candidate, _)| candidate) {
                Ok(candidate) if candidate == addr => self.record_sendable(),
                Ok(candidate) => return candidate,
                Err(()) => {}
            }
            sleep(backoff.next_delay()).await;
        }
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
        let (_, report) = hello().send(pool, addr, CATCH_UP_TIMEOUT).await?;
        if is_cut_off(report.as_ref()) { Err(RequestError::Declined(addr)) } else { Ok(()) }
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

/// Calls an agent on a new connection. Returns its report, which only a server sends.
async fn probe(pool: &ConnectionPool, addr: SocketAddr) -> Option<Option<ServerReport>> {
    let mut connection = pool.exchange(addr, RpcChannel::Control).await.ok()?;
    let (_, report) = hello().send_over(&mut connection, HELLO_TIMEOUT).await.ok()?;
    Some(report)
}

/// The receiver ignores what an agent without a log says of itself.
fn hello() -> Call<(PeerInfo, Option<ServerReport>)> {
    calls::hello(PeerInfo::without_cluster(0, (Ipv4Addr::UNSPECIFIED, 0).into()))
}

fn is_cut_off(report: Option<&ServerReport>) -> bool {
    report.is_some_and(|report| report.last_contact > LEADERLESS)
}
