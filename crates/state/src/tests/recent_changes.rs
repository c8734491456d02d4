//! The set of services that a change touched is complete, or marked as unknown.

use std::collections::BTreeSet;

use proptest::prelude::*;

use remora_model::{ClusterTime, Folded, ServiceDef, Source, limits};

use super::TestStore;
use super::commands::{SERVICES, catalog_op};
use super::logs::short_log;
use crate::{CatalogOp, Command, InstanceKey, NodeDef, SnapshotScope, State};

/// Returns the known services whose index differs between the states.
fn differing(earlier: &State, later: &State) -> BTreeSet<Folded> {
    let names = SERVICES.map(Folded::new).into_iter();
    let index = |state: &State, name: &Folded| {
        state.has_service(name.as_str()).then(|| state.service_health_index(name.as_str()))
    };
    names.filter(|name| index(earlier, name) != index(later, name)).collect()
}

fn moved(later: &State, since: u64) -> Option<BTreeSet<Folded>> {
    Some(later.services_changed_since(since)?.cloned().collect())
}

/// Returns the instances whose row or checks differ between the states, by comparing all of them.
fn differing_instances(earlier: &State, later: &State) -> BTreeSet<InstanceKey> {
    let rows = [earlier, later].into_iter().flat_map(|state| state.catalog.instances.iter());
    let keys = rows.map(|it| InstanceKey { node: it.row.node.clone(), id: it.row.def.id.clone() });
    keys.filter(|key| {
        let [old, new] = [earlier, later].map(|state| {
            state.instance_view(key).map(|view| (view.instance, view.checks, view.node_checks))
        });
        old != new
    })
    .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn changed_instances_are_exact_between_any_two_states(
        ops in proptest::collection::vec(catalog_op(), 1..60),
    ) {
        let mut store = TestStore::founded();
        let mut states = vec![store.state.catalog_only()];
        for op in ops {
            let (_, changes) = store.decide(Default::default(), Command::Catalog(vec![op]));
            store.state.apply_changes(&changes);
            for earlier in &states {
                let changed: BTreeSet<_> = store.state.instance_views_changed_since(earlier).collect();
                prop_assert_eq!(changed, differing_instances(earlier, &store.state));
            }
            states.push(store.state.catalog_only());
        }
    }

    #[test]
    fn changed_services_are_complete_between_any_two_states(
        log in short_log(),
        reload_at in 0_usize..40,
    ) {
        let mut store = TestStore::founded_at(log.level);
        let mut states = vec![store.state.clone()];
        for (nth, (_, command)) in log.commands.into_iter().enumerate() {
            if nth == reload_at {
                let bytes = store.state.encode(SnapshotScope::Server);
                store.state = State::decode(&bytes, SnapshotScope::Server).unwrap();
                prop_assert_eq!(moved(&store.state, store.state.index() - 1), None);
                states = vec![store.state.clone()];
            }
            let (_, changes) = store.decide(Default::default(), command);
            store.state.apply_changes(&changes);
            states.push(store.state.clone());
        }
        for (nth, later) in states.iter().enumerate() {
            // After the state was reloaded, only changes since then are known.
            for earlier in states.iter().take(nth) {
                let recent = moved(later, earlier.index()).expect("all changes were recorded");
                prop_assert!(recent.is_superset(&differing(earlier, later)), "{recent:?}");
            }
        }
    }
}

/// Returns a command that registers a node with this many services, each with one instance at this
/// port.
fn services(many: usize, port: i32) -> Command {
    let node = Folded::new("a");
    let def = NodeDef {
        name: "a".into(),
        agent: None,
        uuid: Box::default(),
        address: "10.0.0.1".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Default::default(),
    };
    let instances = (0..many).map(|nth| {
        let name = format!("web-{nth}");
        let def = ServiceDef { port, ..ServiceDef::new(&name, &name) };
        CatalogOp::PutInstance { node: node.clone(), def, source: Source::Catalog }
    });
    Command::Catalog([CatalogOp::PutNode(def)].into_iter().chain(instances).collect())
}

#[test]
fn the_log_of_changed_services_is_bounded() {
    let mut store = TestStore::founded();
    let start = store.state.index();
    for nth in 0..limits::RECENT_CHANGES + 2 {
        store.apply(ClusterTime(1), services(1, nth as i32));
    }
    assert_eq!(moved(&store.state, start + 1), None);
    assert_eq!(moved(&store.state, start + 2), Some([Folded::new("web-0")].into()));
    assert_eq!(moved(&store.state, store.state.index()), Some(BTreeSet::new()));
}

#[test]
fn a_change_of_very_many_services_counts_as_one_of_all() {
    let mut store = TestStore::founded();
    let start = store.state.index();
    store.apply(ClusterTime(1), services(limits::CHANGED_SERVICES, 1));
    assert_eq!(moved(&store.state, start).map(|names| names.len()), Some(limits::CHANGED_SERVICES));
    store.apply(ClusterTime(1), services(limits::CHANGED_SERVICES + 1, 2));
    assert_eq!(moved(&store.state, start), None);
    assert_eq!(moved(&store.state, store.state.index()), Some(BTreeSet::new()));
}
