//! Decides what happens to a service that the link's token may not read.
//!
//! Such a service is treated like a link in an outage: its last instances are stale for `max_stale`, and
//! the other services stay current. After that, the lookups of a listed service fail. They never
//! report that it has no instance.
//!
//! Without `services`, the token's policy selects the services, so a denial may be deliberate. It
//! ends with the instances, and the service is then like any other that is not shared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use remora_model::Folded;
use remora_state::{CheckRow, InstanceView, LinkRow, State};

use crate::LinkConfig;
use crate::decode::{Catalog, Check, Denial, Node};
use crate::rights::Item;

/// How long the other side's answer is used, unless other services go missing. A change of rights
/// does not show in the catalog if the service has no instance.
const ANSWER_TTL: Duration = Duration::from_secs(5);

/// The services without instances, each with the rights that would show its last ones.
pub type Missing = BTreeMap<Folded, BTreeSet<Item>>;

/// The denied services of one link.
#[derive(Default)]
pub struct Denials {
    denied: BTreeMap<Folded, Denied>,
    /// Those whose instances are still stored.
    kept: BTreeSet<Folded>,
    /// The last question, and when it was answered.
    answered: Option<(Missing, Instant)>,
    /// The ages that an earlier leader or config has stored. They apply to the first answer.
    inherited: BTreeMap<Folded, Duration>,
}

struct Denied {
    /// The first right that the token lacks.
    item: Item,
    since: Instant,
}

impl Denials {
    /// Continues the denials of a stored link, so that no election renews their `max_stale`.
    pub fn resume(row: &LinkRow, config: &LinkConfig) -> Denials {
        let Some(ages) = row.denied_services() else { return Denials::default() };
        let mut inherited = BTreeMap::clone(ages);
        if let (Some(listed), Some(available)) = (&config.services, &row.services) {
            // A denial that has outlasted its instances shows only in that the row lacks the service.
            let expired = listed.difference(available);
            inherited.extend(expired.map(|name| (name.clone(), config.max_stale)));
        }
        Denials { inherited, ..Denials::default() }
    }

    /// Returns the listed or stored services that would have no instance once the catalog is stored.
    pub fn find_missing(&self, config: &LinkConfig, stored: &State, catalog: &Catalog) -> Missing {
        let mut missing = Missing::new();
        let instances = catalog.nodes.values().flat_map(|node| node.instances.values());
        let present: BTreeSet<Folded> = instances.map(|(def, _)| Folded::of(&def.name)).collect();
        if config.services.is_none() {
            // A removal among changes is real, because other rights invalidate the cursor.
            let mut names: BTreeSet<&Folded> = self.kept.iter().collect();
            if catalog.changed.is_none() {
                names.extend(stored.service_names());
            }
            for name in names.into_iter().filter(|name| !present.contains(*name)) {
                missing.insert(name.clone(), stored_items(stored, name));
            }
            return missing;
        }
        // A response with only the changes does not say whether it omits anything.
        let may_hide_nodes = catalog.may_be_filtered || catalog.changed.is_some();
        for spelling in &config.spellings {
            let name = Folded::of(spelling);
            let denied = self.denied.get(&name);
            if present.contains(&name)
                || denied.is_none() && leaves_instance(catalog, stored, &name)
            {
                continue;
            }
            let mut items = stored_items(stored, &name);
            if items.is_empty() {
                items.insert(Item::Service(spelling.clone()));
            }
            // This takes a request for each service, which is of no use if nothing is hidden.
            items.extend(may_hide_nodes.then(|| Item::NodesOf(spelling.clone())));
            items.extend(denied.map(|denied| denied.item.clone()));
            missing.insert(name, items);
        }
        missing
    }

    /// Returns whether the last answer still applies.
    pub fn is_answered(&self, missing: &Missing, now: Instant) -> bool {
        self.answered.as_ref().is_some_and(|(asked, at)| asked == missing && now < *at + ANSWER_TTL)
    }

    /// Returns the rights that the token lacked at the last answer, also if an earlier leader got that.
    pub fn lacking(&self, missing: &Missing) -> BTreeSet<Item> {
        let inherited = self.inherited.keys().filter_map(|name| missing.get(name)?.first());
        self.denied.values().map(|denied| &denied.item).chain(inherited).cloned().collect()
    }

    /// Records which of the rights in `missing` the token lacks. `age` is that of the stored
    /// catalog, which an outage has kept. It counts toward `max_stale`.
    ///
    /// Returns whether a denial has ended whose service is still missing.
    pub fn record(
        &mut self,
        missing: Missing,
        lacking: &BTreeSet<Item>,
        age: Duration,
        now: Instant,
    ) -> bool {
        let mut before = std::mem::take(&mut self.denied);
        let inherited = std::mem::take(&mut self.inherited);
        for (name, items) in &missing {
            if let Some(item) = items.intersection(lacking).next() {
                let age = age + inherited.get(name).copied().unwrap_or_default();
                let last_current = now.checked_sub(age).unwrap_or(now);
                let since = before.remove(name).map_or(last_current, |denied| denied.since);
                self.denied.insert(name.clone(), Denied { item: item.clone(), since });
            }
        }
        let has_ended = before.keys().any(|name| missing.contains_key(name));
        self.answered = Some((missing, now));
        has_ended
    }

    /// Returns whether a missing service may have become readable after the catalog was filtered: its
    /// denial `has_ended`, or the catalog would remove its last instances although it is not denied.
    pub fn may_predate_grant(&self, has_ended: bool, missing: &Missing, stored: &State) -> bool {
        let is_emptied =
            |name: &Folded| !self.denied.contains_key(name) && stored.has_service(name.as_str());
        has_ended || missing.keys().any(is_emptied)
    }

    /// Adds the denials to the catalog, with the stored instances that stay. Returns false if it
    /// has only changes, but instances must go that no change will ever remove.
    pub fn apply(
        &mut self,
        catalog: &mut Catalog,
        stored: &State,
        config: &LinkConfig,
        now: Instant,
    ) -> bool {
        let (mut ages, mut unavailable) = (BTreeMap::new(), BTreeSet::new());
        for (name, denied) in &self.denied {
            // If the token may read the stored instances, they were deregistered, and are dead.
            let may_exist =
                stored.has_service(name.as_str()) && !matches!(denied.item, Item::NodesOf(_));
            let age = now.duration_since(denied.since);
            if may_exist && age < config.max_stale {
                ages.insert(name.clone(), round_down(age));
            } else {
                unavailable.insert(name.clone());
            }
        }
        let kept: BTreeSet<Folded> = ages.keys().cloned().collect();
        if catalog.changed.is_some() && !self.kept.is_subset(&kept) {
            return false;
        }
        for view in kept.iter().flat_map(|name| stored.instances(name.as_str())) {
            keep_instance(catalog, stored, &view);
        }
        self.kept = kept;
        catalog.denial =
            self.describe(config).map(|text| Denial { text, unavailable, kept: Arc::new(ages) });
        true
    }

    fn describe(&self, config: &LinkConfig) -> Option<String> {
        let (name, denied) = self.denied.first_key_value()?;
        let subject = match &denied.item {
            Item::Service(service) => format!("the service {service:.64}"),
            Item::NodesOf(service) => format!("the nodes of the service {service:.64}"),
            Item::Node(node) => format!("the node {node:.64} of the service {:.64}", name.as_str()),
        };
        let others = match self.denied.len() - 1 {
            0 => String::new(),
            count => format!(" (and {count} more)"),
        };
        let alternative = if config.services.is_some() {
            "remove the service from `services`"
        } else {
            "list the other services in `services`"
        };
        Some(format!(
            "the link's token may not read {subject}{others}: grant that, or {alternative}"
        ))
    }
}

/// Each new age wakes every agent, so one of more than a minute counts whole minutes.
fn round_down(age: Duration) -> Duration {
    match age.as_secs() {
        seconds @ ..60 => Duration::from_secs(seconds),
        seconds => Duration::from_mins(seconds / 60),
    }
}

/// Returns the rights that show the stored instances of a service.
fn stored_items(stored: &State, service: &Folded) -> BTreeSet<Item> {
    let mut items = BTreeSet::new();
    for view in stored.instances(service.as_str()) {
        items.insert(Item::Service(view.instance.def.name.clone()));
        items.insert(Item::Node(view.node.def.name.clone()));
    }
    items
}

/// Returns whether the catalog has only changes, and these omit a stored instance of the service.
fn leaves_instance(catalog: &Catalog, stored: &State, service: &Folded) -> bool {
    let Some(changed) = &catalog.changed else { return false };
    stored.instances(service.as_str()).any(|view| {
        let (node, id) = (&view.instance.node, &view.instance.def.id);
        changed.get(node).is_none_or(|ids| catalog.nodes.contains_key(node) && !ids.contains(id))
    })
}

/// Copies a stored instance into the catalog. Rows of the catalog take precedence.
fn keep_instance(catalog: &mut Catalog, stored: &State, view: &InstanceView<'_>) {
    let name = &view.instance.node;
    if let Some(changed) = &mut catalog.changed {
        // Changes leave the instance alone, unless they remove its whole node.
        let Some(ids) = changed.get_mut(name) else { return };
        if !catalog.nodes.contains_key(name) {
            *ids = stored.instances_on_node(name).map(|row| row.def.id.clone()).collect();
        }
    }
    let node = catalog.nodes.entry(name.clone()).or_insert_with(|| Node {
        def: view.node.def.clone(),
        checks: view.node_checks.iter().map(|row| copy_check(row)).collect(),
        instances: BTreeMap::new(),
    });
    // The id of a check is unique within its node, so another instance may have taken it over.
    let others = node.instances.values().flat_map(|(_, checks)| checks).chain(&node.checks);
    let taken: BTreeSet<_> = others.map(|check| &check.def.id).collect();
    let checks = view.checks.iter().filter(|row| !taken.contains(&row.def.id));
    let checks: Vec<Check> = checks.map(|row| copy_check(row)).collect();
    let def = &view.instance.def;
    node.instances.entry(Arc::clone(&def.id)).or_insert_with(|| ((**def).clone(), checks));
}

fn copy_check(row: &CheckRow) -> Check {
    Check { def: (*row.def).clone(), status: row.status, output: row.output.to_string() }
}
