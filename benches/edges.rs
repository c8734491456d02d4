//! Benchmark of many edges with policies. They run in this process, behind relays that replicate
//! from servers in other processes. Edges reach the relays through memory, with TLS as always.
//!
//! `scripts/bench views` starts the servers, and runs
//! `cargo bench -p remora-benches --bench edges -- JOIN RELAYS SERVICE`. That prints "joined" once the
//! relays have. Then it reads lines: a number starts that many more edges, and prints "joined" again.
//! "suspended" before the number stops each of them once it has joined, and its node stays alive.
//! "follow" prints "current" at once, and whenever all edges have a change of the service.
//!
//! Without relays, the edges connect to the servers over TCP. They have no proxy and no files, so they
//! answer a server's surveys with generated figures of the size that a busy edge reports.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::time::timeout;

use remora_admin_api::{CallCounts, FileProgress, UpstreamCalls};
use remora_cluster::{Cluster, Config, ConfiguredRole, Environment};
use remora_identity::JoinToken;
use remora_lifecycle::{Gate, TaskContext};
use remora_model::{Folded, NodeName};
use remora_net::{BindError, Connection, PeerListener, PeerNetwork, ResolveError};
use remora_registration::Registration;
use remora_state::Topic;
use remora_telemetry::Metrics;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Number of edges that join at the same time.
const JOINS: usize = 32;
/// Number of edges that are suspended together.
const SUSPENDED_BATCH: usize = 250;
const TIMEOUT: Duration = Duration::from_secs(120);
/// The default of `cluster.presence_ttl`.
const PRESENCE_TTL: Duration = Duration::from_secs(5);
/// Long enough that the node of a suspended edge needs no heartbeat.
const SUSPENDED_TTL: Duration = Duration::from_secs(3600);

type Agent = (Cluster, Registration);

/// Connects to listeners of this process through memory, and to all others over TCP.
struct MemoryNetwork {
    tcp: Arc<dyn PeerNetwork>,
    listeners: Mutex<BTreeMap<SocketAddr, mpsc::Sender<Connection>>>,
}

struct MemoryListener(SocketAddr, mpsc::Receiver<Connection>);

impl PeerNetwork for MemoryNetwork {
    fn listen(&self, _: &str, addr: SocketAddr) -> Result<Box<dyn PeerListener>, BindError> {
        let (queue, accepted) = mpsc::channel(JOINS);
        self.listeners.lock().insert(addr, queue);
        Ok(Box::new(MemoryListener(addr, accepted)))
    }

    fn connect(&self, addr: SocketAddr) -> BoxFuture<'static, io::Result<Connection>> {
        let listeners = self.listeners.lock();
        let Some(queue) = listeners.get(&addr).cloned() else { return self.tcp.connect(addr) };
        let (ours, theirs) = tokio::io::duplex(64 << 10);
        let connect = async move {
            queue.send(Box::new(theirs)).await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
            Ok(Box::new(ours) as Connection)
        };
        connect.boxed()
    }

    fn resolve(&self, name: &str) -> BoxFuture<'static, Result<Vec<SocketAddr>, ResolveError>> {
        self.tcp.resolve(name)
    }
}

impl PeerListener for MemoryListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Connection, SocketAddr)>> {
        async { Ok((self.1.recv().await.ok_or(io::ErrorKind::NotConnected)?, self.0)) }.boxed()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.0)
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // Cargo adds flags of its own.
    let arguments: Vec<String> = std::env::args().skip(1).filter(|a| !a.starts_with('-')).collect();
    let [join, relay_count, service] = arguments.as_slice() else {
        println!("usage: edges JOIN RELAYS SERVICE (scripts/bench views does it)");
        return Ok(());
    };
    let token = std::env::var("REMORA_JOIN_TOKEN").context("REMORA_JOIN_TOKEN is not set")?;
    let tcp = Environment::default().network;
    let mut base = Config::new(NodeName::new("agent")?, None);
    base.token = Some(JoinToken::parse(token.trim())?);
    base.environment.network = Arc::new(MemoryNetwork { tcp, listeners: Mutex::default() });

    // On threads of their own, so that the script can tell their CPU time from that of the edges.
    let runtime = Builder::new_multi_thread().thread_name("relay").enable_all().build()?;
    let relay_runtime: &Runtime = Box::leak(Box::new(runtime));
    let mut relays = Vec::new();
    for number in 0..relay_count.parse::<u8>()? {
        let bind = SocketAddr::from((Ipv4Addr::new(127, 86, 200, number), 8300));
        let config = Config { role: ConfiguredRole::Relay, bind, advertise: bind, ..base.clone() };
        let relay = start(format!("relay-{number}"), join.clone(), config, PRESENCE_TTL);
        relays.push((bind, relay_runtime.spawn(relay).await??));
    }
    let mut number = 0;
    let mut start_edge = |ttl: Duration| {
        number += 1;
        let source = match relays.len() {
            0 => join.clone(),
            count => relays[number % count].0.to_string(),
        };
        let config = Config { role: ConfiguredRole::Edge, ..base.clone() };
        start(format!("edge-{number}"), source, config, ttl)
    };
    let mut edges = Vec::new();
    println!("joined");
    for line in io::stdin().lines() {
        let line = line?;
        if line == "follow" {
            return report_changes(&edges, service).await;
        } else if let Some(count) = line.strip_prefix("suspended ") {
            let count: usize = count.parse()?;
            for first in (0..count).step_by(SUSPENDED_BATCH) {
                let batch = first..count.min(first + SUSPENDED_BATCH);
                join_and_suspend(batch.map(|_| start_edge(SUSPENDED_TTL))).await?;
            }
        } else {
            let starts = stream::iter(0..line.parse::<usize>()?).map(|_| start_edge(PRESENCE_TTL));
            edges.extend(starts.buffer_unordered(JOINS).try_collect::<Vec<_>>().await?);
        }
        println!("joined");
    }
    Ok(())
}

/// Starts agents on a runtime of their own, and ends it. After a clean stop their nodes would fail.
async fn join_and_suspend(
    starts: impl Iterator<Item = impl Future<Output = anyhow::Result<Agent>> + Send + 'static>,
) -> anyhow::Result<()> {
    let runtime = Runtime::new()?;
    let starts = stream::iter(starts).map(|start| runtime.spawn(start).map(|started| started?));
    let agents = starts.buffer_unordered(JOINS).try_collect::<Vec<_>>().await;
    runtime.shutdown_background();
    agents.map(drop)
}

/// Starts an agent, which registers its node and sends heartbeats.
async fn start(
    name: String,
    join: String,
    config: Config,
    presence_ttl: Duration,
) -> anyhow::Result<Agent> {
    let (node, context, metrics) =
        (NodeName::new(&name)?, TaskContext::default(), Metrics::default());
    let config = Config { name: node.clone(), join: vec![join], ..config };
    let cluster = remora_cluster::start(config, context.clone(), &metrics).await?;
    let config = remora_registration::Config {
        node,
        node_id: None,
        address: Ipv4Addr::LOCALHOST.to_string(),
        address_route: None,
        meta: Default::default(),
        presence_ttl,
        services: Vec::new(),
        checks: Vec::new(),
        check_tls: Vec::new(),
        peer_port: 8300,
        exec_checks: false,
        supervises_app: false,
        recovery: Duration::ZERO,
        lasting_drain: Duration::from_secs(15),
        wan_address: None,
        data_dir: None,
    };
    let registration =
        remora_registration::start(config, cluster.clone(), context.clone(), &metrics)?;
    let registered = timeout(TIMEOUT, context.readiness_gates.wait(Gate::Registered)).await;
    ensure!(registered.is_ok(), "{name} has not registered: {:?}", context.status_board.entries());
    let surveyed = cluster.clone();
    tokio::spawn(async move { surveyed.answer_surveys(&|it| answer(&surveyed, it)).await });
    Ok((cluster, registration))
}

/// Answers as an edge with one current file, and three upstreams of 100 calls per second.
fn answer(edge: &Cluster, question: &[u8]) -> Option<Vec<u8>> {
    match serde_json::from_slice(question).ok()? {
        "traffic" => {
            let latencies = Vec::from_iter((0..10).map(|bucket| (250 << bucket, 600)));
            let counts = CallCounts { rate: 100.0, requests: 6000, errors: 6, latencies };
            let upstreams = [0, 1, 2].map(|number| UpstreamCalls {
                service: format!("service-{number}"),
                has_instance: true,
                counts: counts.clone(),
                ..UpstreamCalls::default()
            });
            serde_json::to_vec(&upstreams).ok()
        }
        "files" => {
            // An edge that follows no key has every write of one.
            let live = edge.template_position().without_keys();
            let file = "/etc/app/app.conf".to_owned();
            serde_json::to_vec(&[FileProgress { file, live, reads_at: live, ..Default::default() }])
                .ok()
        }
        _ => None,
    }
}

/// Prints a line now, and one whenever all edges have a change of the service.
async fn report_changes(edges: &[Agent], service: &str) -> anyhow::Result<()> {
    let index = |edge: &Cluster| edge.snapshot().service_health_index(service);
    let topic = Topic::Service(Folded::new(service));
    let mut watches: Vec<_> =
        edges.iter().map(|(edge, _)| (edge, edge.watch([topic.clone()]), index(edge))).collect();
    loop {
        println!("current");
        for (edge, watch, seen) in &mut watches {
            while index(edge) == *seen {
                timeout(TIMEOUT, watch.changed()).await.context("no change has arrived")?;
            }
            *seen = index(edge);
        }
    }
}
