//! The policies of a new join token decide what its agents register.

use std::time::Duration;

use remora_access::{AclCommand, DefaultPolicy, PolicyPut};
use remora_model::{
    AclId, ClusterTime, Feature, Folded, NodeId, NodeName, Role, ServiceDef, Source, TokenId,
};

use super::replacement::run;
use super::{TestStore, founder};
use crate::names::{NameCommand, NamedTokenPut};
use crate::{
    Admission, CatalogOp, Command, CommandRejected, LEVEL, NodeDef, Outcome, TokenDef, TokenPut,
};

const POLICY: AclId = AclId(9);
const TOKEN: TokenId = TokenId(9);
const READS: &str = r#"service "api" { policy = "read" }"#;
const WRITES: &str = r#"service "api" { policy = "write" }"#;

fn set_rules(store: &mut TestStore, rules: &str) {
    let new = store.state.acl().policy(POLICY).is_none();
    let put = PolicyPut { new, ..PolicyPut::made(POLICY, "app", rules) };
    run(store, Command::Acl(AclCommand::PolicyPut(put)));
}

fn enable(store: &mut TestStore, default: DefaultPolicy) {
    run(store, Command::Acl(AclCommand::Enable { default, created: 0 }));
}

/// Returns a cluster at [`LEVEL`] with a token that was created at `level`.
fn with_token(level: u32, role: Role, rules: &str, services: Option<&[&str]>) -> TestStore {
    let mut store = TestStore::founded_at(level);
    enable(&mut store, DefaultPolicy::Deny);
    set_rules(&mut store, rules);
    let def = TokenDef { id: TOKEN, role, public: vec![0; 65].into() };
    let put = NamedTokenPut {
        token: TokenPut { def, ttl: None, uses: None },
        policies: Some([POLICY].into()),
        services: services.map(|names| names.iter().map(|name| Folded::new(name)).collect()),
        name: None,
        server: None,
    };
    run(&mut store, Command::Name(NameCommand::NamedTokenPut(Box::new(put))));
    run(&mut store, Command::AddMember(founder()));
    run(&mut store, Command::RaiseFeatureLevel(LEVEL));
    store
}

fn admission(nonce: u128, role: Role, token: TokenId) -> Admission {
    Admission { name: NodeName::new("host").unwrap(), nonce, role, token: Some(token), ..founder() }
}

fn join(store: &mut TestStore, role: Role, token: TokenId) -> NodeId {
    run(store, Command::Name(NameCommand::Join(admission(2, role, token))));
    let id = store.state.member_named("host").unwrap().id;
    let node = NodeDef {
        name: "host".into(),
        agent: Some(id),
        uuid: Box::default(),
        address: "127.0.0.1".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::from_secs(10),
    };
    run(store, Command::Catalog(vec![CatalogOp::PutNode(node)]));
    id
}

fn register(store: &mut TestStore, name: &str) -> Outcome {
    let (node, def) = (Folded::new("host"), ServiceDef::new(name, name));
    let op = CatalogOp::PutInstance { node, def, source: Source::Config };
    store.apply(ClusterTime(0), Command::Catalog(vec![op]))
}

fn is_listed(store: &TestStore) -> bool {
    store.state.instance(&Folded::new("host"), "api").is_some()
}

#[test]
fn an_agent_registers_what_its_token_allows() {
    let old = Feature::RegistrationByPolicy.level() - 1;
    let all_but_api = format!(r#"service_prefix "" {{ policy = "write" }} {READS}"#);
    for (level, role, rules, services, service, expected) in [
        (LEVEL, Role::Edge, READS, None, "api", false),
        (LEVEL, Role::Relay, READS, None, "api", false),
        (LEVEL, Role::Edge, "", None, "api", false),
        (LEVEL, Role::Edge, WRITES, None, "api", true),
        (LEVEL, Role::Edge, WRITES, None, "API", true),
        (LEVEL, Role::Edge, WRITES, None, "db", false),
        (LEVEL, Role::Edge, &all_but_api, None, "db", true),
        (LEVEL, Role::Edge, &all_but_api, None, "API", false),
        (LEVEL, Role::Edge, &all_but_api, Some(&["web"][..]), "db", false),
        (LEVEL, Role::Edge, READS, Some(&["api"]), "api", false),
        (old, Role::Edge, READS, None, "api", true),
        (old, Role::Edge, READS, Some(&["api"]), "api", true),
    ] {
        let mut store = with_token(level, role, rules, services);
        let is_unlimited = store.state.unlimited_tokens().any(|row| row.def.id == TOKEN);
        assert_eq!(is_unlimited, level == old && services.is_none());
        join(&mut store, role, TOKEN);
        // Neither lifts the limit.
        run(&mut store, Command::TokenRetire(TOKEN));
        enable(&mut store, DefaultPolicy::Allow);
        let outcome = register(&mut store, service);
        assert_eq!(outcome == Outcome::Done, expected, "{level} {rules} {service}: {outcome:?}");
    }
}

#[test]
fn the_refusal_names_the_missing_rule() {
    let mut store = with_token(LEVEL, Role::Edge, READS, None);
    join(&mut store, Role::Edge, TOKEN);
    let Outcome::Refused(refusal) = register(&mut store, "api") else { panic!("it is registered") };
    assert!(refusal.to_string().contains(WRITES), "{refusal}");
}

#[test]
fn an_instance_lasts_as_long_as_its_rule() {
    let mut store = with_token(LEVEL, Role::Edge, WRITES, None);
    join(&mut store, Role::Edge, TOKEN);
    register(&mut store, "api");
    set_rules(&mut store, &format!(r#"{WRITES} key "a" {{ policy = "read" }}"#));
    assert!(is_listed(&store));
    set_rules(&mut store, READS);
    assert!(!is_listed(&store));

    run(&mut store, Command::Acl(AclCommand::Disable));
    assert_eq!(register(&mut store, "api"), Outcome::Done);
    enable(&mut store, DefaultPolicy::Deny);
    assert!(!is_listed(&store));

    set_rules(&mut store, WRITES);
    assert_eq!(register(&mut store, "api"), Outcome::Done);
    run(&mut store, Command::Acl(AclCommand::PolicyDelete(POLICY)));
    assert!(!is_listed(&store));
}

#[test]
fn a_reader_cannot_take_over_the_node_of_a_host_that_is_down() {
    for (rules, is_admitted) in [(READS, false), (WRITES, true)] {
        let mut store = with_token(LEVEL, Role::Edge, rules, None);
        let id = join(&mut store, Role::Edge, TokenId(2));
        register(&mut store, "api");
        run(&mut store, Command::MarkAgentFailed { nodes: vec![id], term: 1 });
        let rival = Command::Name(NameCommand::Join(admission(3, Role::Edge, TOKEN)));
        // The first attempt may only challenge the holder.
        let mut outcome = store.apply(ClusterTime(0), rival.clone());
        if matches!(outcome, Outcome::Challenged(_)) {
            outcome = store.apply(ClusterTime(60_000), rival);
        }
        match outcome {
            Outcome::Admitted { .. } => assert!(is_admitted),
            Outcome::Refused(CommandRejected::NodeHasOtherServices(_)) => assert!(!is_admitted),
            other => panic!("{other:?}"),
        }
        assert!(is_listed(&store));
    }
}

#[test]
fn a_token_with_the_management_policy_is_listed_as_unlimited() {
    let mut store = with_token(LEVEL, Role::Edge, READS, None);
    let is_listed =
        |store: &TestStore| store.state.unlimited_tokens().any(|row| row.def.id == TOKEN);
    assert!(!is_listed(&store));
    store.state.token_policies.insert(TOKEN, [POLICY, remora_access::MANAGEMENT].into());
    assert!(is_listed(&store));
}
