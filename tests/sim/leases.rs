//! Leases and sessions that are kept alive for a while, mostly through one agent, then left to
//! expire.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::RngExt;

use remora_cluster::{KeepAlive, TtlStatus};
use remora_lifecycle::rng::Rng;
use remora_model::{LeaseId, SessionId};
use remora_state::{Behavior, CatalogOp, Command, NodeDef, Outcome, SessionDef, Settings, State};
use remora_testkit::history::{Lease, Micros};

use super::clock::{Now, micros};
use super::host::Host;
use super::trace::Trace;

const COUNT: usize = 6;
/// Interval at which the hosts' states are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(12);
const TTLS: std::ops::Range<u64> = 1200..2500;
/// TTLs of pinned keepers. They are short, so that a lease can expire during a single fault.
const PINNED_TTLS: std::ops::Range<u64> = 500..900;
/// Number of keep-alives of a pinned keeper, which last for longer than such a fault.
const PINNED_KEEP_ALIVES: u32 = 20;
/// Maximum time that a lease exists without a keep-alive, even if the leader changes.
pub const MAX_LIFETIME: Duration = Duration::from_millis(2 * TTLS.end);

/// Outcome of a call.
enum Response {
    Granted,
    Refused,
    Alive,
    Gone,
    Missing,
}

/// Responses to the calls, with the id of the keeper and the time of the call.
type Responses = Arc<Mutex<Vec<(i64, Micros, Response)>>>;

/// A lease or a session. Both are tested alike, but created by different commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TtlObject {
    Lease(LeaseId),
    Session(SessionId),
}

/// The node of all sessions. No agent runs it, so sessions end by their TTL only.
const NODE: &str = "s";

impl TtlObject {
    fn is_in(self, state: &State) -> bool {
        match self {
            TtlObject::Lease(id) => state.lease(id).is_some(),
            TtlObject::Session(id) => state.session(id).is_some(),
        }
    }

    fn keep_alive(self) -> KeepAlive {
        match self {
            TtlObject::Lease(id) => KeepAlive::Lease(id),
            TtlObject::Session(id) => KeepAlive::Session(id),
        }
    }

    /// Returns the commands that create it with this TTL, in order.
    fn create_commands(self, ttl: Duration) -> Vec<Command> {
        match self {
            TtlObject::Lease(id) => vec![Command::LeaseGrant { id, ttl }],
            TtlObject::Session(id) => {
                let node = CatalogOp::PutNode(NodeDef {
                    name: NODE.into(),
                    agent: None,
                    uuid: String::new(),
                    address: "10.0.0.1".into(),
                    tagged_addresses: Default::default(),
                    meta: Default::default(),
                    presence_ttl: Duration::ZERO,
                });
                let session = SessionDef {
                    id,
                    name: String::new(),
                    node: NODE.into(),
                    behavior: Behavior::Release,
                    ttl: Some(ttl / Settings::default().session_factor),
                    ttl_text: String::new(),
                    lock_delay: 0,
                    node_checks: Vec::new(),
                    service_checks: None,
                    checks: Vec::new(),
                };
                vec![Command::Catalog(vec![node]), Command::SessionCreate(session)]
            }
        }
    }
}

struct Keeper {
    id: i64,
    object: TtlObject,
    lease: Lease,
    granted: bool,
    /// If set, all calls go to this host, and none is late.
    pinned: Option<usize>,
    /// Number of keep-alives still to be sent.
    left: u32,
    next: Now,
    /// The host that a call in flight was sent to.
    busy: Option<usize>,
    /// Hosts whose state has contained it since they started.
    seen_on: BTreeSet<usize>,
    ended: bool,
}

/// The clients that keep leases and sessions alive, and the leases that have ended.
#[derive(Default)]
pub struct Leases {
    keepers: Vec<Keeper>,
    responses: Responses,
    next: i64,
    last_check: Now,
    pub done: Vec<Lease>,
    pub renewals: u64,
}

impl Leases {
    pub fn step(&mut self, now: Now, open: bool, hosts: &[Host], trace: &mut Trace) {
        while open && self.keepers.len() < COUNT {
            let keeper = self.new_keeper(Rng.random_range(TTLS), now);
            self.keepers.push(keeper);
        }
        self.record_responses(trace);
        if self.last_check + CHECK_INTERVAL <= now {
            self.last_check = now;
            self.check_states(hosts, trace);
        }
        // A keeper with a call in flight stays: the response may still report the lease as alive
        // after it has ended.
        let (finished, keepers): (Vec<_>, Vec<_>) = std::mem::take(&mut self.keepers)
            .into_iter()
            .partition(|keeper| keeper.ended && keeper.busy.is_none());
        self.keepers = keepers;
        self.done.extend(finished.into_iter().map(|keeper| keeper.lease));
        for keeper in &mut self.keepers {
            if !keeper.ended && keeper.busy.is_none() && keeper.next <= now {
                keeper.call(now, open, hosts, &self.responses);
            }
        }
    }

    /// Adds a keeper that starts at once, and uses only this host.
    pub fn keep_alive_through(&mut self, host: usize, now: Now) {
        let keeper = self.new_keeper(Rng.random_range(PINNED_TTLS), now);
        let pinned = Some(host);
        self.keepers.push(Keeper { pinned, left: PINNED_KEEP_ALIVES, next: now, ..keeper });
    }

    /// Returns the keeper of a new lease or session, whose TTL is `ttl` milliseconds.
    fn new_keeper(&mut self, ttl: u64, now: Now) -> Keeper {
        self.next += 1;
        let (name, object) = match self.next % 2 {
            0 => ("s", TtlObject::Session(SessionId(u128::from(self.next.unsigned_abs())))),
            _ => ("l", TtlObject::Lease(LeaseId(self.next))),
        };
        let name = format!("{name}{}", self.next);
        let lease = Lease { name, ttl: ttl * 1000, ..Lease::default() };
        Keeper {
            id: self.next,
            object,
            lease,
            granted: false,
            pinned: None,
            left: Rng.random_range(0..20),
            next: now + Duration::from_millis(Rng.random_range(0..500)),
            busy: None,
            seen_on: BTreeSet::new(),
            ended: false,
        }
    }

    fn record_responses(&mut self, trace: &mut Trace) {
        for (id, called, response) in std::mem::take(&mut *self.responses.lock().unwrap()) {
            let Some(keeper) = self.keepers.iter_mut().find(|keeper| keeper.id == id) else {
                continue;
            };
            keeper.busy = None;
            let what = match response {
                Response::Granted => {
                    keeper.granted = true;
                    keeper.lease.renewed.push(called);
                    "granted"
                }
                Response::Alive => {
                    self.renewals += 1;
                    keeper.lease.renewed.push(called);
                    "alive"
                }
                Response::Gone => {
                    keeper.lease.gone.get_or_insert(micros());
                    keeper.ended = true;
                    "gone"
                }
                Response::Refused => {
                    keeper.ended = true;
                    "refused"
                }
                Response::Missing => "no response",
            };
            trace.note(format!("{} called {called}: {what}", keeper.lease.name));
        }
    }

    /// Records a lease as ended once a host's state no longer contains it, but did before.
    fn check_states(&mut self, hosts: &[Host], trace: &mut Trace) {
        for keeper in self.keepers.iter_mut().filter(|keeper| !keeper.ended) {
            for host in hosts {
                let Some(cluster) = host.cluster() else { continue };
                let there = keeper.object.is_in(&cluster.snapshot());
                if there {
                    keeper.seen_on.insert(host.index);
                } else if keeper.seen_on.contains(&host.index) {
                    keeper.lease.gone.get_or_insert(micros());
                    keeper.ended = true;
                    trace.note(format!("{} has ended on h{}", keeper.lease.name, host.index));
                    break;
                }
            }
        }
    }

    /// Handles the stop of a host. Its calls in flight are lost, and after a restart its state may
    /// be older.
    pub fn host_stopped(&mut self, host: usize, now: Now) {
        for keeper in &mut self.keepers {
            keeper.seen_on.remove(&host);
            if keeper.busy == Some(host) {
                keeper.busy = None;
                keeper.next = now + Duration::from_millis(50);
                keeper.ended |= !keeper.granted;
            }
        }
    }

    /// Returns the names of leases that were seen in a state and have not ended.
    pub fn left(&self) -> Vec<String> {
        let living = |keeper: &&Keeper| !keeper.ended && !keeper.seen_on.is_empty();
        let granted = self.keepers.iter().filter(living);
        granted.map(|keeper| keeper.lease.name.clone()).collect()
    }

    pub fn all(&mut self) -> Vec<Lease> {
        let open = self.keepers.iter().map(|keeper| keeper.lease.clone());
        self.done.iter().cloned().chain(open).collect()
    }
}

impl Keeper {
    /// Returns mostly the keeper's own host. So the keepers of other hosts go on while one agent is
    /// cut off.
    fn host(&self, hosts: &[Host]) -> usize {
        let home = usize::try_from(self.id).unwrap() % hosts.len();
        if Rng.random_bool(0.1) { Rng.random_range(0..hosts.len()) } else { home }
    }

    fn call(&mut self, now: Now, open: bool, hosts: &[Host], responses: &Responses) {
        let host = self.pinned.unwrap_or_else(|| self.host(hosts));
        let Some(cluster) = hosts[host].cluster().cloned() else { return };
        if (!open || self.left == 0) && self.granted {
            return;
        }
        // Some keep-alives are sent when the lease is just expiring.
        let late = self.pinned.is_none() && Rng.random_bool(0.1);
        let thirds = if late { Rng.random_range(2.7..3.5) } else { 1.0 };
        self.next = now + Duration::from_micros(self.lease.ttl / 3).mul_f64(thirds);
        self.busy = Some(host);
        let (id, called, responses) = (self.id, micros(), responses.clone());
        let object = self.object;
        if !self.granted {
            let commands = object.create_commands(Duration::from_micros(self.lease.ttl));
            hosts[host].spawn(async move {
                let mut response = Response::Granted;
                for command in commands {
                    if matches!(cluster.propose(command).await, Ok(Outcome::Refused(_)) | Err(_)) {
                        response = Response::Refused;
                        break;
                    }
                }
                responses.lock().unwrap().push((id, called, response));
            });
            return;
        }
        self.left -= 1;
        hosts[host].spawn(async move {
            let response = match cluster.keep_alive(object.keep_alive()).await {
                Ok(TtlStatus::For(_)) => Response::Alive,
                Ok(TtlStatus::Gone) => Response::Gone,
                Err(_) => Response::Missing,
            };
            responses.lock().unwrap().push((id, called, response));
        });
    }
}
