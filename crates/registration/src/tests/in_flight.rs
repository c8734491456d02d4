//! Changes made while a command is in flight are neither lost nor undone.

use std::time::Duration;

use tokio::time::sleep;

use remora_model::{Folded, Health};
use remora_state::{CatalogOp, Command};

use super::harness::{Harness, NODE, service, ttl};

/// Runs `happens` while `asked` is in flight, before the cluster applies it.
async fn while_in_flight<T>(
    harness: &Harness,
    asked: impl Future<Output = T>,
    happens: impl AsyncFnOnce(),
) -> T {
    let under_way = harness.cluster.hold().await;
    let others = async {
        sleep(Duration::from_secs(1)).await;
        happens().await;
        drop(under_way);
    };
    tokio::join!(asked, others).0
}

#[tokio::test(start_paused = true)]
async fn a_node_removed_during_a_status_update_is_restored_completely() {
    for put_back in [false, true] {
        let harness = Harness::open(vec![]).await;
        harness.registration.register(service("api"), vec![ttl(60)], false).await.unwrap();
        let def = harness.state().node(NODE).unwrap().def.clone();
        let reported = harness.registration.report("service:api", Health::Passing, String::new());
        let reported = while_in_flight(&harness, reported, async || {
            let mut ops = vec![CatalogOp::RemoveNode(Folded::new(NODE))];
            // Another agent may register the node again first.
            ops.extend(put_back.then_some(CatalogOp::PutNode(def)));
            harness.cluster.overtake(Command::Catalog(ops));
        });
        assert_eq!(reported.await, Ok(()));
        harness.until("the instance is back", |harness| harness.healthy() == 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_result_that_comes_while_its_check_is_registered_again_counts() {
    let harness = Harness::open(vec![]).await;
    harness.registration.register(service("w1"), vec![ttl(60)], false).await.unwrap();
    let mut tagged = service("w1");
    tagged.tags = vec!["v2".into()];
    let again = harness.registration.register(tagged, vec![ttl(90)], false);
    let reported = harness.registration.report("service:w1", Health::Passing, "up".to_owned());
    let again = while_in_flight(&harness, again, async || {
        // The report is answered once it is in the catalog, which is after this.
        let late = tokio::time::timeout(Duration::from_secs(1), reported).await;
        assert!(late.is_err());
    });
    assert_eq!(again.await, Ok(()));
    harness.until("the result is shown", |harness| harness.healthy() == 1).await;
    assert_eq!(harness.check("service:w1"), Some((Health::Passing, "up".to_owned())));
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_recovers_before_its_deregistration_is_sent_stays() {
    let harness = Harness::open(vec![]).await;
    let mut check = ttl(10);
    check.deregister_after = Some(Duration::from_secs(5));
    check.initial = Health::Passing;
    harness.registration.register(service("w1"), vec![check], false).await.unwrap();
    let other = harness.registration.register(service("w2"), vec![], false);
    let other = while_in_flight(&harness, other, async || {
        sleep(Duration::from_secs(16)).await;
        let reported = harness.registration.report("service:w1", Health::Passing, String::new());
        assert_eq!(reported.await, Ok(()));
    });
    assert_eq!(other.await, Ok(()));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(harness.healthy(), 2);
}
