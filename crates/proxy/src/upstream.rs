//! A running upstream: its instances, and how one is picked.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use remora_lifecycle::Shutdown;
use remora_model::Endpoint;

use super::config;
use super::connect::Connector;
use super::endpoint::{EndpointKey, EndpointTarget, WeightedTarget};
use super::failure::Failure;
use super::metrics::UpstreamMetrics;
use super::retry::Repeatable;
use crate::balance::{Distance, InFlight, LocalitySet, RetryBudget, SlowestResponse, most_ejected};

/// Interval at which a client that connects during the agent's start checks for an instance.
const STARTUP_POLL: Duration = Duration::from_millis(20);
/// Time after the start in which healthy instances may be missing. In particular, the agent's own
/// instances are critical until the cluster has heard from the agent again.
const STARTUP_GRACE: Duration = Duration::from_secs(3);

/// A running upstream: the set of its instances, and the state of the load balancer.
pub(super) struct Upstream {
    pub config: config::UpstreamConfig,
    pub label: String,
    /// The listener's name in `Via`.
    pub via: String,
    pub meter: UpstreamMetrics,
    pub connector: Connector,
    /// Begins when the connections that still use this upstream are closed.
    pub cutoff: Shutdown,
    /// Begins when the agent has closed its listeners.
    stopping: Shutdown,
    pub retry_budget: RetryBudget,
    pub slowest: SlowestResponse,
    set: InstanceSet,
    pending: Pending,
    epoch: Instant,
}

/// The set of instances, with flags that explain an empty one.
#[derive(Default)]
struct InstanceSet {
    /// None until the agent has received the state.
    current: ArcSwapOption<LocalitySet<WeightedTarget>>,
    /// The set has had an instance.
    settled: AtomicBool,
    /// This agent may not read the service.
    denied: AtomicBool,
}

/// The requests that wait because all instances are at their limit of concurrent requests.
#[derive(Default)]
struct Pending {
    count: AtomicUsize,
    /// Wakes one waiting request.
    freed: Arc<Notify>,
}

/// Counts a request as waiting until dropped: clients cancel requests at any time.
struct WaitingRequest<'p> {
    pending: &'p Pending,
    /// The number of requests that were already waiting.
    position: usize,
}

impl Pending {
    fn enter(&self) -> WaitingRequest<'_> {
        let position = self.count.fetch_add(1, Ordering::Relaxed);
        WaitingRequest { pending: self, position }
    }
}

impl Drop for WaitingRequest<'_> {
    fn drop(&mut self) {
        self.pending.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The healthy instances of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Instances {
    pub endpoints: Vec<(Distance, Endpoint)>,
    /// The number of instances at each distance, the unhealthy ones too.
    pub registered: [usize; 3],
    /// True if the set is empty because this agent may not read the service.
    pub is_denied: bool,
}

/// The properties of a request that influence which instance is picked.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Preference {
    /// The hash key for `ring_hash`.
    pub key: Option<u64>,
    pub repeatable: Repeatable,
}

/// A picked instance. It counts as busy until this is dropped.
pub(super) struct PickedInstance {
    pub target: Arc<EndpointTarget>,
    outstanding: Option<InFlight>,
    freed: Option<Arc<Notify>>,
}

impl Drop for PickedInstance {
    fn drop(&mut self) {
        self.outstanding = None;
        if let Some(freed) = &self.freed {
            freed.notify_one();
        }
    }
}

impl Upstream {
    pub(super) fn new(
        config: config::UpstreamConfig,
        via: String,
        meter: UpstreamMetrics,
        connector: Connector,
        cutoff: Shutdown,
        stopping: Shutdown,
    ) -> Upstream {
        Upstream {
            label: config.label(),
            config,
            via,
            meter,
            connector,
            cutoff,
            stopping,
            retry_budget: RetryBudget::default(),
            slowest: SlowestResponse::default(),
            set: InstanceSet::default(),
            pending: Pending::default(),
            epoch: Instant::now(),
        }
    }

    /// Returns when a tunnel or a streamed response that begins now has to be closed. Clients are
    /// refused while a stopping agent waits for its last calls. So it does not wait for one that
    /// has outlasted the whole drain time, such as a connection of a database pool.
    pub(super) async fn until_cut_off(&self) {
        let begun = Instant::now();
        let outlasted_drain = async {
            self.stopping.begun().await;
            if begun.elapsed() < self.config.timeouts.drain {
                std::future::pending::<()>().await;
            }
        };
        let _ = self.cutoff.or(outlasted_drain).await;
    }

    /// Returns the time since this upstream was created, the clock of all load values.
    pub(super) fn now(&self) -> Duration {
        self.epoch.elapsed()
    }

    /// Waits until there has been an instance, but no longer than the timeout of a connection. A
    /// client that comes while the agent starts then gets a response instead of an error.
    pub(super) async fn settled(&self) {
        let begun = Instant::now();
        while !self.set.settled.load(Ordering::Relaxed)
            && (self.set.current.load().is_none() || self.epoch.elapsed() < STARTUP_GRACE)
            && begun.elapsed() < self.config.timeouts.connect
        {
            sleep(STARTUP_POLL).await;
        }
    }

    /// Returns the number of healthy instances.
    pub(super) fn len(&self) -> usize {
        self.set.current.load().as_ref().map_or(0, |set| set.len())
    }

    /// Returns the healthy instances.
    pub(super) fn targets(&self) -> Vec<Arc<EndpointTarget>> {
        let set = self.set.current.load();
        let members = set.iter().flat_map(|set| set.members());
        members.map(|choice| choice.target.clone()).collect()
    }

    /// Returns whether an instance at the same address is in the set now.
    pub(super) fn has(&self, endpoint: &Endpoint) -> bool {
        let key = EndpointKey::of(endpoint);
        self.targets().iter().any(|target| EndpointKey::of(&target.endpoint) == key)
    }

    /// Returns once the instance has been out of the set for the `drain` time. Otherwise the
    /// connection pool of an app would stay with a database that is no primary any more.
    pub(super) async fn has_left(&self, target: &EndpointTarget) {
        target.removed.begun().await;
        loop {
            sleep(self.config.timeouts.drain).await;
            if !self.has(&target.endpoint) {
                return;
            }
        }
    }

    /// Picks an instance that was not tried yet. Returns none if all were tried, and an error if
    /// there is none to try. Waits while all of them handle as many requests as they may.
    pub(super) async fn pick(
        &self,
        tried: &[Arc<EndpointTarget>],
        preference: Preference,
    ) -> Result<Option<PickedInstance>, Failure> {
        if let Some(result) = self.pick_now(tried, preference) {
            return result;
        }
        let waiting = self.pending.enter();
        if waiting.position >= self.config.pending {
            return Err(Failure::Busy);
        }
        let free = async {
            loop {
                self.pending.freed.notified().await;
                if let Some(result) = self.pick_now(tried, preference) {
                    return result;
                }
            }
        };
        timeout(self.config.timeouts.connect, free).await.unwrap_or(Err(Failure::Busy))
    }

    /// Like [`Upstream::pick`], but returns none instead of waiting.
    fn pick_now(
        &self,
        tried: &[Arc<EndpointTarget>],
        preference: Preference,
    ) -> Option<Result<Option<PickedInstance>, Failure>> {
        let set = self.set.current.load();
        let Some(set) = set.as_ref() else { return Some(Err(Failure::NotSynced)) };
        if set.is_empty() && tried.is_empty() {
            let is_denied = self.set.denied.load(Ordering::Relaxed);
            return Some(Err(if is_denied { Failure::NotHeld } else { Failure::NoInstance }));
        }
        let (now, most) = (self.now(), self.config.instance_requests);
        let is_fresh =
            |choice: &WeightedTarget| !tried.iter().any(|done| Arc::ptr_eq(done, &choice.target));
        let is_free =
            |choice: &WeightedTarget| is_fresh(choice) && choice.target.load.outstanding() < most;
        let is_eligible = |choice: &WeightedTarget| {
            is_free(choice)
                && choice.target.health.accepts(now, preference.repeatable == Repeatable::Safe)
        };
        let (key, mut rng) = (preference.key, rand::rng());
        let picked = set.pick(now, key, &mut rng, is_eligible);
        // An ejected instance is better than none.
        let Some(choice) = picked.or_else(|| set.pick(now, key, &mut rng, is_free)) else {
            let all_tried = !set.members().any(is_fresh);
            return all_tried.then_some(Ok(None));
        };
        choice.target.health.begin(now);
        Some(Ok(Some(PickedInstance {
            target: choice.target.clone(),
            outstanding: Some(InFlight::new(choice.target.load.clone())),
            freed: (most < u32::MAX).then(|| self.pending.freed.clone()),
        })))
    }

    /// Ejects an instance for a while because its requests fail, unless too many instances are
    /// ejected already.
    pub(super) fn eject(&self, target: &EndpointTarget, reason: &str) {
        let set = self.set.current.load();
        let Some(set) = set.as_ref() else { return };
        let others = set.members().map(|choice| &*choice.target);
        let now = self.now();
        let is_out = |other: &EndpointTarget| {
            other.health.is_ejected() || other.health.ejected_until(now).is_some()
        };
        let ejected = others.filter(|other| !std::ptr::eq(*other, target) && is_out(other));
        if ejected.count() >= most_ejected(set.len()) {
            return;
        }
        let Some(period) = target.health.eject(now) else { return };
        target.meter.ejections.inc();
        target.set_ejection_reason(reason);
        let (service, instance) = (&self.label, target.address());
        tracing::warn!(%service, %instance, reason, ?period, "instance ejected: its requests fail");
    }

    /// Replaces the instances. Those that stay keep their load values and idle connections. Those
    /// that are removed lose their idle connections. Requests in flight to them may finish, unless
    /// `fails` returns true.
    pub(super) fn replace(&self, instances: &Instances, fails: impl Fn(&Endpoint) -> bool) {
        let old = self.targets();
        let mut known: HashMap<EndpointKey<'_>, &Arc<EndpointTarget>> =
            old.iter().map(|target| (EndpointKey::of(&target.endpoint), target)).collect();
        let endpoints = instances.endpoints.iter();
        let kept: Vec<Option<Arc<EndpointTarget>>> = endpoints
            .map(|(_, endpoint)| known.remove(&EndpointKey::of(endpoint)).cloned())
            .collect();
        // The remaining instances are not in the new set. They go first, because a new instance may
        // have the same labels.
        for target in known.into_values() {
            self.meter.forget(&target.endpoint);
            target.pool.retire();
            target.http2.retire();
            target.removed.begin();
            if fails(&target.endpoint) {
                target.failing.begin();
            }
        }
        // The instances of the first set need no slow start.
        let joined = if old.is_empty() { Duration::ZERO } else { self.now() };
        let slow_start = self.config.slow_start;
        let choices = instances.endpoints.iter().zip(kept).map(|((distance, endpoint), kept)| {
            let target = kept.unwrap_or_else(|| {
                let meter = self.meter.instance(endpoint);
                Arc::new(EndpointTarget::new(endpoint.clone(), joined, meter))
            });
            (*distance, WeightedTarget { target, weight: endpoint.weight, slow_start })
        });
        let (policy, registered) = (self.config.balance, instances.registered);
        let set = LocalitySet::new(policy, choices.collect(), registered, rand::random());
        self.meter.endpoints.set(i64::try_from(set.len()).unwrap_or(i64::MAX));
        self.set.settled.fetch_or(!set.is_empty(), Ordering::Relaxed);
        self.set.denied.store(instances.is_denied, Ordering::Relaxed);
        self.set.current.store(Some(Arc::new(set)));
    }

    /// Closes connections that have been idle for too long.
    pub(super) fn prune(&self) {
        for target in self.targets() {
            target.pool.prune(self.now(), self.config.timeouts.pool_idle);
            target.http2.prune(self.now(), self.config.timeouts.pool_idle);
        }
    }
}
