//! A running upstream: its set of instances.

pub(crate) mod departure;
pub(crate) mod discovery;
pub(crate) mod eligibility;
pub(crate) mod endpoint;
pub(crate) mod http2;
mod instance_series;
pub(crate) mod metrics;
mod outlier_detection;
pub(crate) mod pool;
pub(crate) mod queue;
pub(crate) mod route;
pub(crate) mod starter;
pub(crate) mod suspects;
pub(crate) mod traffic;
pub(crate) mod versions;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwapOption, Guard};
use parking_lot::Mutex;
use tokio::time::sleep;

use remora_lifecycle::Shutdown;
use remora_model::{Endpoint, limits};

use crate::balance::{LocalitySet, PrioritySet, RetryBudget, Tier, most_ejected};
use crate::config;
use crate::message::failure::Failure;
use crate::message::head::Via;
use crate::message::repeatable::Repeatable;
use crate::transport::connect::{Alpn, ClientAddr, ConnectError, ConnectErrorKind, Connector};
use crate::transport::stream::Stream;
use departure::DepartedTargets;
use eligibility::Eligibility;
use endpoint::{EndpointKey, EndpointTarget, WeightedTarget};
use metrics::UpstreamMetrics;
use queue::Queue;
use suspects::{Comparison, InstanceId};

/// Interval at which a client that connects during the agent's start checks for an instance.
pub(crate) const STARTUP_POLL: Duration = Duration::from_millis(20);
/// Time after the start in which healthy instances may be missing. In particular, the agent's own
/// instances are critical until the cluster has heard from the agent again.
const STARTUP_GRACE: Duration = Duration::from_secs(3);

/// A running upstream: the set of its instances, and the state of the load balancer.
pub(crate) struct Upstream {
    pub config: config::UpstreamConfig,
    pub label: String,
    pub via: Via,
    pub meter: UpstreamMetrics,
    pub connector: Connector,
    /// Begins when the connections that still use this upstream are closed.
    pub cutoff: Shutdown,
    /// Begins when a stopping agent has closed the listener.
    pub stopping: Shutdown,
    /// Begins when new requests and connections use another upstream.
    pub replaced: Shutdown,
    pub retry_budget: RetryBudget,
    pub queue: Queue,
    pub departed: DepartedTargets,
    pub comparison: Arc<Comparison>,
    set: InstanceSet,
    epoch: Instant,
}

/// The set of instances, with the reason for an empty one.
#[derive(Default)]
struct InstanceSet {
    /// None until the agent has received the state.
    current: ArcSwapOption<PrioritySet<WeightedTarget>>,
    /// Clients need not wait for the first checks of a starting agent.
    settled: AtomicBool,
    /// Since when all registered instances have been unhealthy, after one was healthy.
    failed_at: Mutex<Option<Instant>>,
    /// Why a target may have healthy instances that the set lacks.
    unreadable: ArcSwapOption<Failure>,
    /// Why the instances are in the set.
    eligibility: Mutex<Eligibility>,
}

/// The instances of an upstream that get calls.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Instances {
    pub endpoints: Vec<(Tier, Endpoint)>,
    /// That of the endpoints which are tried first.
    pub eligibility: Eligibility,
    /// Nobody vouches for the endpoints: their agents are lost, or the catalog is the one on disk.
    pub is_guess: bool,
    /// The instances whose checks are slow or silent.
    pub silent_checks: BTreeSet<InstanceId>,
    /// The number of instances in each tier, the unhealthy ones too.
    pub registered: BTreeMap<Tier, usize>,
    /// The first target whose service this agent may not read.
    pub denied: Option<config::Target>,
    /// Why the first unreadable target in another datacenter is skipped.
    pub unavailable: Option<String>,
}

impl Instances {
    fn unreadable(&self) -> Option<Failure> {
        match (&self.denied, &self.unavailable) {
            (Some(_), _) => Some(Failure::NotHeld),
            (None, Some(_)) => Some(Failure::NoPath),
            (None, None) => None,
        }
    }
}

/// The properties of a request that influence which instance is picked.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Preference {
    /// The hash key for `ring_hash`.
    pub key: Option<u64>,
    pub repeatable: Repeatable,
}

impl Upstream {
    pub(crate) fn new(
        config: config::UpstreamConfig,
        via: Via,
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
            replaced: stopping.child(),
            stopping,
            retry_budget: RetryBudget::default(),
            queue: Queue::default(),
            departed: DepartedTargets::default(),
            comparison: Arc::default(),
            set: InstanceSet::default(),
            epoch: Instant::now(),
        }
    }

    /// Continues with the clock and the instances of the upstream that this one replaces, so that
    /// a reload ends no ejection and no slow start. The next [`Upstream::replace`] keeps them.
    pub(crate) fn inherit(&mut self, predecessor: &Upstream) {
        self.epoch = predecessor.epoch;
        self.meter.recent = predecessor.meter.recent.clone();
        self.comparison = predecessor.comparison.clone();
        let successors = predecessor.targets_by_priority().into_iter().map(|(priority, target)| {
            let target = Arc::new(target.successor(self.meter.instance(&target.endpoint)));
            let weight = target.endpoint.weight;
            (
                Tier { priority, ..Tier::default() },
                WeightedTarget { target, weight, slow_start: self.config.slow_start },
            )
        });
        let set = PrioritySet::new(self.config.balance, successors.collect(), &BTreeMap::new(), 0);
        if !set.is_empty() {
            self.set.current.store(Some(Arc::new(set)));
        }
    }

    /// Returns the time since this upstream was created, the clock of all load values.
    pub(crate) fn now(&self) -> Duration {
        self.epoch.elapsed()
    }

    /// Waits until there has been an instance, but no longer than the timeout of a connection. A
    /// client that comes while the agent starts, or the only instance restarts, then gets a response.
    /// Like DNS and the API, it waits longer for the agent's first catalog.
    pub(crate) async fn settled(&self) {
        if self.set.settled.load(Ordering::Relaxed) {
            return;
        }
        let (begun, recovery) = (Instant::now(), self.config.timeouts.recovery);
        let may_recover = || self.set.failed_at.lock().is_some_and(|at| at.elapsed() < recovery);
        let may_get_instance = || {
            let has_catalog = self.set.current.load().is_some();
            let is_starting = !has_catalog && self.epoch.elapsed() < limits::LEADER_TIMEOUT;
            let may_change = !has_catalog || self.epoch.elapsed() < STARTUP_GRACE || may_recover();
            is_starting || may_change && begun.elapsed() < self.config.timeouts.connect
        };
        while !self.set.settled.load(Ordering::Relaxed) && may_get_instance() {
            Box::pin(sleep(STARTUP_POLL)).await;
        }
    }

    /// Returns the number of healthy instances.
    pub(crate) fn len(&self) -> usize {
        self.set.current.load().as_ref().map_or(0, |set| set.len())
    }

    /// Returns whether the instances are critical, and are used for lack of others.
    pub(crate) fn fails_open(&self) -> bool {
        *self.set.eligibility.lock() > Eligibility::Drained
    }

    /// Returns the healthy instances.
    pub(crate) fn targets(&self) -> Vec<Arc<EndpointTarget>> {
        let set = self.set.current.load();
        let members = set.iter().flat_map(|set| set.members());
        members.map(|choice| choice.target.clone()).collect()
    }

    /// Returns the instances to which a retry may go. A live one's error is better than the wait for a
    /// datacenter that may be dead.
    pub(crate) fn retry_targets(&self, failed: &Arc<EndpointTarget>) -> Vec<Arc<EndpointTarget>> {
        let set = self.set.current.load();
        let levels = set.iter().flat_map(|set| set.levels()).filter(|level| {
            !level.is_stale || level.members().any(|one| Arc::ptr_eq(&one.target, failed))
        });
        levels.flat_map(|level| level.members().map(|one| one.target.clone())).collect()
    }

    /// Returns the healthy instances, each with its [`Tier::priority`].
    pub(crate) fn targets_by_priority(&self) -> Vec<(usize, Arc<EndpointTarget>)> {
        let set = self.set.current.load();
        let levels = set.iter().flat_map(|set| set.levels());
        levels
            .flat_map(|level| level.members().map(|one| (level.priority, one.target.clone())))
            .collect()
    }

    /// Returns whether this is a fallback's instance, and an earlier target has a usable one again.
    pub(crate) fn is_outranked(&self, target: &EndpointTarget) -> bool {
        if self.config.fallback.is_empty() {
            return false;
        }
        let set = self.set.current.load();
        let levels = set.iter().flat_map(|set| set.levels());
        let mut earlier =
            levels.take_while(|level| !contains(level, target)).flat_map(LocalitySet::members);
        earlier.any(|member| member.target.health.accepts(self.now(), false))
    }

    /// Returns the set to pick from, or why there is none.
    pub(crate) fn set(&self) -> Result<Guard<Option<Arc<PrioritySet<WeightedTarget>>>>, Failure> {
        let set = self.set.current.load();
        match set.as_deref().map(PrioritySet::is_empty) {
            None => Err(Failure::NotSynced),
            Some(true) => {
                Err(self.set.unreadable.load().as_deref().cloned().unwrap_or(Failure::NoInstance))
            }
            Some(false) => Ok(set),
        }
    }

    /// Connects to an instance. A failure counts against it.
    pub(crate) async fn connect(
        &self,
        target: &EndpointTarget,
        client: &ClientAddr,
        alpn: Alpn,
    ) -> Result<Stream, ConnectError> {
        let connected = self.connector.connect(&target.endpoint, client, alpn).await;
        if let Err(ConnectError { kind, reason }) = &connected {
            let (service, instance) = (&self.label, target.address());
            tracing::debug!(%service, %instance, %reason, "cannot connect");
            self.meter.connect_failures.inc();
            if *kind == ConnectErrorKind::Refused
                && *self.set.eligibility.lock() == Eligibility::AgentLost
            {
                target.departure.refute();
            }
            match kind {
                ConnectErrorKind::Local => {}
                // The caller offers HTTP/2 next.
                ConnectErrorKind::NoProtocol if alpn == Alpn::Http1 => {}
                _ => self.record_unreachable(target, reason),
            }
        }
        connected
    }

    /// Returns whether the instance can be ejected only because the upstream has a fallback.
    pub(crate) fn ejection_needs_fallback(&self, target: &EndpointTarget) -> bool {
        let set = self.set.current.load();
        let mut levels = set.iter().flat_map(|set| set.levels());
        !self.config.fallback.is_empty()
            && levels.any(|it| {
                contains(it, target) && is_at_ejection_limit(it, target, self.now(), most_ejected)
            })
    }

    /// Ejects an instance for a while because its requests fail, unless too many instances are
    /// ejected already and no fallback can take their traffic.
    pub(crate) fn eject(&self, target: &EndpointTarget, reason: &str) {
        self.eject_within(most_ejected, target, reason);
    }

    /// Ejects an instance that cannot be connected to. If its agent is lost too, its host is down, and
    /// any number of those may be ejected but the last. Otherwise the usual limit holds, because
    /// overload and a fault of this host's own network also make connections fail.
    fn eject_unreachable(&self, target: &EndpointTarget, reason: &str) {
        let is_agent_lost =
            target.departure.is_guess() && *self.set.eligibility.lock() == Eligibility::AgentLost;
        if is_agent_lost {
            self.eject_within(|all| all.saturating_sub(1), target, reason);
        } else {
            self.eject(target, reason);
        }
    }

    /// `limit` returns how many of a target's instances may be ejected.
    fn eject_within(&self, limit: fn(usize) -> usize, target: &EndpointTarget, reason: &str) {
        let set = self.set.current.load();
        let Some(set) = set.as_ref() else { return };
        let now = self.now();
        let mut levels = set.levels();
        let Some(level) = levels.find(|level| contains(level, target)) else { return };
        let has_fallback =
            levels.flat_map(LocalitySet::members).any(|one| !one.target.health.is_out(now));
        if !has_fallback && is_at_ejection_limit(level, target, now, limit) {
            // After an outage of all instances, the ejected ones may be those that work again.
            if level.members().all(|member| member.target.health.has_failed()) {
                level.members().for_each(|member| member.target.health.hasten_trial(now));
            }
            return;
        }
        let Some(period) = target.health.eject(now) else { return };
        target.meter.series.ejected();
        target.set_ejection_reason(reason);
        let (service, instance) = (&self.label, target.address());
        tracing::warn!(%service, %instance, reason, ?period, "instance ejected: its requests fail");
    }

    /// Replaces the instances. Those that stay keep their load values and idle connections. Those
    /// that are removed lose their idle connections; see [`Upstream::review_departures`] for the
    /// others.
    pub(crate) fn replace(self: &Arc<Self>, instances: &Instances) {
        let old = self.targets();
        let mut known: HashMap<EndpointKey<'_>, &Arc<EndpointTarget>> =
            old.iter().map(|target| (EndpointKey::of(&target.endpoint), target)).collect();
        let is_guess = |tier: &Tier| instances.is_guess && !tier.is_stale;
        let mut kept = Vec::new();
        for (tier, endpoint) in &instances.endpoints {
            let key = EndpointKey::of(endpoint);
            // A guess gets a target of its own, so that only its connections end if it was wrong.
            let is_new_guess =
                is_guess(tier) && known.get(&key).is_some_and(|it| !it.departure.is_guess());
            kept.push(if is_new_guess { None } else { known.remove(&key).cloned() });
        }
        // The remaining instances are not in the new set. They go first, because a new instance may
        // have the same labels.
        let former = std::mem::replace(&mut *self.set.eligibility.lock(), instances.eligibility);
        for target in known.into_values() {
            target.meter.series.release();
            target.pool.retire();
            self.departed.add(target, former);
        }
        // The instances of the first set need no slow start.
        let joined = (!old.is_empty()).then(|| self.now());
        let slow_start = self.config.slow_start;
        let choices = instances.endpoints.iter().zip(kept).map(|((tier, endpoint), kept)| {
            let target = kept.unwrap_or_else(|| {
                let meter = self.meter.instance(endpoint);
                let load = self.departed.load_of(endpoint).unwrap_or_default();
                Arc::new(EndpointTarget::new(endpoint.clone(), joined, load, meter))
            });
            target.departure.set_guess(is_guess(tier));
            (*tier, WeightedTarget { target, weight: endpoint.weight, slow_start })
        });
        let (policy, registered) = (self.config.balance, &instances.registered);
        let set = PrioritySet::new(policy, choices.collect(), registered, rand::random());
        self.meter.endpoints.set(i64::try_from(set.len()).unwrap_or(i64::MAX));
        // At the start, a fallback may only have been checked sooner than the upstream's own target.
        let has_own = set.levels().any(|level| level.priority == 0);
        let has_failed =
            set.is_empty() && !registered.is_empty() && !self.config.timeouts.recovery.is_zero();
        self.set.unreadable.store(instances.unreadable().map(Arc::new));
        self.set.current.store(Some(Arc::new(set)));
        if !has_failed || !old.is_empty() {
            *self.set.failed_at.lock() = has_failed.then(Instant::now);
        }
        if has_own || has_failed || !self.config.fallback.is_empty() {
            self.set.settled.store(has_own, Ordering::Relaxed);
        }
        self.serve_queue();
    }

    /// Closes connections that have been idle for too long.
    pub(crate) fn prune(&self) {
        for target in self.targets() {
            target.pool.prune(self.config.timeouts.pool_idle);
        }
    }
}

fn contains(level: &LocalitySet<WeightedTarget>, target: &EndpointTarget) -> bool {
    let key = EndpointKey::of(&target.endpoint);
    level.members().any(|member| EndpointKey::of(&member.target.endpoint) == key)
}

fn is_at_ejection_limit(
    level: &LocalitySet<WeightedTarget>,
    target: &EndpointTarget,
    now: Duration,
    limit: fn(usize) -> usize,
) -> bool {
    let others = level.members().filter(|other| !std::ptr::eq(&*other.target, target));
    others.filter(|other| other.target.health.is_out(now)).count() >= limit(level.members().count())
}
