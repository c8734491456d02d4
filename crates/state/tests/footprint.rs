//! The heap memory of a server's state, in requested bytes. Unit tests can't measure it, because
//! their trees have narrower nodes. `scripts/bench keys instances` measures resident memory.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::time::Duration;

use remora_model::{
    Applied, CheckDef, CheckKind, ClusterTime, Folded, Health, LeaseId, NodeName, ServiceDef,
    Source,
};
use remora_state::{
    CatalogOp, ClusterBootstrap, Command, NodeDef, Outcome, Proposal, Put, SnapshotScope, State,
};

const COUNT: usize = 5000;
const VALUE_BYTES: usize = 100;

fn apply(state: &mut State, command: Command) {
    let at = Applied { term: 1, index: state.applied().index + 1 };
    let (outcome, changes) = state.apply(at, &Proposal { stamp: ClusterTime(at.index), command });
    assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    state.apply_changes(&changes);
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
        uuid: String::new(),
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
