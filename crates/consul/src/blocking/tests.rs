//! Blocking queries: equal ones share one evaluation, and each wakes only when its answer changes.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::sleep;

use remora_access::Caller;
use remora_model::{Folded, ServiceDef, Source, limits};
use remora_state::{CatalogOp, Command};

use super::cached_query::{CacheEntry, CacheKey, QueryIndex, ResponseVersion, WaitCondition, wait};
use super::{Class, End};
use crate::catalog::health::ServiceHealthQuery;
use crate::catalog::service_query::ServiceSelector;
use crate::filter::Filter;
use crate::http::params::{Mode, Options, Params};
use crate::tests::{Api, TestResponse};

/// Returns the value of a metric.
fn metric(api: &Api, name: &str) -> u64 {
    let text = api.metrics.encode();
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.expect(name).parse().expect("a number")
}

fn evaluations(api: &Api) -> u64 {
    metric(api, "remora_consul_answers_made_total")
}

/// Registers an instance of a service, with a check.
async fn put(api: &Api, node: &str, service: &str, port: u16, status: &str, output: &str) {
    let body = format!(
        r#"{{"Node":"{node}","Address":"10.0.0.1","Service":{{"Service":"{service}","Port":{port}}},
        "Check":{{"CheckID":"c","ServiceID":"{service}","Status":"{status}","Output":"{output}"}}}}"#
    );
    let answered = api.put("/v1/catalog/register", body).await;
    assert_eq!(answered.status, 200, "{answered:?}");
}

fn ask(api: &Api, path: &str) -> JoinHandle<TestResponse> {
    let (api, path) = (api.clone(), path.to_owned());
    tokio::spawn(async move { api.get(&path).await })
}

/// Lets all tasks run until they are idle: only then does paused time advance.
async fn run_until_idle() {
    sleep(Duration::from_millis(5)).await;
}

async fn waiting(api: &Api, path: &str) -> JoinHandle<TestResponse> {
    let index = api.get(path).await.index();
    let sign = if path.contains('?') { '&' } else { '?' };
    let task = ask(api, &format!("{path}{sign}index={index}&wait=60s"));
    run_until_idle().await;
    assert!(!task.is_finished(), "{path}");
    task
}

#[tokio::test(start_paused = true)]
async fn equal_queries_share_one_evaluation() {
    let api = Api::new();
    put(&api, "a", "web", 80, "passing", "").await;
    let index = api.get("/v1/health/service/web").await.index();
    let before = evaluations(&api);
    let tasks: Vec<_> = (0..300)
        .map(|nth| {
            // Wait time, consistency and the order of parameters do not make another query.
            let freshness = ["", "&stale", "&consistent"][nth % 3];
            let wait = 30 + nth % 7;
            let path = format!("/v1/health/service/web?index={index}&wait={wait}s{freshness}");
            ask(&api, &path)
        })
        .collect();
    run_until_idle().await;
    assert_eq!(evaluations(&api), before, "the cached response is reused");
    put(&api, "a", "web", 80, "critical", "").await;
    run_until_idle().await;
    for task in tasks {
        assert!(task.is_finished());
        let answered = task.await.expect("no panic");
        assert!(answered.index() > index && answered.body.contains("critical"), "{answered:?}");
    }
    // One command registers the instance and its check.
    assert_eq!(evaluations(&api), before + 1);
    assert!(api.get("/v1/health/service/web").await.index() > index);
    assert_eq!(evaluations(&api), before + 1);
}

#[tokio::test(start_paused = true)]
async fn a_change_of_another_service_causes_no_evaluation() {
    let api = Api::new();
    put(&api, "a", "web", 80, "passing", "").await;
    put(&api, "b", "db", 80, "passing", "").await;
    api.put("/v1/kv/a/1", "1").await;
    api.put("/v1/kv/b/1", "1").await;
    let mut tasks = Vec::new();
    for path in [
        "/v1/health/service/web",
        "/v1/catalog/service/web",
        "/v1/health/checks/web",
        "/v1/health/node/a",
        "/v1/catalog/node/a",
        "/v1/kv/a/1",
        "/v1/kv/a/?recurse",
        "/v1/kv/a/?keys",
    ] {
        tasks.push(waiting(&api, path).await);
    }
    let before = evaluations(&api);
    put(&api, "b", "db", 81, "critical", "out").await;
    api.put("/v1/kv/b/1", "2").await;
    api.delete("/v1/kv/b/1").await;
    run_until_idle().await;
    assert_eq!(evaluations(&api), before);
    assert!(tasks.iter().all(|task| !task.is_finished()));
}

#[tokio::test(start_paused = true)]
async fn a_change_that_leaves_the_rows_equal_does_not_end_the_wait() {
    let api = Api::new();
    put(&api, "a", "web", 80, "passing", "").await;
    put(&api, "b", "web", 80, "critical", "").await;
    let passing = waiting(&api, "/v1/health/service/web?passing").await;
    let all = waiting(&api, "/v1/health/service/web").await;
    let before = evaluations(&api);
    put(&api, "b", "web", 80, "critical", "still").await;
    run_until_idle().await;
    assert_eq!(evaluations(&api), before + 2, "both queries were evaluated");
    assert!(all.is_finished() && !passing.is_finished());
    put(&api, "b", "web", 80, "passing", "well").await;
    run_until_idle().await;
    assert!(passing.is_finished());
    let both = passing.await.expect("no panic").json();
    assert_eq!(both.as_array().map(Vec::len), Some(2));
    // At the timeout, the index is the current one, although the rows are the same.
    let path = "/v1/health/service/web?filter=Service.Port==80 and Node.Node==a";
    let path = path.replace(' ', "+");
    let filtered = waiting(&api, &path).await;
    let index = api.get(&path).await.index();
    put(&api, "b", "web", 80, "critical", "").await;
    sleep(Duration::from_secs(30)).await;
    assert!(!filtered.is_finished());
    sleep(Duration::from_secs(40)).await;
    assert!(filtered.await.expect("no panic").index() > index);
}

#[tokio::test(start_paused = true)]
async fn sessions_and_queries_are_waited_for_as_the_catalog_is() {
    let api = Api::new();
    let node = r#"{"Node":"n","Address":"10.0.0.1"}"#;
    assert_eq!(api.put("/v1/catalog/register", node).await.status, 200);
    let create = async || {
        let answered = api.put("/v1/session/create", r#"{"Node":"n","NodeChecks":[]}"#).await;
        answered.json()["ID"].as_str().expect("an id").to_owned()
    };
    let kept = create().await;
    let (info, on) = (format!("/v1/session/info/{kept}"), "/v1/session/node/n");
    let mut lists = Vec::new();
    for path in [on, "/v1/session/list", on, "/v1/session/list"] {
        lists.push(waiting(&api, path).await);
    }
    let elsewhere = waiting(&api, "/v1/session/node/other").await;
    let one = waiting(&api, &info).await;
    let before = evaluations(&api);
    create().await;
    run_until_idle().await;
    assert_eq!(evaluations(&api), before + 4, "each query is evaluated once");
    for list in lists {
        assert_eq!(list.await.expect("woken").json().as_array().map(Vec::len), Some(2));
    }
    assert!(!one.is_finished() && !elsewhere.is_finished(), "their rows are as they were");
    api.put(&format!("/v1/session/destroy/{kept}"), "").await;
    run_until_idle().await;
    assert_eq!(one.await.expect("woken").body, "[]");

    let make = async |name: &str| {
        let body = format!(r#"{{"Name":"{name}","Service":{{"Service":"web"}}}}"#);
        let answered = api.send_with("POST", "/v1/query", &[], body).await;
        answered.json()["ID"].as_str().expect("an id").to_owned()
    };
    let made_first = make("first").await;
    let query = format!("/v1/query/{made_first}");
    let all = waiting(&api, "/v1/query").await;
    let one = waiting(&api, &query).await;
    make("second").await;
    run_until_idle().await;
    assert_eq!(all.await.expect("woken").json().as_array().map(Vec::len), Some(2));
    assert!(!one.is_finished());
    api.delete(&query).await;
    run_until_idle().await;
    let gone = one.await.expect("woken");
    assert_eq!((gone.status, &*gone.body), (404, "Query not found"));
}

#[test]
fn a_wait_ends_with_other_rows_of_a_higher_index() {
    let version = |index, digest| ResponseVersion {
        mark: QueryIndex { index, found: true },
        digest,
        lineage: 1,
        allowed: true,
    };
    let ends = |now| WaitCondition { asked: 7, seen: version(7, 1) }.ends(now);
    assert!(ends(version(8, 2)));
    assert!(!ends(version(8, 1)), "the rows are as they were");
    assert!(!ends(version(7, 2)), "the caller has asked for later ones");
    assert!(ends(ResponseVersion { lineage: 2, ..version(5, 1) }));
    assert!(ends(ResponseVersion { allowed: false, ..version(5, 1) }));
    let absent =
        |index| ResponseVersion { mark: QueryIndex { index, found: false }, ..version(index, 1) };
    let mut condition = WaitCondition { asked: 7, seen: absent(7) };
    assert!(!condition.ends(absent(9)), "unrelated changes raise a missing item's index");
    assert!(!condition.ends(version(9, 2)) && condition.ends(version(10, 2)));
    assert!(ends(ResponseVersion { digest: 2, ..absent(8) }), "it has gone");
}

/// Returns the cache entry of the query for the instances of web.
fn of_web(api: &Api) -> Arc<CacheEntry> {
    let key = CacheKey::new("", b"web", [""; 2], &Params::default(), &Caller::Nobody);
    let wanted = ServiceSelector::all("web".to_owned(), "dc1".to_owned());
    let query = ServiceHealthQuery { wanted, passing: false, filter: Filter::default() };
    api.frontend.cache.entry(key, || Ok(Box::new(query))).expect("an entry")
}

/// Starts a client that has the response `seen` and waits for an index above `index`.
fn wait_above(
    api: &Api,
    entry: &Arc<CacheEntry>,
    seen: ResponseVersion,
    index: u64,
) -> JoinHandle<bool> {
    let (frontend, entry) = (api.frontend.clone(), entry.clone());
    let wait_for = Duration::from_secs(60);
    let options = Options { mode: Mode::Stale, max_stale: None, index, wait: wait_for };
    let end = End::new(Class::Catalog, &options);
    tokio::spawn(async move { wait(&frontend, &entry, seen, index, end).await.is_ok() })
}

/// Adds or removes another instance of web.
fn change(api: &Api, comes: bool) {
    let (node, source) = (Folded::new("a"), Source::Catalog);
    let op = match comes {
        true => CatalogOp::PutInstance { node, def: ServiceDef::new("second", "web"), source },
        false => CatalogOp::RemoveInstance { node, id: "second".into() },
    };
    api.cluster.overtake(Command::Catalog(vec![op]));
}

#[tokio::test(start_paused = true)]
async fn a_change_between_the_response_and_the_wait_is_returned_at_once() {
    let api = Api::new();
    put(&api, "a", "web", 80, "passing", "").await;
    let entry = of_web(&api);
    let seen = api.frontend.cache.newest(&entry).expect("an answer").version();
    change(&api, true);
    let waiting = wait_above(&api, &entry, seen, seen.mark.index);
    run_until_idle().await;
    assert!(waiting.is_finished());
}

#[tokio::test(start_paused = true)]
async fn an_index_from_an_agent_that_is_ahead_waits_for_later_changes() {
    let api = Api::new();
    put(&api, "a", "web", 80, "passing", "").await;
    let entry = of_web(&api);
    for at_once in [false, true] {
        let seen = api.frontend.cache.newest(&entry).expect("an answer").version();
        // The agent that the client has its index from knows the second instance already.
        let waiting = wait_above(&api, &entry, seen, seen.mark.index + 1);
        run_until_idle().await;
        change(&api, true);
        if !at_once {
            run_until_idle().await;
            assert!(!waiting.is_finished(), "the caller has that");
        }
        change(&api, false);
        run_until_idle().await;
        assert!(waiting.is_finished(), "the original rows count as a change");
    }
}

#[tokio::test(start_paused = true)]
async fn a_filter_over_all_services_wakes_for_the_fields_that_it_reads() {
    let api = Api::new();
    put(&api, "a", "web", 80, "passing", "").await;
    let names = waiting(&api, "/v1/catalog/services").await;
    let by_port = waiting(&api, "/v1/catalog/services?filter=ServicePort==81").await;
    put(&api, "b", "db", 90, "passing", "").await;
    run_until_idle().await;
    assert!(names.is_finished() && !by_port.is_finished());
    put(&api, "a", "web", 81, "passing", "").await;
    run_until_idle().await;
    assert!(by_port.is_finished());
    assert_eq!(by_port.await.expect("woken").body, r#"{"web":[]}"#);
    let by_meta = waiting(&api, "/v1/health/state/any?node-meta=rack:1").await;
    let node = r#"{"Node":"a","Address":"10.0.0.1","NodeMeta":{"rack":"1"}}"#;
    api.put("/v1/catalog/register", node).await;
    run_until_idle().await;
    assert!(by_meta.is_finished());
    assert_eq!(by_meta.await.expect("woken").json().as_array().map(Vec::len), Some(1));
}

#[tokio::test(start_paused = true)]
async fn a_moved_instance_wakes_the_lists_that_gateways_watch() {
    let api = Api::new();
    put(&api, "a", "web", 80, "passing", "").await;
    let paths =
        ["catalog/services", "catalog/services?filter=ServiceName==web", "health/state/any"];
    for (port, path) in (81..).zip(paths) {
        let query = waiting(&api, &format!("/v1/{path}")).await;
        put(&api, "a", "web", port, "passing", "").await;
        run_until_idle().await;
        assert!(query.is_finished(), "{path}");
    }
    let query = waiting(&api, "/v1/catalog/services").await;
    put(&api, "a", "web", 83, "critical", "").await;
    run_until_idle().await;
    assert!(!query.is_finished(), "a check is no change of an instance");
}

#[tokio::test(start_paused = true)]
async fn nothing_is_evaluated_for_disconnected_clients() {
    let api = Api::new();
    put(&api, "a", "web", 80, "passing", "").await;
    let one = waiting(&api, "/v1/health/service/web").await;
    let other = waiting(&api, "/v1/health/service/web").await;
    one.abort();
    run_until_idle().await;
    put(&api, "a", "web", 81, "passing", "").await;
    run_until_idle().await;
    assert!(other.is_finished(), "the remaining waiter is answered");
    let gone = waiting(&api, "/v1/health/service/web").await;
    gone.abort();
    run_until_idle().await;
    let before = evaluations(&api);
    put(&api, "a", "web", 82, "passing", "").await;
    run_until_idle().await;
    assert_eq!(evaluations(&api), before);
    let again = waiting(&api, "/v1/health/service/web").await;
    put(&api, "a", "web", 83, "passing", "").await;
    run_until_idle().await;
    assert!(again.is_finished());
}

#[tokio::test(start_paused = true)]
async fn the_cache_size_is_bounded() {
    let api = Api::new();
    for nth in 0..8 {
        api.put(&format!("/v1/kv/big/{nth}"), "x".repeat(100_000)).await;
    }
    let bytes = || metric(&api, "remora_consul_answers_bytes");
    // Each query is different, and each response has a megabyte.
    for nth in 0..40 {
        let path = format!("/v1/kv/big/?recurse&nth={nth}");
        assert_eq!(api.get(&path).await.status, 200);
    }
    let one = 8 * 100_000 * 4 / 3 + 4096;
    let bound = limits::RESPONSE_CACHE + limits::RESPONSE_CACHE_SHARDS * one;
    assert!(bytes() > one as u64 && bytes() <= bound as u64, "{}", bytes());
    for nth in 0..20_000 {
        assert_eq!(api.get(&format!("/v1/health/service/none-{nth}")).await.body, "[]");
    }
    assert!(bytes() <= limits::RESPONSE_CACHE as u64, "{}", bytes());
    // An evicted response is evaluated again.
    let before = evaluations(&api);
    api.get("/v1/health/service/none-19999").await;
    assert_eq!(evaluations(&api), before);
    api.get("/v1/kv/big/?recurse&nth=0").await;
    assert_eq!(evaluations(&api), before + 1);
}
