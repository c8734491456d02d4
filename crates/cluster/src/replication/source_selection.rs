//! Orders and judges the agents that an edge or a relay may replicate from. Pure; randomness is an
//! argument.

use std::net::SocketAddr;
use std::time::Duration;

use remora_model::{NodeId, Role, limits};

use super::messages::SourceStatus;
use crate::peer::status::LEADERLESS;

/// The time for which a candidate is tried alone, before the next one starts.
pub const HEAD_START: Duration = Duration::from_millis(200);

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

/// What is known about whether a candidate works. The likeliest come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// It was the source until it closed the stream, as it does for a restart. Behind a firewall,
    /// it may be the only one that can be reached.
    LastSource,
    Unremarkable,
    /// It has recently been unreachable or slow, or its stream has failed.
    Failed,
    /// The member table says that it has left or has failed.
    Departed,
}

/// An agent that may become the upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceCandidate {
    pub addr: SocketAddr,
    pub standing: Standing,
    pub rank: Rank,
}

/// Sorts the candidates. Of those with one address, the first counts. `random` selects among
/// equals, so that the receivers of a failed upstream spread over the others.
pub fn order(mut all: Vec<SourceCandidate>, random: u64) -> Vec<SocketAddr> {
    all.sort_by_key(|candidate| candidate.addr);
    all.dedup_by_key(|candidate| candidate.addr);
    all.sort_by_key(|candidate| (candidate.standing, candidate.rank));
    for equals in all.chunk_by_mut(|a, b| (a.standing, a.rank) == (b.standing, b.rank)) {
        equals.rotate_left(usize::try_from(random % equals.len() as u64).unwrap_or(0));
    }
    all.into_iter().map(|candidate| candidate.addr).collect()
}

/// How well an agent serves as a source, by its own status. The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    Leaderless,
    /// Its receivers see each write late, and so wait for their own.
    Slow,
    /// It works, but is the busiest server.
    Leader,
    Good,
}

pub fn fitness(status: &SourceStatus) -> Fitness {
    if status.last_contact > LEADERLESS {
        Fitness::Leaderless
    } else if status.is_slow {
        Fitness::Slow
    } else if status.leader == Some(status.id) {
        Fitness::Leader
    } else {
        Fitness::Good
    }
}

/// Returns the time to connect beyond which an agent is much slower than one that took `other`.
/// The margin keeps jitter from moving a receiver between equal sources.
pub fn much_slower_than(other: Duration) -> Duration {
    2 * other + HEAD_START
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
