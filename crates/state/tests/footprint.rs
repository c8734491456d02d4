//! The heap memory of a server's state, in requested bytes. Unit tests can't measure it, because
//! their trees have narrower nodes. `scripts/bench keys instances` measures resident memory.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::time::Duration;

use remora_access::{
    AclCommand, AclTokenPut, DefaultPolicy, EncryptedSecret, PolicyPut, SecretId, UserCommand,
};
use remora_model::{
    AclId, Applied, CheckDef, CheckKind, ClusterTime, Digest, Folded, Health, HttpTarget, LeaseId,
    NodeId, NodeName, QueryId, Role, ServiceDef, SessionId, Source, Target,
};
use remora_state::{
    Admission, CatalogOp, ClusterBootstrap, Command, CommandRejected, KvCommand, MajorityCapacity,
    NodeDef, Outcome, PRESENT, Proposal, Put, QueryDef, Resource, SessionDef, SnapshotScope, State,
    presence_check,
};

const COUNT: usize = 5000;
const VALUE_BYTES: usize = 100;

fn try_apply(state: &mut State, command: Command) -> Result<(), CommandRejected> {
    let at = Applied { term: 1, index: state.applied().index + 1 };
    let (outcome, changes) = state.apply(at, &Proposal { stamp: ClusterTime(at.index), command });
    state.apply_changes(&changes);
    if let Outcome::Refused(refusal) = outcome { Err(refusal) } else { Ok(()) }
}

fn apply(state: &mut State, command: Command) {
    try_apply(state, command).unwrap();
}

fn bootstrapped() -> State {
    let cluster = ClusterBootstrap::unshared(NodeName::new("server").unwrap());
    let mut state = State::new(SnapshotScope::Server);
    apply(&mut state, Command::Bootstrap(cluster));
    state
}

/// Returns the memory that stays allocated per command, for `COUNT` commands.
fn bytes_per_command(state: &mut State, command: impl Fn(usize) -> Command) -> usize {
    let allocated = allocation_counter::measure(|| {
        (0..COUNT).for_each(|number| apply(state, command(number)));
    });
    allocated.bytes_current as usize / COUNT
}

fn put(number: usize) -> Command {
    Command::Put(Put {
        key: format!("keys/{:08}", number * 7919 % COUNT).into(),
        value: vec![b'v'; VALUE_BYTES].into(),
        lease: LeaseId::NONE,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

fn node_name(instance: usize) -> String {
    format!("node-{}", instance % (COUNT / 10))
}

/// Registers an instance with a check. A node has 10 instances, and a service 100.
fn register(number: usize) -> Command {
    let name = node_name(number);
    let (node, source) = (Folded::new(&name), Source::Api);
    let put_node = CatalogOp::PutNode(NodeDef {
        name: name.into(),
        agent: None,
        uuid: Box::default(),
        address: "10.0.0.1".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::ZERO,
    });
    let id = format!("instance-{number:08}");
    let def = ServiceDef::new(&id, &format!("service-{}", number / 100));
    let mut check = CheckDef::new(&format!("service:{id}"), "http", CheckKind::Static);
    check.service_id = Some(def.id.clone());
    let (status, output) = (Health::Passing, String::new());
    Command::Catalog(vec![
        put_node,
        CatalogOp::PutInstance { node: node.clone(), def, source },
        CatalogOp::PutCheck { node, def: check, status, output, source },
    ])
}

#[test]
fn a_key_and_an_old_version_take_little_beyond_their_value() {
    let mut state = bootstrapped();
    let key = bytes_per_command(&mut state, put) - VALUE_BYTES;
    assert!(key <= 270, "a key takes {key} bytes");
    let version = bytes_per_command(&mut state, put) - VALUE_BYTES;
    assert!(version <= 270, "an old version takes {version} bytes");
}

#[test]
fn an_instance_with_a_check_takes_less_than_a_kilobyte() {
    let instance = bytes_per_command(&mut bootstrapped(), register);
    assert!(instance <= 760, "an instance takes {instance} bytes");
}

/// Returns what a pod's sidecar adds to the cluster. A service has 20 pods.
fn pod(number: usize) -> Vec<Command> {
    let service = format!("service-{:04}", number / 20);
    let name = format!("{service}-5d8f7c9b64-{number:05}");
    let address = format!("10.1.{}.{}", number / 256, number % 256);
    let admission = Admission {
        nonce: number as u128,
        role: Role::Edge,
        ..ClusterBootstrap::unshared(NodeName::new(&name).unwrap()).founder
    };
    let tags = ["lan", "lan_ipv4", "wan", "wan_ipv4"];
    let node = NodeDef {
        name: name.as_str().into(),
        agent: None,
        uuid: format!("{number:036x}").into(),
        address: address.as_str().into(),
        tagged_addresses: tags.map(|tag| (tag.to_owned(), address.as_str().into())).into(),
        meta: Default::default(),
        presence_ttl: Duration::ZERO,
    };
    let def = ServiceDef::new(&service, &service);
    let kind = CheckKind::probe(Target::Http(HttpTarget::get("")), Duration::ZERO, Duration::ZERO);
    let mut probe = CheckDef::new(&format!("service:{service}"), "http", kind);
    probe.service_id = Some(def.id.clone());
    let put_check = |def, output| {
        let (node, status) = (Folded::new(&name), Health::Passing);
        CatalogOp::PutCheck { node, def, status, output, source: Source::Config }
    };
    let rows = vec![
        CatalogOp::PutNode(node),
        CatalogOp::PutInstance { node: Folded::new(&name), def, source: Source::Config },
        put_check(presence_check(), PRESENT.to_owned()),
        put_check(probe, format!("HTTP GET http://{address}:8080/health: 200 OK Output: ok")),
    ];
    vec![Command::AddMember(admission), Command::Catalog(rows)]
}

#[test]
fn the_pods_of_a_service_share_what_they_have_in_common() {
    let mut server = bootstrapped();
    let logged = allocation_counter::measure(|| {
        (1..=COUNT).flat_map(pod).for_each(|command| apply(&mut server, command));
    });
    let pod = logged.bytes_current as usize / COUNT;
    assert!(pod <= 1160, "a pod takes {pod} bytes");
}

/// Returns a registration whose three rows are edited.
fn registration(
    number: usize,
    edit: impl Fn(&mut NodeDef, &mut ServiceDef, &mut CheckDef),
) -> Vec<Command> {
    use CatalogOp::{PutCheck, PutInstance, PutNode};
    let mut command = register(number);
    if let Command::Catalog(ops) = &mut command
        && let [PutNode(node), PutInstance { def: service, .. }, PutCheck { def, .. }] =
            &mut ops[..]
    {
        edit(node, service, def);
    }
    vec![command]
}

fn names(number: usize) -> impl Iterator<Item = String> {
    (0..32).map(move |item| format!("{number}-{item}"))
}

fn leased_key(number: usize) -> Vec<Command> {
    let Command::Put(put) = put(number) else { unreachable!() };
    let lease = LeaseId(number as i64);
    vec![
        Command::LeaseGrant { id: lease, ttl: Duration::from_secs(9) },
        Command::Put(Put { lease, ..put }),
    ]
}

fn lock(number: usize) -> Vec<Command> {
    let session = SessionId(number as u128);
    let def = SessionDef {
        id: session,
        name: String::new(),
        node: node_name(0).into(),
        behavior: Default::default(),
        ttl: None,
        ttl_text: String::new(),
        lock_delay: 0,
        node_checks: vec!["service:instance-00000000".into()],
        service_checks: None,
        checks: Vec::new(),
    };
    let acquire =
        KvCommand::Acquire { key: number.to_string().into(), value: "".into(), flags: 0, session };
    vec![Command::SessionCreate(def), Command::Kv(acquire)]
}

fn probe(number: usize) -> Vec<Command> {
    let headers = names(number).map(|name| (name.clone(), vec![name])).collect();
    let target = Target::Http(HttpTarget { headers, ..HttpTarget::get("http://localhost/") });
    let kind = CheckKind::probe(target, Duration::ZERO, Duration::ZERO);
    registration(number, |_, _, check| check.kind = kind.clone())
}

fn query(number: usize) -> Vec<Command> {
    let mut def = QueryDef {
        id: QueryId(number as u128),
        name: number.to_string(),
        session: None,
        token: String::new(),
        template: Default::default(),
        target: Default::default(),
        ttl: None,
        ttl_text: String::new(),
    };
    def.target.node_meta = Some(names(number).map(|name| (name.clone(), name)).collect());
    vec![Command::QueryPut { def, new: true }]
}

fn policy(number: usize) -> Vec<Command> {
    let rules: String =
        names(number).map(|name| format!("key {name:?}{{policy=\"read\"}}\n")).collect();
    let put = PolicyPut::made(AclId((number as u128) << 64), &format!("p{number}"), &rules);
    vec![Command::Acl(AclCommand::PolicyPut(put))]
}

fn token(number: usize) -> Vec<Command> {
    let digest = Digest(format!("{number:032}").into_bytes().try_into().unwrap());
    let secret = SecretId::Sealed { digest, sealed: EncryptedSecret(vec![0; 64].into()) };
    let put = AclTokenPut::new(AclId((number as u128) << 64), Some(secret));
    vec![Command::Acl(AclCommand::TokenPut(put))]
}

type Rows = fn(usize) -> Vec<Command>;

const TABLES: [(&str, Rows); 12] = [
    ("keys", |n| vec![put(n)]),
    ("leases", leased_key),
    ("sessions", lock),
    ("instances", |n| vec![register(n)]),
    ("services", |n| registration(n, |_, it, _| it.name = format!("s{n}").into())),
    ("tags", |n| registration(n, |_, it, _| it.tags = names(n).map(Into::into).collect())),
    ("meta", |n| registration(n, |it, _, _| it.meta = names(n).zip(names(n)).collect())),
    ("probes", probe),
    ("queries", query),
    ("policies", policy),
    ("tokens", token),
    ("users", |n| {
        vec![Command::Account(UserCommand::UserAdd {
            name: format!("{n:0256}").into(),
            hash: None,
        })]
    }),
];

#[test]
fn every_table_is_refused_before_its_real_memory_exceeds_the_capacity() {
    const CAPACITY: u64 = 2 << 20;
    for (table, rows) in TABLES {
        let mut state = bootstrapped();
        apply(&mut state, register(0));
        apply(
            &mut state,
            Command::Acl(AclCommand::Enable { default: DefaultPolicy::Allow, created: 0 }),
        );
        let capacity = MajorityCapacity {
            quota: CAPACITY / 2 * 3,
            memory_quota: CAPACITY / 2 * 3,
            ceiling: 0,
            server: NodeId(1),
            resource: Resource::Memory,
            total: CAPACITY,
            available: CAPACITY,
            restore: 0,
        };
        apply(&mut state, Command::MajorityCapacity(capacity));
        let allocated = allocation_counter::measure(|| {
            let filled = (1..COUNT).flat_map(rows).try_for_each(|it| try_apply(&mut state, it));
            assert!(
                matches!(filled, Err(CommandRejected::OverCapacity { .. })),
                "{table}: {filled:?}"
            );
        });
        let (real, counted) = (allocated.bytes_current as u64, state.usage().total());
        assert!(
            real <= counted && counted <= CAPACITY.min(3 * real),
            "{table}: {real} count as {counted}"
        );
    }
}
