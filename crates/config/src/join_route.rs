//! Finds the address from which this host reaches its cluster, for `cluster.advertise: join`.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::mpsc;
use std::time::Duration;

use remora_cluster::{JOIN_COMMAND_PREFIX, run_join_command};
use remora_net::route_source_for;

/// A start must not wait for a name server that is down, or that is this very agent.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the source address of the route to an entry of `join`, or to one of the `known` peers of
/// the previous run. Host names and then commands are the last resort.
pub(super) fn source(join: &[String], known: &[SocketAddr], runs_commands: bool) -> Option<IpAddr> {
    route_source_for(&addresses(join))
        .or_else(|| route_source_for(known))
        .or_else(|| route_source_for(&resolve(join)))
        .or_else(|| {
            let entries = join.iter().filter(|_| runs_commands);
            let mut commands = entries.filter_map(|entry| entry.strip_prefix(JOIN_COMMAND_PREFIX));
            commands.find_map(|line| route_source_for(&resolve(&run_join_command(line))))
        })
}

/// Returns the entries of `join` that are IP addresses.
pub(super) fn addresses(join: &[String]) -> Vec<SocketAddr> {
    join.iter().filter_map(|target| target.parse().ok()).collect()
}

/// Returns the addresses of the host names that resolve in time.
fn resolve(join: &[String]) -> Vec<SocketAddr> {
    let (sender, resolved) = mpsc::channel();
    let mut names = join.to_vec();
    names.retain(|target| !target.starts_with(JOIN_COMMAND_PREFIX));
    // The system's resolver cannot be cancelled, so its thread may outlive the wait.
    let _ = remora_lifecycle::thread("resolve", move || {
        for name in names {
            let _ = sender.send(Vec::from_iter(name.to_socket_addrs().into_iter().flatten()));
        }
    });
    let deadline = std::time::Instant::now() + RESOLVE_TIMEOUT;
    let remaining = || deadline.saturating_duration_since(std::time::Instant::now());
    std::iter::from_fn(|| resolved.recv_timeout(remaining()).ok()).flatten().collect()
}
