//! Selects the upstream that an edge or a relay replicates from. Pure; randomness is an argument.

use std::net::SocketAddr;

use remora_model::{NodeId, Role, limits};

/// Preference among upstreams. The least busy ones come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    First,
    Second,
    Third,
}

/// Returns the preference for an upstream. Edges prefer relays, which exist to relieve the servers.
/// Relays prefer servers, so that a chain is only as long as the network requires. The leader is
/// the busiest server.
pub fn rank(mine: Role, theirs: Role, leads: bool) -> Rank {
    match (mine, theirs) {
        (Role::Relay, Role::Server) if !leads => Rank::First,
        (Role::Relay, Role::Server) => Rank::Second,
        (Role::Relay, _) => Rank::Third,
        (_, Role::Server) if leads => Rank::Third,
        (_, Role::Server) => Rank::Second,
        _ => Rank::First,
    }
}

/// An agent that may become the upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceCandidate {
    pub addr: SocketAddr,
    pub rank: Rank,
    /// True if the last attempt to connect failed, or the last stream broke.
    pub failed: bool,
}

/// Sorts the candidates. Those that failed come last. `random` selects among equals, so that the
/// receivers of a failed upstream spread over the others.
pub fn order(mut all: Vec<SourceCandidate>, random: u64) -> Vec<SocketAddr> {
    all.sort_by_key(|candidate| (candidate.addr, candidate.rank));
    all.dedup_by_key(|candidate| candidate.addr);
    all.sort_unstable_by_key(|candidate| (candidate.failed, candidate.rank, candidate.addr));
    if let Some(best) = all.chunk_by_mut(|a, b| (a.failed, a.rank) == (b.failed, b.rank)).next() {
        best.rotate_left(usize::try_from(random % best.len() as u64).unwrap_or(0));
    }
    all.into_iter().map(|candidate| candidate.addr).collect()
}

/// Returns why an agent must not replicate from an upstream with this `path`, or `None` if it may.
/// An agent never replicates from itself through others, so there are no loops.
pub fn unsuitable(me: NodeId, mine: Role, path: &[NodeId]) -> Option<String> {
    if path.contains(&me) {
        return Some("it replicates from this agent".to_owned());
    }
    too_deep(mine == Role::Relay, path)
}

/// Returns why an upstream with this `path` is too far from the servers, for a relay or for an
/// edge.
pub fn too_deep(relay: bool, path: &[NodeId]) -> Option<String> {
    let deep = path.len();
    let most = limits::RELAY_DEPTH - usize::from(relay);
    (deep > most).then(|| format!("it is {deep} relays away from the servers: too far"))
}
