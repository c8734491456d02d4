//! Benchmark of the replicated state. It measures writes, reads, snapshots and the pruning of
//! history. Run it with `cargo bench -p remora-benches --bench state`.

use std::hint::black_box;
use std::time::{Duration, Instant};

use bytes::Bytes;

use remora_model::{
    Applied, CheckDef, CheckKind, ClusterTime, Folded, Health, KeyRange, LeaseId, NodeName,
    ServiceDef, Source,
};
use remora_replica::{Replica, Writer};
use remora_state::{
    CatalogOp, ClusterBootstrap, Command, KvCommand, NodeDef, Proposal, Put, RangeQuery,
    SnapshotScope, State, Topic,
};

const KEYS: usize = 100_000;
const SERVICES: usize = 1_000;
const INSTANCES: usize = 3;
/// Instances of each service in a cluster with 100,000 instances.
const MANY: usize = 100;

fn main() {
    let (mut writer, replica) = bootstrapped();
    fill(&mut writer);
    println!("{KEYS} keys, {SERVICES} services of {INSTANCES} instances\n");
    writes(&mut writer);
    reads(&replica.snapshot());
    past_reads(&replica.snapshot());
    waiters(&mut writer, &replica);
    snapshots(&replica.snapshot(), SnapshotScope::Server);
    housekeeping(&mut writer);
    let (mut writer, replica) = bootstrapped();
    register(&mut writer, MANY);
    println!("\n{} instances with a check each, as an edge gets them:", SERVICES * MANY);
    snapshots(&replica.snapshot(), SnapshotScope::Shared);
}

/// Runs `work` `times` times, and prints the average duration.
fn measure(what: &str, times: usize, mut work: impl FnMut(usize)) {
    let start = Instant::now();
    (0..times).for_each(&mut work);
    report(what, start.elapsed(), times);
}

fn report(what: &str, took: Duration, times: usize) {
    let each = took.as_secs_f64() / times as f64;
    println!("{what:<58} {:>12.3} us {:>12.0}/s", each * 1e6, 1.0 / each);
}

fn writes(writer: &mut Writer) {
    for batch in [1, 16, 256] {
        let what = format!("put: evaluate, apply, publish every {batch}");
        measure(&what, KEYS, |n| {
            apply(writer, put(key(n * 7919 % KEYS)));
            if n % batch == 0 {
                writer.publish();
            }
        });
    }
    let report = |n: usize| CatalogOp::Report {
        node: Folded::new(&format!("node-{}", n % INSTANCES)),
        check: format!("check-{}", n % SERVICES).into(),
        status: if (n / SERVICES).is_multiple_of(2) { Health::Warning } else { Health::Passing },
        output: String::new(),
    };
    measure("check report: evaluate, apply, publish", 10_000, |n| {
        apply(writer, Command::Catalog(vec![report(n)]));
        writer.publish();
    });
}

fn reads(state: &State) {
    let keys: Vec<Bytes> = (0..KEYS).map(key).collect();
    measure("get a key", KEYS, |n| {
        black_box(state.key(&keys[n * 7919 % KEYS]));
    });
    measure("get a key that is absent", KEYS, |n| {
        black_box(state.key(&keys[n][1..]));
    });
    let services: Vec<String> = (0..SERVICES).map(|n| format!("service-{n}")).collect();
    measure("healthy instances of a service, endpoints", KEYS, |n| {
        let healthy = state.healthy(&services[n % SERVICES], None);
        black_box(healthy.filter_map(|view| view.endpoint(false)).count());
    });
    measure("clone of the state", KEYS, |_| {
        black_box(state.clone());
    });
}

fn past_reads(state: &State) {
    let at = |revision, range| RangeQuery { revision, ..RangeQuery::new(range) };
    for age in [1_000, 2 * KEYS as i64] {
        let revision = state.revision() - age;
        measure(&format!("get a key {age} revisions ago"), KEYS, |n| {
            black_box(state.range(&at(revision, KeyRange::one(key(n * 7919 % KEYS)))).is_ok());
        });
        let all = at(revision, KeyRange::prefix(&Bytes::new()));
        measure(&format!("all keys {age} revisions ago"), 5, |_| {
            black_box(state.range(&all).is_ok());
        });
        let page = RangeQuery { limit: 500, ..all };
        measure(&format!("a page of 500 keys {age} revisions ago"), 5, |_| {
            black_box(state.range(&page).is_ok());
        });
    }
}

fn waiters(writer: &mut Writer, replica: &Replica) {
    let topic = || Topic::Key(key(1));
    let mut waiting: Vec<_> = (0..10_000).map(|_| replica.watch([topic()])).collect();
    measure("watch and drop beside 10,000 waiters on one topic", KEYS, |_| {
        drop(replica.watch([topic()]));
    });
    measure("put beside 10,000 waiters on another key", 10_000, |_| {
        apply(writer, put(key(2)));
        writer.publish();
    });
    measure("put that wakes 10,000", 10, |_| {
        apply(writer, put(key(1)));
        writer.publish();
    });
    waiting.clear();
}

fn snapshots(state: &State, scope: SnapshotScope) {
    let bytes = state.encode(scope);
    println!("snapshot: {:.1} MB", bytes.len() as f64 / 1e6);
    measure("encode a snapshot", 3, |_| {
        black_box(state.encode(scope));
    });
    measure("decode a snapshot", 3, |_| {
        black_box(State::decode(&bytes, scope).is_ok());
    });
    measure("checksum", 3, |_| {
        black_box(state.checksum(SnapshotScope::Shared));
    });
}

fn housekeeping(writer: &mut Writer) {
    let prune = |at| Command::PruneHistory { tombstones: at, history: at };
    measure("prune history: nothing to do", 1_000, |_| {
        apply(writer, prune(ClusterTime(0)));
    });
    measure("delete a key: evaluate, apply, publish", KEYS, |n| {
        apply(writer, Command::Kv(KvCommand::Delete { key: key(n), cas: None }));
        writer.publish();
    });
    measure("prune history: nothing to do beside 100,000 deletions", 1_000, |_| {
        apply(writer, prune(ClusterTime(0)));
    });
    for (prefix, where_) in [("config/", "all of them"), ("other/", "none of them")] {
        measure(&format!("newest change of a prefix with {where_}"), 1_000, |_| {
            black_box(writer.state().prefix_index(prefix.as_bytes()));
        });
    }
    let revisions = writer.state().history().map_or(0, |history| history.from(0).count());
    println!("{revisions} revisions, {KEYS} deletions:");
    let now = writer.state().stamp();
    measure("prune history: everything", 1, |_| {
        apply(writer, prune(now.plus(Duration::from_secs(1))));
    });
    writer.publish();
}

fn apply(writer: &mut Writer, command: Command) {
    let index = writer.state().applied().index + 1;
    let proposal = Proposal { stamp: ClusterTime(index), command };
    black_box(writer.apply(Applied { term: 1, index }, &proposal));
}

fn key(n: usize) -> Bytes {
    format!("config/app/{n:08}").into()
}

fn put(key: Bytes) -> Command {
    Command::Put(Put {
        key,
        value: Bytes::from(vec![b'v'; 64]),
        lease: LeaseId::NONE,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

fn bootstrapped() -> (Writer, Replica) {
    let (mut writer, replica) = remora_replica::new(SnapshotScope::Server);
    let name = NodeName::new("node-0").unwrap_or_else(|error| unreachable!("{error}"));
    apply(&mut writer, Command::Bootstrap(ClusterBootstrap::unshared(name)));
    (writer, replica)
}

fn fill(writer: &mut Writer) {
    for n in 0..KEYS {
        apply(writer, put(key(n)));
    }
    register(writer, INSTANCES);
}

/// Registers `instances` instances of each service, with one check each. Every node runs one
/// instance of each service.
fn register(writer: &mut Writer, instances: usize) {
    for n in 0..instances {
        let name = format!("node-{n}");
        let node = Folded::new(&name);
        apply(writer, Command::Catalog(vec![CatalogOp::PutNode(node_def(&name))]));
        for service in 0..SERVICES {
            let mut def = ServiceDef::new(&format!("i-{service}"), &format!("service-{service}"));
            def.port = 80;
            let mut check = CheckDef::new(&format!("check-{service}"), "", CheckKind::Static);
            check.service_id = Some(def.id.clone());
            let (node, source) = (node.clone(), Source::Api);
            let instance = CatalogOp::PutInstance { node: node.clone(), def, source };
            let (status, output) = (Health::Passing, String::new());
            let check = CatalogOp::PutCheck { node, def: check, status, output, source };
            apply(writer, Command::Catalog(vec![instance, check]));
        }
    }
    writer.publish();
}

fn node_def(name: &str) -> NodeDef {
    NodeDef {
        name: name.into(),
        agent: None,
        uuid: Box::default(),
        address: "10.0.0.1".into(),
        tagged_addresses: Default::default(),
        meta: Default::default(),
        presence_ttl: Duration::from_secs(10),
    }
}
