//! Finds the instance for a client's next session, by the policy that all protocols share.

use std::net::SocketAddr;
use std::sync::Arc;

use remora_net::ListenAddr;

use super::socket::{self, Flow};
use crate::message::failure::Failure;
use crate::message::hash_key;
use crate::message::repeatable::Repeatable;
use crate::router::retry_state::Attempts;
use crate::transport::connect::addresses;
use crate::upstream::endpoint::EndpointTarget;
use crate::upstream::metrics::DropReason;
use crate::upstream::queue::PickedInstance;
use crate::upstream::{Preference, Upstream};

pub(super) struct Search {
    pub upstream: Arc<Upstream>,
    pub flow: Flow,
    pub attempts: Attempts,
    /// `attempts` has failures of earlier datagrams. If that leaves no instance, the search begins
    /// again, because one of them may be back.
    is_continued: bool,
}

/// The result of a search. The search goes on if the address cannot be connected to.
pub(super) struct Route {
    pub search: Search,
    pub picked: PickedInstance,
    pub addr: SocketAddr,
}

/// Returns the attempts of a client that has tried no instance.
pub(super) fn new_attempts(upstream: &Arc<Upstream>, flow: Flow) -> Attempts {
    let key = Some(hash_key::source(flow.client.ip(), &upstream.via.name));
    Attempts::new(upstream, Preference { key, repeatable: Repeatable::Safe })
}

impl Search {
    /// `earlier`: the attempts of the client's previous session.
    pub(super) fn new(upstream: Arc<Upstream>, flow: Flow, earlier: Option<Attempts>) -> Search {
        let is_continued = earlier.is_some();
        let attempts = earlier.unwrap_or_else(|| new_attempts(&upstream, flow));
        Search { upstream, flow, attempts, is_continued }
    }

    /// Fails with `NoInstance`; with `Unreachable` if no instance that was tried has an address
    /// that can be reached; or with `NoSocket` if there is no socket to resolve a host name with.
    pub(super) async fn run(mut self) -> Result<Route, DropReason> {
        loop {
            let picked = self.pick().await?;
            match resolve(&self.upstream, &picked.target).await {
                Ok(addr) => return Ok(Route { search: self, picked, addr }),
                Err(_) if socket::is_out_of_sockets() => return Err(DropReason::NoSocket),
                Err(reason) => self.attempts.unreachable(&picked.target, reason),
            }
        }
    }

    async fn pick(&mut self) -> Result<PickedInstance, DropReason> {
        let mut result = self.attempts.next().await;
        if self.is_continued && matches!(result, Err(Failure::Unreachable(_))) {
            self.is_continued = false;
            self.attempts = new_attempts(&self.upstream, self.flow);
            result = self.attempts.next().await;
        }
        result.map_err(|failure| {
            let service = &self.upstream.label;
            let client = self.flow.client;
            tracing::debug!(%service, %client, %failure, "no instance for a UDP client");
            // An unreachable instance is counted when its error arrives.
            if failure.is_unserved() {
                self.upstream.record_failure(&failure);
            }
            match failure {
                Failure::Unreachable(_) => DropReason::Unreachable,
                _ => DropReason::NoInstance,
            }
        })
    }
}

/// Returns the address to send to. The error is a text for users.
async fn resolve(upstream: &Upstream, target: &EndpointTarget) -> Result<SocketAddr, String> {
    if target.endpoint.socket.is_some() {
        return Err("it listens on a unix socket, which takes no datagrams".to_owned());
    }
    let addrs = addresses(&target.endpoint).await?;
    // An instance may listen at only one address of its host, and there is no handshake that would
    // show at which. So each error moves on to the next.
    let errors = usize::try_from(target.meter.series.counts.errors.get()).unwrap_or(0);
    let addr = errors.checked_rem(addrs.len()).and_then(|position| addrs.get(position));
    let addr = *addr.ok_or("its host has no address")?;
    upstream.connector.refuse_own_listener(&ListenAddr::Udp(addr)).map_err(|error| error.reason)?;
    Ok(addr)
}
