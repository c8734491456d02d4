//! Staggered election timeouts: the voters take turns at starting an election.
//!
//! openraft would let each voter wait for a random time after the leader's lease. That time would
//! delay every failover, and two voters that wait equally long would split the votes.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::handle::Core;
use super::leader_lease::{LeaderExit, LeaderLease};
use super::memory_guard::MemoryGuard;

/// Margin for voters that heard the leader slightly earlier or later than this one.
const MARGIN: Duration = Duration::from_millis(10);
/// Length of a turn in the first round: enough for an election between servers on one switch.
const TURN: Duration = Duration::from_millis(50);
/// Number of rounds. Each voter has one turn per round, and turns double in length with each round.
const ROUNDS: u32 = 7;
/// How often the last contact with the leader is read. See [`wait_for_contact`].
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts this server's elections until Raft stops.
pub(super) async fn run_elections(core: Core, lease: LeaderLease, memory: Arc<MemoryGuard>) {
    // The regular turns do not depend on the early ones: voters without evidence of the exit, such
    // as those of older releases, reject every early turn.
    tokio::select! {
        biased;
        () = elect_after_silence(&core, &memory, lease.duration) => {}
        () = elect_after_exits(&core, &memory, lease.duration, lease.exits()) => {}
    }
}

/// Takes the regular turns, which begin once the leader has been silent for `lease`.
async fn elect_after_silence(core: &Core, memory: &MemoryGuard, lease: Duration) {
    let (mut silent_since, mut round) = (Instant::now(), 0);
    loop {
        let (place, voters) = place(core);
        let turn = silent_since + lease + election_delay(TURN, place, voters, round);
        if let Some(heard) = wait_for_contact(core, silent_since, turn).await {
            (silent_since, round) = (heard, 0);
        } else if round < ROUNDS {
            // As the leader, a server that waits for memory would apply what may kill it. So it takes
            // only its last turn.
            let may_lead = if round + 1 < ROUNDS {
                memory.stopped_since().is_none()
            } else {
                !memory.is_stalled()
            };
            // Starts with a pre-vote. Voters reject it while they hear a leader.
            if may_lead && core.trigger().elect(true).await.is_err() {
                return;
            }
            round += 1;
        } else {
            (silent_since, round) = (Instant::now(), 0);
        }
    }
}

/// Returns the time of a contact with the leader after `since`, or `None` at `deadline`.
///
/// openraft forgets the last contact whenever this server's vote changes, as it does in a leadership
/// transfer. A server that looked only at the deadline could therefore miss a whole lease of
/// heartbeats, and campaign against the transferee. With polling, it misses only those of the last
/// `POLL_INTERVAL`, so the transferee has nearly a whole lease to win before the regular turns
/// begin. A subscription to the metrics would miss none, but wake this task for every append.
async fn wait_for_contact(core: &Core, since: Instant, deadline: Instant) -> Option<Instant> {
    loop {
        sleep_until(deadline.min(Instant::now() + POLL_INTERVAL)).await;
        let heard = leader_contact(core).filter(|heard| *heard > since);
        if heard.is_some() || Instant::now() >= deadline {
            return heard;
        }
    }
}

/// Takes the early turns after each exit of a leader, until any leader is heard.
async fn elect_after_exits(
    core: &Core,
    memory: &MemoryGuard,
    lease: Duration,
    mut exits: watch::Receiver<Option<LeaderExit>>,
) {
    while exits.changed().await.is_ok() {
        let Some(exit) = *exits.borrow_and_update() else { continue };
        let (place, voters) = place(core);
        for turn in early_turns(exit, lease, place, voters) {
            sleep_until(turn).await;
            if leader_contact(core) > Some(exit.last_contact) {
                break;
            }
            if memory.stopped_since().is_none() && core.trigger().elect(true).await.is_err() {
                return;
            }
        }
    }
}

/// Returns a voter's turns between the leader's exit and the regular turns. A turn has room for a
/// pre-vote and a vote, if the voters are about as far from each other as from the leader.
fn early_turns(
    exit: LeaderExit,
    lease: Duration,
    place: u32,
    voters: u32,
) -> impl Iterator<Item = Instant> {
    let turn = TURN + exit.round_trip * 2;
    (0..ROUNDS)
        .map(move |round| exit.refused_at + election_delay(turn, place, voters, round))
        .take_while(move |start| *start < exit.last_contact + lease)
}

/// Returns how long after the leader's lease a voter starts an election, by its place among
/// `voters`. `turn` is the length of a turn in the first round.
fn election_delay(turn: Duration, place: u32, voters: u32, round: u32) -> Duration {
    let before = voters * ((1 << round) - 1);
    MARGIN + turn * (before + place * (1 << round))
}

/// Returns when this server last heard the leader; the present time if this server leads.
fn leader_contact(core: &Core) -> Option<Instant> {
    let metrics = core.server_metrics();
    let server = metrics.borrow_watched();
    if server.current_leader == Some(server.id) {
        return Some(Instant::now());
    }
    server.last_leader_contact.map(|heard| heard.0)
}

/// Returns this server's place among the voters without the leader, and the number of those voters.
fn place(core: &Core) -> (u32, u32) {
    let metrics = core.server_metrics();
    let server = metrics.borrow_watched();
    let voters = server.membership_config.voter_ids();
    let others = voters.filter(|id| Some(*id) != server.current_leader);
    others.fold((0, 0), |(place, voters), id| (place + u32::from(id < server.id), voters + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn election_turns_do_not_overlap() {
        for voters in 1..=7 {
            let turns = (0..ROUNDS).flat_map(|round| (0..voters).map(move |at| (at, round)));
            let turns: Vec<_> =
                turns.map(|(place, round)| election_delay(TURN, place, voters, round)).collect();
            assert!(turns.windows(2).all(|pair| pair[1] - pair[0] >= TURN), "{voters}: {turns:?}");
        }
    }

    #[test]
    fn early_turns_grow_with_the_round_trip_and_end_with_the_lease() {
        let heard = Instant::now();
        for (round_trip, place, voters, expected) in [
            (0, 0, 2, vec![10, 110, 310, 710]),
            (0, 1, 2, vec![60, 210, 510]),
            (0, 3, 4, vec![160, 510]),
            (300, 0, 2, vec![310]),
            (300, 1, 2, vec![960]),
            (1000, 0, 2, vec![]),
        ] {
            let round_trip = Duration::from_millis(round_trip);
            let exit =
                LeaderExit { last_contact: heard, refused_at: heard + round_trip, round_trip };
            let turns = early_turns(exit, Duration::from_secs(1), place, voters);
            let turns: Vec<_> = turns.map(|turn| (turn - heard).as_millis()).collect();
            assert_eq!(turns, expected, "{round_trip:?}, place {place} of {voters}");
        }
    }
}
