//! Blocking queries over HTTP: what wakes them, what does not, and when they time out.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::{Api, TestResponse};

/// Starts a query and lets it begin to wait.
async fn waiting(api: &Api, path: String) -> JoinHandle<(TestResponse, Duration)> {
    let api = api.clone();
    let task = tokio::spawn(async move {
        let began = Instant::now();
        let answered = api.get(&path).await;
        (answered, began.elapsed())
    });
    sleep(Duration::from_millis(1)).await;
    task
}

/// Returns the response if the query has ended.
async fn woken(task: JoinHandle<(TestResponse, Duration)>) -> Option<TestResponse> {
    sleep(Duration::from_millis(1)).await;
    if task.is_finished() { Some(task.await.expect("no panic").0) } else { None }
}

async fn kv_query(api: &Api, path: &str) -> (u64, JoinHandle<(TestResponse, Duration)>) {
    // Paused time advances once all tasks are idle. The agent's own node is registered by then.
    sleep(Duration::from_millis(5)).await;
    let index = api.get(path).await.index();
    let sign = if path.contains('?') { '&' } else { '?' };
    (index, waiting(api, format!("{path}{sign}index={index}&wait=60s")).await)
}

#[tokio::test(start_paused = true)]
async fn a_key_wakes_only_its_own_queries() {
    let api = Api::new();
    api.put("/v1/kv/a", "1").await;
    let (index, task) = kv_query(&api, "/v1/kv/a").await;
    api.put("/v1/kv/other", "1").await;
    api.put("/v1/kv/a", "1").await;
    sleep(Duration::from_millis(5)).await;
    assert!(!task.is_finished(), "neither another key nor the same value wakes");
    api.put("/v1/kv/a", "2").await;
    let answered = woken(task).await.expect("woken by the write");
    assert!(answered.index() > index && answered.body.contains("Mg=="));
}

#[tokio::test(start_paused = true)]
async fn deletion_and_creation_wake() {
    let api = Api::new();
    api.put("/v1/kv/p/a", "1").await;
    let (_, one) = kv_query(&api, "/v1/kv/p/a").await;
    let (index, all) = kv_query(&api, "/v1/kv/p/?recurse").await;
    api.delete("/v1/kv/p/a").await;
    assert_eq!(woken(one).await.map(|a| a.status), Some(404));
    let gone = woken(all).await.expect("the last key under the prefix went");
    assert!(gone.status == 404 && gone.index() > index);
    let (_, missing) = kv_query(&api, "/v1/kv/p/b").await;
    api.put("/v1/kv/elsewhere", "1").await;
    sleep(Duration::from_millis(5)).await;
    assert!(!missing.is_finished());
    api.put("/v1/kv/p/b", "1").await;
    assert_eq!(woken(missing).await.map(|a| a.status), Some(200));
}

#[tokio::test(start_paused = true)]
async fn a_query_gives_up_after_its_wait_and_a_sixteenth_at_most() {
    let api = Api::new();
    api.put("/v1/kv/a", "1").await;
    let index = api.get("/v1/kv/a").await.index();
    let task = waiting(&api, format!("/v1/kv/a?index={index}&wait=16s")).await;
    let (reply, took) = task.await.expect("no panic");
    assert_eq!((reply.status, reply.index()), (200, index));
    assert!(took >= Duration::from_secs(16), "{took:?}");
    assert_eq!(crate::blocking::jittered(Duration::from_secs(16), 1.0).as_secs(), 17);
    let at_once = api.get(&format!("/v1/kv/a?index={}&wait=60s", index - 1)).await;
    assert_eq!(at_once.index(), index);
}

#[tokio::test(start_paused = true)]
async fn an_index_of_another_cluster_returns_once_the_agent_is_known_to_be_current() {
    let api = Api::new();
    api.put("/v1/kv/a", "1").await;
    let routes = "kv/a? kv/missing? kv/?recurse& health/service/web? health/state/any? catalog/nodes? \
                  catalog/services? catalog/node/n? session/list? query?";
    for route in routes.split(' ') {
        for mode in ["stale&", "consistent&", ""] {
            let task = waiting(&api, format!("/v1/{route}{mode}index=5000000")).await;
            let hold = api.cluster.hold().await;
            sleep(Duration::from_secs(3)).await;
            assert!(!task.is_finished(), "{route}{mode}: the agent may only lag");
            drop(hold);
            let (reply, took) = task.await.unwrap();
            assert!(reply.index() < 100 && took.as_secs() < 15, "{route}{mode}: {took:?}");
            sleep(Duration::from_secs(2)).await;
        }
    }
}

fn instance(port: u16, status: &str) -> String {
    format!(
        r#"{{"Node":"b","Address":"10.0.0.2","Service":{{"Service":"web","Port":{port}}},
        "Check":{{"CheckID":"c","ServiceID":"web","Status":"{status}"}}}}"#
    )
}

#[tokio::test(start_paused = true)]
async fn health_wakes_on_checks_and_catalog_does_not() {
    let api = Api::new();
    api.put("/v1/catalog/register", instance(80, "passing")).await;
    let (_, health) = kv_query(&api, "/v1/health/service/web").await;
    let (index, catalog) = kv_query(&api, "/v1/catalog/service/web").await;
    let other = r#"{"Node":"c","Address":"10.0.0.3","Service":{"Service":"other"}}"#;
    api.put("/v1/catalog/register", other).await;
    api.put("/v1/catalog/register", instance(80, "passing")).await;
    sleep(Duration::from_millis(5)).await;
    assert!(!health.is_finished() && !catalog.is_finished());
    api.put("/v1/catalog/register", instance(80, "critical")).await;
    assert!(woken(health).await.expect("woken").body.contains("critical"));
    assert!(!catalog.is_finished());
    api.put("/v1/catalog/register", instance(81, "critical")).await;
    assert!(woken(catalog).await.expect("woken").index() > index);
}

#[tokio::test(start_paused = true)]
async fn a_service_that_is_not_there_wakes_when_it_comes_and_when_it_goes() {
    let api = Api::new();
    let other = r#"{"Node":"c","Address":"10.0.0.3","Service":{"Service":"other"}}"#;
    api.put("/v1/catalog/register", other).await;
    let (_, absent) = kv_query(&api, "/v1/health/service/web").await;
    api.put("/v1/catalog/deregister", r#"{"Node":"c"}"#).await;
    sleep(Duration::from_millis(5)).await;
    assert!(!absent.is_finished(), "removing another service does not wake it");
    api.put("/v1/catalog/register", instance(80, "passing")).await;
    assert!(woken(absent).await.expect("woken").body.contains("web"));
    let (_, present) = kv_query(&api, "/v1/health/service/web").await;
    api.put("/v1/catalog/deregister", r#"{"Node":"b","ServiceID":"web"}"#).await;
    assert_eq!(woken(present).await.expect("woken").body, "[]");
}

#[tokio::test(start_paused = true)]
async fn renaming_a_service_wakes_queries_for_its_old_name() {
    let api = Api::new();
    api.put("/v1/catalog/register", instance(80, "passing")).await;
    let (_, old) = kv_query(&api, "/v1/health/service/web").await;
    let renamed = r#"{"Node":"b","Address":"10.0.0.2","Service":{"ID":"web","Service":"new"}}"#;
    api.put("/v1/catalog/register", renamed).await;
    assert_eq!(woken(old).await.expect("woken").body, "[]");
}

#[tokio::test(start_paused = true)]
async fn leader_loss_ends_queries_that_need_a_leader() {
    let api = Api::new();
    api.put("/v1/kv/lock", "1").await;
    let (mut led, mut alone) = (Vec::new(), Vec::new());
    for path in [
        "/v1/kv/lock?consistent",
        "/v1/kv/lock",
        "/v1/kv/?recurse",
        "/v1/session/list",
        "/v1/catalog/nodes?consistent",
    ] {
        led.push(kv_query(&api, path).await.1);
    }
    for path in ["/v1/kv/lock?stale", "/v1/catalog/nodes"] {
        alone.push(kv_query(&api, path).await.1);
    }
    // Two short losses of the leader end no query.
    for _ in 0..2 {
        api.cluster.cut(true);
        sleep(Duration::from_secs(6)).await;
        api.cluster.cut(false);
        sleep(Duration::from_secs(2)).await;
    }
    assert!(led.iter().chain(&alone).all(|task| !task.is_finished()));
    api.cluster.cut(true);
    sleep(Duration::from_secs(9)).await;
    for task in led {
        let answered = woken(task).await.expect("told");
        assert_eq!((answered.status, answered.body.as_str()), (500, "No cluster leader"));
    }
    assert!(alone.iter().all(|task| !task.is_finished()));
}

#[tokio::test(start_paused = true)]
async fn a_catalog_read_waits_for_a_slow_leader_but_not_for_a_lost_one() {
    let api = Api::new();
    sleep(Duration::from_millis(5)).await;
    // Whether the leader is lost, its delay, and the response's duration and `KnownLeader`.
    for (is_lost, delay, seconds, known) in
        [(false, 3, 3, "true"), (false, 60, 7, "false"), (true, 60, 1, "false")]
    {
        api.cluster.cut(is_lost);
        let held = api.cluster.hold().await;
        let task = waiting(&api, "/v1/catalog/nodes".to_owned()).await;
        sleep(Duration::from_secs(delay)).await;
        drop(held);
        let (response, took) = task.await.expect("no panic");
        assert_eq!((response.status, took.as_secs()), (200, seconds));
        assert_eq!(response.header("x-consul-knownleader"), known);
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_answers_waiting_queries() {
    let api = Api::new();
    let (index, task) = kv_query(&api, "/v1/catalog/nodes").await;
    api.shutdown.begin();
    assert_eq!(woken(task).await.expect("answered").index(), index);
}
