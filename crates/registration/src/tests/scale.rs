//! Thousands of instances on one agent, and many clients at once.

use std::time::Duration;

use futures::future::join_all;
use rustix::time::{ClockId, clock_gettime};

use remora_model::{CheckKind, Health, limits};

use super::harness::{Harness, service, ttl};
use crate::RegistrationError;

const MANY: usize = 2000;
/// The first and the last instances, whose costs are compared.
const SAMPLE: usize = 200;

/// Returns the processor time of this thread, on which the whole agent runs. Other programs on the
/// machine do not add to it.
fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_cost_per_instance_does_not_grow_with_their_number() {
    let harness = Harness::open(vec![]).await;
    let mut costs = Vec::new();
    for n in 0..MANY {
        let (before, check) = (processor_time(), format!("service:w{n}"));
        let def = service(&format!("w{n}"));
        harness.registration.register(def, vec![ttl(3600)], false).await.unwrap();
        harness.registration.report(&check, Health::Passing, String::new()).await.unwrap();
        costs.push(processor_time() - before);
    }
    assert_eq!(harness.healthy(), MANY);
    let [first, last] =
        [&costs[..SAMPLE], &costs[MANY - SAMPLE..]].map(|costs| costs.iter().sum::<Duration>());
    // A cost in proportion to the number of instances would grow up to nineteenfold.
    assert!(last < first * 5, "the first cost {first:?}, the last {last:?}");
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
