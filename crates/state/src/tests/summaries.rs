//! Summaries and comparisons of versions find what a scan of all rows finds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::*;

use remora_model::{ClusterTime, Folded, Health, NodeId};

use super::TestStore;
use super::commands::{catalog_op, level};
use super::logs::{any_command, log_of, valid_at};
use super::views::apply;
use crate::{Change, CheckKey, Command, InstanceKey, InstanceRow, SnapshotScope, State};

fn instances(state: &State) -> impl Iterator<Item = &Arc<InstanceRow>> {
    state.nodes().flat_map(|(name, _)| state.instances_on_node(name))
}

fn assert_summaries(state: &State) {
    let mut services: BTreeMap<Folded, (Arc<str>, BTreeSet<Arc<str>>)> = BTreeMap::new();
    for row in instances(state) {
        let entry = services.entry(Folded::of(&row.def.name));
        let (_, tags) = entry.or_insert_with(|| (row.def.name.clone(), BTreeSet::new()));
        tags.extend(row.def.tags.iter().cloned());
    }
    let services = services.into_values().map(|(name, tags)| (name, Vec::from_iter(tags)));
    assert_eq!(state.services(), Vec::from_iter(services));
    let newest = instances(state).map(|row| row.modified).fold(state.services_index(), u64::max);
    assert_eq!(state.registrations_index(), newest);
    for status in [Health::Passing, Health::Warning, Health::Critical] {
        let scanned: Vec<_> = state.checks().filter(|row| row.status == status).collect();
        assert_eq!(state.checks_with_status(status), scanned);
    }
    for check in state.checks() {
        let on_node = state.sessions_on(&check.node).map(|session| &session.def);
        let scanned = on_node.filter(|def| def.all_checks().any(|id| *id == check.def.id));
        let found = state.sessions_of_check(CheckKey::new(&check.node, &check.def.id));
        assert_eq!(Vec::from_iter(found), Vec::from_iter(scanned.map(|def| def.id)));
    }
    for (_, node) in state.nodes() {
        let Some(prefix) = node.def.uuid.get(..2) else { continue };
        let scanned = state.nodes().filter(|(_, row)| row.def.uuid.starts_with(prefix));
        let scanned: BTreeSet<&Folded> = scanned.map(|(name, _)| name).collect();
        let found = state.nodes_with_id_prefix(prefix).map(|(name, _)| name);
        assert_eq!(found.collect::<BTreeSet<_>>(), scanned);
    }
}

fn health_of(state: &State, agent: NodeId) -> Vec<crate::AgentHealth<'_>> {
    state.agent_health().filter(|health| health.agent == agent).collect()
}

fn command() -> impl Strategy<Value = (ClusterTime, Command)> {
    let of_catalog = catalog_op().prop_map(|op| (ClusterTime(0), Command::Catalog(vec![op])));
    prop_oneof![any_command(), of_catalog]
}

proptest! {
    #[test]
    fn summaries_match_a_full_scan(log in log_of(level(), proptest::collection::vec(command(), 0..60))) {
        let mut store = TestStore::founded_at(log.level);
        for (stamp, command) in log.commands {
            store.apply(stamp, command);
            assert_summaries(&store.state);
        }
        let bytes = store.state.encode(SnapshotScope::Server);
        assert_summaries(&State::decode(&bytes, SnapshotScope::Server).unwrap());

        // A restore can replace an instance with an older version.
        if let Some(row) = instances(&store.state).max_by_key(|row| row.modified).cloned() {
            let older = InstanceRow { modified: row.create, ..InstanceRow::clone(&row) };
            let key = InstanceKey::new(&row.node, &row.def.id);
            apply(&mut store.state, vec![Change::Instance(key, Some(Arc::new(older)))]);
            assert_summaries(&store.state);
        }
    }

    #[test]
    fn every_agent_whose_health_differs_is_reported(
        level in level(),
        batches in proptest::collection::vec(proptest::collection::vec(command(), 1..4), 0..30),
    ) {
        let mut store = TestStore::founded_at(level);
        for batch in batches {
            let old = store.state.clone();
            for (stamp, command) in valid_at(level, batch) {
                store.apply(stamp, command);
            }
            let new = &store.state;
            let changed = new.agents_changed_since(&old.liveness_rows());
            for agent in old.agent_health().chain(new.agent_health()).map(|health| health.agent) {
                let health = health_of(new, agent);
                prop_assert!(changed.contains(&agent) || health == health_of(&old, agent));
                prop_assert_eq!(Vec::from_iter(new.health_of_agent(agent)), health);
            }
        }
    }
}
