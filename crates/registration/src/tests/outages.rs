//! What an agent accepts while the cluster does not respond reaches the catalog afterwards.

use std::time::Duration;

use tokio::time::sleep;

use remora_cluster::Cluster;
use remora_model::{CheckDef, CheckKind, Folded, Health, NodeName};

use super::harness::{Harness, NODE, config, service, ttl};
use super::persistence::{crash_copy, start_with_disk};
use crate::Config;

fn pending(harness: &Harness) -> Option<String> {
    let mut entries = harness.context.status_board.entries().into_iter();
    entries.find(|(subject, _)| subject == "presence/pending").map(|(_, entry)| entry.text)
}

/// Returns whether the agent's own API knows an instance.
fn knows(harness: &Harness, id: &str) -> bool {
    let state = harness.registration.with_pending(harness.state());
    state.instance(&Folded::new(NODE), id).is_some()
}

pub(super) async fn until_sent(harness: &Harness) {
    harness.until("nothing is pending", |harness| pending(harness).is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_change_is_kept_in_order() {
    let harness = Harness::open(vec![]).await;
    let registration = &harness.registration;
    for id in ["removed", "replaced"] {
        registration.register(service(id), vec![ttl(600)], false).await.unwrap();
    }
    let outage = harness.cluster.hold().await;
    registration.register(service("new"), vec![ttl(600)], false).await.unwrap();
    registration.report("service:new", Health::Passing, "up".to_owned()).await.unwrap();
    registration.register(service("brief"), vec![], false).await.unwrap();
    for id in ["brief", "removed", "replaced"] {
        registration.deregister(id).await.unwrap();
    }
    registration.register(service("replaced"), vec![], false).await.unwrap();
    let disk = CheckDef::new("disk", "disk", CheckKind::Ttl { ttl: Duration::from_secs(600) });
    registration.register_check(disk).await.unwrap();
    let expected = [("new", true), ("brief", false), ("removed", false), ("replaced", true)];
    for (id, exists) in expected {
        assert_eq!(knows(&harness, id), exists, "{id}");
    }
    assert!(!harness.has("new") && pending(&harness).unwrap().contains("new"));

    sleep(Duration::from_secs(60)).await;
    drop(outage);
    until_sent(&harness).await;
    for (id, exists) in expected {
        assert_eq!(harness.has(id), exists, "{id}");
    }
    assert_eq!(harness.check("service:new"), Some((Health::Passing, "up".to_owned())));
    assert_eq!(harness.status("service:replaced"), None);
    assert_eq!(harness.status("disk"), Some(Health::Critical));
}

#[tokio::test(start_paused = true)]
async fn an_invalid_request_is_rejected_during_an_outage_too() {
    let harness = Harness::open(vec![]).await;
    let _outage = harness.cluster.hold().await;
    harness.registration.register(service("new"), vec![], false).await.unwrap();
    let mut orphan = CheckDef::new("c", "c", CheckKind::Ttl { ttl: Duration::from_secs(9) });
    orphan.service_id = Some("unknown".into());
    assert!(harness.registration.register_check(orphan).await.is_err());
    assert_eq!(
        pending(&harness).unwrap(),
        "pending changes, which the catalog lacks: instance new"
    );
}

#[tokio::test(start_paused = true)]
async fn pending_changes_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let harness = start_with_disk(dir.path(), Cluster::solo(NodeName::new(NODE).unwrap())).await;
    harness.registration.register(service("removed"), vec![], false).await.unwrap();
    let outage = harness.cluster.hold().await;
    harness.registration.register(service("new"), vec![], false).await.unwrap();
    harness.registration.deregister("removed").await.unwrap();
    let cluster = harness.end().await;
    drop(outage);
    let harness = start_with_disk(dir.path(), cluster).await;
    harness.until("both are sent", |harness| harness.has("new") && !harness.has("removed")).await;
}

#[tokio::test(start_paused = true)]
async fn a_change_that_the_catalog_rejects_stays_pending_and_holds_up_no_other() {
    let harness = Harness::open(vec![]).await;
    let set_memory = |memory| _ = harness.cluster.overtake(super::full_catalog::capacity(memory));
    set_memory(1 << 20);
    harness.registration.register(service("removed"), vec![], false).await.unwrap();
    let outage = harness.cluster.hold().await;
    harness.registration.register(service("new"), vec![ttl(600)], false).await.unwrap();
    harness.registration.deregister("removed").await.unwrap();
    set_memory(harness.state().usage().live() / 2);
    drop(outage);
    harness.until("the removal is sent", |harness| !harness.has("removed")).await;
    let text = pending(&harness).unwrap();
    assert!(text.contains("new") && text.contains("no space"), "{text}");
    set_memory(1 << 20);
    until_sent(&harness).await;
    assert!(harness.has("new"));
}

#[tokio::test(start_paused = true)]
async fn pending_results_survive_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let harness = start_with_disk(dir.path(), Cluster::solo(NodeName::new(NODE).unwrap())).await;
    let registration = &harness.registration;
    let report = async |id: &str, status| {
        registration.report(&format!("service:{id}"), status, String::new()).await.unwrap();
    };
    for id in ["fails", "recovers"] {
        registration.register(service(id), vec![ttl(600)], false).await.unwrap();
    }
    registration.register(service("expires"), vec![ttl(2)], false).await.unwrap();
    for id in ["fails", "expires"] {
        report(id, Health::Passing).await;
    }
    let outage = harness.cluster.hold().await;
    registration.register(service("new"), vec![ttl(600)], false).await.unwrap();
    let results =
        [("fails", Health::Critical), ("recovers", Health::Passing), ("new", Health::Passing)];
    for (id, status) in results {
        report(id, status).await;
    }
    assert!(pending(&harness).unwrap().contains("result of service:expires"));
    let crashed = crash_copy(dir.path());
    let cluster = harness.end().await;
    drop(outage);

    let harness = start_with_disk(crashed.path(), cluster).await;
    harness.until("the instance is sent", |harness| harness.has("new")).await;
    until_sent(&harness).await;
    for (id, status) in results.into_iter().chain([("expires", Health::Critical)]) {
        assert_eq!(harness.status(&format!("service:{id}")), Some(status), "{id}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_automatic_deregistration_in_flight_does_not_undo_a_later_registration() {
    let harness = Harness::open(vec![]).await;
    let mut check = ttl(600);
    check.deregister_after = Some(Duration::from_secs(5));
    harness.registration.register(service("web"), vec![check.clone()], false).await.unwrap();
    let outage = harness.cluster.hold().await;
    sleep(Duration::from_secs(10)).await;
    harness.registration.register(service("web"), vec![check], false).await.unwrap();
    harness.registration.report("service:web", Health::Passing, String::new()).await.unwrap();
    drop(outage);
    until_sent(&harness).await;
    assert_eq!(harness.healthy(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_expiry_becomes_pending_although_no_client_waits() {
    let harness = Harness::open(vec![]).await;
    harness.registration.register(service("web"), vec![ttl(10)], false).await.unwrap();
    harness.registration.report("service:web", Health::Passing, String::new()).await.unwrap();
    let _outage = harness.cluster.hold().await;
    sleep(Duration::from_secs(14)).await;
    assert!(pending(&harness).unwrap().contains("result of service:web"));
}

#[tokio::test(start_paused = true)]
async fn of_a_supervised_app_only_a_pending_failure_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let supervised =
        || Config { data_dir: Some(dir.path().to_owned()), supervises_app: true, ..config(vec![]) };
    let harness = Harness::begin(supervised(), Cluster::solo(NodeName::new(NODE).unwrap())).await;
    let registration = &harness.registration;
    for id in ["fails", "recovers"] {
        registration.register(service(id), vec![ttl(600)], false).await.unwrap();
    }
    registration.report("service:fails", Health::Passing, String::new()).await.unwrap();
    let outage = harness.cluster.hold().await;
    registration.report("service:fails", Health::Critical, String::new()).await.unwrap();
    registration.report("service:recovers", Health::Passing, String::new()).await.unwrap();
    let cluster = harness.end().await;
    drop(outage);
    let harness = Harness::begin(supervised(), cluster).await;
    until_sent(&harness).await;
    assert_eq!(harness.healthy(), 0);
}
