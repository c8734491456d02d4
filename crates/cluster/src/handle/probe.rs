//! Checks whether the agent at an address belongs to this cluster.

use std::net::SocketAddr;

use futures::future::BoxFuture;

use remora_rpc::{ConnectionPool, RpcChannel};
use remora_text::errors::os_error_text;

use super::Cluster;
use crate::membership::discovery;

/// The result of probing an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeResult {
    /// A member of this cluster, or this agent itself.
    Member,
    /// The name has no address.
    NoAddress,
    /// The address does not accept the connection, for this reason.
    Unreachable(SocketAddr, String),
    /// Something other than a member of this cluster. The text says what.
    Foreign(String),
}

impl Cluster {
    /// Checks which agent is at `host:port`. Changes nothing: an agent joins as its own
    /// configuration says.
    pub fn probe<'a>(&'a self, name: &'a str) -> BoxFuture<'a, ProbeResult> {
        Box::pin(async move {
            let Some(pool) = &self.pool else {
                return ProbeResult::Foreign("this agent cannot contact others".to_owned());
            };
            let addrs = pool.resolve(name).await.unwrap_or_default();
            let own = self.snapshot().identity().cluster;
            let mut last = ProbeResult::NoAddress;
            for addr in addrs {
                last = self.probe_addr(pool, addr, own).await;
                if last == ProbeResult::Member {
                    break;
                }
            }
            last
        })
    }

    async fn probe_addr(&self, pool: &ConnectionPool, addr: SocketAddr, own: u128) -> ProbeResult {
        let me = self.peer_service.peer_info();
        // Without a certificate, the agent does not answer itself.
        if addr == me.addr {
            return ProbeResult::Member;
        }
        let mut connection = match pool.exchange(addr, RpcChannel::Join).await {
            Ok(connection) => connection,
            Err(error) if error.raw_os_error().is_some() => {
                return ProbeResult::Unreachable(addr, os_error_text(&error));
            }
            Err(error) => return ProbeResult::Foreign(format!("{addr}: {error}")),
        };
        let stranger = |why: &str| ProbeResult::Foreign(format!("{addr} {why}"));
        match discovery::hello_over(&mut connection, &me).await {
            Err(error) => ProbeResult::Foreign(error.to_string()),
            Ok(other) if other.run == me.run => ProbeResult::Member,
            Ok(other) if other.cluster == 0 => stranger("belongs to no cluster yet"),
            Ok(_) if own == 0 => stranger(
                "has a cluster and this agent has none yet: it joins through `cluster.join` of its \
                 config",
            ),
            Ok(other) if other.cluster == own => ProbeResult::Member,
            Ok(_) => stranger("belongs to another cluster"),
        }
    }
}
