//! A missing or damaged file makes no agent delete anything, and putting it back undoes the harm.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use remora_identity::DataDir;
use remora_lifecycle::TaskContext;
use remora_lifecycle::disk::RealDisk;
use remora_telemetry::Metrics;

use super::world::{Agent, World, until};
use crate::{Config, ConfiguredRole, ForceRecovery, start};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Missing,
    Empty,
    Truncated,
    Flipped,
}

const FAULTS: [Fault; 4] = [Fault::Missing, Fault::Empty, Fault::Truncated, Fault::Flipped];

/// Damages a file, and returns its former content.
fn damage(path: &Path, fault: Fault) -> Vec<u8> {
    let intact = fs::read(path).unwrap();
    let mut bytes = intact.clone();
    match fault {
        Fault::Missing => {
            fs::remove_file(path).unwrap();
            return intact;
        }
        Fault::Empty => bytes.clear(),
        Fault::Truncated => bytes.truncate(intact.len() / 2),
        // In a log segment, this is in the first frame.
        Fault::Flipped => bytes[82] ^= 1,
    }
    fs::write(path, bytes).unwrap();
    intact
}

/// Returns the checksum of every file below `dir`, and 0 for every directory.
fn checksums(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            all.extend(checksums(&path));
        }
        let checksum = fs::read(&path).map_or(0, |bytes| crc32fast::hash(&bytes));
        all.insert(path, checksum);
    }
    all
}

/// Asserts that a start fails, names the file and the remedy, and changes nothing.
async fn assert_refused(config: &Config, file: &str) {
    let dir = config.data_dir.as_deref().unwrap();
    let before = checksums(dir);
    let context = TaskContext::default();
    let started = start(config.clone(), context.clone(), &Metrics::default()).await;
    let error = started.err().unwrap_or_else(|| panic!("it has started without {file}"));
    context.shutdown.begin();
    let text = error.to_string();
    assert!(text.contains(dir.join(file).to_str().unwrap()), "{file}: {text}");
    assert!(text.contains("put the file back") && error.is_permanent(), "{file}: {text}");
    assert_eq!(checksums(dir), before, "{text}");
}

async fn assert_serves(config: Config) {
    let agent = Agent::start(config).await;
    until("it has the key", || agent.has("kept")).await;
    agent.stop().await;
}

async fn stopped_server(world: &World) -> Config {
    let mut config = world.server("s1", &[]);
    config.sizes.segment_bytes = 64 * 1024;
    let agent = Agent::start(config).await;
    agent.put("kept", "v").await;
    agent.stop().await
}

#[tokio::test(start_paused = true)]
async fn the_only_server_stops_until_the_file_is_back() {
    let world = World::new();
    let config = stopped_server(&world).await;
    for file in ["identity", "authority", "agent.key", "wal/00000000000000000001.wal"] {
        let path = world.path("s1").join(file);
        for fault in FAULTS {
            let intact = damage(&path, fault);
            if (file, fault) == ("agent.key", Fault::Missing) {
                assert_serves(config.clone()).await;
            } else {
                assert_refused(&config, file.split('/').next().unwrap()).await;
            }
            fs::write(&path, intact).unwrap();
        }
        assert_serves(config.clone()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn any_trace_of_a_membership_prevents_a_bootstrap() {
    let world = World::new();
    let config = stopped_server(&world).await;
    for (trace, missing) in
        [("wal", "identity"), ("authority", "identity"), ("identity", "authority")]
    {
        let dir = world.path(trace);
        fs::create_dir(&dir).unwrap();
        fs::rename(world.path("s1").join(trace), dir.join(trace)).unwrap();
        assert_refused(&Config { data_dir: Some(dir), ..config.clone() }, missing).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_recovery_rebuilds_the_identity_of_the_only_server() {
    for fault in FAULTS {
        let world = World::new();
        let config = stopped_server(&world).await;
        damage(&world.path("s1").join("identity"), fault);
        ForceRecovery::open(&world.path("s1")).unwrap().recover().await.unwrap();
        assert_serves(config).await;
    }
}

#[tokio::test(start_paused = true)]
async fn servers_that_all_start_without_their_logs_change_nothing() {
    let world = World::new();
    let agents = world.servers(3).await;
    agents[0].put("kept", "v").await;
    until("all have the key", || agents.iter().all(|agent| agent.has("kept"))).await;
    let first = DataDir::new(Arc::new(RealDisk), world.path("s1"));
    until("s1 has stored its peers", || !first.read_identity().unwrap().unwrap().peers.is_empty())
        .await;
    let mut configs = Vec::new();
    for agent in agents {
        configs.push(agent.stop().await);
    }
    for config in configs {
        let dir = config.data_dir.clone().unwrap();
        fs::rename(dir.join("wal"), dir.join("away")).unwrap();
        let before = checksums(&dir);
        assert_refused(&Config { token: None, ..config.clone() }, "wal").await;
        let agent = Agent::start(config).await;
        until("it waits", || agent.status_board().contains("put the file back")).await;
        agent.stop().await;
        assert_eq!(checksums(&dir), before);
        fs::rename(dir.join("away"), dir.join("wal")).unwrap();
        assert!(ForceRecovery::open(&dir).unwrap().state().key(b"kept").is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn an_edge_joins_again_with_its_token_and_stops_without_one() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    server.put("kept", "v").await;
    // All at once, because each may have to wait until its name is released.
    let mut cases = Vec::new();
    for file in ["identity", "agent.key", "agent.chain"] {
        for fault in FAULTS {
            let name = format!("e{}", cases.len());
            let dir = world.path(&name);
            let mut config = world.edge(&name, &[server.addr()]);
            config.data_dir = Some(dir.clone());
            config.role = ConfiguredRole::Edge;
            assert_serves(config.clone()).await;
            damage(&dir.join(file), fault);
            cases.push(async move {
                let without_token = Config { token: None, ..config.clone() };
                assert_refused(&without_token, file).await;
                assert_serves(config).await;
                assert_serves(without_token).await;
            });
        }
    }
    futures::future::join_all(cases).await;
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_running_server_replaces_its_keys_and_reports_a_deleted_log() {
    let world = World::new();
    let agent = Agent::start(world.server("s1", &[])).await;
    agent.put("kept", "v").await;
    let paths = ["identity", "agent.key", "authority"].map(|file| world.path("s1").join(file));
    paths.iter().zip(FAULTS).for_each(|(path, fault)| _ = damage(path, fault));
    let files = DataDir::new(Arc::new(RealDisk), world.path("s1"));
    until("the last file is back", || files.require_authority().is_ok()).await;
    let agent = Agent::start(agent.stop().await).await;
    until("it has the key", || agent.has("kept")).await;
    fs::remove_file(world.path("s1").join("wal/00000000000000000001.wal")).unwrap();
    until("it reports the log", || agent.status_board().contains("save a backup")).await;
}
