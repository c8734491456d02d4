//! Claims of names, and the service limits of join tokens.

use std::time::Duration;

use remora_access::Caller;
use remora_model::{
    CheckDef, CheckKind, ClusterTime, Feature, Folded, Health, NodeId, NodeName, Role, ServiceDef,
    Source, TokenId,
};

use super::{TestStore, founder};
use crate::names::{NameCommand, SeenClaims};
use crate::{
    Admission, CatalogOp, Command, CommandRejected, ConsulTxnOp, InstanceKey, NodeDef, Outcome,
    PRESENT, Proposal, RowOp, SnapshotScope, State, TokenDef, TokenPut, presence_check,
};

const EDGE: NodeId = NodeId(2);
const ANY: TokenId = TokenId(2);
const LIMITED: TokenId = TokenId(9);
const FIRST: u128 = 100;
const SECOND: u128 = 200;

fn at(seconds: u64) -> ClusterTime {
    ClusterTime(seconds * 1000)
}

fn join(name: &str, nonce: u128, token: TokenId) -> Command {
    Command::Name(NameCommand::Join(Admission {
        name: NodeName::new(name).unwrap(),
        nonce,
        role: Role::Edge,
        token: Some(token),
        ..founder()
    }))
}

fn claim(run: u128) -> Command {
    Command::Name(NameCommand::Claim { id: EDGE, run, addr: [127, 0, 0, 1].into() })
}

fn write(run: u128, ops: Vec<CatalogOp>, releases: bool) -> Command {
    Command::Name(NameCommand::Write { id: EDGE, run, ops, releases })
}

fn node(name: &str, agent: Option<NodeId>, address: &str) -> CatalogOp {
    CatalogOp::PutNode(NodeDef {
        name: name.into(),
        agent,
        uuid: Box::default(),
        address: address.into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::from_secs(5),
    })
}

fn instance(node: &str, id: &str, name: &str) -> CatalogOp {
    let def = ServiceDef::new(id, name);
    CatalogOp::PutInstance { node: Folded::new(node), def, source: Source::Catalog }
}

fn check(node: &str, def: CheckDef, source: Source) -> CatalogOp {
    let output = PRESENT.to_owned();
    CatalogOp::PutCheck { node: Folded::new(node), def, status: Health::Passing, output, source }
}

/// Returns a cluster in which the process `FIRST` runs the edge `vm`, admitted by this token.
fn with_edge(token: TokenId) -> TestStore {
    let mut store = TestStore::founded();
    let def = TokenDef { id: LIMITED, role: Role::Edge, public: vec![9; 65].into() };
    let limited = NameCommand::TokenPut {
        token: TokenPut { def, ttl: None, uses: None },
        policies: None,
        services: [Folded::new("web")].into(),
    };
    assert_eq!(store.apply(at(0), Command::Name(limited)), Outcome::Done);
    assert!(is_admitted(&store.apply(at(0), join("vm", 7, token))));
    assert_eq!(store.apply(at(0), claim(FIRST)), Outcome::Done);
    let ops = vec![node("vm", Some(EDGE), "a"), check("vm", presence_check(), Source::System)];
    assert_eq!(store.apply(at(0), write(FIRST, ops, false)), Outcome::Done);
    store
}

/// Returns the requests for the name `vm`: of another agent, of one whose name differs in case, and
/// of a copy of the holder without and with its certificate.
fn rivals() -> [Command; 4] {
    [join("vm", 8, ANY), join("VM", 8, ANY), join("vm", 7, ANY), claim(SECOND)]
}

fn is_admitted(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Admitted { .. } | Outcome::Done)
}

fn is_held(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(CommandRejected::NameHeld { .. }))
}

#[test]
fn a_holder_that_answers_keeps_its_name_until_its_node_fails() {
    for rival in rivals() {
        let mut store = with_edge(ANY);
        let member = store.state.member(EDGE).cloned();
        assert_eq!(store.apply(at(1), rival.clone()), Outcome::Challenged(EDGE));
        assert_eq!(store.apply(at(2), claim(FIRST)), Outcome::Done);
        assert!(is_held(&store.apply(at(2), rival.clone())));
        assert!(is_held(&store.apply(at(600), rival.clone())));
        assert_eq!(store.state.member(EDGE).cloned(), member);
        assert_eq!(store.state.member_count(), 2);
        store.apply(at(601), Command::MarkAgentFailed { nodes: vec![EDGE], term: 1 });
        assert!(is_admitted(&store.apply(at(601), rival)));
        let late = store.apply(at(602), write(FIRST, Vec::new(), true));
        assert!(matches!(late, Outcome::Refused(_)), "the former holder is fenced: {late:?}");
    }
}

#[test]
fn a_node_that_returns_takes_its_address_back_from_a_lost_one() {
    let mut store = with_edge(ANY);
    let present = |name| check(name, presence_check(), Source::System);
    let fail = |agent| Command::MarkAgentFailed { nodes: vec![agent], term: 1 };
    store.apply(at(1), write(FIRST, vec![node("vm", Some(EDGE), "10.0.0.1")], false));
    store.apply(at(2), fail(EDGE));
    assert!(is_admitted(&store.apply(at(3), join("next", 8, ANY))));
    let next = store.state.member_named("next").unwrap().id;
    let ops =
        vec![node("next", Some(next), "10.0.0.1"), present("next"), instance("next", "db", "db")];
    assert_eq!(store.apply(at(3), Command::Catalog(ops)), Outcome::Done);
    store.apply(at(4), fail(next));
    let is_tried = |state: &State| {
        state.is_only_agent_gone(state.check(&Folded::new("next"), &presence_check().id).unwrap())
    };
    assert!(is_tried(&store.state));
    assert_eq!(store.apply(at(5), write(FIRST, vec![present("vm")], false)), Outcome::Done);
    assert!(!is_tried(&store.state));
}

#[test]
fn a_holder_that_does_not_answer_loses_its_name() {
    for rival in rivals() {
        let mut store = with_edge(ANY);
        assert_eq!(store.apply(at(1), rival.clone()), Outcome::Challenged(EDGE));
        assert_eq!(store.apply(at(3), rival.clone()), Outcome::Challenged(EDGE));
        assert!(is_admitted(&store.apply(at(4), rival)));
    }
}

#[test]
fn a_late_write_does_not_register_the_node_of_a_removed_member() {
    for (level, expected) in
        [(4, Outcome::Done), (5, Outcome::Refused(CommandRejected::NoMember(EDGE)))]
    {
        let mut store = with_edge(ANY);
        store.state.identity.level = level;
        assert_eq!(store.apply(at(1), Command::RemoveMember(EDGE)), Outcome::Done);
        let late = Command::Catalog(vec![node("vm", Some(EDGE), "a")]);
        assert_eq!(store.apply(at(1), late), expected);
        assert_eq!(store.state.node("vm").is_some(), level == 4);
    }
}

#[test]
fn the_node_of_a_replaced_edge_can_be_updated() {
    let mut store = with_edge(ANY);
    let Command::Name(NameCommand::Join(admission)) = join("vm", 8, ANY) else { panic!() };
    store.apply(at(1), Command::AddMember(admission));
    assert!(store.state.agent(EDGE).is_none());
    let update = Command::Catalog(vec![node("vm", Some(EDGE), "b")]);
    assert_eq!(store.apply(at(1), update), Outcome::Done);
}

#[test]
fn a_challenge_starts_again_under_another_leader() {
    for rival in rivals() {
        let mut store = with_edge(ANY);
        store.apply(at(1), rival.clone());
        let mut entry = store.state.applied();
        entry.term += 1;
        entry.index += 1;
        let proposal = Proposal { stamp: at(9), command: rival };
        assert_eq!(store.state.apply(entry, &proposal).0, Outcome::Challenged(EDGE));
    }
}

#[test]
fn a_released_name_is_free_at_once_and_its_empty_node_is_removed() {
    for rival in rivals() {
        let mut store = with_edge(ANY);
        assert_eq!(store.apply(at(1), write(FIRST, Vec::new(), true)), Outcome::Done);
        assert!(store.state.has_left(store.state.member(EDGE).unwrap()));
        assert!(store.state.node("vm").is_none());
        assert!(is_admitted(&store.apply(at(1), rival)));
        assert!(!store.state.has_left(store.state.member_named("vm").unwrap()));
    }
}

#[test]
fn no_agent_gets_the_name_of_an_external_node() {
    for rival in rivals() {
        let mut store = with_edge(ANY);
        store.apply(at(1), write(FIRST, Vec::new(), true));
        store.apply(at(1), Command::Catalog(vec![node("Vm", None, "db")]));
        let refused = Outcome::Refused(CommandRejected::ExternalNode("Vm".into()));
        assert_eq!(store.apply(at(2), rival), refused);
    }
}

/// Returns a cluster with a mirror of Consul's node `vm`, which has the instances `web` and `db`.
fn with_mirror(node_health: Health) -> TestStore {
    let mut store = with_edge(ANY);
    store.apply(at(1), write(FIRST, Vec::new(), true));
    let mut ops =
        vec![node("vm", None, "a"), instance("vm", "web", "web"), instance("vm", "db", "db")];
    for op in &mut ops {
        if let CatalogOp::PutNode(NodeDef { meta, .. })
        | CatalogOp::PutInstance { def: ServiceDef { meta, .. }, .. } = op
        {
            meta.insert(crate::IMPORT_MARK.to_owned(), crate::MIRRORED.to_owned());
        }
    }
    for (id, instance) in [("disk", None), ("old-web", Some("web")), ("old-db", Some("db"))] {
        let mut def = CheckDef::new(id, id, CheckKind::Static);
        def.service_id = instance.map(Into::into);
        let status = if instance.is_none() { node_health } else { Health::Passing };
        let node = Folded::new("vm");
        let source = Source::Catalog;
        ops.push(CatalogOp::PutCheck { node, def, status, output: String::new(), source });
    }
    assert_eq!(store.apply(at(1), Command::Catalog(ops)), Outcome::Done);
    store
}

#[test]
fn an_agent_gets_a_mirrored_name_if_it_may_run_all_services_there() {
    for rival in rivals() {
        assert!(is_admitted(&with_mirror(Health::Passing).apply(at(2), rival)));
    }
    let refused = Outcome::Refused(CommandRejected::ExternalNode("vm".into()));
    assert_eq!(with_mirror(Health::Passing).apply(at(2), join("vm", 8, LIMITED)), refused);
}

#[test]
fn what_an_agent_takes_over_loses_consuls_checks() {
    let vm = Folded::new("vm");
    for (node_health, remaining) in [(Health::Passing, vec!["old-db"]), (Health::Critical, vec![])]
    {
        let mut store = with_mirror(node_health);
        let mut probe = CheckDef::new("new-web", "new-web", CheckKind::Static);
        probe.service_id = Some("web".into());
        assert_eq!(store.state.mirrored_health(&vm, &probe), Some(node_health));
        store.apply(at(2), claim(SECOND));
        let def = ServiceDef::new("web", "web");
        let web = CatalogOp::PutInstance { node: vm.clone(), def, source: Source::Config };
        let ops = vec![node("vm", Some(EDGE), "a"), web];
        assert_eq!(store.apply(at(2), write(SECOND, ops, false)), Outcome::Done);
        let checks: Vec<&str> = store.state.checks_on_node(&vm).map(|row| &*row.def.id).collect();
        assert_eq!(checks, remaining);
        assert_eq!(store.state.instance(&vm, "db").is_some(), node_health == Health::Passing);
        assert_eq!(store.state.mirrored_health(&vm, &probe), None);
    }
}

#[test]
fn an_agent_without_a_valid_token_cannot_challenge() {
    let mut store = with_edge(ANY);
    let refused = Outcome::Refused(CommandRejected::NoToken(TokenId(77)));
    assert_eq!(store.apply(at(1), join("vm", 8, TokenId(77))), refused);
    assert_eq!(store.state.claim(EDGE).unwrap().challenge, None);
}

#[test]
fn the_node_of_a_limited_edge_has_only_its_services() {
    let mut store = with_edge(LIMITED);
    let encoded = store.state.encode(SnapshotScope::Server);
    store.state = State::decode(&encoded, SnapshotScope::Server).unwrap();
    assert!(store.state.token_services(LIMITED).is_some());
    assert_eq!(store.apply(at(1), Command::TokenRetire(LIMITED)), Outcome::Done);
    let writes = |name: &str| {
        let ops = vec![instance("vm", "web", name)];
        let key = InstanceKey::new(&Folded::new("vm"), "web");
        let txn = vec![ConsulTxnOp::Instance(key, RowOp::Set(ServiceDef::new("web", name)))];
        [write(FIRST, ops.clone(), false), Command::Catalog(ops), Command::ConsulTxn(txn)]
    };
    for (name, expected) in [("db", 0), ("WEB", 1)] {
        for command in writes(name) {
            store.apply(at(1), command);
            assert_eq!(store.state.instances(name).count(), expected, "{name}");
            let id = "web".into();
            let remove = CatalogOp::RemoveInstance { node: Folded::new("vm"), id };
            store.apply(at(1), Command::Catalog(vec![remove]));
        }
    }
}

#[test]
fn a_limited_edge_inherits_no_other_service() {
    let mut store = with_edge(ANY);
    // Later levels refuse this join.
    store.state.identity.level = Feature::NodeGuard.level() - 1;
    let ops = vec![instance("vm", "db", "db"), instance("vm", "web", "web")];
    store.apply(at(1), write(FIRST, ops, true));
    assert!(is_admitted(&store.apply(at(1), join("vm", 8, LIMITED))));
    assert_eq!(["db", "web"].map(|name| store.state.instances(name).count()), [0, 1]);
}

#[test]
fn a_limited_token_replaces_no_node_with_other_services() {
    let guarded = Feature::NodeGuard.level();
    for (level, service, nonce, token, may_join) in [
        (guarded, "db", 8, LIMITED, false),
        (guarded, "WEB", 8, LIMITED, true),
        (guarded, "db", 8, ANY, true),
        // The holder itself, with another token.
        (guarded, "db", 7, LIMITED, true),
        (guarded - 1, "db", 8, LIMITED, true),
    ] {
        for has_stopped in [true, false] {
            let mut store = with_edge(ANY);
            store.state.identity.level = level;
            let ops = vec![instance("vm", "one", service)];
            assert_eq!(store.apply(at(1), write(FIRST, ops, has_stopped)), Outcome::Done);
            let Command::Name(NameCommand::Join(admission)) = join("VM", nonce, token) else {
                panic!()
            };
            let rival = Command::Name(NameCommand::Join(Admission { level, ..admission }));
            if !has_stopped {
                assert_eq!(store.apply(at(1), rival.clone()), Outcome::Challenged(EDGE));
            }
            let outcome = store.apply(at(9), rival);
            assert_eq!(is_admitted(&outcome), may_join, "{level} {service} {nonce}: {outcome:?}");
            if !may_join {
                let refusal = CommandRejected::NodeHasOtherServices(NodeName::new("vm").unwrap());
                assert_eq!(outcome, Outcome::Refused(refusal));
                assert_eq!(store.state.instances(service).count(), 1);
                assert_eq!(store.apply(at(10), claim(SECOND)), Outcome::Done, "the holder returns");
            }
        }
    }
}

#[test]
fn a_limited_edge_passes_on_no_change_of_another_service() {
    let mut store = with_edge(LIMITED);
    let check_of = |instance: Option<&str>| CheckDef {
        service_id: instance.map(Into::into),
        ..CheckDef::new("c", "c", CheckKind::Static)
    };
    let reserved = |id: &str| CheckDef { id: id.into(), ..check_of(Some("web")) };
    let on_db = check("ext", check_of(Some("db")), Source::Catalog);
    let rows = vec![node("ext", Some(NodeId(1)), "a"), instance("ext", "db", "db"), on_db.clone()];
    assert_eq!(store.apply(at(1), Command::Catalog(rows)), Outcome::Done);
    let ext = || Folded::new("ext");
    let is_allowed = |op: CatalogOp| {
        let command = Command::Catalog(vec![op]).by(Caller::Nobody);
        store.state.check_service_limit(EDGE, &command).is_ok()
    };
    let status = Health::Critical;
    for op in [
        instance("ext", "db2", "db"),
        instance("ext", "db", "web"),
        on_db,
        check("ext", CheckDef::new("n", "n", CheckKind::Static), Source::Catalog),
        check("ext", check_of(Some("web")), Source::Catalog),
        check("ext", reserved("_service_maintenance:db"), Source::Catalog),
        check("ext", reserved("_node_maintenance"), Source::Catalog),
        node("ext", None, "b"),
        CatalogOp::Report { node: ext(), check: "c".into(), status, output: String::new() },
        CatalogOp::RemoveCheck { node: ext(), id: "c".into() },
        CatalogOp::RemoveInstance { node: ext(), id: "db".into() },
        CatalogOp::RemoveNode(ext()),
    ] {
        assert!(!is_allowed(op.clone()), "{op:?}");
    }
    for op in [node("ext", None, "a"), node("new", None, "b"), instance("ext", "web", "web")] {
        assert!(is_allowed(op.clone()), "{op:?}");
    }
}

#[test]
fn only_changed_claims_are_reported() {
    let (mut store, mut seen) = (with_edge(ANY), SeenClaims::default());
    assert_eq!(store.state.take_changed_claims(&mut seen), [EDGE]);
    assert!(is_admitted(&store.apply(at(1), join("other", 8, ANY))));
    let (id, addr) = (NodeId(3), [127, 0, 0, 2].into());
    store.apply(at(1), Command::Name(NameCommand::Claim { id, run: SECOND, addr }));
    assert_eq!(store.state.take_changed_claims(&mut seen), [id]);
    assert_eq!(store.state.take_changed_claims(&mut seen), []);
    assert_eq!(store.apply(at(2), join("vm", 9, ANY)), Outcome::Challenged(EDGE));
    assert_eq!(store.state.take_changed_claims(&mut seen), [EDGE]);
}
