//! Generates a script from a seed: few keys and few revisions, so that requests interact.

mod locks;
mod messages;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use remora_testkit::wire::Protocol;

use crate::proto::watch_request::RequestUnion;
use crate::proto::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
};
use crate::script::{ORIGIN, Script, Step};

/// Approximate number of steps in a script.
const STEPS: std::ops::Range<usize> = 5..16;
/// TTLs in seconds that are longer than any script runs.
const LONG: std::ops::Range<i64> = 300..900;
/// The longest TTL that etcd grants.
const LONGEST: i64 = 9_000_000_000;

struct Generator {
    rng: SmallRng,
    protocol: Protocol,
    steps: Vec<Step>,
    /// The highest revision that the script can have reached, in its own numbers.
    revision: i64,
    compacted: i64,
    leases: Vec<i64>,
    server_leases: i64,
    /// A watch stream is open.
    watches: bool,
    /// A transaction may have deleted a key and put it again. If a compaction leaves this as the
    /// last revision, etcd crashes at the next read.
    may_crash_etcd: bool,
}

pub fn script(seed: u64) -> Script {
    let mut rng = SmallRng::seed_from_u64(seed);
    let protocol = if rng.random_bool(0.5) { Protocol::Grpc } else { Protocol::Json };
    let (steps, revision, compacted) = (Vec::new(), ORIGIN, ORIGIN);
    let mut generator = Generator {
        rng,
        protocol,
        steps,
        revision,
        compacted,
        leases: Vec::new(),
        server_leases: 0,
        watches: false,
        may_crash_etcd: false,
    };
    match generator.rng.random_range(0..100) {
        0..45 => generator.keys(),
        45..70 => generator.watched(),
        70..85 => generator.leased(),
        85..93 => generator.locks(),
        _ => generator.elections(),
    }
    Script { seed, protocol, steps: generator.steps }
}

impl Generator {
    fn chance(&mut self, share: f64) -> bool {
        self.rng.random_bool(share)
    }

    fn pick<T: Clone>(&mut self, of: &[T]) -> T {
        of[self.rng.random_range(0..of.len())].clone()
    }

    fn count(&mut self) -> usize {
        self.rng.random_range(STEPS)
    }

    fn keys(&mut self) {
        if self.chance(0.3) {
            self.grant();
        }
        for _ in 0..self.count() {
            self.step();
        }
    }

    /// Adds a step that reads or writes keys.
    fn step(&mut self) {
        let step = match self.rng.random_range(0..100) {
            0..38 => Step::Put(self.put()),
            38..62 => Step::Range(self.range()),
            62..74 => Step::Delete(self.delete()),
            74..95 => Step::Txn(self.txn(2)),
            95..97 => Step::Txn(self.long_txn()),
            _ => return self.compact(),
        };
        self.revision += i64::from(!matches!(step, Step::Range(_)));
        self.steps.push(step);
    }

    fn compact(&mut self) {
        if self.may_crash_etcd {
            return;
        }
        // A compaction may or may not cancel a watch that lags behind. So all watches catch up
        // first.
        if self.watches {
            self.settle();
        }
        let revision = match self.rng.random_range(0..10) {
            0 => self.pick(&[0, -1, ORIGIN - 1, self.revision + 5]),
            _ => self.rng.random_range(ORIGIN..=self.revision),
        };
        self.compacted = self.compacted.max(revision.min(self.revision));
        let physical = self.watches || self.chance(0.5);
        self.steps.push(Step::Compact(CompactionRequest { revision, physical }));
    }

    fn settle(&mut self) {
        self.revision += 2;
        self.steps.push(Step::Settle);
    }

    fn watched(&mut self) {
        for _ in 0..self.rng.random_range(0..5) {
            self.step();
        }
        let creates = self.rng.random_range(1..4);
        let creates = (0..creates).map(|_| self.create()).collect();
        self.steps.push(Step::Watch(creates));
        self.watches = true;
        for _ in 0..self.rng.random_range(1..8) {
            self.step();
        }
        if self.protocol == Protocol::Grpc {
            for _ in 0..self.rng.random_range(0..4) {
                self.settle();
                let watch_request = match self.rng.random_range(0..6) {
                    0..3 => self.create(),
                    3..5 => {
                        let watch_id = self.pick(&[0, 0, 1, 2, 7]);
                        watch_request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }))
                    }
                    _ => watch_request(RequestUnion::ProgressRequest(WatchProgressRequest {})),
                };
                // If a watch lags behind, servers answer a progress request later, or at once as
                // etcd 3.4 does. So a new watch catches up first.
                let settles =
                    matches!(watch_request.request_union, Some(RequestUnion::CreateRequest(_)));
                self.steps.push(Step::WatchMore(watch_request));
                if settles {
                    self.settle();
                }
                for _ in 0..self.rng.random_range(0..4) {
                    self.step();
                }
            }
        }
    }

    fn create(&mut self) -> WatchRequest {
        let (key, range_end) = self.interval();
        let start_revision = match self.rng.random_range(0..10) {
            0..5 => 0,
            5..8 => self.rng.random_range(self.compacted..=self.revision),
            8 => self.rng.random_range(1..=self.revision),
            _ => self.revision + self.rng.random_range(1..4),
        };
        // A watch that filters out all events can't show that it has caught up.
        let filters = match self.rng.random_range(0..10) {
            0 => vec![0],
            1 => vec![1],
            2 if start_revision == 0 => vec![1, 0],
            _ => vec![],
        };
        // A watch from a compacted revision is cancelled at an unpredictable time, which frees its
        // id. So it gets an id that is hardly used again.
        let watch_id = match start_revision {
            start if start > 0 && start < self.compacted => 20 + self.rng.random_range(0..1000),
            _ => self.pick(&[0, 0, 0, 0, 0, 0, 1, 7, -3]),
        };
        let (prev_kv, fragment) = (self.chance(0.4), self.chance(0.1));
        let progress_notify = self.chance(0.1);
        watch_request(RequestUnion::CreateRequest(WatchCreateRequest {
            key,
            range_end,
            start_revision,
            progress_notify,
            filters,
            prev_kv,
            watch_id,
            fragment,
        }))
    }

    fn grant(&mut self) {
        let id = self.pick(&[1, 2, 3, 4, 0, -5, i64::MAX]);
        let id = if id == i64::MAX { 31 } else { id };
        let ttl = self.rng.random_range(LONG);
        self.steps.push(Step::Grant(LeaseGrantRequest { ttl, id }));
        if id == 0 {
            self.leases.push(crate::script::SERVER_LEASE + self.server_leases);
            self.server_leases += 1;
        } else {
            self.leases.push(id);
        }
    }

    fn lease(&mut self) -> i64 {
        let mut known = self.leases.clone();
        known.push(77);
        self.pick(&known)
    }

    fn leased(&mut self) {
        self.grant();
        for _ in 0..self.count() {
            match self.rng.random_range(0..20) {
                0..3 => self.grant(),
                3..5 => {
                    let id = self.lease();
                    self.revision += 1;
                    self.steps.push(Step::Revoke(LeaseRevokeRequest { id }));
                }
                5..8 => {
                    let (id, keys) = (self.lease(), self.chance(0.7));
                    self.steps.push(Step::TimeToLive(LeaseTimeToLiveRequest { id, keys }));
                }
                8 => self.steps.push(Step::Leases),
                9 => {
                    let ids = (0..self.rng.random_range(1..4)).map(|_| self.lease()).collect();
                    self.steps.push(Step::KeepAlive(ids));
                }
                10..16 => {
                    let put = self.put();
                    let lease = if put.ignore_lease { put.lease } else { self.lease() };
                    self.revision += 1;
                    let put = crate::proto::PutRequest { lease, ..put };
                    self.steps.push(Step::Put(put));
                }
                _ => self.step(),
            }
        }
        // A lease that may expire soon gets an id that other steps don't use.
        if self.chance(0.3) {
            let ttl = self.pick(&[0, -3, 1, 2, LONGEST, LONGEST + 1, i64::MAX, i64::MIN]);
            self.steps.push(Step::Grant(LeaseGrantRequest { ttl, id: 50 }));
        }
    }
}

fn watch_request(union: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(union) }
}
