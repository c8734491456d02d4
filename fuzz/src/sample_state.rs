//! A state with keys, services and a prepared query, for the targets that read one.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use remora_access::{AclCommand, DefaultPolicy};
use remora_model::{
    Applied, CheckDef, CheckKind, ClusterTime, Folded, Health, NodeName, QueryId, ServiceDef,
    Source,
};
use remora_state::{
    CatalogOp, ClusterBootstrap, Command, KvCommand, NodeDef, Outcome, Proposal, QueryDef,
    QueryTarget, QueryTemplate, SnapshotScope, State,
};

pub static STATE: LazyLock<Arc<State>> = LazyLock::new(|| {
    let mut state = State::new(SnapshotScope::Server);
    let bootstrap = Command::Bootstrap(ClusterBootstrap::unshared(agent()));
    for command in [bootstrap].into_iter().chain(commands()) {
        let outcome = apply(&mut state, command);
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }
    Arc::new(state)
});

pub fn agent() -> NodeName {
    NodeName::new("n1").unwrap()
}

/// Applies a command as the next log entry.
pub fn apply(state: &mut State, command: Command) -> Outcome {
    let index = state.applied().index + 1;
    let proposal = Proposal { stamp: ClusterTime(index), command };
    let (outcome, changes) = state.apply(Applied { term: 1, index }, &proposal);
    state.apply_changes(&changes);
    outcome
}

/// Returns the commands that fill the state.
pub fn commands() -> Vec<Command> {
    vec![
        Command::Acl(AclCommand::Enable { default: DefaultPolicy::Allow, created: 0 }),
        set_key("app/color", "blue"),
        set_key("app/port", "8080"),
        set_key("app/db/host", "db.example"),
        set_key("app/json", r#"{"a": [1, 2.5, "x", null], "b": {"c": true}}"#),
        set_key("flags/beta", ""),
        register("foo", "10.0.0.1", "web", Health::Passing),
        register("bar", "2001:db8::1", "web", Health::Warning),
        register("baz", "db.example", "db", Health::Passing),
        register("qux", "foo.node.consul", "alias", Health::Passing),
        put_query(),
    ]
}

fn set_key(key: &'static str, value: &'static str) -> Command {
    let key = key.as_bytes().to_vec().into();
    Command::Kv(KvCommand::Set { key, value: value.into(), flags: 0, cas: None })
}

fn register(node: &str, address: &str, service: &str, status: Health) -> Command {
    let meta = remora_model::Meta::from([("zone".to_owned(), "a".to_owned())]);
    let node_def = NodeDef {
        name: node.into(),
        agent: None,
        uuid: Box::default(),
        address: address.into(),
        tagged_addresses: Default::default(),
        meta: meta.clone(),
        presence_ttl: Duration::from_secs(10),
    };
    let tags = vec!["v1".into(), "v1.2".into()];
    let def = ServiceDef { port: 80, tags, meta, ..ServiceDef::new(service, service) };
    let mut check = CheckDef::new("check", "check", CheckKind::Static);
    check.service_id = Some(service.into());
    let node = Folded::new(node);
    let source = Source::Catalog;
    Command::Catalog(vec![
        CatalogOp::PutNode(node_def),
        CatalogOp::PutInstance { node: node.clone(), def, source },
        CatalogOp::PutCheck { node, def: check, status, output: String::new(), source },
    ])
}

fn put_query() -> Command {
    let regexp = "^geo-(.*)$".to_owned();
    let def = QueryDef {
        id: QueryId(1),
        name: "geo-".to_owned(),
        session: None,
        token: String::new(),
        template: QueryTemplate { is_set: true, regexp, remove_empty_tags: true },
        target: QueryTarget { service: "${match(1)}".to_owned(), ..QueryTarget::default() },
        ttl: None,
        ttl_text: String::new(),
    };
    Command::QueryPut { def, new: true }
}
