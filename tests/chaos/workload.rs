//! The workloads: which clients run, how they stop, and the minimum of operations for a valid run.

use std::time::Duration;

use remora_testkit::eventually;
use remora_testkit::history::{History, Lease};
use remora_testkit::wire::Protocol;

use super::clients::{self, PREFIX};
use super::etcd::deletions::Deletions;
use super::etcd::{self, Caller};
use super::fault::{ALL, Fault, SHORT, STREAMS};
use super::load::Load;

/// Clients of each kind. There are at least as many as agents, so that each agent has some.
const CALLERS: usize = 5;
const HOLDERS: usize = 6;
/// Recorders of watches: one for each agent over gRPC, and some through the JSON gateway.
const WATCHERS: [(&str, usize, Protocol); 2] =
    [("watch", 5, Protocol::Grpc), ("watch-json", 2, Protocol::Json)];
/// Number of watchers that report deleted keys, one for each agent.
const DELETION_WATCHERS: usize = 5;
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// The set of clients that runs during the faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workload {
    /// Unary requests to etcd's gateway and Consul's KV store.
    Unary,
    /// etcd's gRPC API with its streams: watches, keep-alives and locks.
    Streams,
}

impl Workload {
    /// Returns the faults to inject while these clients run.
    pub fn faults(self, long: bool) -> &'static [Fault] {
        match self {
            _ if long => &ALL,
            Workload::Unary => &SHORT,
            Workload::Streams => &STREAMS,
        }
    }

    /// Starts the clients.
    pub fn start(self, load: &mut Load) {
        match self {
            Workload::Unary => {
                load.start_clients("etcd", CALLERS, clients::etcd);
                load.start_clients("cas", CALLERS, clients::compare_and_set);
                load.start_clients("consul", CALLERS, clients::consul);
                load.start_clients("watcher", 1, clients::watcher);
            }
            Workload::Streams => {
                let deletions = Deletions::new();
                load.start_clients("keys", CALLERS, |client| {
                    etcd::keys::client(Caller::new(client))
                });
                load.start_clients("lease", HOLDERS, |client| {
                    etcd::leases::client(Caller::new(client), deletions.clone())
                });
                load.start_clients("lock", HOLDERS, |client| {
                    etcd::locks::client(Caller::new(client), deletions.clone())
                });
                for (kind, count, protocol) in WATCHERS {
                    load.start_watchers(kind, count, |client| {
                        etcd::watches::recorder(Caller::new(client), protocol)
                    });
                }
                for (kind, of_locks) in [("lease-herald", false), ("lock-herald", true)] {
                    load.start_watchers(kind, DELETION_WATCHERS, |client| {
                        etcd::watches::report_deletions(
                            Caller::new(client),
                            deletions.clone(),
                            of_locks,
                        )
                    });
                }
            }
        }
    }

    /// Stops the clients that write. Then stops the watchers, once they have received the last
    /// write.
    pub fn stop(self, load: &mut Load) {
        load.stop();
        if self == Workload::Streams {
            let mut closing = load.client("closing");
            let goal = eventually("the last write is acknowledged", LAST_WRITE_TIMEOUT, || {
                let key = format!("{PREFIX}shared/last");
                load.run(clients::put_once(&mut closing, key))
                    .ok_or("the write was not acknowledged".to_owned())
            });
            load.catch_up(goal);
        }
    }

    /// Returns an error for each count that is too low for the run to prove anything.
    pub fn coverage_errors(self, history: &History) -> Vec<String> {
        let mut counts = vec![("writes", history.acknowledged(), 100)];
        if self == Workload::Streams {
            let watches = &history.watches;
            let least = watches.iter().map(|watch| watch.events.len()).min().unwrap_or(0);
            let marks: usize = watches.iter().map(|watch| watch.bookmarks.len()).sum();
            let resumed: usize = watches.iter().map(|watch| watch.resumed.len()).sum();
            let renewed = |lease: &&Lease| lease.renewed.len() > 1;
            let ended = history.leases.iter().filter(|lease| lease.gone.is_some());
            counts.extend([
                ("watches", watches.len(), WATCHERS.iter().map(|(_, count, _)| count).sum()),
                ("events of each watch", least, 100),
                ("bookmarks", marks, 10),
                ("resumptions", resumed, 5),
                ("ended leases that were kept alive", ended.filter(renewed).count(), 5),
                ("holders of locks", history.holds.len(), 5),
            ]);
        }
        let totals: Vec<String> = counts.iter().map(|(of, n, _)| format!("{n} {of}")).collect();
        println!("chaos: {}", totals.join(", "));
        let few = counts.into_iter().filter(|(_, count, least)| count < least);
        few.map(|(of, count, _)| {
            format!("the run had only {count} {of}, too few to prove anything")
        })
        .collect()
    }
}
