//! A node ID belongs to one node.

use std::time::Duration;

use remora_model::{ClusterTime, Feature, Folded, NodeId};

use super::TestStore;
use super::restore::{backup, restore};
use crate::{CatalogOp, Command, CommandRejected, NodeDef, Outcome};

const ID: &str = "adf4238a-882b-9ddc-4a9d-5b6758e4159e";

fn put_node(store: &mut TestStore, name: &str, agent: Option<u64>, id: &str) -> Outcome {
    let def = NodeDef {
        name: name.into(),
        agent: agent.map(NodeId),
        uuid: id.into(),
        address: "a".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::from_secs(5),
    };
    store.apply(ClusterTime(1), Command::Catalog(vec![CatalogOp::PutNode(def)]))
}

/// Returns a cluster in which the node `old` of this agent has `ID`.
fn with_holder(agent: Option<u64>) -> TestStore {
    let mut store = TestStore::founded();
    assert_eq!(put_node(&mut store, "old", agent, ID), Outcome::Done);
    store
}

fn holders(store: &TestStore) -> Vec<String> {
    let nodes = store.state.nodes().filter(|(_, row)| row.def.uuid.eq_ignore_ascii_case(ID));
    nodes.map(|(name, _)| name.to_string()).collect()
}

#[test]
fn only_a_renamed_agent_takes_the_id_of_another_node() {
    for (holder, has_failed, writer, expected) in [
        (None, false, None, "old"),
        (None, false, Some(3), "old"),
        (Some(2), false, None, "old"),
        (Some(2), false, Some(3), "old"),
        (Some(2), true, None, "old"),
        (Some(2), true, Some(3), "new"),
        (Some(2), false, Some(2), "new"),
    ] {
        let mut store = with_holder(holder);
        if has_failed {
            let failed = Command::MarkAgentFailed { nodes: vec![NodeId(2)], term: 1 };
            store.apply(ClusterTime(1), failed);
        }
        let outcome = put_node(&mut store, "new", writer, &ID.to_uppercase());
        let is_refused = matches!(outcome, Outcome::Refused(CommandRejected::NodeIdTaken { .. }));
        assert_eq!(is_refused, expected == "old", "{holder:?} {has_failed} {writer:?}");
        assert_eq!(holders(&store), [expected]);
    }
}

#[test]
fn the_id_of_a_removed_node_is_free() {
    let mut store = with_holder(None);
    store.apply(ClusterTime(1), Command::Catalog(vec![CatalogOp::RemoveNode(Folded::new("old"))]));
    assert_eq!(put_node(&mut store, "old", None, ""), Outcome::Done);
    assert_eq!(put_node(&mut store, "new", None, ID), Outcome::Done);
}

#[test]
fn nodes_that_shared_an_id_at_a_lower_feature_level_keep_it() {
    let mut store = with_holder(None);
    for level in [Feature::Names.level() - 1, Feature::Names.level()] {
        store.state.identity.level = level;
        assert_eq!(put_node(&mut store, "new", None, ID), Outcome::Done);
        assert_eq!(holders(&store), ["new", "old"]);
    }
}

#[test]
fn a_restored_node_does_not_get_the_id_of_a_member() {
    let saved = backup(&with_holder(None).state);
    let mut store = with_holder(None);
    assert!(matches!(restore(&mut store, &saved, 4096), Outcome::Restored { .. }));
    assert_eq!(holders(&store), ["old"]);
    assert_eq!(put_node(&mut store, "old", None, ""), Outcome::Done);
    assert_eq!(put_node(&mut store, "n1", Some(1), ID), Outcome::Done);
    assert!(matches!(restore(&mut store, &saved, 4096), Outcome::Restored { .. }));
    assert!(store.state.node("old").is_some());
    assert_eq!(holders(&store), ["n1"]);
}
