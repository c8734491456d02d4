//! Thousands of instances on one agent, and many clients at once.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use remora_model::{CheckKind, Folded, Health, Source, limits};
use remora_state::CatalogOp;

use super::harness::{Harness, NODE, service, ttl};
use crate::RegistrationError;
use crate::local_state::LocalState;
use crate::scope::Scope;

/// Longer than the pause between two comparisons.
const SETTLE: Duration = Duration::from_secs(1);

thread_local! {
    /// The local rows that the agent on this thread has compared with the catalog.
    static COMPARED: Cell<usize> = const { Cell::new(0) };
}

pub(crate) fn count_compared(scope: &Scope, local: &LocalState) {
    COMPARED.set(COMPARED.get() + scope.services(local).len() + scope.checks(local).len());
}

async fn busy_agent(instances: usize) -> Harness {
    let services = (0..instances).map(|n| (service(&format!("w{n}")), vec![ttl(3600)]));
    let harness = Harness::open(services.collect()).await;
    sleep(SETTLE).await;
    harness
}

/// Returns the number of rows that are compared after a registration, a report and a
/// deregistration.
async fn compared_rows(instances: usize) -> [usize; 3] {
    let harness = busy_agent(instances).await;
    let settled = async || {
        sleep(SETTLE).await;
        COMPARED.take()
    };
    settled().await;
    harness.registration.register(service("new"), vec![ttl(3600)], false).await.unwrap();
    let registered = settled().await;
    harness.registration.report("service:new", Health::Passing, String::new()).await.unwrap();
    let reported = settled().await;
    harness.registration.deregister("new").await.unwrap();
    [registered, reported, settled().await]
}

#[tokio::test(start_paused = true)]
async fn a_change_compares_only_its_own_rows() {
    for instances in [20, 2000] {
        let rows = compared_rows(instances).await;
        assert!(rows[0] > 0 && rows.iter().all(|rows| *rows <= 4), "{rows:?} of {instances}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_foreign_change_between_own_ones_is_set_back() {
    let harness = busy_agent(200).await;
    harness.registration.register(service("first"), vec![], false).await.unwrap();
    let mut def = service("w7");
    def.port = 1;
    let node = Folded::new(NODE);
    harness
        .catalog(CatalogOp::PutInstance { node: node.clone(), def, source: Source::Catalog })
        .await;
    harness.registration.register(service("second"), vec![], false).await.unwrap();
    let port = |harness: &Harness| harness.state().instance(&node, "w7").map(|row| row.def.port);
    harness.until("the port is set back", |harness| port(harness) == Some(8080)).await;
}

#[tokio::test(start_paused = true)]
async fn concurrent_registrations_are_batched() {
    let harness = Harness::open(vec![]).await;
    let before = harness.state().applied().index;
    let asked = (0..500).map(|n| {
        let registration = harness.registration.clone();
        async move { registration.register(service(&format!("w{n}")), vec![ttl(60)], false).await }
    });
    assert!(join_all(asked).await.into_iter().all(|done| done.is_ok()));
    assert_eq!(harness.state().instances("web").count(), 500);
    let entries = harness.state().applied().index - before;
    assert!(entries < 100, "{entries} entries for 500 registrations");
}

#[tokio::test(start_paused = true)]
async fn requests_for_one_instance_are_applied_in_order() {
    let harness = Harness::open(vec![]).await;
    let registration = &harness.registration;
    let mut check = remora_model::CheckDef::new("c", "c", CheckKind::Static);
    check.service_id = Some("w1".into());
    let (one, two, three, four) = tokio::join!(
        registration.register(service("w1"), vec![], false),
        registration.register_check(check.clone()),
        registration.deregister("w1"),
        registration.register_check(check),
    );
    assert_eq!((one, two, three), (Ok(()), Ok(()), Ok(())));
    assert_eq!(four, Err(RegistrationError::UnknownService("w1".to_owned())));
    assert!(!harness.has("w1"));
}

#[tokio::test(start_paused = true)]
async fn an_agent_runs_no_more_than_its_limit() {
    let mut services = Vec::new();
    // The service `consul` counts too.
    for n in 1..limits::INSTANCES_PER_AGENT {
        services.push((service(&format!("w{n}")), vec![]));
    }
    let harness = Harness::open(services).await;
    let full = RegistrationError::Limit { what: "services", max: limits::INSTANCES_PER_AGENT };
    assert_eq!(harness.registration.register(service("more"), vec![], false).await, Err(full));
    assert_eq!(harness.registration.register(service("w1"), vec![], false).await, Ok(()));
}
