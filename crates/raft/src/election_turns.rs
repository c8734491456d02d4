//! Staggered election timeouts: the voters take turns at starting an election.
//!
//! openraft would let each voter wait for a random time after the leader's lease. That time would
//! delay every failover, and two voters that wait equally long would split the votes.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep_until};

use super::handle::Core;

/// Margin for voters that heard the leader slightly earlier or later than this one.
const MARGIN: Duration = Duration::from_millis(10);
/// Length of a turn in the first round: enough for an election between servers on one switch.
const TURN: Duration = Duration::from_millis(50);
/// Number of rounds. Each voter has one turn per round, and turns double in length with each round.
const ROUNDS: u32 = 7;

/// Starts this server's elections until Raft stops. `lease` is how long a silent leader is trusted.
pub(super) async fn run_elections(core: Core, lease: Duration) {
    let (mut silent_since, mut round) = (Instant::now(), 0);
    loop {
        let (place, voters) = place(&core);
        sleep_until(silent_since + lease + election_delay(place, voters, round)).await;
        let heard = leader_contact(&core).filter(|heard| *heard > silent_since);
        if let Some(heard) = heard {
            (silent_since, round) = (heard, 0);
        } else if round < ROUNDS {
            // Starts with a pre-vote. Voters reject it while they hear a leader.
            if core.trigger().elect(true).await.is_err() {
                return;
            }
            round += 1;
        } else {
            (silent_since, round) = (Instant::now(), 0);
        }
    }
}

/// Returns how long after the leader's lease a voter starts an election, by its place among
/// `voters`.
fn election_delay(place: u32, voters: u32, round: u32) -> Duration {
    let before = voters * ((1 << round) - 1);
    MARGIN + TURN * (before + place * (1 << round))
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
                turns.map(|(place, round)| election_delay(place, voters, round)).collect();
            assert!(turns.windows(2).all(|pair| pair[1] - pair[0] >= TURN), "{voters}: {turns:?}");
        }
    }
}
