//! Bootstrap candidates: restarts, lost messages and one-way links never lead to two clusters.

use std::collections::BTreeMap;

use proptest::prelude::*;

use remora_identity::{BootstrapPledge, BootstrapPromise};
use remora_model::NodeName;

use crate::membership::bootstrap_expect::{BootstrapDecision, Discovered, advice, decide};
use crate::peer::messages::join::BootstrapCandidate;

fn name(agent: usize) -> NodeName {
    NodeName::new(&format!("n{agent}")).unwrap()
}

fn addr(agent: usize) -> std::net::SocketAddr {
    ([127, 0, 0, 1], 1000 + u16::try_from(agent).unwrap()).into()
}

/// An agent's response to `Hello`.
#[derive(Debug, Clone)]
enum HelloResponse {
    Candidate(BootstrapCandidate),
    Member,
}

#[derive(Debug)]
struct Agent {
    /// State that a restart reads from disk.
    durable: BootstrapCandidate,
    bootstrapped: bool,
    joined: bool,
    /// A decision that is not durable yet, and not visible to others.
    pending: Option<BootstrapDecision>,
    /// Answers to the current probe.
    look: BTreeMap<usize, HelloResponse>,
}

/// One step of the simulation.
#[derive(Debug, Clone)]
enum Event {
    /// Asks some of the others (a bit mask), receives all answers and decides. The decision may be
    /// durable at once.
    Try(usize, u8, bool),
    /// Begins a probe, and discards an unfinished one.
    Look(usize),
    /// One agent asks another, which answers now. `Hear` delivers the answer.
    Ask(usize, usize),
    /// Delivers the oldest answer in flight to an agent, or a later one first.
    Hear(usize, usize),
    Lose(usize, usize),
    /// Decides on the answers received so far.
    Decide(usize),
    /// Makes the decision durable. From now on the agent answers accordingly.
    Sync(usize),
    /// Restarts an agent. A pending decision is lost, or has just become durable.
    Restart(usize, bool),
    /// Cuts or restores the link from the first agent to the second.
    Link(usize, usize, bool),
}

struct World {
    agents: Vec<Agent>,
    /// Answers in flight to each agent, those to earlier probes included.
    answers: Vec<Vec<(usize, HelloResponse)>>,
    cut: BTreeMap<(usize, usize), bool>,
    bootstraps: usize,
    /// Everything that each agent has ever answered about itself.
    responses_given: Vec<Vec<HelloResponse>>,
}

/// Random numbers that a seed reproduces (splitmix64).
struct SplitMix(u64);

impl SplitMix {
    fn below(&mut self, sides: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((z ^ (z >> 31)) % sides as u64).unwrap()
    }

    fn some_of(&mut self, agents: usize, size: usize) -> Vec<usize> {
        let mut all: Vec<usize> = (0..agents).collect();
        while all.len() > size {
            all.remove(self.below(all.len()));
        }
        all
    }
}

impl World {
    fn new(agents: usize, expect: u32) -> World {
        let agent = |n| Agent {
            durable: BootstrapCandidate {
                name: name(n),
                nonce: 100 + n as u128,
                expect,
                promise: BootstrapPromise::default(),
            },
            bootstrapped: false,
            joined: false,
            pending: None,
            look: BTreeMap::new(),
        };
        let answers = (0..agents).map(|_| Vec::new()).collect();
        let agents: Vec<Agent> = (0..agents).map(agent).collect();
        let first = |agent: &Agent| vec![HelloResponse::Candidate(agent.durable.clone())];
        let responses_given = agents.iter().map(first).collect();
        World { agents, answers, cut: BTreeMap::new(), bootstraps: 0, responses_given }
    }

    fn response(&self, agent: usize) -> HelloResponse {
        let agent = &self.agents[agent];
        if agent.bootstrapped || agent.joined {
            HelloResponse::Member
        } else {
            HelloResponse::Candidate(agent.durable.clone())
        }
    }

    fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut.get(&(from, to)).copied().unwrap_or_default()
    }

    fn ask(&mut self, from: usize, to: usize) {
        if from != to && !self.is_cut(from, to) {
            let response = self.response(to);
            self.answers[from].push((to, response));
        }
    }

    fn decide(&mut self, agent: usize) {
        let me = &self.agents[agent];
        if me.bootstrapped || me.joined || me.pending.is_some() {
            return;
        }
        let others = (0..self.agents.len()).filter(|other| *other != agent);
        let met = others.map(|other| match me.look.get(&other) {
            None => Discovered::Unreachable("silent".to_owned()),
            Some(HelloResponse::Candidate(candidate)) => {
                Discovered::NonMember(addr(other), Some(candidate.clone()))
            }
            Some(HelloResponse::Member) => {
                Discovered::Member(addr(other), super::bootstrap::peer_info(1))
            }
        });
        let decision = decide(Some(&me.durable), met.collect());
        self.agents[agent].pending = Some(decision);
    }

    fn sync(&mut self, agent: usize) {
        let me = &mut self.agents[agent];
        match me.pending.take() {
            Some(BootstrapDecision::Promise(promise)) => {
                assert!(promise.round > me.durable.promise.round, "rounds only rise");
                me.durable.promise = promise;
            }
            Some(BootstrapDecision::Bootstrap) => {
                me.bootstrapped = true;
                self.bootstraps += 1;
            }
            Some(BootstrapDecision::Join { .. }) => me.joined = true,
            Some(BootstrapDecision::Wait(_)) | None => return,
        }
        let response = self.response(agent);
        self.responses_given[agent].push(response);
    }

    /// One agent of `group`, whose members reach each other, probes the others and decides. From
    /// agents outside of `group` it gets no answer, or an old one.
    fn turn(&mut self, group: &[usize], random: &mut SplitMix) {
        let agent = group[random.below(group.len())];
        if random.below(20) == 0 {
            return self.happen(&Event::Restart(agent, random.below(2) == 0));
        }
        self.happen(&Event::Sync(agent));
        self.happen(&Event::Look(agent));
        for other in (0..self.agents.len()).filter(|other| *other != agent) {
            let heard = match (group.contains(&other), random.below(20)) {
                (true, 1..) => Some(self.response(other)),
                (false, 0..6) => {
                    let (_, earlier) = self.responses_given[other].split_last().unwrap();
                    let chosen = earlier.len().checked_sub(1).map(|last| random.below(last + 1));
                    chosen.map(|chosen| earlier[chosen].clone())
                }
                _ => None,
            };
            if let Some(response) = heard {
                self.agents[agent].look.insert(other, response);
            }
        }
        self.happen(&Event::Decide(agent));
        if random.below(5) > 0 {
            self.happen(&Event::Sync(agent));
        }
    }

    fn happen(&mut self, event: &Event) {
        match *event {
            Event::Try(agent, asked, durable) => {
                self.agents[agent].look.clear();
                for other in (0..self.agents.len()).filter(|other| asked & (1 << other) != 0) {
                    self.ask(agent, other);
                    if let Some((from, response)) = self.answers[agent].pop() {
                        self.agents[agent].look.insert(from, response);
                    }
                }
                self.decide(agent);
                if durable {
                    self.sync(agent);
                }
            }
            Event::Look(agent) => self.agents[agent].look.clear(),
            Event::Ask(from, to) => self.ask(from, to),
            Event::Hear(agent, which) => {
                let count = self.answers[agent].len();
                if count > 0 {
                    let (from, response) = self.answers[agent].remove(which % count);
                    self.agents[agent].look.insert(from, response);
                }
            }
            Event::Lose(agent, which) => {
                let count = self.answers[agent].len();
                if count > 0 {
                    self.answers[agent].remove(which % count);
                }
            }
            Event::Decide(agent) => self.decide(agent),
            Event::Sync(agent) => self.sync(agent),
            Event::Restart(agent, durable) => {
                if durable {
                    self.sync(agent);
                }
                self.agents[agent].pending = None;
                self.agents[agent].look.clear();
            }
            Event::Link(from, to, cut) => drop(self.cut.insert((from, to), cut)),
        }
        assert!(self.bootstraps <= 1, "two clusters");
    }

    /// Restores all links, and lets the agents probe and decide one after the other.
    fn heal(&mut self) {
        self.cut.clear();
        for _ in 0..8 * self.agents.len() {
            for agent in 0..self.agents.len() {
                self.happen(&Event::Look(agent));
                self.answers[agent].clear();
                for other in 0..self.agents.len() {
                    self.happen(&Event::Ask(agent, other));
                    self.happen(&Event::Hear(agent, 0));
                }
                self.happen(&Event::Sync(agent));
                self.happen(&Event::Decide(agent));
                self.happen(&Event::Sync(agent));
            }
        }
        assert_eq!(self.bootstraps, 1, "one cluster once everybody can talk");
        let settled = self.agents.iter().all(|agent| agent.bootstrapped || agent.joined);
        assert!(settled, "everybody belongs to it: {:?}", self.agents);
    }
}

fn event(agents: usize) -> impl Strategy<Value = Event> {
    let one = 0..agents;
    let two = (0..agents, 0..agents);
    let asked = prop_oneof![3 => Just(u8::MAX), 2 => any::<u8>()];
    let tried = prop::bool::weighted(0.8);
    prop_oneof![
        20 => (one.clone(), asked, tried).prop_map(|(n, asked, now)| Event::Try(n, asked, now)),
        2 => one.clone().prop_map(Event::Look),
        12 => two.clone().prop_map(|(from, to)| Event::Ask(from, to)),
        12 => (one.clone(), 0..8usize).prop_map(|(agent, which)| Event::Hear(agent, which)),
        2 => (one.clone(), 0..8usize).prop_map(|(agent, which)| Event::Lose(agent, which)),
        8 => one.clone().prop_map(Event::Decide),
        8 => one.clone().prop_map(Event::Sync),
        1 => (one.clone(), any::<bool>()).prop_map(|(agent, kept)| Event::Restart(agent, kept)),
        2 => (two, any::<bool>()).prop_map(|((from, to), cut)| Event::Link(from, to, cut)),
    ]
}

/// Generates the number of candidates, the number that is expected, and the steps.
fn scenario() -> impl Strategy<Value = (usize, u32, Vec<Event>)> {
    let sizes = (3usize..=5).prop_flat_map(|agents| {
        let least = agents / 2 + 1;
        (Just(agents), least.max(3)..=agents)
    });
    sizes.prop_flat_map(|(agents, expect)| {
        let expect = u32::try_from(expect).unwrap();
        (Just(agents), Just(expect), prop::collection::vec(event(agents), 0..200))
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, ..ProptestConfig::default() })]

    #[test]
    fn never_two_clusters_and_one_in_the_end((agents, expect, events) in scenario()) {
        let mut world = World::new(agents, expect);
        for event in &events {
            world.happen(event);
        }
        world.heal();
    }
}

/// Numbers of candidates and of expected servers. There are more candidates than expected servers,
/// and they meet in groups of just that size. An agent that is in two groups and pledges in both is
/// enough for two clusters.
const SIZES: [(usize, u32); 8] = [(5, 3), (5, 3), (5, 3), (5, 3), (5, 3), (4, 3), (4, 3), (5, 4)];

proptest! {
    #![proptest_config(ProptestConfig { cases: 5000, ..ProptestConfig::default() })]

    #[test]
    fn overlapping_groups_never_bootstrap_two_clusters(seed in any::<u64>()) {
        let mut random = SplitMix(seed);
        let (agents, expect) = SIZES[random.below(SIZES.len())];
        let mut world = World::new(agents, expect);
        for _ in 0..4 {
            let group = random.some_of(agents, expect as usize);
            for _ in 0..group.len() + random.below(16) {
                world.turn(&group, &mut random);
            }
        }
        world.heal();
    }
}

fn candidate(agent: usize) -> BootstrapCandidate {
    BootstrapCandidate {
        name: name(agent),
        nonce: 100 + agent as u128,
        expect: 3,
        promise: BootstrapPromise::default(),
    }
}

fn met(candidates: &[BootstrapCandidate]) -> Vec<Discovered> {
    candidates.iter().map(|one| Discovered::NonMember(addr(1), Some(one.clone()))).collect()
}

fn why(decision: BootstrapDecision) -> String {
    match decision {
        BootstrapDecision::Wait(why) => why,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_wait_names_its_reason() {
    let me = candidate(1);
    assert!(why(decide(Some(&me), met(&[candidate(2)]))).contains("met 2 of 3 agents: n1, n2"));
    let namesake = BootstrapCandidate { nonce: 7, ..candidate(2) };
    let response = why(decide(Some(&me), met(&[candidate(2), namesake])));
    assert!(response.contains("two agents are called n2"), "{response}");
    let other = BootstrapCandidate { expect: 5, ..candidate(3) };
    let response = why(decide(Some(&me), met(&[candidate(2), other])));
    assert!(response.contains("cluster.expect is 5 at n3 and 3 here"), "{response}");
    let many: Vec<BootstrapCandidate> = (2..7).map(candidate).collect();
    assert!(why(decide(Some(&me), met(&many))).contains("more than half"));
    let simple = vec![Discovered::NonMember(addr(2), None)];
    assert!(why(decide(Some(&me), simple.clone())).contains("no cluster.expect"));
    assert!(why(decide(None, simple)).contains("belongs to no cluster yet"));
}

#[test]
fn advice_fits_what_an_agent_may_become() {
    let missing =
        [Discovered::NonMember(addr(2), None), Discovered::Unreachable("refused".to_owned())];
    for met in missing.map(|one| vec![one]) {
        let response = advice(false, true, &met).unwrap();
        assert!(response.contains("set cluster.expect") && response.contains("empty cluster.join"));
        let response = advice(false, false, &met).unwrap();
        assert!(
            response.contains("a server is reachable") && !response.contains("cluster."),
            "{response}"
        );
        assert_eq!(advice(true, true, &met), None, "its decision says what is missing");
    }
    assert_eq!(advice(false, false, &[Discovered::Unusable("no TLS".to_owned())]), None);
}

#[test]
fn the_same_agent_behind_two_names_counts_once() {
    let me = candidate(1);
    let twice = met(&[candidate(2), candidate(2), candidate(1)]);
    assert!(why(decide(Some(&me), twice)).contains("met 2 of 3"));
}

fn pledged(agent: usize, round: u64, to: usize, held: u64) -> BootstrapCandidate {
    let one = candidate(agent);
    let pledge = BootstrapPledge { name: name(to), nonce: 100 + to as u128, round: held };
    BootstrapCandidate { promise: BootstrapPromise { round, pledge: Some(pledge) }, ..one }
}

/// With the current rules no agent gathers pledges twice. That pledges for an earlier round do not
/// count must not depend on this.
#[test]
fn a_pledge_counts_for_the_round_that_it_names() {
    let me = pledged(1, 3, 1, 3);
    let now = [pledged(2, 1, 1, 3), pledged(3, 1, 1, 3)];
    assert_eq!(decide(Some(&me), met(&now)), BootstrapDecision::Bootstrap);
    let one_earlier = [pledged(2, 1, 1, 3), pledged(3, 1, 1, 1)];
    let response = why(decide(Some(&me), met(&one_earlier)));
    assert!(response.contains("2 of 3 agents have pledged to this one"), "{response}");
}

#[test]
fn nothing_but_a_later_promise_of_the_holder_releases() {
    let me = pledged(3, 1, 2, 1);
    let (lowest, holder) = (pledged(1, 1, 1, 1), pledged(2, 1, 2, 1));
    let of =
        |holder: &BootstrapCandidate| decide(Some(&me), met(&[lowest.clone(), holder.clone()]));
    let before = candidate(2);
    for holder in [&holder, &before] {
        assert!(why(of(holder)).contains("pledged to n2"), "{holder:?}");
    }
    let silent = decide(Some(&me), met(&[lowest.clone(), candidate(4)]));
    assert!(why(silent).contains("n2, which alone can release"));
    let BootstrapDecision::Promise(promise) = of(&pledged(2, 2, 1, 1)) else {
        panic!("it is released")
    };
    assert_eq!((promise.round, promise.pledge.map(|pledge| pledge.name)), (2, Some(name(1))));
}
