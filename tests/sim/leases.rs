//! Leases and sessions that are kept alive for a while, mostly through one agent, then left to
//! expire.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use rand::RngExt;

use remora_lifecycle::rng::Rng;
use remora_model::limits;
use remora_state::Settings;
use remora_testkit::history::{Lease, Micros};

use super::api::{Api, CALL_TIMEOUT};
use super::clock::{Now, as_micros, micros};
use super::faults::millis;
use super::host::Host;
use super::trace::Trace;
use super::ttl_object::TtlObject;

const COUNT: usize = 6;
/// Interval at which the hosts' states are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(12);
/// Lifetimes of sessions, in milliseconds. Leases have the shortest TTL that etcd's API grants.
const TTLS: std::ops::Range<u64> = 1200..2500;
/// Lifetimes of pinned sessions. They are short, so that one is due early in a fault.
const PINNED_TTLS: std::ops::Range<u64> = 500..900;
/// Interval and number of the keep-alives of a pinned keeper, which last for longer than a fault.
const PINNED_INTERVAL: Duration = Duration::from_millis(160);
const PINNED_KEEP_ALIVES: u32 = 36;
/// Maximum time that a lease exists without a keep-alive, even if the leader changes.
pub const MAX_LIFETIME: Duration = Duration::from_millis(2 * TTLS.end);

/// Outcome of a call.
enum Response {
    Granted(TtlObject),
    Refused,
    Alive,
    Gone,
    Missing,
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Lease,
    Session,
}

struct Keeper {
    id: usize,
    kind: Kind,
    /// None until it is granted.
    object: Option<TtlObject>,
    lease: Lease,
    /// If set, all calls go to this host, and none is late.
    pinned: Option<usize>,
    /// Number of keep-alives still to be sent.
    left: u32,
    next: Now,
    /// A call in flight, and when it was sent.
    busy: Option<(Micros, LocalBoxFuture<'static, Response>)>,
    /// Hosts whose state has contained it since they started.
    seen_on: BTreeSet<usize>,
    ended: bool,
}

/// The clients that keep leases and sessions alive, and the leases that have ended.
#[derive(Default)]
pub struct Leases {
    keepers: Vec<Keeper>,
    next: usize,
    last_check: Now,
    pub done: Vec<Lease>,
    pub renewals: u64,
}

impl Leases {
    pub fn step(&mut self, now: Now, open: bool, api: &Api, hosts: &[Host], trace: &mut Trace) {
        while open && self.keepers.len() < COUNT {
            let kind = if Rng.random_bool(0.5) { Kind::Lease } else { Kind::Session };
            let keeper = self.new_keeper(kind, millis(TTLS), now);
            self.keepers.push(keeper);
        }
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
                keeper.call(now, open, api);
            }
        }
        self.record_responses(trace);
    }

    /// Adds the keepers of a lease and a session that start at once, and use only this host.
    pub fn keep_alive_through(&mut self, host: usize, now: Now) {
        for kind in [Kind::Lease, Kind::Session] {
            let keeper = self.new_keeper(kind, millis(PINNED_TTLS), now);
            let pinned = Some(host);
            self.keepers.push(Keeper { pinned, left: PINNED_KEEP_ALIVES, next: now, ..keeper });
        }
    }

    fn new_keeper(&mut self, kind: Kind, session_lifetime: Duration, now: Now) -> Keeper {
        self.next += 1;
        let (name, ttl) = match kind {
            Kind::Lease => (format!("l{}", self.next), limits::LEASE_TTL_MIN),
            Kind::Session => (format!("s{}", self.next), session_lifetime),
        };
        Keeper {
            id: self.next,
            kind,
            object: None,
            lease: Lease { name, ttl: as_micros(ttl), ..Lease::default() },
            pinned: None,
            left: Rng.random_range(0..20),
            next: now + Duration::from_millis(Rng.random_range(0..500)),
            busy: None,
            seen_on: BTreeSet::new(),
            ended: false,
        }
    }

    fn record_responses(&mut self, trace: &mut Trace) {
        for keeper in &mut self.keepers {
            let Some((called, call)) = &mut keeper.busy else { continue };
            let called = *called;
            let Some(response) = call.as_mut().now_or_never() else { continue };
            keeper.busy = None;
            let what = match response {
                Response::Granted(object) => {
                    keeper.object = Some(object);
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
                let there = keeper.object.is_some_and(|object| object.is_in(&cluster.snapshot()));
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

    /// Handles the stop of a host. After a restart its state may be older.
    pub fn host_stopped(&mut self, host: usize) {
        for keeper in &mut self.keepers {
            keeper.seen_on.remove(&host);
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
    fn host(&self, hosts: usize) -> usize {
        if Rng.random_bool(0.1) { Rng.random_range(0..hosts) } else { self.id % hosts }
    }

    fn call(&mut self, now: Now, open: bool, api: &Api) {
        if (!open || self.left == 0) && self.object.is_some() {
            return;
        }
        let host = self.pinned.unwrap_or_else(|| self.host(api.hosts()));
        let ttl = Duration::from_micros(self.lease.ttl);
        self.next = now + self.draw_interval(ttl);
        let call = match self.object {
            None => create(api.clone(), host, self.kind, ttl).boxed_local(),
            Some(object) => {
                self.left -= 1;
                renew(api.clone(), host, object).boxed_local()
            }
        };
        self.busy = Some((micros(), call));
    }

    fn draw_interval(&self, ttl: Duration) -> Duration {
        if self.pinned.is_some() {
            return PINNED_INTERVAL;
        }
        // Some keep-alives are sent when the lease is just expiring.
        let thirds = if Rng.random_bool(0.1) { Rng.random_range(2.7..3.5) } else { 1.0 };
        (ttl / 3).mul_f64(thirds)
    }
}

/// Creates a lease or a session that lives for `ttl` without a keep-alive.
async fn create(api: Api, host: usize, kind: Kind, ttl: Duration) -> Response {
    let created = match kind {
        Kind::Lease => TtlObject::grant_lease(&api, host, ttl).await,
        Kind::Session => {
            TtlObject::create_session(&api, host, ttl / Settings::default().session_factor).await
        }
    };
    created.map_or(Response::Refused, Response::Granted)
}

async fn renew(api: Api, host: usize, object: TtlObject) -> Response {
    match object.keep_alive(&api, host, CALL_TIMEOUT).await {
        Ok(true) => Response::Alive,
        Ok(false) => Response::Gone,
        Err(_) => Response::Missing,
    }
}
