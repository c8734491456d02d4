//! What has changed in the catalog since each link of another datacenter last read it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use remora_access::{Caller, Visibility};
use remora_cluster::Cluster;
use remora_lifecycle::rng;
use remora_model::{Folded, limits};
use remora_state::{InstanceRow, State, Topic};

pub const TOPICS: [Topic; 3] = [Topic::Nodes, Topic::Instances, Topic::Checks];
/// A link may need this long to transfer and commit a whole catalog.
const TTL: Duration = Duration::from_secs(600);
const INTERVAL: Duration = Duration::from_secs(1);
/// The output of some checks changes with each run, which would wake every agent on the other side.
const OUTPUT_INTERVAL: Duration = Duration::from_secs(60);

/// The position of one link.
pub struct Cursor {
    base: State,
    caller: Caller,
    visibility: Visibility,
    /// Empty selects all.
    services: BTreeSet<Folded>,
    /// The shared changes up to `base`, as in [`State::catalog_changes`].
    pub changed: BTreeSet<(Folded, Arc<str>)>,
    /// Those of outputs alone.
    outputs: BTreeSet<(Folded, Arc<str>)>,
    outputs_due: Instant,
}

impl Cursor {
    pub fn new(state: &State, caller: &Caller, services: BTreeSet<Folded>) -> Cursor {
        let visibility = state.visibility(caller, &Visibility::default()).unwrap_or_default();
        Cursor {
            base: state.catalog_only(),
            caller: caller.clone(),
            visibility,
            services,
            changed: BTreeSet::new(),
            outputs: BTreeSet::new(),
            outputs_due: Instant::now(),
        }
    }

    pub fn shares_instance(&self, row: &InstanceRow) -> bool {
        self.visibility.service(&row.def.name)
            && (self.services.is_empty() || self.services.contains(&Folded::of(&row.def.name)))
    }

    /// Returns whether the link gets an instance, or with an empty id the node.
    pub fn shares(&self, state: &State, node: &Folded, id: &str) -> bool {
        let is_selected = match id {
            "" if self.services.is_empty() => state.node(node.as_str()).is_some(),
            "" => state.instances_on_node(node).any(|row| self.shares_instance(row)),
            _ => state.instance(node, id).is_some_and(|row| self.shares_instance(row)),
        };
        is_selected && self.visibility.node(node.as_str())
    }

    /// Returns the number of changes that are due.
    pub fn advance(&mut self, state: &State) -> usize {
        for (node, id) in state.catalog_changes(&self.base) {
            if self.shares(state, &node, &id) || self.shares(&self.base, &node, &id) {
                let is_same =
                    without_outputs(state, &node, &id) == without_outputs(&self.base, &node, &id);
                if is_same { &mut self.outputs } else { &mut self.changed }.insert((node, id));
            }
        }
        if !self.outputs.is_empty() && Instant::now() >= self.outputs_due {
            self.changed.append(&mut self.outputs);
            self.outputs_due = Instant::now() + OUTPUT_INTERVAL;
        }
        self.base = state.catalog_only();
        self.changed.len()
    }

    /// Takes the caller's current rights. Returns false if they show other rows than the last ones.
    pub fn renew_rights(&mut self, state: &State, caller: &Caller) -> bool {
        let Some(new) = state.visibility(caller, &self.visibility) else { return true };
        let old = std::mem::replace(&mut self.visibility, new.clone());
        // Of a removed row, it is not known whether the new rights would show it.
        self.changed.iter().chain(&self.outputs).all(|(node, id)| self.shares(state, node, id))
            && state.nodes().all(|(it, _)| old.node(it.as_str()) == new.node(it.as_str()))
            && state.service_names().all(|it| old.service(it.as_str()) == new.service(it.as_str()))
    }
}

fn without_outputs<'a>(state: &'a State, node: &'a Folded, id: &'a str) -> impl PartialEq + 'a {
    let checks = Vec::from_iter(state.checks_of(node, id).iter().map(|row| (&row.def, row.status)));
    let instance = state.instance(node, id).map(|row| &row.def);
    (state.node(node.as_str()).map(|row| &row.def), instance, checks)
}

/// The cursors between two requests, by their random ids. A link that loses its own reads everything.
#[derive(Clone, Default)]
pub struct Cursors(Arc<Mutex<BTreeMap<u64, (Instant, Cursor)>>>);

impl Cursors {
    pub fn take(&self, id: u64) -> Option<Cursor> {
        Some(self.0.lock().remove(&id)?.1)
    }

    /// If the table is full, the caller with the most cursors loses its oldest.
    pub fn put(&self, cursor: Cursor) -> u64 {
        let mut all = self.0.lock();
        let ranks = all.iter().map(|(id, (since, own))| {
            let count = all.values().filter(|(_, other)| other.caller == own.caller).count();
            (Reverse(count), *since, *id)
        });
        if all.len() >= limits::LINK_CURSORS
            && let Some((.., id)) = ranks.min()
        {
            all.remove(&id);
        }
        let id = rng::random::<u64>().max(1);
        all.insert(id, (Instant::now(), cursor));
        id
    }

    /// Advances the cursors, because an old catalog keeps all replaced rows in memory.
    pub async fn maintain(self, cluster: Cluster) {
        let mut watch = cluster.watch(TOPICS);
        loop {
            watch.changed().await;
            sleep(INTERVAL).await;
            self.0.lock().retain(|_, (since, cursor)| {
                since.elapsed() < TTL && cursor.advance(&cluster.snapshot()) <= limits::LINK_CHANGES
            });
        }
    }
}
