//! Picks an instance for a request or a connection. While the instances are at `max_requests`,
//! clients wait in the order of their arrival.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::endpoint::{EndpointTarget, WeightedTarget};
use super::{Preference, Upstream};
use crate::balance::{InFlight, LocalitySet, Policy, PrioritySet};
use crate::config::HashOn;
use crate::message::failure::Failure;
use crate::message::hash_key::HashKey;
use crate::message::repeatable::Repeatable;

/// No event marks the end of an ejection, or of a request that began before a reload.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How many cookies are tried for a new session.
const COOKIE_DRAWS: usize = 32;

/// A difference between failure rates that is too large to be noise.
const CLEAR_FAILURE_EXCESS: f32 = 0.2;

/// What decides which instances a request may get.
#[derive(Clone, Default)]
pub(crate) struct Choice {
    pub preference: Preference,
    pub tried: Vec<Arc<EndpointTarget>>,
    /// The instance with which the client has a connection of its own.
    pub pinned: Option<Arc<EndpointTarget>>,
    pub is_queued: bool,
    /// A target that has failed this request ranks below the others.
    pub prefers_next_target: bool,
}

/// The result of a pick. None: all instances were tried.
type Pick = Result<Option<PickedInstance>, Failure>;

/// The clients that wait for an instance with capacity.
#[derive(Default)]
pub(crate) struct Queue(Mutex<VecDeque<(Choice, oneshot::Sender<Pick>)>>);

/// A picked instance. It counts as busy until this is dropped.
pub(crate) struct PickedInstance {
    pub target: Arc<EndpointTarget>,
    /// The time of the pick, on the upstream's clock.
    pub at: Duration,
    in_flight: Option<InFlight>,
    /// Set if the upstream has `max_requests`.
    limited: Option<Arc<Upstream>>,
}

impl PickedInstance {
    /// Stops counting the instance as busy.
    pub(crate) fn release(&mut self) {
        match self.limited.take() {
            Some(upstream) => upstream.hand_over(self.in_flight.take()),
            None => self.in_flight = None,
        }
    }
}

impl Drop for PickedInstance {
    fn drop(&mut self) {
        self.release();
    }
}

impl Upstream {
    /// Picks an instance that was not tried yet. Waits up to `timeout` for one with capacity.
    pub(crate) async fn pick(self: &Arc<Self>, choice: &Choice) -> Pick {
        let mut receiver = {
            // The lock makes the limit exact. Without a limit, nothing waits.
            let mut waiting = self.is_limited().then(|| self.queue.0.lock());
            if let Some(pick) = self.try_pick(choice) {
                return pick;
            }
            let Some(waiting) = &mut waiting else { return Err(Failure::Busy) };
            if waiting.len() >= self.config.pending {
                waiting.retain(|(_, sender)| !sender.is_closed());
            }
            if waiting.len() >= self.config.pending {
                return Err(Failure::Busy);
            }
            let (sender, receiver) = oneshot::channel();
            waiting.push_back((Choice { is_queued: true, ..choice.clone() }, sender));
            receiver
        };
        let waiting = async {
            loop {
                match timeout(RECHECK_INTERVAL, &mut receiver).await {
                    Ok(pick) => return pick.ok(),
                    Err(_) => self.serve_queue(),
                }
            }
        };
        let pick = Box::pin(timeout(self.config.timeouts.response, waiting)).await;
        pick.ok().flatten().unwrap_or(Err(Failure::Busy))
    }

    /// Serves the waiting clients for which there is capacity now.
    pub(crate) fn serve_queue(self: &Arc<Self>) {
        self.hand_over(None);
    }

    /// Ends a request, and gives the free capacity to the clients that have waited longest.
    fn hand_over(self: &Arc<Self>, ended: Option<InFlight>) {
        let mut served = Vec::new();
        let mut waiting = self.queue.0.lock();
        drop(ended);
        let mut position = 0;
        while let Some((choice, sender)) = waiting.get(position) {
            if sender.is_closed() {
                waiting.remove(position);
            } else if let Some(pick) = self.try_pick(choice) {
                served.extend(waiting.remove(position).map(|(_, sender)| (sender, pick)));
            } else if choice.is_restricted() && self.has_capacity() {
                // This client waits for a certain instance.
                position += 1;
            } else {
                break;
            }
        }
        drop(waiting);
        for (sender, pick) in served {
            // If the client has just left, the pick is dropped here, which takes the lock again.
            let _ = sender.send(pick);
        }
    }

    /// Gives a client without a session a cookie whose instance has capacity and is not suspect, if it
    /// finds one.
    pub(crate) fn place_new_session(&self, key: &mut HashKey) {
        let (HashOn::Cookie(name), Some(_)) = (&self.config.hash_on, &key.set_cookie) else {
            return;
        };
        let Ok(set) = self.set() else { return };
        for _ in 0..COOKIE_DRAWS {
            let preference = Preference { key: key.hash, ..Preference::default() };
            let choice = Choice { preference, ..Choice::default() };
            let target = set.as_deref().and_then(|set| self.choose(set, &choice, self.now()));
            if target.is_none_or(|target| self.is_free(target) && !target.load.silence.is_suspect())
            {
                return;
            }
            *key = HashKey::generate(name, rand::random());
        }
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.config.instance_requests < u32::MAX
    }

    fn is_free(&self, target: &EndpointTarget) -> bool {
        target.load.outstanding() < self.config.instance_requests
    }

    fn has_capacity(&self) -> bool {
        self.targets().iter().any(|target| self.is_free(target))
    }

    /// Like [`Upstream::pick`], but returns none instead of waiting.
    fn try_pick(self: &Arc<Self>, choice: &Choice) -> Option<Pick> {
        let set = match self.set() {
            Ok(set) => set,
            Err(failure) if choice.tried.is_empty() => return Some(Err(failure)),
            Err(_) => return Some(Ok(None)),
        };
        let set = set.as_deref()?;
        let now = self.now();
        self.review_suspects(now);
        let pinned = choice.pinned.as_ref().filter(|target| !target.has_departed());
        let pinned = pinned.filter(|target| choice.is_untried(target));
        let Some(target) = pinned.or_else(|| self.choose(set, choice, now)) else {
            let is_exhausted = !set.members().any(|member| choice.is_untried(&member.target));
            return is_exhausted.then_some(Ok(None));
        };
        if !self.is_free(target) {
            return None;
        }
        target.health.begin(now);
        target.load.silence.record_pick(now);
        Some(Ok(Some(PickedInstance {
            target: target.clone(),
            at: now,
            in_flight: Some(InFlight::new(target.load.clone())),
            limited: self.is_limited().then(|| self.clone()),
        })))
    }

    /// Applies the balancing policy to the first priority that has a usable instance. Returns none
    /// if those are busy. A sticky session gets its instance even then: other clients' load must not
    /// move it.
    fn choose<'s>(
        &self,
        set: &'s PrioritySet<WeightedTarget>,
        choice: &Choice,
        now: Duration,
    ) -> Option<&'s Arc<EndpointTarget>> {
        let Preference { key, repeatable } = choice.preference;
        let is_sticky = key.is_some() && self.config.balance == Policy::RingHash;
        // An ejected or suspect instance is better than none, but not better than a busy one.
        for allows_ejected in [false, true] {
            let is_usable = |WeightedTarget { target, .. }: &WeightedTarget| {
                // A session's own slow calls must not move it, and its neighbors, to another instance.
                let silence = &target.load.silence;
                let keeps_session = is_sticky && !silence.is_check_silent();
                // A request serves as one trial at most, or trials would use up its retries.
                let is_working = if choice.tried.is_empty() {
                    target.health.accepts(now, repeatable == Repeatable::Safe)
                        && (keeps_session || target.load.accepts_call(now))
                } else {
                    !target.health.is_out(now) && (keeps_session || !silence.is_suspect())
                };
                choice.is_untried(target) && (is_working || allows_ejected)
            };
            let untried = set.levels().filter(|level| {
                choice.prefers_next_target
                    && !level.is_stale
                    && level.members().all(|it| choice.is_untried(&it.target))
            });
            for level in untried.chain(set.levels()) {
                if self.is_limited() && !is_sticky && level.members().any(is_usable) {
                    let picked = self.choose_free(level, choice.is_queued, now, is_usable)?;
                    return Some(&picked.target);
                }
                if let Some(picked) = level.pick(now, key, &mut rand::rng(), is_usable) {
                    return Some(&picked.target);
                }
            }
        }
        None
    }

    /// Picks an instance below `max_requests`. One that fails quickly always is, so it gets its share
    /// of the arriving requests, but none of those that find their instance busy.
    fn choose_free<'s>(
        &self,
        level: &'s LocalitySet<WeightedTarget>,
        is_queued: bool,
        now: Duration,
        is_usable: impl Fn(&WeightedTarget) -> bool,
    ) -> Option<&'s WeightedTarget> {
        let mut rng = rand::rng();
        let usable = level.members().filter(|one| one.weight > 0 && is_usable(one));
        let max_rate = usable.map(|one| one.target.load.failure_rate()).fold(1.0, f32::min)
            + CLEAR_FAILURE_EXCESS;
        let is_failing = |one: &WeightedTarget| one.target.load.failure_rate() > max_rate;
        if !is_queued
            && level.members().any(is_failing)
            && let Some(drawn) = level.pick(now, None, &mut rng, &is_usable)
            && self.is_free(&drawn.target)
        {
            return Some(drawn);
        }
        let is_available =
            |one: &WeightedTarget| is_usable(one) && self.is_free(&one.target) && !is_failing(one);
        // A pick in vain would skip turns of round robin.
        level.members().any(is_available).then(|| level.pick(now, None, &mut rng, is_available))?
    }
}

impl Choice {
    /// Returns whether a request behind this one may get an instance that this one cannot.
    fn is_restricted(&self) -> bool {
        self.preference.key.is_some() || self.pinned.is_some() || !self.tried.is_empty()
    }

    /// Returns whether it is worth trying a target. One that is refuted counts as tried.
    pub(crate) fn is_untried(&self, target: &Arc<EndpointTarget>) -> bool {
        !target.departure.is_refuted() && !self.tried.iter().any(|tried| Arc::ptr_eq(tried, target))
    }
}
