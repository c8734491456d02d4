//! Decides whether an agent bootstraps a cluster, joins one, promises its vote, or waits. Pure.
//!
//! With `expect: N`, the candidates choose one of them to bootstrap the cluster. A candidate that
//! has met N names, its own included, pledges to the lowest one. A candidate needs N pledges to
//! bootstrap. A promise is durable before any other agent learns of it, and each candidate has
//! given at most one pledge at any time. It never takes a pledge back, but is released when it sees
//! that the holder has made another promise since. So as long as there are fewer than 2N
//! candidates, two of them can never have N pledges each.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::net::SocketAddr;

use remora_identity::{BootstrapPledge, BootstrapPromise};
use remora_model::Folded;

use crate::peer::messages::PeerInfo;
use crate::peer::messages::join::BootstrapCandidate;

impl BootstrapCandidate {
    fn is_held_by(&self, holder: &BootstrapCandidate) -> bool {
        let held = |pledge: &BootstrapPledge| {
            (pledge.nonce, pledge.round) == (holder.nonce, holder.promise.round)
        };
        self.promise.pledge.as_ref().is_some_and(held)
    }

    /// Returns true if this candidate gathers pledges, which means that it is pledged to itself.
    fn gathers_pledges(&self) -> bool {
        self.is_held_by(self)
    }

    fn pledged_to(&self, other: &BootstrapCandidate) -> BootstrapPromise {
        let round = self.promise.round + 1;
        let own = other.nonce == self.nonce;
        let held = if own { round } else { other.promise.round };
        let pledge = BootstrapPledge { name: other.name.clone(), nonce: other.nonce, round: held };
        BootstrapPromise { round, pledge: Some(pledge) }
    }
}

/// The result of contacting one address of `join`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Discovered {
    /// This agent itself, which is ignored.
    Myself,
    /// An agent that does not belong to a cluster yet.
    NonMember(SocketAddr, Option<BootstrapCandidate>),
    Member(SocketAddr, PeerInfo),
    /// No agent answered. The text names the address or host name, and the reason.
    Unreachable(String),
    /// An agent answered, but this agent cannot join through it, for this reason.
    Unusable(String),
}

/// The next step of an agent that belongs to no cluster yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootstrapDecision {
    Bootstrap,
    /// Make this promise durable, and only then tell the other candidates.
    Promise(BootstrapPromise),
    /// Ask the members at these addresses, in turn, to admit the agent.
    Join {
        addrs: Vec<SocketAddr>,
        wants_servers: bool,
    },
    /// Nothing can be done now, for this reason.
    Wait(String),
}

/// Decides the next step. `me` is this agent as a candidate, or None without `expect`.
pub fn decide(me: Option<&BootstrapCandidate>, met: Vec<Discovered>) -> BootstrapDecision {
    let mut reasons = Vec::new();
    let mut newcomers = Vec::new();
    let mut members = Vec::new();
    for one in met {
        match one {
            Discovered::Myself => {}
            Discovered::Member(addr, peer_info) => members.push((addr, peer_info)),
            Discovered::NonMember(addr, candidate) => newcomers.push((addr, candidate)),
            Discovered::Unreachable(why) | Discovered::Unusable(why) => reasons.push(why),
        }
    }
    // An existing cluster takes precedence over bootstrapping a new one.
    if let Some(decision) = join(&members) {
        return decision;
    }
    match me {
        Some(me) => choose(me, newcomers, reasons),
        None if newcomers.is_empty() && reasons.is_empty() => BootstrapDecision::Bootstrap,
        None => {
            let newcomers = newcomers.iter();
            reasons.extend(newcomers.map(|(addr, _)| format!("{addr} belongs to no cluster yet")));
            BootstrapDecision::Wait(reasons.join("; "))
        }
    }
}

/// Decides to join the cluster of the first member. That one may be unable to admit anyone, so the
/// others follow it, each with the servers that it names.
fn join(members: &[(SocketAddr, PeerInfo)]) -> Option<BootstrapDecision> {
    let (_, first) = members.first()?;
    let mut seen = BTreeSet::new();
    let addrs = members
        .iter()
        .filter(|(_, member)| member.cluster == first.cluster)
        .flat_map(|(addr, member)| once(*addr).chain(member.others.iter().map(|(_, addr)| *addr)))
        .filter(|addr| seen.insert(*addr))
        .collect();
    Some(BootstrapDecision::Join { addrs, wants_servers: first.wants_servers })
}

/// Returns advice for the operator if agents are missing. A candidate gets none, because its
/// decision says what is missing. `may_bootstrap`: this agent may bootstrap a cluster.
pub fn advice(candidate: bool, may_bootstrap: bool, met: &[Discovered]) -> Option<&'static str> {
    let missing =
        |one: &Discovered| matches!(one, Discovered::Unreachable(_) | Discovered::NonMember(..));
    match (candidate, may_bootstrap) {
        _ if !met.iter().any(missing) => None,
        (true, _) => None,
        (false, true) => Some(
            "if there is no cluster yet, set cluster.expect on each server to their number, or \
             start one with an empty cluster.join",
        ),
        (false, false) => Some(
            "this agent joins once a server is reachable: is one running, and does a firewall \
             let this machine through?",
        ),
    }
}

fn choose(
    me: &BootstrapCandidate,
    newcomers: Vec<(SocketAddr, Option<BootstrapCandidate>)>,
    mut reasons: Vec<String>,
) -> BootstrapDecision {
    let mut seen = BTreeMap::new();
    for (addr, candidate) in newcomers {
        match candidate {
            Some(other) if other.expect != me.expect => reasons.push(format!(
                "cluster.expect is {} at {} and {} here: set it to the same on each",
                other.expect, other.name, me.expect
            )),
            Some(other) => drop(seen.insert(other.nonce, other)),
            None => reasons
                .push(format!("{addr} has no cluster.expect: it does not bootstrap with others")),
        }
    }
    seen.remove(&me.nonce);
    let mut names = BTreeMap::new();
    for other in once(me).chain(seen.values()) {
        if names.insert(other.name.folded(), other).is_some() {
            let why = format!("two agents are called {}: give each its own `node`", other.name);
            return BootstrapDecision::Wait(why);
        }
    }
    let expect = me.expect as usize;
    if names.len() >= 2 * expect {
        return BootstrapDecision::Wait(format!(
            "{} agents would bootstrap a cluster, which could split: cluster.expect is {expect}, \
             and must be more than half of them",
            names.len(),
        ));
    }
    match &me.promise.pledge {
        Some(_) if me.gathers_pledges() => gather(me, &names, &reasons),
        Some(pledge) => match seen.get(&pledge.nonce) {
            Some(holder) if holder.promise.round > pledge.round => pledge_to(me, &names, &reasons),
            Some(holder) => wait(
                format!("pledged to {}, which is to bootstrap the cluster", holder.name),
                &reasons,
            ),
            None => wait(
                format!("pledged to {}, which alone can release this agent", pledge.name),
                &reasons,
            ),
        },
        None => pledge_to(me, &names, &reasons),
    }
}

fn wait(why: String, reasons: &[String]) -> BootstrapDecision {
    let all: Vec<&str> = once(&why).chain(reasons).map(String::as_str).collect();
    BootstrapDecision::Wait(all.join("; "))
}

/// Decides for a candidate that is pledged to itself: it bootstraps, pledges to a candidate with a
/// lower name, or waits for more pledges.
fn gather(
    me: &BootstrapCandidate,
    names: &BTreeMap<Folded, &BootstrapCandidate>,
    reasons: &[String],
) -> BootstrapDecision {
    let pledged = names.values().filter(|one| one.is_held_by(me)).count();
    if pledged >= me.expect as usize {
        return BootstrapDecision::Bootstrap;
    }
    match names.values().find(|one| one.gathers_pledges()) {
        Some(lower) if lower.nonce != me.nonce => BootstrapDecision::Promise(me.pledged_to(lower)),
        _ => wait(format!("{pledged} of {} agents have pledged to this one", me.expect), reasons),
    }
}

fn pledge_to(
    me: &BootstrapCandidate,
    names: &BTreeMap<Folded, &BootstrapCandidate>,
    reasons: &[String],
) -> BootstrapDecision {
    if names.len() < me.expect as usize {
        let met: Vec<&str> = names.values().map(|one| one.name.as_str()).collect();
        let met = met.join(", ");
        return wait(format!("met {} of {} agents: {met}", names.len(), me.expect), reasons);
    }
    let lowest = names.values().next().copied().unwrap_or(me);
    if lowest.nonce == me.nonce || lowest.gathers_pledges() {
        return BootstrapDecision::Promise(me.pledged_to(lowest));
    }
    wait(format!("{} has not contacted the other candidates yet", lowest.name), reasons)
}
