//! An edge whose credentials cannot be stored, or read back.

use std::fs;
use std::time::Duration;

use remora_lifecycle::TaskContext;
use remora_state::Command;
use remora_telemetry::Metrics;

use super::credentials::pool_with;
use super::world::{Agent, World, until};
use crate::membership::join_client::request_renewal;
use crate::{Config, start};

#[tokio::test(start_paused = true)]
async fn an_edge_joins_renews_and_rejoins_from_memory_and_stores_its_certificate_later() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    for (name, file) in [("e1", "identity"), ("e2", "agent.key"), ("e3", "agent.chain")] {
        // Unlike a mode, a directory in the place of the staged file also stops root.
        let obstacle = world.path(name).join(format!("{file}.new"));
        fs::create_dir_all(&obstacle).unwrap();
        let mut config = world.edge_with_disk(name, &[server.addr()]);
        // Shortens the interval of the retries.
        config.lifetimes.leaf = Duration::from_secs(10);
        let edge = Agent::start(config).await;
        edge.synced().await;
        until("it warns", || edge.status_board().contains("certificate from memory")).await;

        let credentials = edge.cluster.agent_credentials.clone();
        let pool = pool_with(&edge, credentials.clone());
        assert_eq!(request_renewal(&credentials, &pool, server.addr()).await, Ok(()), "{file}");
        let old = edge.cluster.cluster_status().id;
        server.cluster.propose(Command::RemoveMember(old)).await.unwrap();
        until("it has rejoined", || edge.cluster.cluster_status().id > old).await;
        let id = edge.cluster.cluster_status().id;

        fs::remove_dir(&obstacle).unwrap();
        until("it is stored", || !edge.status_board().contains("certificate from memory")).await;
        let edge = Agent::start(Config { token: None, ..edge.stop().await }).await;
        edge.synced().await;
        assert_eq!(edge.cluster.cluster_status().id, id, "{file}");
        edge.stop().await;
    }
    server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_edge_with_a_damaged_file_joins_again_or_reports_the_file() {
    let world = World::new();
    let server = Agent::start(world.server("s1", &[])).await;
    let config = world.edge_with_disk("e1", &[server.addr()]);
    let mut edge = Agent::start(config.clone()).await;
    edge.synced().await;
    for file in ["agent.key", "agent.chain"] {
        for damage in ["missing", "truncated", "flipped"] {
            until("it holds its name", || edge.cluster.holds_name()).await;
            let without_token = Config { token: None, ..edge.stop().await };
            let path = world.path("e1").join(file);
            let mut bytes = fs::read(&path).unwrap();
            bytes[50] ^= 1;
            match damage {
                "missing" => fs::remove_file(&path).unwrap(),
                "truncated" => fs::write(&path, &bytes[..40]).unwrap(),
                _ => fs::write(&path, &bytes).unwrap(),
            }
            let started = start(without_token, TaskContext::default(), &Metrics::default()).await;
            let why = started.err().expect("it cannot join").to_string();
            assert!(why.contains(file), "{file} is {damage}: {why}");
            edge = Agent::start(config.clone()).await;
            edge.synced().await;
        }
    }
    edge.stop().await;
    server.stop().await;
}
