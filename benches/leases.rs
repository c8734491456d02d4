//! Benchmark of lease keep-alives. It starts two servers in this process. They join a leader in
//! another process. The benchmark keeps leases alive through both servers.
//!
//! `scripts/bench edges` starts the leader, runs this and measures the leader's load:
//! `cargo bench -p remora-benches --bench leases -- JOIN BIND BIND LEASES SECONDS`.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::sleep;

use remora_cluster::{Cluster, Config, ConfiguredRole, KeepAlive, TtlStatus};
use remora_identity::JoinToken;
use remora_lifecycle::TaskContext;
use remora_model::{LeaseId, NodeName};
use remora_state::Command;
use remora_telemetry::Metrics;

const TTL: Duration = Duration::from_secs(10);
/// Number of concurrent grants.
const GRANTS: usize = 64;

#[derive(Default)]
struct Tally {
    alive: AtomicU64,
    failed: AtomicU64,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // Cargo adds flags of its own. As a test, it passes nothing else.
    let arguments: Vec<String> = std::env::args().skip(1).filter(|a| !a.starts_with('-')).collect();
    let [join, one, other, leases, seconds] = arguments.as_slice() else {
        println!("usage: leases JOIN BIND BIND LEASES SECONDS (scripts/bench edges does it)");
        return Ok(());
    };
    let (leases, seconds): (i64, u64) = (leases.parse()?, seconds.parse()?);
    let dir = tempfile::tempdir_in(Path::new(env!("CARGO_MANIFEST_DIR")).join("../target"))?;
    let context = TaskContext::default();
    let mut servers = Vec::new();
    for (bind, name) in [(one, "leases-1"), (other, "leases-2")] {
        servers.push(server(name, bind.parse()?, join, dir.path(), &context).await?);
    }
    let tally = Arc::new(Tally::default());
    let granted = stream::iter(1..=leases).map(|id| {
        let server = if id % 2 == 0 { &servers[0] } else { &servers[1] };
        grant(server, LeaseId(id), tally.clone())
    });
    granted.buffer_unordered(GRANTS).try_collect::<Vec<()>>().await?;
    // After one TTL, the keep-alives are spread over time.
    sleep(TTL).await;
    tally.alive.store(0, Ordering::Relaxed);
    println!("ready");
    sleep(Duration::from_secs(seconds)).await;
    let kept = tally.alive.load(Ordering::Relaxed) / seconds;
    println!("{kept} {}", tally.failed.load(Ordering::Relaxed));
    context.shutdown.begin();
    context.tasks.join(TTL).await;
    Ok(())
}

/// Starts a server that joins the leader as a voter.
async fn server(
    name: &str,
    bind: SocketAddr,
    join: &str,
    dir: &Path,
    context: &TaskContext,
) -> anyhow::Result<Cluster> {
    let mut config = Config::new(NodeName::new(name)?, Some(dir.join(name)));
    config.role = ConfiguredRole::Server;
    (config.bind, config.advertise) = (bind, bind);
    config.join = vec![join.to_owned()];
    let token = std::env::var("REMORA_JOIN_TOKEN").context("REMORA_JOIN_TOKEN is not set")?;
    config.token = Some(JoinToken::parse(token.trim())?);
    let cluster = remora_cluster::start(config, context.clone(), &Metrics::default()).await?;
    for _ in 0..600 {
        let cluster_status = cluster.cluster_status();
        if cluster_status.synced && cluster_status.voters.contains(&cluster_status.id) {
            return Ok(cluster);
        }
        sleep(Duration::from_millis(50)).await;
    }
    bail!("{name} does not vote: {:?}", cluster.cluster_status())
}

/// Grants a lease, and then keeps it alive three times per TTL.
async fn grant(server: &Cluster, id: LeaseId, tally: Arc<Tally>) -> anyhow::Result<()> {
    server.propose(Command::LeaseGrant { id, ttl: TTL }).await.context("granting a lease")?;
    let server = server.clone();
    tokio::spawn(async move {
        sleep(TTL.mul_f64(rand::random_range(0.0..0.3))).await;
        loop {
            match server.keep_alive(KeepAlive::Lease(id)).await {
                Ok(TtlStatus::For(_)) => tally.alive.fetch_add(1, Ordering::Relaxed),
                Ok(TtlStatus::Gone) | Err(_) => tally.failed.fetch_add(1, Ordering::Relaxed),
            };
            sleep(TTL / 3).await;
        }
    });
    Ok(())
}
