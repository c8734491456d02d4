//! Reports a published address that probably does not work. Checks run over loopback, so they pass all
//! the same.

use std::net::IpAddr;
use std::time::Duration;

use remora_cluster::Cluster;
use remora_lifecycle::{Gate, Level, StatusBoard, TaskContext};

const SUBJECT: &str = "address";
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Problem {
    /// The host had the address, and has it no longer.
    Lost,
    /// The host reaches its cluster from this address instead.
    OtherRoute(IpAddr),
}

/// `is_routed`: the address was derived from a route. One that the user chose may differ on purpose.
pub(super) async fn watch(
    mut address: IpAddr,
    is_routed: bool,
    cluster: Cluster,
    context: TaskContext,
) {
    // Behind a NAT, the host never has its published address.
    let mut has_had_it = false;
    let mut reported = None;
    let mut ticks = tokio::time::interval(INTERVAL);
    loop {
        ticks.tick().await;
        // An edge may have chosen again when it reached its cluster.
        let is_registered = context.readiness_gates.is_open(Gate::Registered);
        if is_registered
            && let Some(registered) = registered_address(&cluster).filter(|it| *it != address)
        {
            (address, has_had_it) = (registered, false);
        }
        let Ok(interfaces) = remora_net::interface_addresses() else { continue };
        let has_it = interfaces.iter().any(|(_, ip, _)| *ip == address);
        has_had_it |= has_it;
        let problem = if has_had_it && !has_it {
            Some(Problem::Lost)
        } else if is_routed && is_registered {
            other_source(address, &sources(&cluster)).map(Problem::OtherRoute)
        } else {
            None
        };
        if std::mem::replace(&mut reported, problem) != problem {
            report(address, problem, &context.status_board);
        }
    }
}

fn registered_address(cluster: &Cluster) -> Option<IpAddr> {
    cluster.own_node_snapshot().node(cluster.name().as_str())?.def.address.parse().ok()
}

/// Returns the addresses from which this host reaches its source, or else the other servers.
fn sources(cluster: &Cluster) -> Vec<IpAddr> {
    let (status, state) = (cluster.cluster_status(), cluster.snapshot());
    let servers = state.servers().filter(|server| server.id != status.id);
    let peers = match status.upstream {
        Some(source) => vec![source],
        None => servers.map(|server| server.peer_addr).collect(),
    };
    peers.into_iter().filter_map(|peer| remora_net::route_source(peer.ip()).ok()).collect()
}

/// Returns a source that contradicts the address, unless another one confirms it. Loopback and the
/// other IP version say nothing about it.
fn other_source(address: IpAddr, sources: &[IpAddr]) -> Option<IpAddr> {
    let is_comparable = |ip: &IpAddr| !ip.is_loopback() && ip.is_ipv4() == address.is_ipv4();
    sources.iter().copied().find(is_comparable).filter(|_| !sources.contains(&address))
}

fn report(address: IpAddr, problem: Option<Problem>, board: &StatusBoard) {
    // Servers show an edge's problems without their advice, so the text has it.
    let (level, text) = match problem {
        None => return board.clear(SUBJECT),
        Some(Problem::Lost) => (
            Level::Failed,
            format!("this host no longer has its published address {address}: restart the agent"),
        ),
        Some(Problem::OtherRoute(source)) => (
            Level::Warning,
            format!(
                "the published address is {address}, but this host reaches its cluster from {source}: \
                 set cluster.advertise to the one that callers reach, and restart the agent"
            ),
        ),
    };
    tracing::warn!("{text}");
    board.set(SUBJECT, level, text);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_comparable_source_contradicts_the_address() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        for (sources, expected) in [
            (&[][..], None),
            (&["10.0.0.1"], None),
            (&["10.9.0.1"], Some("10.9.0.1")),
            (&["10.9.0.1", "10.0.0.1"], None),
            (&["127.0.0.1", "fd00::1"], None),
        ] {
            let sources = Vec::from_iter(sources.iter().copied().map(ip));
            assert_eq!(other_source(ip("10.0.0.1"), &sources), expected.map(ip), "{sources:?}");
        }
    }
}
