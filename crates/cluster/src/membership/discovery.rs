//! Peer discovery: asks the agents behind the addresses in `join` who they are.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;

use remora_rpc::{ConnectionPool, DedicatedConnection, RpcChannel};
use remora_text::errors::reason;

use super::bootstrap_expect::Discovered;
use crate::peer::calls::{self, RequestError};
use crate::peer::messages::PeerInfo;

/// Timeout for an agent to say who it is.
pub const HELLO_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks the agent at `addr` who it is, and tells it about this agent.
pub async fn hello(
    pool: &ConnectionPool,
    addr: SocketAddr,
    me: &PeerInfo,
) -> Result<PeerInfo, RequestError> {
    Ok(calls::hello(me.clone()).send(pool, addr, HELLO_TIMEOUT).await?.0)
}

/// Like [`hello`], for an agent that may belong to no cluster or another one, or may not be
/// trusted.
async fn identify(pool: &ConnectionPool, addr: SocketAddr, me: &PeerInfo) -> Discovered {
    // Uses a connection of its own, because the certificate that this agent shows may change.
    let mut connection = match pool.exchange(addr, RpcChannel::Join).await {
        Ok(connection) => connection,
        Err(error) if error.get_ref().is_some() => {
            return Discovered::Unusable(connect_error_text(addr, &error));
        }
        Err(error) => return Discovered::Unreachable(connect_error_text(addr, &error)),
    };
    match hello_over(&mut connection, me).await {
        Ok(other) if other.run == me.run => Discovered::Myself,
        Ok(other) if other.cluster == 0 => Discovered::NonMember(addr, other.candidate),
        Ok(other) => Discovered::Member(addr, other),
        Err(error) => Discovered::Unreachable(error.to_string()),
    }
}

/// Describes why there is no connection to the agent at `addr`.
pub fn connect_error_text(addr: SocketAddr, error: &io::Error) -> String {
    format!("{addr}: {}", reason(error))
}

/// Asks the agent at the other end of a connection who it is.
pub async fn hello_over(
    connection: &mut DedicatedConnection,
    me: &PeerInfo,
) -> Result<PeerInfo, RequestError> {
    Ok(calls::hello(me.clone()).send_over(connection, HELLO_TIMEOUT).await?.0)
}

/// Asks all agents behind the names in `join` who they are.
pub async fn discover(pool: &ConnectionPool, join: &[String], me: &PeerInfo) -> Vec<Discovered> {
    join_all(join.iter().map(|name| discover_at(pool, name, me)))
        .await
        .into_iter()
        .flatten()
        .collect()
}

async fn discover_at(pool: &ConnectionPool, name: &str, me: &PeerInfo) -> Vec<Discovered> {
    let addrs = match pool.resolve(name).await {
        Ok(addrs) if addrs.is_empty() => {
            return vec![Discovered::Unreachable(format!("{name} has no address"))];
        }
        Ok(addrs) => addrs,
        Err(error) => return vec![Discovered::Unreachable(error.to_string())],
    };
    // All addresses are asked at the same time: there may be a different agent behind each.
    let met = addrs.into_iter().map(async |addr| {
        // No other agent has this agent's address. Without a certificate, it would not answer
        // itself.
        (addr, if addr == me.addr { Discovered::Myself } else { identify(pool, addr, me).await })
    });
    without_silent_family(join_all(met).await)
}

/// Drops the results of an address family in which no agent answers, if one answers in the other
/// family. Hosts often have addresses of both families, while their agents listen on one, so no
/// agent is missing there.
fn without_silent_family(met: Vec<(SocketAddr, Discovered)>) -> Vec<Discovered> {
    let is_nobody = |met: &Discovered| matches!(met, Discovered::Unreachable(_));
    let answers = |v6| met.iter().any(|(addr, met)| addr.is_ipv6() == v6 && !is_nobody(met));
    let (v4, v6) = (answers(false), answers(true));
    let counts = |addr: &SocketAddr| if addr.is_ipv6() { v6 || !v4 } else { v4 || !v6 };
    met.into_iter().filter(|(addr, _)| counts(addr)).map(|(_, met)| met).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_answers_in_one_address_family_is_not_missing() {
        let nobody = || Discovered::Unreachable("refused".to_owned());
        let at = |ip: &str, met| (SocketAddr::new(ip.parse().unwrap(), 1), met);
        let found = |met: Vec<(SocketAddr, Discovered)>| without_silent_family(met).len();
        assert_eq!(found(vec![at("10.0.0.1", Discovered::Myself), at("fd00::1", nobody())]), 1);
        assert_eq!(found(vec![at("10.0.0.1", nobody()), at("fd00::1", Discovered::Myself)]), 1);
        // Two hosts, and a host that answers at neither address.
        assert_eq!(found(vec![at("10.0.0.1", Discovered::Myself), at("10.0.0.2", nobody())]), 2);
        assert_eq!(found(vec![at("10.0.0.1", nobody()), at("fd00::1", nobody())]), 2);
    }
}
