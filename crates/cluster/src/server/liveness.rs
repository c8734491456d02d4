//! Liveness of members, from this server's own calls and from the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use remora_model::{Member, NodeId, Role, ServerFault};
use remora_state::State;

use super::Server;
use super::health::CallStart;
use crate::membership::discovery::HELLO_TIMEOUT;
use crate::peer::calls;
use crate::peer::messages::health::{ClusterHealth, Liveness};
use crate::peer::status::{ClusterStatus, LEADERLESS};

/// A server whose calls have failed for this long does not answer.
pub const SILENCE: Duration = LEADERLESS;

/// Last contact with one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contact {
    /// When the member was last heard from, or first called.
    pub last: Instant,
    /// Why the last call to the member failed; `None` if it succeeded.
    pub missed: Option<String>,
}

impl Contact {
    fn is_silent(&self, now: Instant) -> bool {
        self.missed.is_some() && now.duration_since(self.last) >= SILENCE
    }
}

/// Last contact with each member. The table has at most one row per member.
#[derive(Debug, Default)]
pub struct PeerContacts(Mutex<BTreeMap<NodeId, Contact>>);

impl PeerContacts {
    /// Records a request or a response from a member.
    pub fn heard(&self, id: NodeId) {
        self.0.lock().insert(id, Contact { last: Instant::now(), missed: None });
    }

    pub fn missed(&self, id: NodeId, why: String) {
        let first = Contact { last: Instant::now(), missed: None };
        self.0.lock().entry(id).or_insert(first).missed = Some(why);
    }

    /// Removes the rows of agents that are no longer members.
    pub fn prune(&self, state: &State) {
        let mut contacts = self.0.lock();
        // This runs after each join, so it must not scan all members every time.
        if contacts.len() > state.member_count() {
            contacts.retain(|id, _| state.member(*id).is_some());
        }
    }

    fn of(&self, id: NodeId) -> Option<Contact> {
        self.0.lock().get(&id).cloned()
    }

    /// Returns why a server does not answer, or `None` if it does.
    pub fn silence_of(&self, id: NodeId) -> Option<String> {
        self.of(id).filter(|contact| contact.is_silent(Instant::now()))?.missed
    }
}

/// A server's view of the other members at one moment.
pub struct LivenessCheck<'a> {
    pub me: NodeId,
    pub state: &'a State,
    /// How long there has been no quorum, and so no leader that tracks heartbeats. `None` while
    /// there is one.
    pub undecided: Option<Duration>,
    pub now: Instant,
}

impl LivenessCheck<'_> {
    /// Returns whether a member answers. Servers call each other all the time. The leader tracks
    /// the heartbeats of edges and relays. Without a leader, those that this server has heard from
    /// are alive.
    pub fn answers(&self, member: &Member, contact: Option<&Contact>) -> bool {
        let is_alive = self.state.is_alive(member);
        let heard_within =
            |time| contact.is_some_and(|contact| self.now.duration_since(contact.last) < time);
        match (member.role, self.undecided) {
            _ if member.id == self.me => true,
            (Role::Server, _) => contact.map_or(is_alive, |contact| !contact.is_silent(self.now)),
            (Role::Edge | Role::Relay, None) => is_alive,
            (Role::Edge | Role::Relay, Some(time)) => {
                let node = self.state.node(member.name.as_str());
                let ttl = node.map_or(SILENCE, |node| node.def.presence_ttl);
                heard_within(ttl) || (is_alive && time < ttl)
            }
        }
    }
}

/// Returns the members as this server sees them.
pub fn liveness(server: &Server) -> Liveness {
    let state = server.replica.snapshot();
    let unreachable = silent_among(server, &state, state.members());
    Liveness { unreachable, health: health(server) }
}

/// Returns the faults of the voters, this server included, and what the leader reports.
pub fn health(server: &Server) -> ClusterHealth {
    let ClusterStatus { leader, voters, .. } = server.cluster_status();
    let own = server.report();
    let probes = server.probes.lock();
    let others = voters.iter().filter_map(|id| Some((*id, probes.fault(*id, leader.is_some())?)));
    let mut faults = BTreeMap::<NodeId, ServerFault>::new();
    faults.extend(others.chain(own.storage_fault.map(|fault| (server.id(), fault))));
    let of_leader = leader.and_then(|leader| probes.report(leader)).unwrap_or(&own);
    let broken_links = probes.broken_links(server.id(), Instant::now());
    let working = voters.iter().copied().filter(|id| !faults.contains_key(id)).collect();
    for id in disconnected(&working, &broken_links) {
        faults.insert(id, ServerFault::Disconnected);
    }
    ClusterHealth { faults, paused_expiries: of_leader.paused_expiries, broken_links }
}

/// Returns the fewest voters without which all others are connected in both directions. Between the
/// ends of one link, the server that cannot connect is chosen.
fn disconnected(
    voters: &BTreeSet<NodeId>,
    broken_links: &BTreeSet<(NodeId, NodeId)>,
) -> Vec<NodeId> {
    let link = broken_links.iter().find(|(from, to)| voters.contains(from) && voters.contains(to));
    let Some((from, to)) = link else { return Vec::new() };
    let choices = [*from, *to].map(|end| {
        let mut others = voters.clone();
        others.remove(&end);
        [vec![end], disconnected(&others, broken_links)].concat()
    });
    choices.into_iter().min_by_key(Vec::len).unwrap_or_default()
}

/// Returns those of the members that do not answer, as this server sees it.
pub fn silent_among<'a>(
    server: &Server,
    state: &State,
    members: impl Iterator<Item = &'a Arc<Member>>,
) -> BTreeSet<NodeId> {
    let cluster_status = server.cluster_status();
    // The edges of a server that is behind have left it, so its own contacts show nothing.
    let is_undecided = cluster_status.leader.is_none() && !server.is_behind();
    let undecided = is_undecided.then_some(cluster_status.last_contact);
    let check = LivenessCheck { me: server.id(), state, undecided, now: Instant::now() };
    let answers = |member: &Member| check.answers(member, server.contacts.of(member.id).as_ref());
    members.filter(|member| !answers(member)).map(|member| member.id).collect()
}

/// Returns whether a quorum of voters answers, as soon as the remaining calls cannot change the
/// result.
pub async fn reaches_quorum(server: &Server) -> bool {
    let voters = server.raft.status().voters.clone();
    let mut answer = usize::from(voters.contains(&server.id()));
    let others = voters.iter().copied().filter(|id| *id != server.id());
    let mut calls: FuturesUnordered<_> = others.map(|id| call(server, id)).collect();
    while answer * 2 <= voters.len() && (answer + calls.len()) * 2 > voters.len() {
        match calls.next().await {
            Some((_, missed)) => answer += usize::from(missed.is_none()),
            None => break,
        }
    }
    answer * 2 > voters.len()
}

/// Returns the voters that answer right now, this server included.
pub async fn answering_voters(server: &Server, within: Duration) -> BTreeSet<NodeId> {
    let voters = server.raft.status().voters.clone();
    let others = voters.into_iter().filter(|id| *id != server.id());
    let calls = others.map(|id| timeout(within, call(server, id)));
    let answers = join_all(calls).await.into_iter().flatten();
    let reachable = answers.filter(|(_, missed)| missed.is_none()).map(|(id, _)| id);
    reachable.chain([server.id()]).collect()
}

/// Calls another server once, and records the result. Returns its id, and the reason if the call
/// failed.
pub async fn call(server: &Server, id: NodeId) -> (NodeId, Option<String>) {
    let Some(addr) = server.peer_addresses.addr(id) else {
        return (id, Some("its address is not known".to_owned()));
    };
    let status = server.raft.status();
    let committed = status.committed.map_or(0, |committed| committed.index);
    let start = CallStart { at: Instant::now(), committed, leader: status.leader };
    let why = match calls::hello(server.peer_info()).send(&server.pool, addr, HELLO_TIMEOUT).await {
        Ok((other, report)) if other.id == id => {
            server.probes.lock().record_answer(id, start, report, Instant::now());
            return (id, None);
        }
        Ok((other, _)) if other.id == NodeId::default() => {
            format!("the agent at {addr} is starting")
        }
        Ok(_) => format!("another agent is listening at {addr}"),
        Err(error) => error.to_string(),
    };
    server.probes.lock().record_failure(id, start);
    (id, Some(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fewest_voters_are_blamed_for_broken_links() {
        for (case, links, expected) in [
            ("healthy", &[][..], &[][..]),
            ("one link", &[(2, 1)], &[2]),
            ("no egress", &[(1, 2), (1, 3)], &[1]),
            ("no ingress", &[(2, 1), (3, 1)], &[1]),
            ("two separate links", &[(1, 2), (3, 4)], &[1, 3]),
            ("a ring", &[(1, 2), (2, 3), (3, 1)], &[1, 2]),
            ("to a standby", &[(1, 6)], &[]),
        ] {
            let voters = (1..=5).map(NodeId).collect();
            let links = links.iter().map(|(from, to)| (NodeId(*from), NodeId(*to))).collect();
            let blamed: Vec<u64> = disconnected(&voters, &links).iter().map(|id| id.0).collect();
            assert_eq!(blamed, expected, "{case}");
        }
    }
}
