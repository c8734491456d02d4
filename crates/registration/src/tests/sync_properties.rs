//! Property: whatever others changed in the catalog, one sync round restores it.

use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;

use remora_model::{
    Applied, CheckDef, CheckKind, ClusterTime, Folded, Health, NodeName, Role, ServiceDef, Source,
};
use remora_state::{
    Admission, CatalogOp, CheckRow, ClusterBootstrap, Command, InstanceRow, NodeDef, Outcome,
    Proposal, Settings, SnapshotScope, State,
};

use super::harness::NODE;
use crate::local_state::{Check, Edit, LocalState, Service};
use crate::plan::{LocalRequest, plan};
use crate::scope::{LastComparison, Scope};
use crate::sync::{adopt_catalog, diff, has_all_api_rows};

fn node() -> Folded {
    Folded::new(NODE)
}

fn apply(state: &mut State, command: Command) -> Outcome {
    let at = Applied { term: 1, index: state.applied().index + 1 };
    let (outcome, changes) = state.apply(at, &Proposal { stamp: ClusterTime(at.index), command });
    state.apply_changes(&changes);
    outcome
}

fn founded() -> State {
    let mut state = State::new(SnapshotScope::Server);
    let founder = Admission {
        name: NodeName::new(NODE).unwrap(),
        nonce: 1,
        role: Role::Server,
        peer_addr: ([127, 0, 0, 1], 8300).into(),
        client_urls: vec![],
        version: String::new(),
        level: remora_state::LEVEL,
        token: None,
    };
    let settings = Settings::default();
    apply(
        &mut state,
        Command::Bootstrap(ClusterBootstrap {
            cluster: 1,
            lineage: 1,
            settings,
            founder,
            trust: Default::default(),
            acl: None,
        }),
    );
    state
}

fn node_def(address: &str) -> NodeDef {
    NodeDef {
        name: NODE.into(),
        agent: None,
        uuid: Box::default(),
        address: address.into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::from_secs(10),
    }
}

fn service_def(id: u8, port: u8, overridable: bool) -> ServiceDef {
    let mut def = ServiceDef::new(&format!("s{id}"), "web");
    def.port = port.into();
    def.tags = vec![format!("t{port}").into()];
    def.enable_tag_override = overridable;
    def
}

fn check_def(id: u8, service: Option<u8>) -> CheckDef {
    let kind = CheckKind::Ttl { ttl: Duration::from_secs(1) };
    let mut def = CheckDef::new(&format!("c{id}"), "check", kind);
    def.service_id = service.map(|service| format!("s{service}").into());
    def
}

fn health() -> impl Strategy<Value = Health> {
    prop_oneof![Just(Health::Passing), Just(Health::Critical)]
}

/// Generates the local state of a config. Few ids (0..6) make collisions likely.
fn configured() -> impl Strategy<Value = LocalState> {
    let services = prop::collection::btree_map(0..6_u8, any::<bool>(), 0..4);
    let checks = prop::collection::btree_map(0..6_u8, any::<prop::sample::Index>(), 0..4);
    (services, checks).prop_map(|(services, checks)| {
        let mut local = LocalState::new(node_def("10.0.0.1"), 8300, false);
        let mut subjects = vec![None];
        for (id, overridable) in services {
            subjects.push(Some(id));
            let def = service_def(id, 80, overridable);
            local.edit(Edit::PutService(Service { def, source: Source::Config }));
        }
        for (id, subject) in checks {
            let def = check_def(id, subjects[subject.index(subjects.len())]);
            local.edit(Edit::PutCheck(Check::new(def, Source::Config)));
        }
        local
    })
}

/// Generates the requests of clients of this agent.
fn request() -> impl Strategy<Value = LocalRequest> {
    let checks = prop::collection::btree_set(0..6_u8, 0..3);
    (0..6_u8, checks, any::<bool>(), any::<bool>()).prop_map(|(id, checks, tags, replace)| {
        let checks = checks.into_iter().map(|check| check_def(check, None)).collect();
        LocalRequest::Register { def: service_def(id, 90, tags), checks, replace_checks: replace }
    })
}

/// Generates changes of the catalog that bypass this agent: those of its earlier runs with any
/// source, those of others only with `Source::Catalog`.
fn outside_change(
    source: impl Strategy<Value = Source> + Clone,
) -> impl Strategy<Value = CatalogOp> {
    let service = (0..6_u8, 80..83_u8, source.clone()).prop_map(|(id, port, source)| {
        CatalogOp::PutInstance { node: node(), def: service_def(id, port, false), source }
    });
    let check = (0..6_u8, prop::option::of(0..6_u8), health(), source);
    let check = check.prop_map(|(id, service, status, source)| {
        let def = check_def(id, service);
        CatalogOp::PutCheck { node: node(), def, status, output: String::new(), source }
    });
    let id = |kind: char| (0..6_u8).prop_map(move |id| Arc::<str>::from(format!("{kind}{id}")));
    prop_oneof![
        4 => service,
        4 => check,
        1 => id('s').prop_map(|id| CatalogOp::RemoveInstance { node: node(), id }),
        1 => id('c').prop_map(|id| CatalogOp::RemoveCheck { node: node(), id }),
        1 => Just(CatalogOp::PutNode(node_def("192.0.2.1"))),
        1 => Just(CatalogOp::RemoveNode(node())),
    ]
}

fn any_source() -> impl Strategy<Value = Source> + Clone {
    prop::sample::select(vec![Source::Config, Source::Api, Source::Catalog, Source::System])
}

/// Applies the changes. The catalog rejects some of them, for example for a missing node.
fn apply_all(state: &mut State, outside_changes: Vec<CatalogOp>) {
    for outside_change in outside_changes {
        apply(state, Command::Catalog(vec![outside_change]));
    }
}

fn apply_request(local: &mut LocalState, state: &mut State, request: &LocalRequest) {
    let edits = plan(local, state, request).expect("registering is always possible here");
    let ops = edits.iter().map(|edit| edit.op(local)).collect();
    assert_eq!(apply(state, Command::Catalog(ops)), Outcome::Done);
    for edit in edits {
        local.edit(edit);
    }
}

/// Runs one round of the worker.
fn round(local: &mut LocalState, state: &mut State) -> Outcome {
    for edit in adopt_catalog(local, state, &Scope::Everything) {
        local.edit(edit);
    }
    local.node_create = state.node(NODE).map(|row| row.create);
    let ops = diff(local, state, &Scope::Everything);
    let outcome = apply(state, Command::Catalog(ops));
    local.node_create = state.node(NODE).map(|row| row.create);
    outcome
}

/// Returns the rows under ids that this agent never registered.
fn foreign(state: &State, local: &LocalState) -> (Vec<Arc<InstanceRow>>, Vec<Arc<CheckRow>>) {
    let node = node();
    let theirs = |source: Source| source == Source::Catalog;
    let instances = state.instances_on_node(&node);
    let instances: Vec<_> = instances
        .filter(|row| theirs(row.source) && local.service(&row.def.id).is_none())
        .cloned()
        .collect();
    // A check of another agent is removed together with its instance.
    let has_instance = |check: &CheckRow| match &check.def.service_id {
        None => true,
        Some(id) => instances.iter().any(|row| row.def.id == *id),
    };
    let checks = state.checks_on_node(&node);
    let checks = checks
        .filter(|row| theirs(row.source) && local.check(&row.def.id).is_none() && has_instance(row))
        .cloned()
        .collect();
    (instances, checks)
}

/// Something that happens between two comparisons, or a comparison.
#[derive(Debug, Clone)]
enum Step {
    Request(LocalRequest),
    Outside(CatalogOp),
    /// A new result of a check, which is not sent.
    Status(u8, Health),
    /// The repairs that it finds are applied, or lost.
    Compare {
        repairs: bool,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let deregister = (0..6_u8).prop_map(|id| LocalRequest::Deregister(format!("s{id}").into()));
    prop_oneof![
        3 => request().prop_map(Step::Request),
        1 => deregister.prop_map(Step::Request),
        3 => outside_change(any_source()).prop_map(Step::Outside),
        1 => (0..6_u8, health()).prop_map(|(id, status)| Step::Status(id, status)),
        4 => any::<bool>().prop_map(|repairs| Step::Compare { repairs }),
    ]
}

/// Compares as the worker does, and asserts that looking at every row would find the same.
fn compare(local: &mut LocalState, state: &State, last: &mut LastComparison) -> Vec<CatalogOp> {
    let scope = std::mem::take(last).into_scope(local, state);
    let edits = adopt_catalog(local, state, &scope);
    assert_eq!(edits, adopt_catalog(local, state, &Scope::Everything));
    for edit in edits {
        local.edit(edit);
    }
    let is_complete = has_all_api_rows(local, state, &scope);
    assert_eq!(is_complete, has_all_api_rows(local, state, &Scope::Everything));
    if let Some(row) = state.node(NODE).filter(|_| is_complete) {
        local.node_create = Some(row.create);
    }
    let ops = diff(local, state, &scope);
    assert_eq!(ops, diff(local, state, &Scope::Everything));
    *last = LastComparison::new(state, &node(), &ops);
    ops
}

proptest! {
    #[test]
    fn comparing_the_changed_rows_finds_what_comparing_all_finds(
        mut local in configured(),
        steps in prop::collection::vec(step(), 0..60),
    ) {
        let mut state = founded();
        round(&mut local, &mut state);
        let mut last = LastComparison::default();
        for step in steps {
            match step {
                Step::Request(request) => {
                    let Ok(edits) = plan(&local, &state, &request) else { continue };
                    let ops = edits.iter().map(|edit| edit.op(&local)).collect();
                    last.hold_catalog(&state, &node());
                    if apply(&mut state, Command::Catalog(ops)) == Outcome::Done {
                        for edit in edits {
                            local.edit(edit);
                        }
                    }
                }
                Step::Outside(op) => apply_all(&mut state, vec![op]),
                Step::Status(id, status) => {
                    if let Some(check) = local.check_mut(&format!("c{id}")) {
                        check.status = status;
                    }
                }
                Step::Compare { repairs } => {
                    let ops = compare(&mut local, &state, &mut last);
                    last.hold_catalog(&state, &node());
                    if repairs {
                        apply(&mut state, Command::Catalog(ops));
                    }
                }
            }
        }
    }

    #[test]
    fn one_sync_round_converges_and_keeps_foreign_rows(
        mut local in configured(),
        earlier in prop::collection::vec(outside_change(any_source()), 0..20),
        requests in prop::collection::vec(request(), 0..4),
        later in prop::collection::vec(outside_change(Just(Source::Catalog)), 0..20),
    ) {
        let mut state = founded();
        apply_all(&mut state, earlier);
        prop_assert_eq!(round(&mut local, &mut state), Outcome::Done);
        for request in &requests {
            apply_request(&mut local, &mut state, request);
        }
        apply_all(&mut state, later);
        let known = local.clone();
        let theirs = foreign(&state, &known);
        prop_assert_eq!(round(&mut local, &mut state), Outcome::Done);
        prop_assert_eq!(adopt_catalog(&local, &state, &Scope::Everything), []);
        prop_assert_eq!(diff(&local, &state, &Scope::Everything), []);
        prop_assert_eq!(foreign(&state, &known), theirs);
    }

    /// An instance that was removed from the catalog returns if it is in the config, and never if
    /// it was registered by API.
    #[test]
    fn only_configured_instances_are_restored(
        mut local in configured(),
        requests in prop::collection::vec(request(), 0..4),
        id in 0..6_u8,
    ) {
        let mut state = founded();
        round(&mut local, &mut state);
        for request in &requests {
            apply_request(&mut local, &mut state, request);
        }
        let id: Arc<str> = format!("s{id}").into();
        let was = local.service(&id).cloned();
        let remove = CatalogOp::RemoveInstance { node: node(), id: id.clone() };
        apply(&mut state, Command::Catalog(vec![remove]));
        round(&mut local, &mut state);
        let configured = was.is_some_and(|service| service.source == Source::Config);
        prop_assert_eq!(state.instance(&node(), &id).is_some(), configured);
        prop_assert_eq!(local.service(&id).is_some(), configured);
    }
}
