//! Lookups by address and by name suffix find what a scan of all rows finds.

use proptest::prelude::*;

use super::TestStore;
use super::commands::ADDRESSES;
use super::logs::short_log;
use crate::State;

fn check(state: &State) -> Result<(), TestCaseError> {
    for ip in ADDRESSES {
        let nodes: Vec<_> = state.nodes_at(ip).collect();
        let all = state.nodes().map(|(_, node)| node);
        let walked: Vec<_> = all.filter(|node| node.def.address.parse() == Ok(ip)).collect();
        prop_assert_eq!(nodes, walked);
        let instances: Vec<_> = state.instances_at(ip).collect();
        let all = state.service_names().flat_map(|name| state.instances(name.as_str()));
        let mut walked: Vec<_> =
            all.map(|view| view.instance).filter(|row| row.def.address.parse() == Ok(ip)).collect();
        walked.sort_by(|a, b| (&a.node, &a.def.id).cmp(&(&b.node, &b.def.id)));
        prop_assert_eq!(instances, walked);
    }
    let dotted = state.nodes().any(|(name, _)| name.as_str() == "a.ext");
    prop_assert_eq!(state.is_parent_domain_of_node("EXT"), dotted);
    prop_assert!(!state.is_parent_domain_of_node("n1") && !state.is_parent_domain_of_node("a.ext"));
    Ok(())
}

proptest! {
    #[test]
    fn index_lookups_match_a_full_scan(log in short_log()) {
        let mut store = TestStore::founded_at(log.level);
        for (stamp, command) in log.commands {
            store.apply(stamp, command);
            check(&store.state)?;
        }
    }
}
