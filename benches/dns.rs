//! Benchmark of DNS answers, without sockets. It measures the time of an answer for 1,000 services
//! with 3 instances each. It also measures one service with a growing number of instances. It fails
//! if a cached answer allocates memory. It also fails if the time of an answer grows faster than
//! the service.
#![allow(unsafe_code, reason = "an allocator that counts cannot be written without")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::error::Error;
use std::hint::black_box;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::SmallRng;

use remora_dns::{Channel, Config, Rcode, Responder, ResponseKind, StateAge};
use remora_model::{Applied, ClusterTime, Folded, NodeName, ServiceDef, Source, Weights};
use remora_state::{CatalogOp, ClusterBootstrap, Command, NodeDef, Proposal, SnapshotScope, State};

/// Number of services, of instances for each of them, and of nodes.
#[derive(Clone, Copy)]
struct Size {
    services: usize,
    instances: usize,
    nodes: usize,
}

const MANY: Size = Size { services: 1000, instances: 3, nodes: 30 };
const ROUNDS: usize = 1000;
/// Sizes of the growing service.
const GROWTH: [usize; 3] = [100, 1000, 10_000];
/// Number of measured answers for each size.
const TIMES: usize = 2000;
/// Maximum factor between the costs of two sizes. It is above ten, because the index of a set also
/// grows.
const MAX_GROWTH_FACTOR: f64 = 25.0;
const FEW: usize = 10;
const TYPES: [(&str, u16); 3] = [("A", 1), ("AAAA", 28), ("SRV", 33)];
const UDP: Channel = Channel::Udp { most: 1232 };

/// Counts the calls to the system's allocator.
struct CountingAllocator;

static ALLOCATIONS: AtomicUsize = AtomicUsize::new(0);

// SAFETY: all arguments are passed to the system's allocator unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, place: *mut u8, layout: Layout) {
        unsafe { System.dealloc(place, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn main() -> Result<(), Box<dyn Error>> {
    let state = build_state(MANY, |_| 1)?;
    for (name, qtype) in TYPES {
        let mut querier = Querier::new(&state, MANY.services, qtype)?;
        let first = querier.measure(UDP, 1);
        let cached = querier.measure(UDP, ROUNDS);
        println!("{name:5} first {:7.0} ns   again {:7.0} ns", first.nanos, cached.nanos);
        assert_eq!(cached.allocations, 0, "allocations of {name}");
    }
    for (weights, weight) in [("equal", (|_| 1) as fn(usize) -> u16), ("uneven", |n| n as u16 % 9)]
    {
        for (name, qtype) in [TYPES[0], TYPES[2]] {
            measure_growth(weights, weight, name, qtype)?;
        }
    }
    Ok(())
}

/// Measures answers about one service with more and more instances: the first answer, which encodes
/// all of them, and later ones, which contain some of them.
fn measure_growth(
    weights: &str,
    weight: fn(usize) -> u16,
    name: &str,
    qtype: u16,
) -> Result<(), Box<dyn Error>> {
    let mut smaller: Option<[f64; 3]> = None;
    for instances in GROWTH {
        let state = build_state(Size { services: 1, instances, nodes: instances }, weight)?;
        let mut querier = Querier::new(&state, 1, qtype)?;
        let first = querier.measure(UDP, 1);
        // Warms up: a cached answer makes some allocations only once.
        querier.measure(Channel::Tcp, 1);
        let (udp, tcp) = (querier.measure(UDP, TIMES), querier.measure(Channel::Tcp, TIMES));
        let shown = [first.nanos, udp.nanos, tcp.nanos];
        let [f, u, t] = shown;
        println!(
            "{instances:6} {weights:6} {name:4} first {f:9.0} ns   over UDP {u:7.0} ns   \
             over TCP {t:7.0} ns"
        );
        // The list of drawn instances grows whenever an answer draws more than any before.
        let allocations = udp.allocations + tcp.allocations;
        assert!(allocations < FEW, "{allocations} allocations of {name}");
        for (before, now) in smaller.iter().flatten().zip(shown) {
            assert!(
                now < MAX_GROWTH_FACTOR * before,
                "{instances} {name}: {now} ns after {before} ns"
            );
        }
        smaller = Some(shown);
    }
    Ok(())
}

/// Cost of an answer.
struct Cost {
    nanos: f64,
    /// Total of all answers.
    allocations: usize,
}

/// Queries all services, over and over.
struct Querier<'s> {
    responder: Responder,
    state: &'s State,
    queries: Vec<Vec<u8>>,
    qtype: u16,
    rng: SmallRng,
    out: Vec<u8>,
}

impl<'s> Querier<'s> {
    fn new(state: &'s State, services: usize, qtype: u16) -> Result<Querier<'s>, Box<dyn Error>> {
        Ok(Querier {
            responder: Responder::new(Arc::new(Config::default().zone(NodeName::new("n1")?)?)),
            state,
            queries: (0..services).map(|nth| query(nth, qtype)).collect(),
            qtype,
            rng: SmallRng::seed_from_u64(1),
            out: Vec::with_capacity(65_536),
        })
    }

    fn measure(&mut self, channel: Channel, times: usize) -> Cost {
        let Querier { responder, state, queries, qtype, rng, out } = self;
        let (before, start) = (ALLOCATIONS.load(Ordering::Relaxed), Instant::now());
        for _ in 0..times {
            for packet in queries.iter() {
                let age = StateAge::Current(state);
                let kind = responder.answer(packet, age, channel, rng, out);
                assert_eq!(kind, ResponseKind::Answered { qtype: *qtype, rcode: Rcode::NoError });
                black_box(&out);
            }
        }
        let nanos = start.elapsed().as_nanos() as f64 / (times * queries.len()) as f64;
        Cost { nanos, allocations: ALLOCATIONS.load(Ordering::Relaxed) - before }
    }
}

/// Returns a query with EDNS for a service.
fn query(nth: usize, qtype: u16) -> Vec<u8> {
    let mut packet = b"\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x01".to_vec();
    for label in [format!("svc-{nth}").as_str(), "service", "consul"] {
        packet.push(label.len() as u8);
        packet.extend_from_slice(label.as_bytes());
    }
    packet.push(0);
    packet.extend_from_slice(&qtype.to_be_bytes());
    packet.extend_from_slice(b"\x00\x01\x00\x00\x29\x04\xd0\x00\x00\x00\x00\x00\x00");
    packet
}

fn build_state(size: Size, weight: fn(usize) -> u16) -> Result<Arc<State>, Box<dyn Error>> {
    let (mut writer, replica) = remora_replica::new(SnapshotScope::Server);
    let name = |nth: usize| format!("node-{nth}");
    let nodes = (0..size.nodes).map(|nth| {
        CatalogOp::PutNode(NodeDef {
            name: name(nth).into(),
            agent: None,
            uuid: Box::default(),
            address: Ipv4Addr::from(0x0a00_0000 + nth as u32).to_string().into(),
            tagged_addresses: Default::default(),
            meta: Default::default(),
            presence_ttl: Duration::from_secs(10),
        })
    });
    let instances = (0..size.services * size.instances).map(|nth| {
        let (service, instance) = (nth / size.instances, nth % size.instances);
        let id = format!("svc-{service}-{instance}");
        let weights = Weights { passing: weight(nth), warning: 1 };
        let new = ServiceDef::new(&id, &format!("svc-{service}"));
        let def = ServiceDef { port: 8000, weights, ..new };
        let node = Folded::new(&name(nth % size.nodes));
        CatalogOp::PutInstance { node, def, source: Source::Api }
    });
    let ops = nodes.chain(instances).collect();
    let founding = ClusterBootstrap::unshared(NodeName::new("bench")?);
    for command in [Command::Bootstrap(founding), Command::Catalog(ops)] {
        let at = Applied { term: 1, index: writer.state().applied().index + 1 };
        writer.apply(at, &Proposal { stamp: ClusterTime(0), command });
    }
    writer.publish();
    Ok(replica.snapshot())
}
