//! What an agent can still do while the catalog is at its bound.

use remora_model::{CheckDef, CheckKind, Folded, Health, NodeId};
use remora_state::{CatalogOp, Command, MajorityCapacity, RESERVED_OUTPUT, Resource};

use super::harness::{Harness, NODE, service, ttl};

/// Returns the command that leaves the catalog seven eighths of `total`.
pub(super) fn capacity(total: u64) -> Command {
    Command::MajorityCapacity(MajorityCapacity {
        quota: total / 2 * 3,
        memory_quota: total / 2 * 3,
        ceiling: 0,
        server: NodeId(1),
        resource: Resource::Memory,
        total,
        available: total,
        restore: total,
    })
}

async fn set_capacity(harness: &Harness, total: u64) {
    harness.cluster.propose(capacity(total)).await.unwrap();
}

async fn full() -> Harness {
    let harness = Harness::open(vec![(service("configured"), vec![])]).await;
    set_capacity(&harness, 1 << 20).await;
    harness.registration.register(service("w1"), vec![ttl(900)], false).await.unwrap();
    set_capacity(&harness, harness.state().usage().live()).await;
    harness
}

#[tokio::test(start_paused = true)]
async fn results_drains_and_deregistrations_pass_and_new_instances_do_not() {
    let harness = full().await;
    let registration = &harness.registration;
    let error = registration.register(service("w2"), vec![], false).await.unwrap_err();
    assert!(error.to_string().contains("no space"), "{error}");
    registration.report("service:w1", Health::Warning, "x".repeat(4000)).await.unwrap();
    assert_eq!(harness.check("service:w1"), Some((Health::Warning, "x".repeat(RESERVED_OUTPUT))));
    set_capacity(&harness, harness.state().usage().live() * 3 / 4).await;
    let maintenance = CheckDef::new(CheckDef::NODE_MAINTENANCE, "m", CheckKind::Maintenance);
    registration.register_check(maintenance).await.unwrap();
    registration.drain().await.unwrap();
    registration.deregister("w1").await.unwrap();
    assert!(!harness.has("w1") && !harness.has("w2"));
}

#[tokio::test(start_paused = true)]
async fn a_lost_node_returns_with_its_config_at_once_and_with_the_rest_later() {
    let harness = full().await;
    harness.catalog(CatalogOp::RemoveNode(Folded::new(NODE))).await;
    harness.until("the config is back", |harness| harness.has("configured")).await;
    assert!(!harness.has("w1"));
    set_capacity(&harness, 1 << 20).await;
    harness.until("the app is back", |harness| harness.has("w1")).await;
}
