//! Requests that an edge with policies sends directly to a server. They may contain keys and
//! tokens, which no relay should see.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use remora_rpc::{BareConnection, ConnectionPool, RpcChannel};
use remora_state::HeldKeys;

use super::Edge;
use super::receiver::Upstream;
use crate::peer::calls::{self, Call, RequestError};

/// How often an agent checks that the server in use is up to date.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// This agent switches to another server if its server has not caught up after this time.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

impl Edge {
    /// Returns whether this agent has policies, or does not know yet whether it has.
    pub fn has_policies(&self) -> bool {
        let state = self.replica.snapshot();
        !state.is_bootstrapped() || !state.holds_all_keys()
    }

    /// Returns the address of the server that this agent asks: its upstream or, behind a relay, one
    /// of all servers. `None` while there is no upstream.
    pub fn server_addr(&self) -> Option<SocketAddr> {
        let upstream = self.upstream.borrow().clone();
        self.server_behind(upstream.as_ref())
    }

    fn server_behind(&self, upstream: Option<&Upstream>) -> Option<SocketAddr> {
        let upstream = upstream.filter(|upstream| !upstream.lost)?;
        if !upstream.is_relay() {
            return Some(upstream.addr);
        }
        let state = self.replica.snapshot();
        let servers: Vec<SocketAddr> = state.servers().map(|member| member.peer_addr).collect();
        let turn = self.server_index.load(Ordering::Relaxed) % servers.len().max(1);
        servers.get(turn).copied()
    }

    /// Chooses another server if this one is still the choice, and not the upstream.
    pub fn avoid_server(&self, addr: SocketAddr) {
        if self.server_addr() == Some(addr) {
            self.server_index.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Sends a request to a server. Returns `None` if there is no usable response.
    pub async fn ask_server<T>(&self, call: &Call<T>, within: Duration) -> Option<T> {
        self.ask_server_on(&self.pool, call, within).await
    }

    /// Like `ask_server`, on a connection of another pool.
    pub async fn ask_server_on<T>(
        &self,
        pool: &ConnectionPool,
        call: &Call<T>,
        within: Duration,
    ) -> Option<T> {
        let addr = self.server_addr()?;
        let response = call.send(pool, addr, within);
        let response = tokio::select! {
            response = response => response,
            () = self.until_server(|now| now != Some(addr)) => return None,
        };
        if matches!(response, Err(RequestError::Call(_) | RequestError::Malformed(_))) {
            self.avoid_server(addr);
        }
        response.ok()
    }

    /// Opens a connection without frames to a server, and returns it with the server's address.
    pub async fn open_bare(&self, channel: RpcChannel) -> io::Result<(SocketAddr, BareConnection)> {
        let addr = self.server_addr().ok_or(io::ErrorKind::NotConnected)?;
        let opened = tokio::select! {
            opened = self.pool.open_bare(addr, channel) => opened,
            () = self.until_server(|now| now != Some(addr)) => {
                return Err(io::ErrorKind::NotConnected.into());
            }
        };
        opened.map(|open| (addr, open)).inspect_err(|_| self.avoid_server(addr))
    }

    /// Waits for an upstream with which the address of the server meets a condition.
    pub async fn until_server(&self, condition: impl Fn(Option<SocketAddr>) -> bool) {
        let mut upstream = self.upstream.clone();
        let _ = upstream.wait_for(|now| condition(self.server_behind(now.as_ref()))).await;
    }

    /// Returns once this agent asks another server than the one at `addr`, or has lost the relay
    /// through which its connections may lead.
    pub async fn server_changed(self: Arc<Self>, addr: SocketAddr) {
        let relay = self.relay_addr();
        tokio::select! {
            () = self.until_server(|now| now.is_some_and(|now| now != addr)) => {}
            () = self.upstream_changed(relay.unwrap_or(addr)), if relay.is_some() => {}
        }
    }

    /// Returns once the server at `addr` lacks changes that this agent has from another one, or
    /// does not answer.
    pub async fn server_fell_behind(&self, addr: SocketAddr) {
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.server_addr().is_some() && self.is_behind(addr).await {
                return self.avoid_server(addr);
            }
        }
    }

    /// Returns whether a server does not have the changes that this agent has.
    async fn is_behind(&self, addr: SocketAddr) -> bool {
        // Without a checksum, the server answers as soon as it has the entry.
        let seen = self.replica.snapshot().applied().index;
        let call = calls::follow_keys(BTreeSet::new(), HeldKeys::NO_CHECKSUM, seen);
        matches!(call.send(&self.pool, addr, CATCH_UP_TIMEOUT).await, Err(RequestError::Call(_)))
    }
}
