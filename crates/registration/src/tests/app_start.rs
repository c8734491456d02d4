//! The instances of a supervised app are out of service until it has started.

use std::time::Duration;

use tokio::time::timeout;

use remora_cluster::Cluster;
use remora_model::{Folded, NodeName, ServiceDef};
use remora_state::Topic;

use super::harness::{Harness, NODE, config, service};
use crate::Config;

/// Starts an agent with the services `web` and `db`, which have no checks.
async fn supervise(cluster: Cluster) -> Harness {
    let services = vec![(service("web"), vec![]), (ServiceDef::new("db-1", "db"), vec![])];
    Harness::begin(Config { supervises_app: true, ..config(services) }, cluster).await
}

fn solo() -> Cluster {
    Cluster::solo(NodeName::new(NODE).unwrap())
}

async fn until_healthy(harness: &Harness, name: &str) {
    let mut catalog = harness.cluster.watch([Topic::Checks]);
    while harness.state().healthy(name, None).next().is_none() {
        timeout(Duration::from_secs(600), catalog.changed()).await.expect("it becomes healthy");
    }
}

#[tokio::test(start_paused = true)]
async fn an_instance_waits_for_the_app_at_every_start_and_through_a_reload() {
    let harness = supervise(solo()).await;
    assert!(harness.has("web"));
    assert_eq!(harness.healthy(), 0);
    harness.registration.configure(vec![(service("web"), vec![])], vec![]).await.unwrap();
    assert_eq!(harness.healthy(), 0);
    harness.registration.release_instances(None).await.unwrap();
    until_healthy(&harness, "web").await;

    let harness = supervise(harness.end().await).await;
    assert_eq!(harness.healthy(), 0, "the app has crashed with its agent");
}

#[tokio::test(start_paused = true)]
async fn a_dependency_is_released_alone() {
    let harness = supervise(solo()).await;
    harness.registration.release_instances(Some(Folded::new("db"))).await.unwrap();
    until_healthy(&harness, "db").await;
    assert_eq!(harness.healthy(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_start_during_an_outage_reaches_the_catalog_afterwards() {
    let harness = supervise(solo()).await;
    let outage = harness.cluster.hold().await;
    harness.registration.release_instances(None).await.unwrap();
    drop(outage);
    until_healthy(&harness, "web").await;
    assert_eq!(harness.check("agentStarting:web"), None);
}

#[tokio::test(start_paused = true)]
async fn an_agent_beside_its_app_holds_no_instance() {
    let harness = supervise(solo()).await.restart(vec![(service("web"), vec![])]).await;
    assert_eq!(harness.healthy(), 1);
}
