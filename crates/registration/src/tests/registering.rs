//! Registering, reporting health and deregistering through the handle.

use std::time::Duration;

use remora_cluster::Cluster;
use remora_lifecycle::TaskContext;
use remora_model::{CheckDef, CheckKind, Health, NodeName};
use remora_telemetry::Metrics;

use super::harness::{self, Harness, service, ttl};
use crate::{RegistrationError, start};

#[tokio::test(start_paused = true)]
async fn the_agent_registers_its_node_and_configured_services() {
    let harness = Harness::open(vec![(service("w1"), vec![])]).await;
    let state = harness.state();
    assert_eq!(state.node("web-1").unwrap().def.address.as_ref(), "10.0.0.1");
    assert_eq!(harness.status("serfHealth"), Some(Health::Passing));
    assert_eq!(state.instances("consul").next().unwrap().instance.def.port, 8300);
    assert_eq!(harness.healthy(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_stopping_agent_rejects_registrations() {
    // Repeated, because the error would not occur every time.
    for _ in 0..64 {
        let cluster = Cluster::solo(NodeName::new(harness::NODE).unwrap());
        let context = TaskContext::default();
        context.shutdown.begin();
        let config = harness::config(vec![(service("w1"), vec![])]);
        let _presence =
            start(config, cluster.clone(), context.clone(), &Metrics::default()).unwrap();
        assert!(context.tasks.join(Duration::from_secs(5)).await);
        assert_eq!(cluster.snapshot().nodes().count(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_ttl_check_follows_its_reports_and_its_deadline() {
    let harness = Harness::open(vec![]).await;
    harness.registration.register(service("w1"), vec![ttl(15)], false).await.unwrap();
    assert_eq!(harness.status("service:w1"), Some(Health::Critical));
    assert_eq!(harness.healthy(), 0);

    harness.registration.report("service:w1", Health::Passing, "fine".to_owned()).await.unwrap();
    assert_eq!(harness.check("service:w1"), Some((Health::Passing, "fine".to_owned())));
    assert_eq!(harness.healthy(), 1);

    tokio::time::sleep(Duration::from_secs(14)).await;
    harness.registration.report("service:w1", Health::Passing, "fine".to_owned()).await.unwrap();
    tokio::time::sleep(Duration::from_secs(14)).await;
    assert_eq!(harness.healthy(), 1, "the report has moved the deadline");
    tokio::time::sleep(Duration::from_secs(2)).await;
    let expired_output = "TTL expired (last output before timeout follows): fine".to_owned();
    assert_eq!(harness.check("service:w1"), Some((Health::Critical, expired_output)));
}

#[tokio::test(start_paused = true)]
async fn unknown_services_and_checks_are_errors() {
    let harness = Harness::open(vec![]).await;
    let registration = &harness.registration;
    let unknown = RegistrationError::UnknownService("nope".to_owned());
    assert_eq!(registration.deregister("nope").await, Err(unknown.clone()));
    let mut check = CheckDef::new("c", "c", CheckKind::Static);
    check.service_id = Some("nope".into());
    assert_eq!(registration.register_check(check).await, Err(unknown));
    let report = registration.report("nope", Health::Passing, String::new()).await;
    assert_eq!(report, Err(RegistrationError::UnknownCheck("nope".to_owned())));
    let report = registration.report("serfHealth", Health::Passing, String::new()).await;
    assert_eq!(report, Err(RegistrationError::NotTtl("serfHealth".to_owned())));
    let taken = registration.deregister("consul").await;
    assert_eq!(taken, Err(RegistrationError::Reserved("consul".to_owned())));
}

#[tokio::test(start_paused = true)]
async fn registering_again_replaces_the_whole_but_keeps_the_status_of_its_checks() {
    let harness = Harness::open(vec![]).await;
    let mut first = service("w1");
    first.tags = vec!["v1".into()];
    harness.registration.register(first, vec![ttl(15), ttl(20)], false).await.unwrap();
    harness.registration.report("service:w1:2", Health::Warning, "hm".to_owned()).await.unwrap();

    harness.registration.register(service("w1"), vec![ttl(30), ttl(40)], true).await.unwrap();
    let state = harness.state();
    assert!(state.instances("web").next().unwrap().instance.def.tags.is_empty());
    assert_eq!(harness.check("service:w1:2"), Some((Health::Warning, "hm".to_owned())));

    harness.registration.register(service("w1"), vec![ttl(30)], true).await.unwrap();
    assert_eq!(harness.status("service:w1:2"), None, "checks not listed are dropped");
    assert_eq!(harness.status("service:w1"), Some(Health::Critical));
}

#[tokio::test(start_paused = true)]
async fn repeated_reports_and_registrations_are_not_logged() {
    let harness = Harness::open(vec![]).await;
    harness.registration.register(service("w1"), vec![ttl(15)], false).await.unwrap();
    harness.registration.report("service:w1", Health::Passing, String::new()).await.unwrap();
    let applied = harness.state().applied();
    for _ in 0..10 {
        harness.registration.report("service:w1", Health::Passing, String::new()).await.unwrap();
        harness.registration.register(service("w1"), vec![ttl(15)], false).await.unwrap();
    }
    assert_eq!(harness.state().applied(), applied);
}

#[tokio::test(start_paused = true)]
async fn an_output_that_changes_with_every_report_is_shown_once_a_minute() {
    let harness = Harness::open(vec![]).await;
    harness.registration.register(service("w1"), vec![ttl(15)], false).await.unwrap();
    harness.registration.report("service:w1", Health::Passing, "0".to_owned()).await.unwrap();
    let before = harness.state().index();
    for tick in 1..=120 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        harness.registration.report("service:w1", Health::Passing, tick.to_string()).await.unwrap();
    }
    harness
        .until("the deferred output is written", |harness| harness.state().index() > before + 1)
        .await;
    let logged = harness.state().index() - before;
    assert!((2..=3).contains(&logged), "{logged} changes for 120 outputs");
}

#[tokio::test(start_paused = true)]
async fn a_request_behind_one_that_changes_nothing_is_answered() {
    let harness = Harness::open(vec![]).await;
    let register = || harness.registration.register(service("w1"), vec![], false);
    register().await.unwrap();
    let burst = futures::future::try_join_all((0..20).map(|_| register()));
    tokio::time::timeout(Duration::from_secs(60), burst).await.unwrap().unwrap();
}
