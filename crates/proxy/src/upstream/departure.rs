//! Instances that have left the set but still have open connections, and when those are closed.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::OptionFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use remora_model::{CheckDef, CheckKind, Endpoint, Folded, Health};
use remora_state::{InstanceKey, STOPPED_CHECK, State};

use super::Upstream;
use super::eligibility::Eligibility;
use super::endpoint::{EndpointKey, EndpointTarget};
use crate::balance::PeakEwma;
use crate::config::UpstreamConfig;
use crate::policy::{Fault, Standing};
use crate::transport::idle_timeout::aged;

/// Whether a target has left the set, and when its open connections are closed.
#[derive(Default)]
pub(crate) struct Departure {
    has_begun: AtomicBool,
    /// Its connections were opened although nobody could vouch for it, and nobody has since.
    is_guess: AtomicBool,
    is_refuted: AtomicBool,
    deadline: watch::Sender<Option<Instant>>,
}

impl Departure {
    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::Relaxed)
    }

    pub(crate) fn is_guess(&self) -> bool {
        self.is_guess.load(Ordering::Relaxed)
    }

    pub(crate) fn set_guess(&self, is_guess: bool) {
        self.is_guess.store(is_guess, Ordering::Relaxed);
        self.is_refuted.fetch_and(is_guess, Ordering::Relaxed);
    }

    /// Records that the app has ended with its agent. No check would tell whether what listens at its
    /// address next is the same app, so it gets no calls until its agent is back.
    pub(crate) fn refute(&self) {
        self.is_refuted.store(self.is_guess(), Ordering::Relaxed);
    }

    pub(crate) fn is_refuted(&self) -> bool {
        self.is_refuted.load(Ordering::Relaxed)
    }

    /// Returns once the deadline has passed. It may be set or withdrawn meanwhile.
    async fn expired(&self) {
        let mut deadline = self.deadline.subscribe();
        loop {
            let current = *deadline.borrow_and_update();
            let passed = OptionFuture::from(current.map(sleep_until));
            tokio::select! {
                biased;
                // The sender is a field of `self`, so the channel stays open.
                _ = deadline.changed() => {}
                Some(()) = passed => return,
            }
        }
    }
}

/// The targets that have left an upstream's set. Only their open connections keep them alive.
/// Each has its standing, and the time since when.
#[derive(Default)]
pub(crate) struct DepartedTargets(Mutex<Vec<(Weak<EndpointTarget>, Standing, Instant)>>);

impl DepartedTargets {
    /// `eligibility` is why the target was in the set.
    pub(crate) fn add(&self, target: &Arc<EndpointTarget>, eligibility: Eligibility) {
        // The next review finds the real standing, unless the node is gone.
        let was_lost = eligibility == Eligibility::AgentLost && target.departure.is_guess();
        let standing = if was_lost { Standing::Expired } else { Standing::Healthy };
        target.departure.has_begun.store(true, Ordering::Relaxed);
        self.0.lock().push((Arc::downgrade(target), standing, Instant::now()));
    }

    /// Returns the load of an instance that comes back, so that its open requests still count.
    pub(crate) fn load_of(&self, endpoint: &Endpoint) -> Option<Arc<PeakEwma>> {
        let departed = self.0.lock();
        let mut targets = departed.iter().filter_map(|(target, ..)| target.upgrade());
        let key = EndpointKey::of(endpoint);
        Some(targets.find(|target| EndpointKey::of(&target.endpoint) == key)?.load.clone())
    }
}

impl Upstream {
    /// Sets or withdraws the deadlines of the departed targets. `standing` gets an instance, its
    /// last standing, and for how long it has had that.
    pub(crate) fn review_departures(
        &self,
        standing: impl Fn(&Endpoint, (Standing, Duration)) -> Standing,
    ) {
        self.departed.0.lock().retain_mut(|(target, last, since)| {
            let Some(target) = target.upgrade() else { return false };
            let before =
                std::mem::replace(last, standing(&target.endpoint, (*last, since.elapsed())));
            target.departure.has_begun.store(*last != Standing::Healthy, Ordering::Relaxed);
            // A healthy instance is in the set again, as another target with the same load.
            if *last != Standing::Healthy {
                target.set_check_silent(*last == Standing::TimedOut);
            }
            let is_guess = target.departure.is_guess() && *last != Standing::Healthy;
            target.departure.set_guess(is_guess);
            if *last != before {
                *since = Instant::now();
            }
            if *last != before || is_guess {
                // The removal of its node says nothing about the app, so only a better instance ends it.
                let is_guess = is_guess && (*last != Standing::Expired || self.len() > 0);
                let deadline =
                    last.drain_time(&self.config, is_guess).map(|time| Instant::now() + time);
                target.departure.deadline.send_modify(|current| {
                    *current = deadline.map(|new| current.map_or(new, |old| old.min(new)));
                });
            }
            true
        });
    }

    /// Returns when a request or a connection to this target has to end, and why. `begun`: its
    /// start.
    pub(crate) async fn closing(&self, target: &EndpointTarget, begun: Instant) -> Fault {
        // No client is accepted while a stopping agent waits for its last calls. So it does not wait
        // for one that has outlasted the whole drain time, such as a connection of a database pool.
        let outlasted_drain = async {
            self.stopping.begun().await;
            if begun.elapsed() < self.config.timeouts.drain {
                pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            _ = self.cutoff.or(outlasted_drain) => Fault::Stopping,
            () = target.departure.expired() => Fault::Drained,
        }
    }

    /// Like [`Upstream::closing`], for a tunnel, which also ends at its maximum age.
    pub(crate) async fn closing_or_aged(&self, target: &EndpointTarget, begun: Instant) -> Fault {
        let aged = aged(self.config.timeouts.max_age);
        tokio::select! {
            fault = self.closing(target, begun) => fault,
            () = aged => Fault::Aged,
        }
    }
}

/// Returns what the catalog says about an instance of the upstream. `before`: what it said last,
/// and `duration` for how long.
pub(crate) fn standing(
    state: &State,
    own_node: &Folded,
    config: &UpstreamConfig,
    endpoint: &Endpoint,
    (before, duration): (Standing, Duration),
) -> Standing {
    let Endpoint { datacenter, node, id, .. } = endpoint;
    let mut targets = config.targets();
    targets.retain(|target| target.datacenter.as_deref() == datacenter.as_deref());
    // An expired link is no reason to close a connection that still works.
    let remote = datacenter.as_deref().map(|name| state.link_catalog(name));
    let catalog = remote.as_ref().unwrap_or(state);
    let key = InstanceKey::new(&Folded::new(node), id);
    let Some(view) = catalog.instance_view(&key) else {
        if before == Standing::AgentStopped
            || before == Standing::Expired && catalog.node(node).is_none()
        {
            return before;
        }
        // The cluster removes the node of a lost agent after a grace time. A much earlier removal is
        // an operator's.
        let has_expired = before == Standing::AgentLost
            && catalog.node(node).is_none()
            && duration >= state.identity().settings.node_grace / 2;
        return if has_expired { Standing::AgentLost } else { Standing::Left };
    };
    let def = &view.instance.def;
    let is_local = remote.is_none() && view.instance.node == *own_node;
    let now = view.endpoint(is_local).map(|now| Endpoint { datacenter: datacenter.clone(), ..now });
    let is_member = targets.iter().any(|target| target.contains(def))
        && now.is_some_and(|now| EndpointKey::of(&now) == EndpointKey::of(endpoint));
    let failing = || view.all_checks().filter(|check| check.status == Health::Critical);
    let is_agent_lost = failing().any(|check| check.def.kind == CheckKind::Presence);
    let drains = [CheckDef::DRAINING, CheckDef::DRAINED];
    if is_member && !is_agent_lost && failing().any(|check| drains.contains(&&*check.def.id)) {
        Standing::Stopping
    } else if !is_member || failing().any(|check| check.def.is_maintenance()) {
        Standing::Left
    } else if failing().any(|check| &*check.def.id == STOPPED_CHECK) {
        Standing::AgentStopped
    } else if is_agent_lost {
        Standing::AgentLost
    } else if Eligibility::of(&view, catalog) == Some(Eligibility::TimedOut) {
        Standing::TimedOut
    } else if view.health() != Health::Critical {
        Standing::Healthy
    } else if matches!(
        before,
        Standing::AgentLost | Standing::AgentStopped | Standing::Expired | Standing::Unchecked
    ) {
        Standing::Unchecked
    } else {
        Standing::Failing
    }
}
