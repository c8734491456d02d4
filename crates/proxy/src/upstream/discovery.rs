//! Keeps an upstream's endpoint set in line with the catalog.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use remora_cluster::CatalogAge;
use remora_lifecycle::{Level, StatusBoard, Subject};
use remora_model::{Endpoint, Folded, Locality};
use remora_replica::Watch;
use remora_state::{NotHeld, State, Topic, Unavailable};

use super::departure::standing;
use super::eligibility::{Eligibility, has_silent_check, select};
use super::starter::UpstreamStarter;
use super::suspects::{InstanceId, instance_id};
use super::{Instances, Upstream};
use crate::balance::{Distance, Tier};
use crate::config;
use crate::message::failure::Failure;

/// Each this many instances add a millisecond to the time between two rebuilds of a set.
const INSTANCES_PER_MILLISECOND: usize = 100;
const MAX_REBUILD_INTERVAL: Duration = Duration::from_millis(200);

/// Spaces the rebuilds of a large set, each of which visits every instance. A burst of changes then
/// shares a few. A single change does not wait, and neither does any change of a small set.
struct RebuildPace {
    next: Instant,
}

impl RebuildPace {
    async fn wait(&mut self, instances: usize) {
        if Instant::now() < self.next {
            sleep_until(self.next).await;
        }
        let pause = Duration::from_millis((instances / INSTANCES_PER_MILLISECOND) as u64);
        self.next = Instant::now() + pause.min(MAX_REBUILD_INTERVAL);
    }
}

/// The task that updates an upstream's endpoint set and prunes its idle connections.
pub(crate) struct EndpointWatch {
    upstream: Arc<Upstream>,
    starter: UpstreamStarter,
    watch: Watch,
    last: Option<Instances>,
    /// The instances that were in use when the upstream last began to use another one.
    last_used: BTreeSet<InstanceId>,
    /// The instances of this node when the agent began to stop its app.
    own: Option<Vec<(Tier, Endpoint)>>,
}

impl EndpointWatch {
    /// Creates the watch. The endpoint set is up to date when this returns.
    pub(crate) fn new(upstream: Arc<Upstream>, starter: UpstreamStarter) -> EndpointWatch {
        let targets = upstream.config.targets();
        let services = targets.iter().flat_map(|target| {
            // The datacenter may turn out to be the agent's own.
            let local = Topic::Service(Folded::new(&target.service));
            local.clone().in_datacenter(target.datacenter.as_deref()).into_iter().chain([local])
        });
        // Distances are measured from the locality of this node, which is registered after the start.
        let own_node = Topic::NodeCatalog(starter.cluster.name().folded());
        let watch = starter.cluster.watch(services.chain([own_node]));
        let mut endpoint_watch = EndpointWatch {
            upstream,
            starter,
            watch,
            last: None,
            last_used: BTreeSet::new(),
            own: None,
        };
        endpoint_watch.refresh();
        endpoint_watch
    }

    /// Runs until the shutdown, or until the upstream is replaced and its last connection has
    /// ended. Until then, open connections must still be closed when their instance leaves. A
    /// change only wakes the task, which then reads the current state.
    pub(crate) async fn run(mut self) {
        let period = self.upstream.config.timeouts.pool_idle / 2;
        let mut prune = interval(period.max(Duration::from_millis(1)));
        prune.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut pace = RebuildPace { next: Instant::now() };
        loop {
            let synced = self.starter.cluster.cluster_status().synced;
            self.refresh();
            tokio::select! {
                () = self.starter.context.shutdown.begun() => return,
                () = self.watch.changed() => pace.wait(self.upstream.len()).await,
                () = self.starter.cluster.until_synced(), if !synced => {}
                _ = prune.tick() => {
                    self.upstream.prune();
                    // Only this task still holds the upstream.
                    let upstream = &self.upstream;
                    if upstream.replaced.has_begun() && Arc::strong_count(upstream) == 1 {
                        return;
                    }
                }
            }
        }
    }

    /// Updates the endpoint set from the state. The last set stays while there is no catalog.
    fn refresh(&mut self) {
        // Read first: a sync in between must not make the stored catalog seem current.
        let is_synced = self.starter.cluster.cluster_status().synced;
        let catalog_age = self.starter.cluster.catalog_age();
        let has_catalog = catalog_age.is_some();
        let state = self.starter.cluster.lookup_snapshot();
        let node = self.starter.cluster.name().folded();
        let config = &self.upstream.config.in_datacenter(self.starter.cluster.datacenter());
        let mut current = healthy_instances(has_catalog, &state, config, &node);
        if let Some(instances) = &mut current
            && self.starter.leaving.has_begun()
        {
            self.keep_own(instances);
        }
        if let Some(mut instances) = current {
            self.drop_replaced(&mut instances);
            instances.is_guess |= !is_synced && matches!(catalog_age, Some(CatalogAge::Last(_)));
            // They change no set.
            let silent_checks = std::mem::take(&mut instances.silent_checks);
            if self.last.as_ref() != Some(&instances) {
                self.upstream.replace(&instances);
                if !self.upstream.replaced.has_begun() {
                    report(&self.upstream, &instances, &self.starter.context.status_board);
                }
                self.last = Some(instances);
            }
            self.upstream.set_silent_checks(&silent_checks);
        }
        if has_catalog {
            self.upstream
                .review_departures(|gone, before| standing(&state, &node, config, gone, before));
        }
    }

    /// Drops the instances of lost agents that others have replaced. After a failover, the former
    /// primary must get no writes while the new one is briefly away.
    fn drop_replaced(&mut self, instances: &mut Instances) {
        let used = &self.last_used;
        if instances.eligibility == Eligibility::AgentLost && !used.is_empty() {
            instances
                .endpoints
                .retain(|(tier, it)| tier.is_stale || used.contains(&instance_id(it)));
            if instances.endpoints.is_empty() {
                (instances.eligibility, instances.is_guess) = Default::default();
            }
        }
        let tiers = instances.endpoints.iter().map(|(tier, _)| (tier.is_stale, tier.priority));
        let best = tiers.clone().min();
        let in_use = instances.endpoints.iter().zip(tiers).filter(|(_, tier)| Some(*tier) == best);
        let in_use: BTreeSet<_> = in_use.map(|((_, it), _)| instance_id(it)).collect();
        // A replica that has served beside a lost instance all along has not replaced it.
        if !in_use.is_subset(used) {
            self.last_used = in_use;
        }
    }

    /// Keeps the instances of this agent's own node, if there are no others. The agent drains
    /// its node before it stops its app, whose processes may still have to find each other.
    fn keep_own(&mut self, instances: &mut Instances) {
        let node = self.starter.cluster.name();
        let own = |(_, endpoint): &(Tier, Endpoint)| endpoint.is_on(node.as_str());
        let before = self.last.iter().flat_map(|last| &last.endpoints).filter(|it| own(it));
        let kept = self.own.get_or_insert_with(|| before.cloned().collect());
        if instances.endpoints.iter().all(own) {
            instances.endpoints.clone_from(kept);
        }
    }
}

/// Returns the instances to balance over. Returns none if the agent has no catalog; the last set
/// then stays, so that losing the cluster never empties a set.
pub(crate) fn healthy_instances(
    has_catalog: bool,
    state: &State,
    upstream: &config::UpstreamConfig,
    own_node: &Folded,
) -> Option<Instances> {
    if !has_catalog {
        return None;
    }
    let own = state.node(own_node.as_str()).and_then(|node| Locality::of(&node.def.meta));
    let targets = upstream.targets();
    let (mut instances, mut candidates) = (Instances::default(), Vec::new());
    for (priority, target) in targets.iter().enumerate() {
        let linked = target.datacenter.as_ref().map(|it| state.catalog_for(it, &target.service));
        let (remote, is_stale) = match linked {
            None => (None, false),
            Some(Ok((remote, is_stale))) => (Some(remote), is_stale),
            Some(Err(Unavailable::NotHeld(_, why))) if !matches!(why, NotHeld::NotLinked(_)) => {
                instances.denied = Some(target.clone());
                break;
            }
            Some(Err(why)) => {
                instances.unavailable.get_or_insert(format!("{target} cannot be used: {why}"));
                continue;
            }
        };
        let state = remote.as_ref().unwrap_or(state);
        let datacenter = target.datacenter.as_deref().map(Arc::<str>::from);
        let earlier = targets.iter().take(priority).filter(|it| it.datacenter == target.datacenter);
        for view in state.instances(&target.service) {
            let def = &view.instance.def;
            let is_listed = earlier.clone().any(|earlier| earlier.contains(def));
            if is_listed || !target.matches_tags(def) {
                continue;
            }
            let tier = Tier { is_stale, priority, distance: distance(own, view.locality()) };
            *instances.registered.entry(tier).or_default() += 1;
            let is_local = remote.is_none() && view.instance.node == *own_node;
            if let Some(eligibility) = Eligibility::of(&view, state)
                // That setting is for instances that must not be used unless their checks say so.
                && !(eligibility == Eligibility::AgentLost && upstream.close_on_failed_check)
                && let Some(endpoint) = view.endpoint(is_local)
            {
                let endpoint = Endpoint { datacenter: datacenter.clone(), ..endpoint };
                if has_silent_check(&view) {
                    instances.silent_checks.insert(instance_id(&endpoint));
                }
                candidates.push((eligibility, tier, endpoint));
            }
        }
        // It may have healthy instances, so no later target replaces it.
        if !state.holds_service(&target.service) {
            instances.denied = Some(target.clone());
            break;
        }
    }
    (instances.eligibility, instances.endpoints) = select(candidates);
    instances.is_guess = instances.eligibility == Eligibility::AgentLost;
    Some(instances)
}

/// Returns the distance between this agent and an instance. An unknown locality counts as near.
/// Otherwise the first instance with a locality would get all traffic of its zone.
fn distance(own: Option<Locality<'_>>, other: Option<Locality<'_>>) -> Distance {
    let (Some(own), Some(other)) = (own, other) else { return Distance::Near };
    match () {
        () if own == other => Distance::Near,
        () if own.region == other.region => Distance::Region,
        () => Distance::Far,
    }
}

/// Returns the key of an upstream on the status board.
pub(crate) fn subject(label: &str) -> String {
    Subject::Upstream(label).to_string()
}

pub(crate) fn denied_fallback_subject(upstream: &Upstream) -> String {
    Subject::DeniedFallback(&upstream.label, &upstream.config.listen.to_string()).to_string()
}

fn report(upstream: &Upstream, instances: &Instances, status_board: &StatusBoard) {
    let service = &upstream.label;
    let subject = subject(service);
    let tiers = instances.endpoints.iter().map(|(tier, _)| tier);
    let count = tiers.clone().filter(|tier| tier.priority == 0).count();
    let fallback =
        tiers.min().and_then(|min| upstream.config.fallback.get(min.priority.checked_sub(1)?));
    status_board.clear(&denied_fallback_subject(upstream));
    if let Some(why) = &instances.unavailable {
        status_board.set(&denied_fallback_subject(upstream), Level::Warning, why);
    }
    if let Some(service) = &instances.denied {
        let subject = if upstream.config.fallback.contains(service) {
            status_board.clear(&subject);
            denied_fallback_subject(upstream)
        } else {
            subject
        };
        tracing::error!(%service, "{}", Failure::NotHeld);
        status_board.set(&subject, Level::Failed, format!("{} {service}", Failure::NotHeld));
    } else if instances.eligibility == Eligibility::TimedOut {
        tracing::warn!(%service, "upstream has no healthy instance, and uses those whose checks time out");
        status_board.set(&subject, Level::Warning, "fails open on instances whose checks time out");
    } else if instances.eligibility == Eligibility::AgentLost {
        tracing::warn!(%service, "upstream has no healthy instance, and tries those whose agents are lost");
        status_board.set(&subject, Level::Warning, "fails open on instances whose agents are lost");
    } else if let Some(fallback) = fallback {
        tracing::warn!(%service, %fallback, "upstream has no healthy instance, and uses a fallback");
        let text = format!("no healthy instance of {service}: traffic goes to {fallback}");
        status_board.set(&subject, Level::Warning, text);
    } else if let Some(why) = &instances.unavailable
        && count == 0
        && upstream.config.targets().iter().all(|target| target.datacenter.is_some())
    {
        tracing::warn!(%service, "{why}");
        status_board.clear(&subject);
    } else if count == 0 {
        tracing::warn!(%service, "upstream has no healthy instance");
        // Only flags and annotations split the name, because a service's may have an `@`.
        let has_suffix = upstream.config.targets().iter().any(|it| it.service.contains('@'));
        let hint =
            if has_suffix { "; specify a datacenter with `datacenter`, not `@`" } else { "" };
        let text = format!("no healthy instance of {service}{hint}");
        status_board.set(&subject, Level::Warning, text);
    } else {
        tracing::info!(%service, count, "upstream's instances have changed");
        status_board.set(&subject, Level::Ok, format!("balances over {count} instances"));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Returns the rebuilds in one second, if a change comes a millisecond after each.
    async fn rebuilds(instances: usize) -> usize {
        let begun = Instant::now();
        let mut pace = RebuildPace { next: begun };
        let mut rebuilds = 0;
        while begun.elapsed() < Duration::from_secs(1) {
            pace.wait(instances).await;
            rebuilds += 1;
            sleep(Duration::from_millis(1)).await;
        }
        rebuilds
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_of_changes_shares_the_rebuilds_of_a_large_set() {
        assert!(rebuilds(99).await >= 500);
        assert!((10..=11).contains(&rebuilds(10_000).await));
        assert!((5..=6).contains(&rebuilds(1_000_000).await));
    }
}
