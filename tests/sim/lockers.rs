//! Clients that take etcd's locks, campaign in its elections, and acquire Consul's locks. They
//! retry with the same lease or session, and check that a granted lock stays until its release.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::select;
use rand::RngExt;
use serde_json::{Value, json};

use remora_lifecycle::rng::Rng;
use remora_testkit::history::{History, Hold, Micros};

use super::api::{Api, CALL_TIMEOUT, Call, Client, Failure, decode, encode, number};
use super::clock::{Now, as_micros, micros, now};
use super::faults::millis;
use super::tasks::{Journal, Tasks, sleep, wait_until};
use super::ttl_object::{LOCK_DELAY, TtlObject};

/// Number of clients that compete for each of the shared locks.
const RIVALS: usize = 2;
/// The lease of a client in a burst outlasts the fault, so that it excuses no lost lock.
const BURST_TTL: Duration = Duration::from_secs(15);
/// Time for which a client in a burst holds its lock. A late clean-up has arrived by then.
const BURST_HOLD: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Lock,
    Campaign,
    Session,
}

impl Kind {
    const ALL: [Kind; 3] = [Kind::Lock, Kind::Campaign, Kind::Session];

    /// Returns the name of the lock that the rivals of this kind share.
    fn shared_lock(self) -> String {
        format!("locks/{self:?}")
    }
}

#[derive(Default)]
struct Shared {
    /// Lockers wait for locks only while this is true.
    is_open: Cell<bool>,
    /// When the last restore ended; the maximum while one is in progress.
    restored: Cell<Micros>,
    holds: RefCell<Vec<Hold>>,
}

/// All clients of locks, and the times at which they held one.
pub struct Lockers {
    api: Api,
    journal: Journal,
    /// Each running locker has a reference.
    shared: Rc<Shared>,
    started: usize,
}

impl Lockers {
    pub fn new(api: &Api, journal: &Journal) -> Lockers {
        Lockers { api: api.clone(), journal: journal.clone(), shared: Rc::default(), started: 0 }
    }

    /// Starts clients that compete for one lock of each kind, until `stop`.
    pub fn start_rivals(&mut self, tasks: &mut Tasks) {
        for kind in Kind::ALL.repeat(RIVALS) {
            let host = self.started % self.api.hosts();
            tasks.spawn(self.new_locker(kind, kind.shared_lock(), host).compete());
        }
    }

    /// Starts a client that takes a lock of its own once. Its first attempt is at the time `at`,
    /// through `host`. It gives up an attempt after `limit`.
    pub fn start_one(&mut self, tasks: &mut Tasks, host: usize, at: Now, limit: Duration) {
        let kind = Kind::ALL[self.started % Kind::ALL.len()];
        let lock = format!("locks/own{}", self.started);
        tasks.spawn(self.new_locker(kind, lock, host).lock_once(at, limit));
    }

    fn new_locker(&mut self, kind: Kind, lock: String, host: usize) -> Locker {
        self.shared.is_open.set(true);
        self.started += 1;
        Locker {
            name: format!("locker {}", self.started),
            kind,
            lock,
            client: Client::new(&self.api, host),
            journal: self.journal.clone(),
            shared: self.shared.clone(),
        }
    }

    /// Has all lockers release what they hold, and end.
    pub fn stop(&self) {
        self.shared.is_open.set(false);
    }

    pub fn have_ended(&self) -> bool {
        Rc::strong_count(&self.shared) == 1
    }

    pub fn restore_begins(&self) {
        self.shared.restored.set(Micros::MAX);
    }

    pub fn restore_has_ended(&self) {
        self.shared.restored.set(micros());
    }

    /// Returns whether each shared lock was granted after this time.
    pub fn have_progressed(&self, since: Micros) -> bool {
        let holds = self.shared.holds.borrow();
        Kind::ALL.into_iter().all(|kind| {
            let lock = kind.shared_lock();
            holds.iter().any(|hold| hold.returned > since && hold.lock == lock)
        })
    }

    pub fn holds(&self) -> usize {
        self.shared.holds.borrow().len()
    }

    /// Checks that each lock had one holder at a time, and that its fencing tokens rose.
    pub fn check(&self) -> Vec<String> {
        History { holds: self.shared.holds.borrow().clone(), ..History::default() }.check()
    }
}

/// A locker's lease or session.
struct Lease {
    object: TtlObject,
    ttl: Duration,
    /// When the last acknowledged renewal was sent.
    renewed: Cell<Now>,
}

impl Lease {
    /// Returns the time before which it cannot expire.
    fn earliest_expiry(&self) -> Now {
        self.renewed.get() + self.ttl
    }

    fn may_have_expired(&self) -> bool {
        now() >= self.earliest_expiry()
    }
}

/// A lock that was granted.
struct Grant {
    /// When the successful attempt was sent.
    requested: Now,
    /// The key that stands for the lock.
    key: String,
    release: Call,
}

struct Locker {
    name: String,
    kind: Kind,
    lock: String,
    client: Client,
    journal: Journal,
    shared: Rc<Shared>,
}

impl Locker {
    async fn compete(self) {
        while let Some(lease) = self.new_lease(Duration::from_secs(Rng.random_range(3..=5))).await {
            let turns = async {
                for _ in 0..Rng.random_range(1..6_u32) {
                    sleep(millis(50..600)).await;
                    if !self.take_turn(&lease, millis(300..3000), millis(20..300)).await {
                        break;
                    }
                }
            };
            self.use_lease(&lease, turns).await;
        }
    }

    async fn lock_once(self, at: Now, limit: Duration) {
        let Some(lease) = self.new_lease(BURST_TTL).await else { return };
        let turn = async {
            wait_until(|| now() >= at).await;
            self.take_turn(&lease, limit, BURST_HOLD).await;
        };
        self.use_lease(&lease, turn).await;
    }

    /// Returns none if the lockers are stopped.
    async fn new_lease(&self, ttl: Duration) -> Option<Lease> {
        while self.shared.is_open.get() {
            let (api, host) = (&self.client.api, self.client.host());
            let renewed = Cell::new(now());
            let created = match self.kind {
                Kind::Lock | Kind::Campaign => TtlObject::grant_lease(api, host, ttl).await,
                Kind::Session => TtlObject::create_session(api, host, ttl).await,
            };
            match created {
                Ok(object) => return Some(Lease { object, ttl, renewed }),
                Err(_) => self.client.back_off().await,
            }
        }
        None
    }

    /// Keeps the lease alive during `work`, then revokes it. If that fails, it expires.
    async fn use_lease(&self, lease: &Lease, work: impl Future<Output = ()>) {
        {
            let work = pin!(work);
            let renewals = pin!(self.keep_alive(lease));
            select(work, renewals).await;
        }
        let _ = self.client.send(&lease.object.revocation(), CALL_TIMEOUT).await;
    }

    /// Never returns.
    async fn keep_alive(&self, lease: &Lease) {
        let interval = lease.ttl / 3;
        let mut pause = interval;
        loop {
            sleep(pause).await;
            let called = now();
            pause = interval;
            match lease.object.keep_alive(&self.client.api, self.client.host(), interval).await {
                Ok(true) => lease.renewed.set(called),
                Ok(false) => {}
                Err(_) => {
                    self.client.switch_agent();
                    pause = interval / 8;
                }
            }
        }
    }

    /// Takes the lock, holds it for `time`, and releases it. Returns whether the lease can be used
    /// again. It cannot after a failed release, which may still be applied during the next turn.
    async fn take_turn(&self, lease: &Lease, limit: Duration, time: Duration) -> bool {
        let called = micros();
        let Some(grant) = self.acquire(lease, limit).await else { return false };
        let Some(token) = self.read_token(lease, &grant).await else { return false };
        let returned = micros();
        sleep(time).await;
        self.read_token(lease, &grant).await;
        let mut certain_until = now().min(lease.earliest_expiry());
        if self.kind == Kind::Session {
            // A restore may end the session. Only the lock delay protects its holder then.
            certain_until = certain_until.min(grant.requested + LOCK_DELAY);
        }
        self.shared.holds.borrow_mut().push(Hold {
            lock: self.lock.clone(),
            holder: self.name.clone(),
            token,
            since: token,
            until: None,
            called,
            returned,
            certain_until: as_micros(certain_until),
        });
        self.note("releases");
        self.client.send(&grant.release, CALL_TIMEOUT).await.is_ok()
    }

    /// Retries until the lock is granted. Gives up if the lease has ended, or may have.
    async fn acquire(&self, lease: &Lease, limit: Duration) -> Option<Grant> {
        let (name, id) = (encode(&self.lock), lease.object.to_string());
        let call = match self.kind {
            Kind::Lock => Call::etcd("lock/lock", &json!({ "name": name, "lease": id })),
            Kind::Campaign => {
                let campaign = json!({ "name": name, "lease": id, "value": encode(&self.name) });
                Call::etcd("election/campaign", &campaign)
            }
            Kind::Session => Call::consul_put(&format!("kv/{}?acquire={id}", self.lock), ""),
        };
        while self.shared.is_open.get() && !lease.may_have_expired() {
            let (requested, host) = (now(), self.client.host());
            match self.client.send(&call, limit).await {
                Ok(reply) if reply.json == Value::Bool(false) => sleep(millis(80..250)).await,
                Ok(reply) => {
                    self.note(&format!("is granted at h{host}"));
                    return Some(self.parse_grant(&reply.json, &id, requested));
                }
                Err(Failure::Status(status, text)) => {
                    self.note(&format!("gets status {status} at h{host}"));
                    if text.contains("lease not found") || text.contains("invalid session") {
                        return None;
                    }
                }
                Err(failure) => self.note(&format!("gets {failure:?} at h{host}")),
            }
        }
        None
    }

    fn parse_grant(&self, response: &Value, id: &str, requested: Now) -> Grant {
        let (key, release) = match self.kind {
            Kind::Lock => {
                let key = &response["key"];
                (decode(key), Call::etcd("lock/unlock", &json!({ "key": key })))
            }
            Kind::Campaign => {
                let leader = &response["leader"];
                let resign = Call::etcd("election/resign", &json!({ "leader": leader }));
                (decode(&leader["key"]), resign)
            }
            Kind::Session => {
                let release = Call::consul_put(&format!("kv/{}?release={id}", self.lock), "");
                (self.lock.clone(), release)
            }
        };
        Grant { requested, key, release }
    }

    /// Reads the fencing token of a granted lock. Returns none if the lock is lost, or may be. A
    /// loss is a violation unless the lease may have ended.
    async fn read_token(&self, lease: &Lease, grant: &Grant) -> Option<u64> {
        let read = match self.kind {
            Kind::Lock | Kind::Campaign => Call::etcd_get(&grant.key),
            Kind::Session => Call::consul_get(&format!("kv/{}?consistent", grant.key)),
        };
        let response = loop {
            let result = self.client.send(&read, READ_TIMEOUT).await;
            // A restore keeps etcd's locks, but replaces the sessions.
            let is_restored = self.shared.restored.get() >= as_micros(grant.requested);
            if lease.may_have_expired() || (self.kind == Kind::Session && is_restored) {
                return None;
            }
            match result {
                Ok(reply) => break reply.json,
                Err(Failure::Status(404, _)) => break Value::Null,
                Err(_) => {}
            }
        };
        let id = lease.object.to_string();
        let (holder, token) = match self.kind {
            Kind::Lock | Kind::Campaign => {
                (&response["kvs"][0]["lease"], &response["kvs"][0]["create_revision"])
            }
            Kind::Session => (&response[0]["Session"], &response[0]["ModifyIndex"]),
        };
        if holder.as_str() == Some(id.as_str()) {
            return Some(number(token));
        }
        self.journal.violation(format!(
            "a granted lock is lost: {} ({:?}) requested {} at {:?}, has not released it, and its \
             lease {id} lasts until {:?} at least; a read at {:?} returns {response}",
            self.name,
            self.kind,
            grant.key,
            grant.requested,
            lease.earliest_expiry(),
            now(),
        ));
        None
    }

    fn note(&self, what: &str) {
        self.journal.note(format!("{} {what}: {}", self.name, self.lock));
    }
}
