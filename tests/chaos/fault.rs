//! The faults and their order, decided by the seed alone.

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

/// A fault that is injected and healed again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// `kill -9` of the leader, which is restarted.
    KillLeader,
    /// `kill -9` of a follower, which is restarted.
    KillFollower,
    /// `kill -9` of every server at once, all of which are restarted.
    KillAll,
    /// `kill -9` of an edge, which is restarted.
    KillEdge,
    /// SIGSTOP of the leader, SIGCONT after further writes.
    PauseLeader,
    /// SIGSTOP of a follower.
    PauseFollower,
    /// Drops all packets between the leader and the other servers.
    IsolateLeader,
    /// Drops packets from the other servers to the leader only.
    DeafLeader,
    /// Drops packets from the leader to the other servers only.
    MuteLeader,
    /// Drops packets to the leader's port for other agents. Its own connections to them work.
    UnreachableLeader,
    /// Like `UnreachableLeader`, but connections are reset and refused.
    RefusingLeader,
    /// A follower's connections to the other servers are refused. Theirs to it work.
    FollowerWithoutEgress,
    /// Drops the packets of the leader's connections to the other servers. Theirs to it work.
    LeaderWithoutEgress,
    /// Cuts the link between the leader and one follower. Both still reach the third server.
    CutOneLink,
    /// Every server is shut down and restarted, one after the other. No request at another agent
    /// may fail.
    RollingRestart,
    /// The disk of one server is full.
    FullDisk,
    /// The next fsync of the leader fails.
    LeaderSyncFails,
    /// The next fsync of a follower fails.
    FollowerSyncFails,
    /// Every fsync of the leader is slow.
    SlowLeaderDisk,
    /// No fsync of the leader returns.
    HungLeaderDisk,
    /// No fsync of a follower returns.
    HungFollowerDisk,
    /// A server restarts with an empty disk.
    WipedDisk,
    /// All agents are stopped, and restart with other addresses.
    NewAddresses,
    /// The servers restart with other addresses. The edges keep running, and reach them late.
    MovedServers,
}

impl Fault {
    /// Returns whether all edges keep running, so that their instances have to stay healthy.
    pub fn spares_edges(self) -> bool {
        !matches!(self, KillEdge | NewAddresses)
    }
}

use Fault::*;

pub const ALL: [Fault; 24] = [
    KillLeader,
    KillFollower,
    KillAll,
    KillEdge,
    PauseLeader,
    PauseFollower,
    IsolateLeader,
    DeafLeader,
    MuteLeader,
    UnreachableLeader,
    RefusingLeader,
    FollowerWithoutEgress,
    LeaderWithoutEgress,
    CutOneLink,
    RollingRestart,
    FullDisk,
    LeaderSyncFails,
    FollowerSyncFails,
    SlowLeaderDisk,
    HungLeaderDisk,
    HungFollowerDisk,
    WipedDisk,
    NewAddresses,
    MovedServers,
];

/// The faults of a short round: those that differ most from each other.
pub const SHORT: [Fault; 11] = [
    KillLeader,
    PauseLeader,
    IsolateLeader,
    MuteLeader,
    RefusingLeader,
    FollowerWithoutEgress,
    LeaderWithoutEgress,
    CutOneLink,
    FullDisk,
    LeaderSyncFails,
    NewAddresses,
];

/// The faults of a short round for clients with open streams. They break streams, lead to two
/// servers that both believe to be the leader, or empty a server's disk.
pub const STREAMS: [Fault; 8] = [
    KillLeader,
    KillEdge,
    KillAll,
    PauseLeader,
    PauseFollower,
    IsolateLeader,
    MuteLeader,
    WipedDisk,
];

/// Draws faults from a seeded shuffle that contains each fault once, and shuffles again when none
/// are left. Also draws the random details of a fault.
pub struct FaultSchedule {
    rng: StdRng,
    faults: Vec<Fault>,
    left: Vec<Fault>,
}

impl FaultSchedule {
    pub fn new(faults: &[Fault], seed: u64) -> FaultSchedule {
        FaultSchedule {
            rng: StdRng::seed_from_u64(seed),
            faults: faults.to_vec(),
            left: Vec::new(),
        }
    }

    pub fn next(&mut self) -> Fault {
        if self.left.is_empty() {
            self.left = self.faults.clone();
            self.left.shuffle(&mut self.rng);
        }
        self.left.pop().expect("there is at least one fault")
    }

    /// Returns a random index below `count`.
    pub fn pick(&mut self, count: usize) -> usize {
        self.rng.random_range(0..count)
    }
}

#[test]
fn a_schedule_is_reproducible_and_contains_every_fault() {
    let draw = |seed| {
        let mut schedule = FaultSchedule::new(&ALL, seed);
        (0..ALL.len()).map(|_| schedule.next()).collect::<Vec<_>>()
    };
    assert_eq!(draw(7), draw(7));
    assert_ne!(draw(7), draw(8));
    let mut all = draw(7);
    all.sort();
    assert_eq!(all, ALL);
}
