//! Every share of an agent's memory, with its reason.
//!
//! | name | of 1 GiB | reason |
//! |---|---|---|
//! | **Data** | | |
//! | `QUOTA` | 409 MiB | a restore or a lagging server holds the data twice, and needs a fifth for the rest |
//! | `SERVER_STATE` | 256 MiB | history fills the state up to this. It gets less than the quota, because a cluster has it all the time |
//! | `EDGE_STATE` | 384 MiB | an edge holds its data twice while a snapshot arrives, and serves apps meanwhile |
//! | `SHARED_SNAPSHOT` | 204 MiB | for new edges, a server or relay holds its keys once more encoded, and their later changes. With more, edges get the keys in use |
//! | `CEILING` | 682 MiB | where writes stop under a quota that is too large, so that servers can still serve and delete |
//! | `SAFE_STATE` | 512 MiB | more than the automatic quota allows, and half of the memory: up to this, a second copy still fits. Clients get what the state leaves of it, and beyond it the values are copied together |
//! | `SNAPSHOT_RESERVE` | 128 MiB | a server that stays behind at high pressure has this much left to catch up |
//! | `REGISTRATIONS` | 16 MiB | an agent keeps several copies of its apps' definitions |
//! | **Clients and transfers** | | |
//! | `MAX_TRAFFIC` | 384 MiB | a small state can grow while clients hold their part |
//! | `MIN_TRAFFIC` | 128 MiB | a full store must still be read |
//! | `LARGE_POOL` | 256 MiB | connections, streams, watches and bodies, of which clients keep thousands |
//! | `MEDIUM_POOL` | 128 MiB | waiters, proposals, each kind of copy that is being sent, and the edges of a source whose memory is short. Requests and responses have theirs in `limits` |
//! | `SMALL_POOL` | 64 MiB | what is short-lived: buffers, events, a link's response, the log that a start replays, and the margin of a restore. Also the minimum for connections |
//! | `POOL_MINIMUM` | 8 MiB | no kind of request starves. Also all that callers without rights get |
//! | **Caches** | | |
//! | `RECENT_CHANGES` | 64 MiB | an edge that lags further needs a snapshot, which costs far more |
//! | `RESPONSE_CACHE` | 32 MiB | Consul's responses, which many waiters share |
//! | `SMALL_CACHE` | 16 MiB | DNS answers, and encoded watch events |
//! | **Resident memory** | | |
//! | `GROWTH` | 64 MiB | more than noise: values are copied together again, and a backup is what takes the memory |
//! | `PRESSURE_HIGH` | 819 MiB | the level of all other warnings |
//! | `PRESSURE_FULL` | 896 MiB | refusals begin early enough for the requests in progress. An old and a new state must fit below it |
//! | `PRESSURE_CRITICAL` | 960 MiB | the rest is for the kernel's buffers, and for growth between two samples |

/// The program, the buffers of the log, and what the allocator has not returned yet.
const PROGRAM: usize = 64 << 20;

#[derive(Debug, Clone, Copy)]
pub struct Share(usize, usize);

impl Share {
    pub fn of(self, limit: usize) -> usize {
        limit / self.1 * self.0
    }
}

macro_rules! shares {
    ($($name:ident = $numerator:literal / $denominator:literal,)*) => {
        $(pub(super) const $name: Share = Share($numerator, $denominator);)*
        #[cfg(test)]
        const ALL: &[(&str, Share)] = &[$((stringify!($name), $name)),*];
    };
}

shares! {
    QUOTA = 2 / 5,
    SERVER_STATE = 1 / 4,
    EDGE_STATE = 3 / 8,
    SHARED_SNAPSHOT = 1 / 5,
    CEILING = 2 / 3,
    SAFE_STATE = 1 / 2,
    SNAPSHOT_RESERVE = 1 / 8,
    REGISTRATIONS = 1 / 64,
    MAX_TRAFFIC = 3 / 8,
    MIN_TRAFFIC = 1 / 8,
    LARGE_POOL = 1 / 4,
    MEDIUM_POOL = 1 / 8,
    SMALL_POOL = 1 / 16,
    POOL_MINIMUM = 1 / 128,
    RECENT_CHANGES = 1 / 16,
    RESPONSE_CACHE = 1 / 32,
    SMALL_CACHE = 1 / 64,
    GROWTH = 1 / 16,
    PRESSURE_HIGH = 4 / 5,
    PRESSURE_FULL = 7 / 8,
    PRESSURE_CRITICAL = 15 / 16,
}

/// What a server with a given memory limit can hold, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServerMemory {
    limit: usize,
}

impl ServerMemory {
    pub fn new(limit: usize) -> ServerMemory {
        ServerMemory { limit }
    }

    /// The inverse of [`ServerMemory::state`], which is all that the log has of other servers.
    pub fn with_state(state: u64) -> ServerMemory {
        let state = usize::try_from(state).unwrap_or(usize::MAX);
        let rest = state.saturating_mul(SERVER_STATE.1) / SERVER_STATE.0;
        // On a small server, half of the program is an eighth of the limit.
        ServerMemory::new(rest.saturating_add((PROGRAM / 2).min(rest / 7)))
    }

    fn program(self) -> usize {
        PROGRAM.min(self.limit / 4)
    }

    /// Returns the size of the state up to which history is kept. Feature level 7 derives all of its
    /// bounds from it.
    pub fn state(self) -> u64 {
        SERVER_STATE.of(self.limit - self.program() / 2) as u64
    }

    /// Returns the largest quota. On a small server, two copies of the data must also leave room for
    /// the program, and for the history and the catalog's reserve in a restore.
    pub fn quota(self) -> u64 {
        let beside_program = (self.limit - self.program() - self.program() / 8 * 3) / 2;
        QUOTA.of(self.limit).min(beside_program) as u64
    }

    /// Returns the room for an old and a new state together, and so the most that one may take.
    pub fn two_states(self) -> u64 {
        PRESSURE_FULL.of(self.limit).min(self.limit - self.program()) as u64
    }

    /// Returns the size of a snapshot's new rows that a server tries to read, however full it is.
    pub fn reserve(self) -> u64 {
        SNAPSHOT_RESERVE.of(self.limit) as u64
    }

    /// Returns the most live data under any quota.
    pub fn ceiling(self) -> u64 {
        CEILING.of(self.limit - self.program() / 2) as u64
    }

    /// Returns the size of the state up to which a shortage has another cause.
    pub fn safe_state(self) -> u64 {
        SAFE_STATE.of(self.limit) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_table_has_every_share_with_its_example() {
        for (name, share) in ALL {
            let row = format!("//! | `{name}` | {} MiB |", share.of(1 << 30) >> 20);
            assert!(include_str!("shares.rs").contains(&row), "{row}");
        }
    }

    #[test]
    fn the_sizes_of_a_server_fit_each_other() {
        for mebibytes in [64, 128, 256, 300, 400, 512, 1024, 65_536] {
            let memory = ServerMemory::new(mebibytes << 20);
            assert_eq!(ServerMemory::with_state(memory.state()), memory);
            let full = memory.quota() + memory.state() / 16;
            assert!(2 * full <= memory.two_states(), "{mebibytes}");
            assert!(full + memory.state() / 4 <= memory.safe_state(), "{mebibytes}");
            // Feature level 7 allowed three quarters of the state, in rows that now count twice.
            assert!(memory.quota() >= memory.state() / 2 * 3, "{mebibytes}");
        }
        let quota = |mebibytes: usize| ServerMemory::new(mebibytes << 20).quota() / MIB;
        assert_eq!([256, 512, 1024].map(quota), [84, 204, 409]);
    }
}
