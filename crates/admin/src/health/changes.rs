//! Records the last changes of health in the catalog, as this agent has seen them since its start.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::sleep;

use remora_cluster::Cluster;
use remora_model::{Folded, Health, limits};
use remora_state::{CheckRow, InstanceView, State, Topic};

use super::instances::checks_status;

/// Minimum interval between two comparisons of the catalog, so that a burst of changes is batched.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Characters of a check's output that a change shows.
const MAX_OUTPUT_CHARS: usize = 200;

/// A change of one instance or node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HealthChange {
    /// RFC 3339, UTC.
    pub at: Arc<str>,
    pub node: Arc<str>,
    /// The service's name. Empty for a change of the node itself, as is `id`.
    pub service: Arc<str>,
    pub id: Arc<str>,
    /// `passing`, `warning`, `critical` or `maintenance`. None: the instance was not registered.
    pub from: Option<&'static str>,
    /// None: the instance was deregistered.
    pub to: Option<&'static str>,
    /// The output of the failing check.
    pub output: String,
}

/// The changes that this agent has seen. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct HealthChanges(Arc<Mutex<ChangeLog>>);

#[derive(Debug, Default)]
struct ChangeLog {
    /// The newest come last.
    last: VecDeque<HealthChange>,
    /// When the health of a service's instances last changed.
    services: BTreeMap<Folded, Arc<str>>,
}

impl HealthChanges {
    /// Returns the changes, newest first.
    pub fn last(&self) -> Vec<HealthChange> {
        self.0.lock().last.iter().rev().cloned().collect()
    }

    /// Returns when the health of each service last changed, if this agent has seen it.
    pub fn of_services(&self) -> BTreeMap<Folded, Arc<str>> {
        self.0.lock().services.clone()
    }

    /// Records the changes of the catalog from now on. The future never ends.
    pub fn follow(self, cluster: Cluster) -> impl Future<Output = ()> + Send {
        let mut watch = cluster.watch([Topic::Checks, Topic::Instances]);
        let mut before = cluster.snapshot().catalog_only();
        async move {
            loop {
                watch.changed().await;
                let state = cluster.snapshot();
                let at = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
                self.record(&before, &state, &at.into());
                before = state.catalog_only();
                drop(state);
                sleep(MIN_INTERVAL).await;
            }
        }
    }

    fn record(&self, before: &State, now: &State, at: &Arc<str>) {
        let services = changed_instances(before, now);
        let mut recorded = self.0.lock();
        let mut nodes = BTreeMap::new();
        for (name, instances) in services {
            let is_changed =
                instances.values().any(|[old, new]| old.map(status) != new.map(status));
            if !now.has_service(name.as_str()) {
                recorded.services.remove(&name);
            } else if is_changed {
                recorded.services.insert(name, at.clone());
            }
            for ((node, _), [old, new]) in instances {
                if let (Some(old), Some(new)) = (old, new) {
                    nodes.insert(node, [old, new]);
                }
                recorded.push(of_instance(old, new, at));
            }
        }
        for [old, new] in nodes.into_values() {
            recorded.push(of_node(old, new, at));
        }
    }
}

impl ChangeLog {
    fn push(&mut self, change: Option<HealthChange>) {
        self.last.extend(change);
        if self.last.len() > limits::HEALTH_CHANGES {
            self.last.pop_front();
        }
    }
}

/// Instances by node and id, as they were and as they are.
type Pairs<'a> = BTreeMap<(&'a str, &'a str), [Option<InstanceView<'a>>; 2]>;

/// Returns the changed instances of each service that this agent holds.
fn changed_instances<'a>(before: &'a State, now: &'a State) -> BTreeMap<Folded, Pairs<'a>> {
    let mut services: BTreeMap<Folded, Pairs<'_>> = BTreeMap::new();
    // The agent has just received its first state, in which nothing is new.
    if before.index() == 0 && now.services_changed_since(0).is_none() {
        return services;
    }
    for key in now.instance_views_changed_since(before) {
        for (at, state) in [before, now].into_iter().enumerate() {
            let view = state.instance_view(&key);
            let Some(view) = view.filter(|view| state.has_service(&view.instance.def.name)) else {
                continue;
            };
            let pairs = services.entry(Folded::of(&view.instance.def.name)).or_default();
            let pair = pairs.entry((view.instance.node.as_str(), &view.instance.def.id));
            if let Some(place) = pair.or_default().get_mut(at) {
                *place = Some(view);
            }
        }
    }
    services
}

/// Returns `maintenance`, or the health of an instance.
fn status(view: InstanceView<'_>) -> &'static str {
    checks_status(view.all_checks()).as_str()
}

/// Returns the change of an instance's own checks. Those of its node are a change of the node.
fn of_instance(
    old: Option<InstanceView<'_>>,
    new: Option<InstanceView<'_>>,
    at: &Arc<str>,
) -> Option<HealthChange> {
    let own = |view: InstanceView<'_>| checks_status(view.checks).as_str();
    let (from, to) = (old.map(own), new.map(own));
    let view = new.or(old).filter(|_| from != to)?;
    Some(HealthChange {
        at: at.clone(),
        node: view.node.def.name.clone(),
        service: view.instance.def.name.clone(),
        id: view.instance.def.id.clone(),
        from,
        to,
        output: new.map(|view| failure_output(view.checks)).unwrap_or_default(),
    })
}

fn of_node(old: InstanceView<'_>, new: InstanceView<'_>, at: &Arc<str>) -> Option<HealthChange> {
    let [from, to] = [old, new].map(|view| checks_status(view.node_checks).as_str());
    (from != to).then(|| HealthChange {
        at: at.clone(),
        node: new.node.def.name.clone(),
        service: "".into(),
        id: "".into(),
        from: Some(from),
        to: Some(to),
        output: failure_output(new.node_checks),
    })
}

/// Returns the beginning of the output of the worst check, if it does not pass.
fn failure_output(checks: &[Arc<CheckRow>]) -> String {
    let worst = checks.iter().max_by_key(|check| check.status);
    let worst = worst.filter(|check| check.status != Health::Passing);
    worst.map(|check| check.output.chars().take(MAX_OUTPUT_CHARS).collect()).unwrap_or_default()
}
