//! Locks and elections through the gateway: order of waiters, release, cancelled requests.

use std::pin::pin;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tower::ServiceExt as _;

use remora_cluster::Cluster;
use remora_lifecycle::TaskContext;
use remora_model::{KeyRange, LeaseId, NodeName};
use remora_state::{Command, DeleteRange, Key, Put};

use super::{api, api_of, api_with_context, send};
use crate::GrpcRouter;

/// Longer than any call in these tests takes.
const TIMEOUT: Duration = Duration::from_secs(10);

async fn ask(api: &GrpcRouter, call: &str, body: Value) -> (u16, Value) {
    let (status, answer) = send(api, "POST", &format!("/v3/{call}"), body.to_string()).await;
    (status, serde_json::from_str(&answer).unwrap())
}

async fn grant(api: &GrpcRouter, id: i64) {
    let granted = ask(api, "lease/grant", json!({"ID": id, "TTL": 60})).await;
    assert_eq!(granted.0, 200, "{granted:?}");
}

/// Makes a call in the background.
fn begin(api: &GrpcRouter, call: &'static str, body: Value) -> JoinHandle<(u16, Value)> {
    let api = api.clone();
    tokio::spawn(async move { ask(&api, call, body).await })
}

async fn end(asked: JoinHandle<(u16, Value)>) -> (u16, Value) {
    timeout(TIMEOUT, asked).await.expect("an answer").unwrap()
}

fn b64(text: &str) -> String {
    STANDARD.encode(text)
}

/// Waits until the key exists, or doesn't.
async fn until(api: &GrpcRouter, key: &str, there: bool) {
    let range = json!({"key": b64(key), "count_only": true});
    let met = async {
        while (ask(api, "kv/range", range.clone()).await.1["count"] == "1") != there {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, met).await.expect("the key comes or goes");
}

#[tokio::test(start_paused = true)]
async fn a_lock_has_one_holder_and_passes_on_in_order() {
    let api = api();
    for lease in 1..4 {
        grant(&api, lease).await;
    }
    let lock = |lease: i64| json!({"name": b64("job"), "lease": lease});
    let (status, held) = ask(&api, "lock/lock", lock(1)).await;
    assert_eq!((status, &held["key"]), (200, &json!(b64("job/1"))));
    let again = ask(&api, "lock/lock", lock(1)).await.1;
    assert_eq!(again["header"]["revision"], held["header"]["revision"], "it has it already");
    let second = begin(&api, "lock/lock", lock(2));
    until(&api, "job/2", true).await;
    let third = begin(&api, "lock/lock", lock(3));
    until(&api, "job/3", true).await;
    assert_eq!(ask(&api, "lock/unlock", json!({"key": b64("job/1")})).await.0, 200);
    assert_eq!(end(second).await.1["key"], b64("job/2"));
    assert!(!third.is_finished(), "two would hold it");
    assert_eq!(ask(&api, "lease/revoke", json!({"ID": 2})).await.0, 200);
    assert_eq!(end(third).await.1["key"], b64("job/3"));
    let nobody = ask(&api, "lock/unlock", json!({"key": b64("job/1")})).await;
    assert_eq!(nobody.0, 200, "one that nobody holds");
}

#[tokio::test(start_paused = true)]
async fn a_holder_keeps_the_lock_when_it_locks_again() {
    let context = TaskContext::default();
    let api = api_with_context(Cluster::solo(NodeName::new("n1").unwrap()), context.clone());
    grant(&api, 1).await;
    let lock = json!({"name": b64("job"), "lease": 1});
    let held = ask(&api, "lock/lock", lock.clone()).await;
    assert_eq!(held.0, 200);
    // From now on a caller that has to wait is rejected, and leaves the queue.
    context.shutdown.begin();
    for _ in 0..50 {
        assert_eq!(ask(&api, "lock/lock", lock.clone()).await, held);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_waiter_leaves_the_queue_and_a_lost_lease_is_an_error() {
    let api = api();
    for lease in 1..4 {
        grant(&api, lease).await;
    }
    let lock = |lease: i64| json!({"name": b64("job"), "lease": lease});
    ask(&api, "lock/lock", lock(1)).await;
    let waits = begin(&api, "lock/lock", lock(2));
    until(&api, "job/2", true).await;
    waits.abort();
    until(&api, "job/2", false).await;
    let waits = begin(&api, "lock/lock", lock(3));
    until(&api, "job/3", true).await;
    ask(&api, "lease/revoke", json!({"ID": 3})).await;
    let (status, expired) = end(waits).await;
    assert_eq!((status, &expired["message"]), (500, &json!("mutex: session is expired")));
}

const ACQUIRING_CALLS: [&str; 2] = ["lock/lock", "election/campaign"];
/// On paused time, this passes once no task can make progress.
const IDLE: Duration = Duration::from_millis(1);

/// A call that runs only while the test polls it. Dropping it cancels it.
type Call = LocalBoxFuture<'static, (u16, Value)>;

/// Runs a call until it waits. Returns its status if it has ended.
async fn drive(call: &mut Call) -> Option<u16> {
    timeout(IDLE, call).await.ok().map(|(status, _)| status)
}

/// Two agents of one cluster with the leases 1 to 3, and the queue `job`, which lease 1 holds.
struct Contest {
    cluster: Cluster,
    agents: [GrpcRouter; 2],
    method: &'static str,
}

impl Contest {
    async fn new(method: &'static str) -> Contest {
        let cluster = Cluster::solo(NodeName::new("n1").unwrap());
        let agents = [api_of(cluster.clone()), api_of(cluster.clone())];
        for lease in 1..4 {
            grant(&agents[0], lease).await;
        }
        let contest = Contest { cluster, agents, method };
        assert_eq!(drive(&mut contest.call(0, 1)).await, Some(200));
        contest
    }

    fn call(&self, agent: usize, lease: i64) -> Call {
        let (api, method) = (self.agents[agent].clone(), self.method);
        let body = json!({"name": b64("job"), "lease": lease});
        async move { ask(&api, method, body).await }.boxed_local()
    }

    /// Lets a new call make its first read. Its write stays in flight until the guard is dropped.
    async fn stall_write(&self, call: &mut Call) -> OwnedMutexGuard<()> {
        let read = self.cluster.hold().await;
        assert_eq!(drive(call).await, None);
        let mut write = pin!(self.cluster.hold());
        assert!(write.as_mut().now_or_never().is_none());
        drop(read);
        assert_eq!(drive(call).await, None);
        write.await
    }

    /// Unlocks for lease 1, and lets no task run.
    fn release(&self) {
        let range = KeyRange::one(Key::from("job/1"));
        self.cluster.overtake(Command::DeleteRange(DeleteRange { range, prev_kv: false }));
    }

    /// Returns the leases that have an entry once all clean-ups have run.
    async fn entries(&self) -> Vec<i64> {
        sleep(IDLE).await;
        let state = self.cluster.snapshot();
        state.keys_with_prefix(b"job/").map(|(_, row)| row.lease.0).collect()
    }
}

/// How far a call has got when it is cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Writing,
    Waiting,
    AtFront,
}

const STAGES: [Stage; 3] = [Stage::Writing, Stage::Waiting, Stage::AtFront];

/// Cancels a call of lease 2 at the first agent. Its clean-up runs when the test next waits.
async fn cancel_at(contest: &Contest, stage: Stage) {
    let mut call = contest.call(0, 2);
    if stage == Stage::Writing {
        let _stalled = contest.stall_write(&mut call).await;
        assert_eq!(contest.entries().await, [1]);
    } else {
        assert_eq!(drive(&mut call).await, None);
        assert_eq!(contest.entries().await, [1, 2]);
    }
    if stage == Stage::AtFront {
        contest.release();
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_cancelled_at_any_stage_leaves_the_queue() {
    for method in ACQUIRING_CALLS {
        for stage in STAGES {
            let contest = Contest::new(method).await;
            cancel_at(&contest, stage).await;
            assert!(!contest.entries().await.contains(&2), "{method} {stage:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_clean_up_of_a_cancelled_call_never_undoes_its_retry() {
    for method in ACQUIRING_CALLS {
        for stage in STAGES {
            for agent in 0..2 {
                let case = format!("{method} {stage:?}, retried at agent {agent}");
                let contest = Contest::new(method).await;
                cancel_at(&contest, stage).await;
                let mut retry = contest.call(agent, 2);
                if stage != Stage::AtFront {
                    assert_eq!(drive(&mut retry).await, None, "{case}");
                    assert_eq!(contest.entries().await, [1, 2], "{case}");
                    contest.release();
                }
                assert_eq!(drive(&mut retry).await, Some(200), "{case}");
                assert_eq!(contest.entries().await, [2], "{case}");
                assert_eq!(drive(&mut contest.call(agent, 3)).await, None, "{case}: two holders");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_enters_again_if_the_clean_up_overtakes_its_write() {
    for method in ACQUIRING_CALLS {
        let contest = Contest::new(method).await;
        let mut first = contest.call(0, 2);
        assert_eq!(drive(&mut first).await, None);
        // The requests line up: the retry's read, the clean-up, and then the retry's write.
        let held = contest.cluster.hold().await;
        let mut retry = contest.call(1, 2);
        assert_eq!(drive(&mut retry).await, None);
        drop(first);
        contest.release();
        assert_eq!(contest.entries().await, [2], "{method}");
        drop(held);
        assert_eq!(drive(&mut retry).await, Some(200), "{method}");
        assert_eq!(contest.entries().await, [2], "{method}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_keeps_the_lock_when_its_repeated_call_is_cancelled() {
    for method in ACQUIRING_CALLS {
        let contest = Contest::new(method).await;
        // The other agent doesn't know that the entry was granted, so it writes.
        let mut again = contest.call(1, 1);
        let stalled = contest.stall_write(&mut again).await;
        drop(again);
        drop(stalled);
        assert_eq!(contest.entries().await, [1], "{method}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_leaves_the_queue_when_both_of_its_calls_are_cancelled() {
    for method in ACQUIRING_CALLS {
        let contest = Contest::new(method).await;
        let (mut first, mut second) = (contest.call(0, 2), contest.call(1, 2));
        assert_eq!((drive(&mut first).await, drive(&mut second).await), (None, None));
        drop(first);
        assert_eq!(contest.entries().await, [1, 2], "{method}");
        drop(second);
        assert_eq!(contest.entries().await, [1], "{method}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_clean_up_spares_an_entry_that_an_overlapping_call_is_granted() {
    for method in ACQUIRING_CALLS {
        let contest = Contest::new(method).await;
        let (mut first, mut second) = (contest.call(0, 2), contest.call(1, 2));
        assert_eq!((drive(&mut first).await, drive(&mut second).await), (None, None));
        // The clean-up is proposed while lease 1 holds the lock, and applied after its release.
        let held = contest.cluster.hold().await;
        drop(second);
        assert_eq!(contest.entries().await, [1, 2], "{method}");
        contest.release();
        drop(held);
        assert_eq!(drive(&mut first).await, Some(200), "{method}");
        assert_eq!(contest.entries().await, [2], "{method}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_late_write_of_a_cancelled_call_changes_nothing() {
    for method in ACQUIRING_CALLS {
        let contest = Contest::new(method).await;
        let mut first = contest.call(0, 2);
        let stalled = contest.stall_write(&mut first).await;
        drop(first);
        // A retry's entry overtakes the write.
        let (key, value, lease) = ("job/2".into(), "later".into(), LeaseId(2));
        let (prev_kv, ignore_value, ignore_lease) = (false, false, false);
        let put = Put { key, value, lease, prev_kv, ignore_value, ignore_lease };
        contest.cluster.overtake(Command::Put(put));
        let revision = contest.cluster.snapshot().revision();
        drop(stalled);
        assert_eq!(contest.entries().await, [1, 2], "{method}");
        assert_eq!(contest.cluster.snapshot().revision(), revision, "{method}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_unlock_spares_the_next_entry_of_its_lease() {
    let contest = Contest::new("lock/lock").await;
    let (api, body) = (contest.agents[0].clone(), json!({"key": b64("job/1")}));
    let mut unlock: Call = async move { ask(&api, "lock/unlock", body).await }.boxed_local();
    let stalled = contest.stall_write(&mut unlock).await;
    // A retry and the next Lock overtake it.
    contest.release();
    let (key, value, lease) = ("job/1".into(), Default::default(), LeaseId(1));
    let (prev_kv, ignore_value, ignore_lease) = (false, false, false);
    let put = Put { key, value, lease, prev_kv, ignore_value, ignore_lease };
    contest.cluster.overtake(Command::Put(put));
    drop(stalled);
    assert_eq!(drive(&mut unlock).await, Some(200));
    assert_eq!(contest.entries().await, [1]);
}

#[tokio::test(start_paused = true)]
async fn a_lock_without_a_lease_is_given_one_and_mistakes_have_etcds_texts() {
    let api = api();
    let (status, held) = ask(&api, "lock/lock", json!({"name": b64("job")})).await;
    assert_eq!(status, 200);
    let key = STANDARD.decode(held["key"].as_str().unwrap()).unwrap();
    assert!(key.starts_with(b"job/"));
    let lease = ask(&api, "lease/leases", json!({})).await.1["leases"][0]["ID"].clone();
    let left = ask(&api, "lease/timetolive", json!({"ID": lease, "keys": true})).await.1;
    assert_eq!((&left["grantedTTL"], &left["keys"]), (&json!("60"), &json!([held["key"]])));
    let table = [
        (
            "lock/lock",
            json!({"name": b64("x"), "lease": 9}),
            "etcdserver: requested lease not found",
        ),
        ("lock/unlock", json!({}), "etcdserver: key is not provided"),
        ("election/proclaim", json!({}), "\"leader\" field must be provided"),
        ("election/resign", json!({}), "\"leader\" field must be provided"),
        ("election/proclaim", json!({"leader": {}}), "etcdserver: key is not provided"),
        ("election/leader", json!({"name": b64("x")}), "election: no leader"),
    ];
    for (call, body, text) in table {
        let (status, answer) = ask(&api, call, body.clone()).await;
        assert_eq!((status, &answer["message"], &answer["code"]), (500, &json!(text), &json!(2)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_proclaims_is_observed_and_resigns() {
    let api = api();
    grant(&api, 1).await;
    grant(&api, 2).await;
    let campaign =
        |lease: i64, value: &str| json!({"name": b64("boss"), "lease": lease, "value": b64(value)});
    let request = http::Request::post("/v3/election/observe")
        .body(axum::body::Body::from(json!({"name": b64("boss")}).to_string()))
        .unwrap();
    let (observed, first) = tokio::join!(
        api.clone().oneshot(request),
        ask(&api, "election/campaign", campaign(1, "a"))
    );
    let mut observed = observed.unwrap().into_body();
    let mut next_observed = async || -> Value {
        let frame = timeout(TIMEOUT, observed.frame()).await.expect("a line").unwrap().unwrap();
        let line: Value = serde_json::from_slice(&frame.into_data().unwrap()).unwrap();
        line["result"]["kv"]["value"].clone()
    };
    assert_eq!(next_observed().await, b64("a"));
    let leader = first.1["leader"].clone();
    assert_eq!((&leader["key"], &leader["lease"]), (&json!(b64("boss/1")), &json!("1")));
    let second = begin(&api, "election/campaign", campaign(2, "c"));
    until(&api, "boss/2", true).await;
    let proclaim = json!({"leader": leader, "value": b64("b")});
    assert_eq!(ask(&api, "election/proclaim", proclaim.clone()).await.0, 200);
    assert_eq!(next_observed().await, b64("b"));
    let now = ask(&api, "election/leader", json!({"name": b64("boss")})).await.1;
    assert_eq!(
        (&now["kv"]["value"], &now["kv"]["create_revision"]),
        (&json!(b64("b")), &leader["rev"])
    );
    assert_eq!(ask(&api, "election/resign", json!({"leader": leader})).await.0, 200);
    let next = end(second).await.1["leader"].clone();
    let rev = |leader: &Value| leader["rev"].as_str().unwrap().parse::<i64>().unwrap();
    assert!(rev(&next) > rev(&leader), "a fencing token that rises");
    assert_eq!(next_observed().await, b64("c"));
    let deposed = ask(&api, "election/proclaim", proclaim).await;
    assert_eq!((deposed.0, &deposed.1["message"]), (500, &json!("election: not leader")));
    assert_eq!(ask(&api, "election/resign", json!({"leader": leader})).await.0, 200, "no error");
}

/// Such keys are configuration below the name, instances with hexadecimal ids, and other locks.
#[tokio::test(start_paused = true)]
async fn unrelated_keys_under_the_prefix_do_not_block_the_lock() {
    let api = api();
    for lease in 1..4 {
        grant(&api, lease).await;
    }
    let others = [("shop/color", 0), ("shop/cafe", 3), ("shop/2", 0), ("shop/eu/3", 3)];
    for (key, lease) in others {
        let put = json!({"key": b64(key), "value": b64("x"), "lease": lease});
        assert_eq!(ask(&api, "kv/put", put).await.0, 200);
    }
    assert_eq!(ask(&api, "election/leader", json!({"name": b64("shop")})).await.0, 500);
    let held = begin(&api, "lock/lock", json!({"name": b64("shop"), "lease": 1}));
    assert_eq!(end(held).await.1["key"], b64("shop/1"));
    let leader = ask(&api, "election/leader", json!({"name": b64("shop")})).await.1;
    assert_eq!(leader["kv"]["key"], b64("shop/1"));
    let other = begin(&api, "election/campaign", json!({"name": b64("shop/eu/3"), "lease": 2}));
    assert_eq!(end(other).await.1["leader"]["key"], b64("shop/eu/3/2"));
}

/// An agent that lags behind would name a former leader.
#[tokio::test(start_paused = true)]
async fn observe_starts_with_all_acknowledged_writes() {
    let cluster = Cluster::solo(NodeName::new("n1").expect("a node name"));
    let api = api_of(cluster.clone());
    grant(&api, 1).await;
    let campaign = json!({"name": b64("boss"), "lease": 1, "value": b64("a")});
    let led = ask(&api, "election/campaign", campaign).await;
    assert_eq!(led.0, 200, "{led:?}");
    let held = cluster.hold().await;
    let request = http::Request::post("/v3/election/observe")
        .body(axum::body::Body::from(json!({"name": b64("boss")}).to_string()))
        .unwrap();
    let mut observed =
        pin!(async { api.clone().oneshot(request).await.unwrap().into_body().frame().await });
    assert!(observed.as_mut().now_or_never().is_none(), "it has yet to hear of the leader");
    let (key, value) = ("boss/1".into(), "b".into());
    let (prev_kv, ignore_value, ignore_lease) = (false, false, true);
    let lease = LeaseId::NONE;
    cluster.overtake(Command::Put(Put { key, value, lease, prev_kv, ignore_value, ignore_lease }));
    drop(held);
    let frame = timeout(TIMEOUT, observed).await.expect("a line").unwrap().unwrap();
    let line: Value = serde_json::from_slice(&frame.into_data().unwrap()).unwrap();
    assert_eq!(line["result"]["kv"]["value"], b64("b"));
}

#[tokio::test(start_paused = true)]
async fn a_waiting_observer_keeps_no_replaced_state_in_memory() {
    let cluster = Cluster::solo(NodeName::new("n1").expect("a node name"));
    let api = api_of(cluster.clone());
    grant(&api, 1).await;
    ask(&api, "election/campaign", json!({"name": b64("boss"), "lease": 1})).await;
    let request = http::Request::post("/v3/election/observe")
        .body(axum::body::Body::from(json!({"name": b64("boss")}).to_string()))
        .unwrap();
    let mut observed = api.clone().oneshot(request).await.unwrap().into_body();
    observed.frame().await.unwrap().unwrap();
    assert!(observed.frame().now_or_never().is_none());
    let state = std::sync::Arc::downgrade(&cluster.snapshot());
    grant(&api, 2).await;
    assert_eq!(state.strong_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn members_are_the_servers() {
    let api = api();
    let (status, list) = ask(&api, "cluster/member/list", json!({"linearizable": true})).await;
    let members = json!([{"ID": "1", "name": "n1", "peerURLs": ["https://127.0.0.1:8300"],
        "clientURLs": ["http://127.0.0.1:2379"]}]);
    assert_eq!((status, &list["members"]), (200, &members));
    assert_eq!(list["header"].get("revision"), None);
}
