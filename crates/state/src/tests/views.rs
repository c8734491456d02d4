//! Views under random commands: exact, complete for what they allow, and the same through a relay.

use std::sync::Arc;
use std::time::Duration;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;

use remora_access::{AclChange, AclCommand, AclPolicy, DefaultPolicy};
use remora_model::{
    AclId, Applied, CheckDef, CheckKind, ClusterTime, Feature, Folded, Health, HttpTarget, Member,
    NodeId, NodeName, Role, Source, Target,
};

use super::TestStore;
use super::commands::{NODES, SERVICES, catalog_op, level};
use super::links::{link_row, update_link, web_at};
use super::logs::{any_command, link_update, valid_at};
use super::replication::dump;
use crate::{
    CatalogOp, Change, Changes, Command, Extent, LEVEL, SnapshotScope, State, StateDiff,
    ViewChanges,
};

const EDGE: NodeId = NodeId(70);
const RELAY: NodeId = NodeId(71);
const POLICIES: [AclId; 2] = [AclId(8), AclId(9)];

pub fn apply(state: &mut State, rows: Vec<Change>) {
    let at = Applied { term: 1, index: state.applied().index + 1 };
    let (index, revision) = (state.index() + 1, state.revision() + 1);
    state.apply_changes(&Changes { index, revision, rows, ..state.blank(at) });
}

pub fn policy(id: AclId, rules: &str) -> Change {
    let policy = AclPolicy {
        id,
        name: format!("p{}", id.0).into(),
        description: String::new(),
        text: rules.into(),
        datacenters: Vec::new(),
        create: 1,
        modified: 1,
    };
    Change::Acl(AclChange::Policy(id, Some(Arc::new(policy))))
}

/// Returns the rows of an agent with policies.
pub fn agent(id: NodeId, name: &str, role: Role, policies: &[AclId]) -> [Change; 2] {
    let member = Member {
        id,
        name: NodeName::new(name).unwrap(),
        role,
        peer_addr: ([127, 0, 0, 1], 0).into(),
        client_urls: Box::default(),
        nonce: id.0.into(),
        version: "1".into(),
        level: 3,
    };
    [Change::Member(id, Some(member)), Change::MemberPolicies(id, Some(policies.into()))]
}

/// Returns the state of an agent that has received the snapshot of its view.
pub fn first_state(upstream: &State, id: NodeId) -> State {
    let bytes =
        upstream.view_of(id, Extent::All).unwrap().select(upstream).encode(SnapshotScope::Shared);
    State::decode(&bytes, SnapshotScope::Shared).unwrap().into_view(id, Extent::All).unwrap()
}

/// Applies the view changes that an upstream would send: rows only if the diff concerns the agent.
pub fn follow(agent: &mut State, old: &State, new: &State) {
    let (view, diff) = (agent.view().unwrap(), StateDiff::between(old, new));
    let is_woken = view.role == Role::Relay
        || diff.concerns_all()
        || !diff.is_empty() && diff.concerns(&view.rights)
        || diff.agents().any(|id| id == view.agent);
    let changes = if is_woken { view.changes(diff) } else { ViewChanges::position(new) };
    let bytes = postcard::to_vec(&changes).unwrap();
    agent.apply_view_changes(postcard::from_bytes(&bytes).unwrap());
}

/// Returns a cluster with an edge that has the first policy, and a relay that has both.
fn cluster(default: DefaultPolicy, edge: &str, rules: [&str; 2]) -> TestStore {
    cluster_at(LEVEL, default, edge, rules)
}

fn cluster_at(level: u32, default: DefaultPolicy, edge: &str, rules: [&str; 2]) -> TestStore {
    let mut store = TestStore::founded_at(level);
    store.apply(ClusterTime(0), Command::Acl(AclCommand::Enable { default, created: 0 }));
    let mut rows = vec![policy(POLICIES[0], rules[0]), policy(POLICIES[1], rules[1])];
    rows.extend(agent(EDGE, edge, Role::Edge, &POLICIES[..1]));
    rows.extend(agent(RELAY, "relay", Role::Relay, &POLICIES));
    apply(&mut store.state, rows);
    store
}

fn rule(subject: &str, level: &str) -> String {
    let (kind, name) = subject.split_once(':').unwrap();
    format!("{kind} \"{name}\" {{ policy = \"{level}\" }}\n")
}

fn rules() -> impl Strategy<Value = String> {
    let subjects = ["service:web", "service:db", "service_prefix:", "node:a.ext", "node_prefix:"];
    btree_map(select(subjects.to_vec()), select(vec!["read", "write", "deny"]), 0..4)
        .prop_map(|rules| rules.into_iter().map(|(subject, level)| rule(subject, level)).collect())
}

/// Generates commands in batches, each of which an upstream sends as one change.
fn batches() -> impl Strategy<Value = Vec<Vec<(ClusterTime, Command)>>> {
    let of_catalog = catalog_op().prop_map(|op| (ClusterTime(0), Command::Catalog(vec![op])));
    let of_link = link_update().prop_map(|command| (ClusterTime(0), command));
    vec(vec(prop_oneof![1 => any_command(), 3 => of_catalog, 3 => of_link], 1..6), 1..40)
}

/// Checks that an edge has no row beyond its permissions, and answers permitted queries like the
/// server.
fn assert_exact(edge: &State, server: &State, own: &Folded) {
    let rights = &edge.view().unwrap().rights;
    let answer = |state: &State, name| {
        let indexes = [
            State::service_health_index,
            State::service_catalog_index,
            State::service_checks_index,
        ];
        let instances: Vec<_> = state.instances(name).collect();
        format!("{instances:?} {:?}", indexes.map(|index| index(state, name)))
    };
    for name in SERVICES {
        match rights.service(name) {
            true => assert_eq!(answer(edge, name), answer(server, name)),
            false => assert!(edge.require_service(name).is_err() && !edge.has_service(name)),
        }
    }
    assert_eq!(edge.links(), server.links());
    if let (Ok(edge), Ok(server)) = (edge.in_datacenter("dc2"), server.in_datacenter("dc2")) {
        for name in SERVICES {
            match rights.service(name) {
                true => assert_eq!(answer(&edge, name), answer(&server, name)),
                false => assert!(edge.require_service(name).is_err()),
            }
        }
    }
    assert!(edge.link_catalog("dc2").service_names().all(|name| rights.service(name.as_str())));
    assert!(edge.instances_on_node(own).eq(server.instances_on_node(own)));
    assert!(edge.checks_on_node(own).eq(server.checks_on_node(own)));
    assert!(edge.sessions().eq(server.sessions_on(own)));
    assert_eq!((edge.key_count(), edge.leases().count()), (0, 0));
    for node in NODES.map(Folded::new).iter().filter(|node| *node != own) {
        let name = node.as_str();
        let allowed = server.instances_on_node(node).filter(|row| rights.service(&row.def.name));
        let allowed: Vec<_> = allowed.collect();
        assert_eq!(edge.instances_on_node(node).collect::<Vec<_>>(), allowed);
        let mut subjects = edge.checks_on_node(node).filter_map(|row| row.def.service_id.as_ref());
        assert!(subjects.all(|id| edge.instance(node, id).is_some()));
        let is_upstream = server.agent_named(node).is_some_and(|agent| agent.role != Role::Edge);
        let is_held = rights.node(name) || is_upstream || !allowed.is_empty();
        assert_eq!(edge.holds_node(name), is_held);
        assert_eq!(edge.node(name), server.node(name).filter(|_| is_held));
        assert!(!edge.holds_catalog() || edge.node_index(name) == server.node_index(name));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]
    #[test]
    fn changes_lead_to_the_view_of_the_new_state(
        default in select(vec![DefaultPolicy::Deny, DefaultPolicy::Deny, DefaultPolicy::Allow]),
        name in select(vec!["N2", "edge"]),
        rules in [rules(), rules()],
        level in level(),
        batches in batches(),
    ) {
        let mut store = cluster_at(level, default, name, [&rules[0], &rules[1]]);
        let mut edge = first_state(&store.state, EDGE);
        let mut relay = first_state(&store.state, RELAY);
        let mut behind_relay = first_state(&relay, EDGE);
        for batch in batches {
            let (old, old_relay) = (store.state.clone(), relay.clone());
            for (stamp, command) in valid_at(level, batch) {
                store.apply(stamp, command);
            }
            let new = &store.state;
            if new.agent(EDGE).is_none() {
                // Another agent has taken its name.
                break;
            }
            follow(&mut edge, &old, new);
            follow(&mut relay, &old, new);
            follow(&mut behind_relay, &old_relay, &relay);
            for (state, upstream) in [(&edge, new), (&relay, new), (&behind_relay, &relay)] {
                let expected = state.view().unwrap().select(upstream);
                prop_assert_eq!(dump(state), dump(&expected));
                let scope = SnapshotScope::Shared;
                prop_assert_eq!(state.checksum(scope), expected.checksum(scope));
            }
            assert_exact(&edge, new, &Folded::new(name));
            assert_exact(&behind_relay, new, &Folded::new(name));
        }
    }
}

#[test]
fn without_a_matching_rule_the_default_policy_decides_the_view() {
    let (web, nothing) = (rule("service:Web", "read"), rule("service_prefix:", "deny"));
    let all = rule("service_prefix:", "read") + &rule("node_prefix:", "read");
    for (default, rules, expected) in [
        (DefaultPolicy::Deny, String::new(), [false, false, false]),
        (DefaultPolicy::Deny, web.clone(), [true, false, false]),
        (DefaultPolicy::Deny, all.clone(), [true, true, true]),
        (DefaultPolicy::Deny, all + &rule("service:db", "deny"), [true, false, false]),
        (DefaultPolicy::Allow, web.clone(), [true, true, true]),
        (DefaultPolicy::Allow, web + &nothing, [true, false, false]),
    ] {
        let edge = first_state(&cluster(default, "edge", [&rules, ""]).state, EDGE);
        let held = [edge.holds_service("web"), edge.holds_service("db"), edge.holds_catalog()];
        assert_eq!(held, expected, "{default:?} {rules}");
    }
}

#[test]
fn a_view_has_a_linked_catalog_only_by_the_policies_that_apply_there() {
    let all = rule("service_prefix:", "read") + &rule("node_prefix:", "read");
    let (level, other) = (Feature::LinkRights.level(), NodeId(72));
    for (level, datacenters, is_held) in [
        (level, vec![], true),
        (level, vec!["dc1", "dc2"], true),
        (level, vec!["dc1"], false),
        (level - 1, vec!["dc1"], true),
    ] {
        let mut store = cluster(DefaultPolicy::Deny, "edge", [&all, ""]);
        store.apply(ClusterTime(0), update_link(web_at("first"), Some(link_row())));
        let mut scoped = AclPolicy::clone(store.state.acl().policy(POLICIES[0]).unwrap());
        scoped.datacenters = datacenters.into_iter().map(str::to_owned).collect();
        let mut identity = store.state.identity().clone();
        identity.level = level;
        let scoped = Change::Acl(AclChange::Policy(POLICIES[0], Some(Arc::new(scoped))));
        let mut rows = vec![scoped, Change::Identity(identity)];
        rows.extend(agent(other, "other", Role::Edge, &[AclId(10)]));
        apply(&mut store.state, rows);

        let (old, mut edge) = (store.state.clone(), first_state(&store.state, EDGE));
        store.apply(ClusterTime(0), update_link(web_at("second"), Some(link_row())));
        follow(&mut edge, &old, &store.state);
        let expected = edge.view().unwrap().select(&store.state);
        assert_eq!(edge.checksum(SnapshotScope::Shared), expected.checksum(SnapshotScope::Shared));
        assert!(edge.holds_catalog());
        assert_eq!(edge.link_catalog("dc2").has_service("web"), is_held);
        assert_eq!(edge.catalog_for("dc2", "web").is_ok(), is_held);
        let relay = store.state.view_of(RELAY, Extent::All);
        assert_eq!(store.state.can_serve(relay.as_ref(), other), is_held);
    }
}

#[test]
fn a_relay_serves_the_edges_whose_policies_it_has() {
    let mut state = cluster(DefaultPolicy::Deny, "edge", ["", ""]).state;
    let other = NodeId(72);
    apply(&mut state, agent(other, "other", Role::Edge, &[POLICIES[0], AclId(10)]).to_vec());
    let relay = state.view_of(RELAY, Extent::All);
    let served = [EDGE, other, NodeId(1)].map(|id| state.can_serve(relay.as_ref(), id));
    assert_eq!(served, [true, false, false]);
    assert!(first_state(&state, EDGE).member(other).is_none());
}

/// Agents of earlier releases publish whole definitions.
#[test]
fn a_view_has_the_targets_only_of_its_own_checks_and_of_those_that_the_api_shows() {
    let target = Target::Http(HttpTarget::get("http://user:password@db/"));
    let kind = CheckKind::probe(target, Duration::from_secs(1), Duration::from_secs(1));
    let cases = [
        ("other", Source::Api, false),
        ("other", Source::Config, false),
        ("other", Source::Catalog, true),
        ("edge", Source::Api, true),
    ];
    for default in [DefaultPolicy::Deny, DefaultPolicy::Allow] {
        for (name, source, is_held) in cases {
            let mut store = cluster(default, "edge", [&rule("node:other", "read"), ""]);
            let old = store.state.clone();
            let node = Folded::new(name);
            let put_node = CatalogOp::PutNode(crate::NodeDef {
                name: name.into(),
                agent: None,
                uuid: Box::default(),
                address: "192.0.2.1".into(),
                tagged_addresses: Default::default(),
                meta: Default::default(),
                presence_ttl: Duration::ZERO,
            });
            let put_check = CatalogOp::PutCheck {
                node: node.clone(),
                def: CheckDef::new("c", "c", kind.clone()),
                status: Health::Passing,
                output: String::new(),
                source,
            };
            store.apply(ClusterTime(0), Command::Catalog(vec![put_node, put_check]));
            let mut followed = first_state(&old, EDGE);
            follow(&mut followed, &old, &store.state);
            let expected = if is_held { kind.clone() } else { kind.without_target() };
            for edge in [followed, first_state(&store.state, EDGE)] {
                assert_eq!(edge.check(&node, "c").unwrap().def.kind, expected, "{name} {source:?}");
            }
        }
    }
}
