//! Generates locks and elections, and tracks their holders and waiters.

use rand::RngExt as _;

use bytes::Bytes;

use crate::proto::{
    CampaignRequest, DeleteRangeRequest, LeaderKey, LeaderRequest, LeaseGrantRequest,
    LeaseRevokeRequest, LockRequest, ProclaimRequest, RangeRequest, ResignRequest, UnlockRequest,
};
use crate::script::{ANSWERED_REVISION, AcquireRequest, ORIGIN, Step, waiter_key};

use super::Generator;

const LEASES: std::ops::Range<i64> = 1..6;
const TTL: i64 = 600;

#[derive(Clone, Copy)]
struct Waiter {
    lease: i64,
    slot: usize,
    /// True if its lease has ended. The waiter learns this only when its turn comes.
    dead: bool,
}

struct Queue {
    name: Bytes,
    election: bool,
    waiters: Vec<Waiter>,
    slots: usize,
    observed: bool,
}

impl Generator {
    pub fn locks(&mut self) {
        self.hold(false);
    }

    pub fn elections(&mut self) {
        self.hold(true);
    }

    fn hold(&mut self, election: bool) {
        for id in LEASES {
            self.steps.push(Step::Grant(LeaseGrantRequest { ttl: TTL, id }));
        }
        let name = self.pick(&[&b"job"[..], b"a/b/", b"", b"\xff"]);
        let name = Bytes::from_static(name);
        let (waiters, slots, observed) = (Vec::new(), 0, false);
        let mut queue = Queue { name, election, waiters, slots, observed };
        for _ in 0..self.count() {
            match self.rng.random_range(0..20) {
                0..7 => self.enqueue(&mut queue),
                7..11 => self.release(&mut queue),
                11 => self.revoke_waiter(&mut queue),
                12 => self.abandon(&mut queue),
                13..16 if election => self.proclaim(&mut queue),
                16 if election => self.observe(&mut queue),
                17 => self.invalid(&queue),
                _ => self.inspect(&queue),
            }
        }
        // The server grants a lease for this caller, whose id the script can't know.
        if queue.waiters.is_empty() && self.chance(0.5) {
            let request = queue.request(0, "drawn");
            self.steps.push(Step::Queue { slot: queue.slots, request, waits: false });
        }
    }

    fn inspect(&mut self, queue: &Queue) {
        let (key, range_end) =
            (queue.key(0).slice(..queue.name.len() + 1), Bytes::from_static(b"\0"));
        let all = RangeRequest { key, range_end, ..RangeRequest::default() };
        self.steps.push(Step::Range(all));
        if queue.election {
            self.steps.push(Step::Leader(LeaderRequest { name: queue.name.clone() }));
        }
    }

    fn enqueue(&mut self, queue: &mut Queue) {
        let lease = self.rng.random_range(LEASES);
        let known = queue.waiters.iter().position(|waiter| waiter.lease == lease);
        // A caller that already waits would wait twice. A leader that campaigns again may or may
        // not notify observers. A lease that has ended leads to an error at once.
        let gone = !self.is_granted(lease);
        let again = known == Some(0) && queue.observed;
        if again || known.is_some_and(|index| index > 0) {
            return;
        }
        let waits = known.is_none() && !queue.waiters.is_empty() && !gone;
        let value = self.pick(&["one", "two", ""]);
        let slot = queue.slots;
        queue.slots += 1;
        self.steps.push(Step::Queue { slot, request: queue.request(lease, value), waits });
        if known.is_none() && !gone {
            queue.waiters.push(Waiter { lease, slot, dead: false });
            if !waits && queue.observed {
                self.steps.push(Step::Observed);
            }
        }
    }

    fn is_granted(&self, lease: i64) -> bool {
        !self.steps.iter().any(|step| matches!(step, Step::Revoke(revoke) if revoke.id == lease))
    }

    fn release(&mut self, queue: &mut Queue) {
        if queue.waiters.is_empty() {
            return;
        }
        let holder = queue.waiters.remove(0);
        let key = queue.key(holder.lease);
        let step = match self.rng.random_range(0..4) {
            0 => Step::Revoke(LeaseRevokeRequest { id: holder.lease }),
            1 => Step::Delete(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }),
            _ if queue.election => {
                let leader = queue.leader(holder.lease);
                Step::Resign(ResignRequest { leader: Some(leader) })
            }
            _ => Step::Unlock(UnlockRequest { key }),
        };
        self.steps.push(step);
        while queue.waiters.first().is_some_and(|waiter| waiter.dead) {
            let dead = queue.waiters.remove(0);
            self.steps.push(Step::Turn { slot: dead.slot, gone: true });
        }
        if let Some(next) = queue.waiters.first() {
            self.steps.push(Step::Turn { slot: next.slot, gone: false });
            if queue.observed {
                self.steps.push(Step::Observed);
            }
        }
    }

    fn revoke_waiter(&mut self, queue: &mut Queue) {
        if queue.waiters.len() < 2 {
            return;
        }
        let index = self.rng.random_range(1..queue.waiters.len());
        if !queue.waiters[index].dead {
            queue.waiters[index].dead = true;
            let id = queue.waiters[index].lease;
            self.steps.push(Step::Revoke(LeaseRevokeRequest { id }));
        }
    }

    fn abandon(&mut self, queue: &mut Queue) {
        let last = queue.waiters.len().saturating_sub(1);
        if last > 0 && !queue.waiters[last].dead {
            let waiter = queue.waiters.remove(last);
            self.steps.push(Step::Abandon(waiter.slot));
        }
    }

    fn proclaim(&mut self, queue: &mut Queue) {
        let Some(holder) = queue.waiters.first() else { return };
        let value = Bytes::from_static(self.pick(&[b"three", b"fours"]));
        let leader = Some(queue.leader(holder.lease));
        self.steps.push(Step::Proclaim(ProclaimRequest { leader, value }));
        if queue.observed {
            self.steps.push(Step::Observed);
        }
    }

    fn observe(&mut self, queue: &mut Queue) {
        if !queue.observed && !queue.waiters.is_empty() {
            queue.observed = true;
            self.steps.push(Step::Observe(LeaderRequest { name: queue.name.clone() }));
        }
    }

    /// Adds an invalid request.
    fn invalid(&mut self, queue: &Queue) {
        let key = queue.key(77);
        let mut leader = queue.leader(77);
        leader.rev = ORIGIN;
        let step = match (self.rng.random_range(0..4), queue.election) {
            (0, false) => Step::Unlock(UnlockRequest { key: Bytes::new() }),
            (1, false) => Step::Unlock(UnlockRequest { key }),
            (0, true) => Step::Proclaim(ProclaimRequest::default()),
            (1, true) => Step::Resign(ResignRequest::default()),
            (2, true) => {
                let value = Bytes::from_static(b"no");
                Step::Proclaim(ProclaimRequest { leader: Some(leader), value })
            }
            (3, true) => Step::Resign(ResignRequest { leader: Some(leader) }),
            _ => Step::Queue { slot: 99, request: queue.request(77, "no"), waits: false },
        };
        self.steps.push(step);
    }
}

impl Queue {
    fn key(&self, lease: i64) -> Bytes {
        waiter_key(&self.name, lease)
    }

    fn request(&self, lease: i64, value: &'static str) -> AcquireRequest {
        let name = self.name.clone();
        if self.election {
            AcquireRequest::Campaign(CampaignRequest {
                name,
                lease,
                value: Bytes::from_static(value.as_bytes()),
            })
        } else {
            AcquireRequest::Lock(LockRequest { name, lease })
        }
    }

    fn leader(&self, lease: i64) -> LeaderKey {
        LeaderKey { name: self.name.clone(), key: self.key(lease), rev: ANSWERED_REVISION, lease }
    }
}
