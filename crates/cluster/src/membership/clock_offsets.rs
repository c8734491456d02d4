//! Decides whose wall clock is wrong, from the readings that peers send. Pure.
//!
//! The reference is the median of the servers' clocks. Servers and relays report the wrong clocks
//! that they see, so every server also learns of edges that are connected elsewhere.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use remora_model::{NodeId, Role, limits};
use remora_rpc::{ClockSample, Peer};

use crate::peer::messages::decode;

/// A clock that is off by more seconds than this is wrong. Certificates tolerate 10 minutes.
const TOLERANCE: i64 = 30;
/// Offsets that differ by no more than this many seconds are the same.
const JITTER: i64 = 2;
/// An offset counts once readings have shown it for this long. A reading that a pause or a queue has
/// delayed looks like a slow clock, but the next ones do not repeat it.
const SETTLED: Duration = Duration::from_secs(5);
/// The lifetime of a reading. Peers send one at least every 2 s, or try to reconnect.
const FRESH: Duration = Duration::from_secs(10);

/// The seconds by which each wrong clock is ahead of the reference; negative if it is behind.
pub type WrongClocks = BTreeMap<NodeId, i64>;

/// What an agent sends with its time.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ClockReport {
    /// The sender's offset from the reference, even if it is not settled.
    own: i64,
    wrong: WrongClocks,
}

struct Row {
    /// The seconds by which the peer is ahead of this agent.
    offset: i64,
    since: Instant,
    last: Instant,
    /// On a server: the peer is a server. On other agents: this agent calls it.
    is_reference: bool,
    /// The peer's last report, and when it arrived.
    reported: Option<(Instant, WrongClocks)>,
}

impl Row {
    fn is_settled(&self) -> bool {
        self.last >= self.since + SETTLED
    }

    fn reported(&self, now: Instant) -> impl Iterator<Item = (NodeId, i64)> {
        let fresh = self.reported.iter().filter(move |(at, _)| now < *at + FRESH);
        fresh.flat_map(|(_, wrong)| wrong.clone())
    }
}

/// The peers' clocks: a row for each reference, and for other peers that have something to report.
#[derive(Default)]
pub struct ClockOffsets {
    rows: BTreeMap<NodeId, Row>,
    /// This agent's two clocks at the last reading.
    last: Option<(u64, Instant)>,
}

/// Returns `millis - base` in rounded seconds.
fn seconds_ahead(millis: u64, base: u64) -> i64 {
    let seconds = (millis.abs_diff(base).saturating_add(500) / 1000).cast_signed();
    if millis < base { -seconds } else { seconds }
}

fn differ(a: i64, b: i64, by: i64) -> bool {
    a.saturating_sub(b).saturating_abs() > by
}

impl ClockOffsets {
    /// Records a reading that arrived when the wall clock of the agent `me` showed `millis`.
    pub fn record(&mut self, me: Peer, sample: ClockSample<'_>, millis: u64, now: Instant) {
        let has_stepped = self.last.replace((millis, now)).is_some_and(|(before, at)| {
            differ(seconds_ahead(millis, before), (now - at).as_secs().cast_signed(), JITTER)
        });
        self.rows.retain(|_, row| !has_stepped && now < row.last + FRESH);
        let Peer { id, role } = sample.peer;
        if id == me.id || id == NodeId(0) {
            return;
        }
        let is_server = me.role == Role::Server;
        let is_reference = if is_server { role == Role::Server } else { sample.is_outgoing };
        // An edge speaks only for itself.
        let report = if role == Role::Edge { None } else { decode(sample.report).ok() };
        let report = report.filter(|it: &ClockReport| it.wrong.len() <= limits::CLOCKS);
        let mut offset = seconds_ahead(sample.millis, millis);
        if is_reference && !is_server {
            // An edge hears only its source, whose clock may be the wrong one.
            offset = offset.saturating_sub(report.as_ref().map_or(0, |it| it.own));
        }
        let old = self.rows.remove(&id).filter(|old| !differ(old.offset, offset, JITTER));
        let since = old.as_ref().map_or(now, |old| old.since);
        let reported = report.map(|it| (now, it.wrong)).or(old.and_then(|old| old.reported));
        let row = Row { offset, since, last: now, is_reference, reported };
        let reference = self.reference(me, now).map_or(0, |row| row.offset);
        let has_news = differ(offset, reference, TOLERANCE) || row.reported(now).next().is_some();
        if is_reference || has_news && self.rows.len() < limits::CLOCKS {
            self.rows.insert(id, row);
        }
    }

    fn fresh(&self, now: Instant) -> impl Iterator<Item = (NodeId, &Row)> {
        self.rows.iter().filter(move |(_, row)| now < row.last + FRESH).map(|(id, row)| (*id, row))
    }

    /// Returns the peer whose clock is the reference, or `None` if this agent's own is. In a tie,
    /// that is the clock which is closest to this agent's.
    fn reference(&self, me: Peer, now: Instant) -> Option<&Row> {
        let rows = self.fresh(now).map(|(_, row)| row).filter(|row| row.is_reference);
        if me.role != Role::Server {
            return rows.min_by_key(|row| row.offset.unsigned_abs());
        }
        let mut clocks: Vec<Option<&Row>> = rows.map(Some).chain([None]).collect();
        clocks.sort_by_key(|row| row.map_or(0, |row| row.offset));
        let middle = [clocks[(clocks.len() - 1) / 2], clocks[clocks.len() / 2]];
        middle.into_iter().min_by_key(|row| row.map(|row| row.offset.unsigned_abs()))?
    }

    /// Returns the wrong clocks that this agent or a relay below it has measured. The references'
    /// reports are not passed on, because they would circle forever.
    pub fn report(&self, me: Peer, now: Instant) -> ClockReport {
        let reference = self.reference(me, now);
        let own = reference.map_or(0, |row| row.offset.saturating_neg());
        if differ(own, 0, JITTER) && !reference.is_some_and(Row::is_settled) {
            return ClockReport { own, wrong: WrongClocks::new() };
        }
        let settled = self.fresh(now).filter(|(_, row)| row.is_settled());
        let measured = settled.map(|(id, row)| (id, row.offset.saturating_add(own)));
        let all = [(me.id, own)].into_iter().chain(measured).chain(self.reported(me, false, now));
        let wrong = all.filter(|(_, offset)| differ(*offset, 0, TOLERANCE));
        ClockReport { own, wrong: wrong.take(limits::CLOCKS).collect() }
    }

    /// Returns what the references, or else the other peers, report. An agent judges its own clock,
    /// and a server all that it measures.
    fn reported(
        &self,
        me: Peer,
        by_references: bool,
        now: Instant,
    ) -> impl Iterator<Item = (NodeId, i64)> {
        let rows = self.fresh(now).filter(move |(_, row)| row.is_reference == by_references);
        rows.flat_map(move |(_, row)| row.reported(now)).filter(move |(id, _)| {
            *id != me.id && (me.role != Role::Server || !self.rows.contains_key(id))
        })
    }

    /// Returns all wrong clocks that this agent knows of, its own included.
    pub fn wrong_clocks(&self, me: Peer, now: Instant) -> WrongClocks {
        self.reported(me, true, now).chain(self.report(me, now).wrong).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::messages::encode;

    const HOUR: i64 = 3600;
    const YEAR: i64 = 365 * 24 * HOUR;
    const ROLES: [Role; 6] =
        [Role::Server, Role::Server, Role::Server, Role::Relay, Role::Edge, Role::Edge];
    /// Callers and callees. One edge follows the relay, and the other a server.
    const LINKS: [(usize, usize); 6] = [(0, 1), (1, 2), (2, 0), (3, 0), (4, 3), (5, 1)];

    fn peer(agent: usize) -> Peer {
        let role = ROLES.get(agent).copied().unwrap_or(Role::Edge);
        Peer { id: NodeId(agent as u64 + 1), role }
    }

    fn millis(second: i64) -> u64 {
        ((1_800_000_000 + second) * 1000).unsigned_abs()
    }

    struct Agents {
        tables: [ClockOffsets; 6],
        errors: [i64; 6],
        second: i64,
        now: Instant,
    }

    impl Agents {
        fn new() -> Agents {
            Agents { tables: Default::default(), errors: [0; 6], second: 0, now: Instant::now() }
        }

        /// Delivers a reading in both directions of each link. It was under way for `delay` seconds.
        fn tick(&mut self, delay: i64) {
            self.second += 1;
            self.now += Duration::from_secs(1);
            for (caller, callee) in LINKS {
                for (from, to) in [(caller, callee), (callee, caller)] {
                    let report = encode(&self.tables[from].report(peer(from), self.now));
                    let sample = ClockSample {
                        peer: peer(from),
                        is_outgoing: to == caller,
                        millis: millis(self.second + self.errors[from] - delay),
                        report: &report,
                    };
                    let own = millis(self.second + self.errors[to]);
                    self.tables[to].record(peer(to), sample, own, self.now);
                }
            }
        }

        fn seen_by(&self, agent: usize) -> WrongClocks {
            self.tables[agent].wrong_clocks(peer(agent), self.now)
        }

        fn blamed(&self) -> Vec<NodeId> {
            (0..ROLES.len()).flat_map(|agent| self.seen_by(agent).into_keys()).collect()
        }
    }

    #[test]
    fn only_a_wrong_clock_is_reported_by_its_agent_and_all_servers_until_it_is_corrected() {
        for agent in 0..ROLES.len() {
            let (id, mut agents) = (peer(agent).id, Agents::new());
            for error in [HOUR, 0, -HOUR, 0, YEAR, -YEAR, 0, 10] {
                agents.errors[agent] = error;
                for _ in 0..15 {
                    agents.tick(0);
                    assert!(agents.blamed().iter().all(|it| *it == id), "{id} is off by {error}");
                }
                let expected = WrongClocks::from_iter((error.abs() >= HOUR).then_some((id, error)));
                for observer in [0, 1, 2, agent] {
                    assert_eq!(agents.seen_by(observer), expected, "at {:?}", peer(observer));
                }
            }
        }
    }

    #[test]
    fn delayed_readings_and_a_step_of_all_clocks_blame_nobody() {
        let mut agents = Agents::new();
        for error in [0, YEAR, -HOUR] {
            agents.errors = [error; 6];
            for delay in [0, 1, 0, 2, 0, 1, 0, 600, 599, 598, 0, 0] {
                agents.tick(delay);
                assert!(agents.blamed().is_empty(), "{error}, {delay}");
            }
        }
    }

    #[test]
    fn rows_are_bounded_and_expire_and_an_edge_accuses_nobody() {
        let (start, mut table) = (Instant::now(), ClockOffsets::default());
        let accused = peer(1).id;
        let report = encode(&ClockReport { own: 0, wrong: [(accused, HOUR)].into() });
        for second in [0, 5_i64] {
            let now = start + Duration::from_secs(second.unsigned_abs());
            for edge in 10..200 {
                let sample = ClockSample {
                    peer: peer(edge),
                    is_outgoing: false,
                    millis: millis(second + HOUR),
                    report: &report,
                };
                table.record(peer(0), sample, millis(second), now);
            }
            assert!(!table.wrong_clocks(peer(0), now).contains_key(&accused));
        }
        assert_eq!(table.rows.len(), limits::CLOCKS);
        assert_eq!(table.wrong_clocks(peer(0), start + SETTLED).len(), limits::CLOCKS);
        assert!(table.wrong_clocks(peer(0), start + SETTLED + FRESH).is_empty());
    }
}
