//! The sync of EndpointSlices into the catalog.

use std::collections::BTreeSet;
use std::time::Duration;

use remora_testkit::eventually;

use super::*;

/// In place of a status: the body never comes.
pub(super) const SILENT: u16 = 0;

#[derive(Default)]
pub(super) struct Slices {
    /// One per page. The page of a null fails.
    list: Vec<Value>,
    /// The response to the next watch.
    watch: Option<(u16, String)>,
}

impl Slices {
    pub(super) fn respond(&mut self, path: &str) -> (u16, String) {
        let Some((_, page)) = path.split_once("continue=") else {
            return self.watch.take().unwrap_or((200, String::new()));
        };
        let page: usize = page.parse().unwrap_or(0);
        // A test may replace the list between two pages, which expires the client's token.
        if page >= self.list.len() {
            return (410, String::new());
        }
        if self.list[page]["kind"] == "Status" {
            return (200, self.list[page].to_string());
        }
        let next = if page + 1 < self.list.len() { (page + 1).to_string() } else { String::new() };
        let body = json!({ "metadata": { "continue": next }, "items": [self.list[page]] });
        (if self.list[page].is_null() { 503 } else { 200 }, body.to_string())
    }
}

fn slice(name: &str, endpoints: &[(u8, bool)]) -> Value {
    let endpoints = endpoints.iter().map(|(n, ready)| json!({ "addresses": [format!("127.0.0.{n}")], "conditions": { "ready": ready } }));
    json!({
        "metadata": { "name": name, "labels": { "remora.io/service": "db", "kubernetes.io/service-name": "pg" } },
        "ports": [{ "name": "stats", "port": 2 }, { "name": "sql", "port": 1 }],
        "endpoints": endpoints.collect::<Value>(),
    })
}

fn start(mock: &Mock, list: Vec<Value>) -> (Agent, Agent) {
    start_with(mock, list, "")
}

fn start_with(mock: &Mock, list: Vec<Value>, variables: &str) -> (Agent, Agent) {
    mock.objects.lock().slices.list = list;
    let server = Agent::start(AgentSpec::server("server"));
    let edge = AgentSpec::edge("sync", vec![format!("{}:8300", server.spec.loopback.0)])
        .with("kubernetes_sync: { namespaces: [prod] }");
    let before = format!("export {variables} {}", mock.environment().join(" "));
    (server, Agent::start(AgentSpec { before, ..edge }))
}

fn send(mock: &Mock, kind: &str, object: &Value) {
    mock.objects.lock().slices.watch =
        Some((200, format!("{}\n", json!({ "type": kind, "object": object }))));
}

fn endpoints(server: &Agent) -> Vec<(u8, bool)> {
    let rows = server.client().get("/v1/health/service/db").unwrap().json();
    let endpoint = |row: &Value| {
        assert_eq!(row["Service"]["Port"], 1);
        let n = row["Service"]["Address"].as_str().unwrap()[8..].parse().unwrap();
        (n, !row["Checks"].to_string().contains("critical"))
    };
    rows.as_array().unwrap().iter().map(endpoint).collect()
}

fn wait_for(server: &Agent, expected: &[(u8, bool)]) {
    eventually("the endpoints", Duration::from_secs(90), || match endpoints(server) {
        actual if actual == expected => Ok(()),
        actual => Err(format!("{actual:?}")),
    });
}

#[test]
fn the_catalog_follows_the_slices_and_keeps_them_without_a_complete_list() {
    let mock = Mock::start();
    let (a, b) = (slice("a", &[(1, true), (2, false)]), slice("b", &[(1, false), (3, true)]));
    let (server, mut edge) = start(&mock, vec![a.clone(), b.clone()]);
    let all = [(1, true), (2, false), (3, true)];
    wait_for(&server, &all);
    assert!(!crate::edge_keys::holds_all_keys(&edge));
    send(&mock, "MODIFIED", &slice("a", &[(2, true)]));
    wait_for(&server, &[(1, false), (2, true), (3, true)]);
    send(&mock, "DELETED", &b);
    wait_for(&server, &[(2, true)]);
    send(&mock, "ERROR", &json!({ "code": 410 }));
    wait_for(&server, &all);
    assert!(!edge.log().contains("may be stale"));

    assert!(edge.stop().success());
    assert_eq!(endpoints(&server), all);
    mock.objects.lock().slices.list = vec![a, Value::Null];
    edge.start_again();
    edge.wait_for_log("may be stale");
    eventually("the status says so", Duration::from_secs(60), || {
        let status = edge.client().get("/status")?.text();
        if status.contains("may be stale") { Ok(()) } else { Err(status) }
    });
    assert_eq!(endpoints(&server), all);
    mock.objects.lock().slices.list = vec![slice("a", &[(2, true)])];
    wait_for(&server, &[(2, true)]);

    let mut renamed = slice("a", &[(2, true)]);
    renamed["metadata"]["labels"]["remora.io/service"] = "Consul".into();
    send(&mock, "MODIFIED", &renamed);
    edge.wait_for_log("cannot sync pg.prod.127.0.0.2");
    wait_for(&server, &[]);
}

#[test]
fn many_endpoints_share_log_entries() {
    let mock = Mock::start();
    let all: Vec<_> = (100..=255).map(|n| (n, n % 2 == 0)).collect();
    let (server, _edge) = start(&mock, vec![slice("a", &all)]);
    wait_for(&server, &all);
    let rows = server.client().get("/v1/catalog/service/db").unwrap().json();
    let indexes = rows.as_array().unwrap().iter().map(|row| row["CreateIndex"].as_u64().unwrap());
    let entries = indexes.collect::<BTreeSet<_>>().len();
    assert!(entries < all.len() / 2, "{entries}");
}

#[test]
fn endpoints_with_one_address_and_different_ports_are_two_instances() {
    let mock = Mock::start();
    let (a, mut b) = (slice("a", &[(1, true)]), slice("b", &[(1, true)]));
    b["ports"][1]["port"] = 3.into();
    let (server, _edge) = start(&mock, vec![a, b]);
    eventually("both ports", Duration::from_secs(90), || {
        let rows = server.client().get("/v1/catalog/service/db")?.json();
        let ports: Vec<_> =
            rows.as_array().unwrap().iter().map(|row| &row["ServicePort"]).collect();
        if ports == [1, 3] { Ok(()) } else { Err(rows.to_string()) }
    });
}

#[test]
fn a_response_that_is_not_a_list_removes_nothing() {
    let mock = Mock::start();
    let (server, edge) = start(&mock, vec![slice("a", &[(1, true)])]);
    wait_for(&server, &[(1, true)]);
    mock.objects.lock().slices.list = vec![json!({ "kind": "Status", "metadata": {} })];
    send(&mock, "ERROR", &json!({ "code": 410 }));
    edge.wait_for_log("may be stale");
    assert_eq!(endpoints(&server), [(1, true)]);
}

#[test]
fn a_silent_watch_is_replaced() {
    let mock = Mock::start();
    mock.objects.lock().slices.watch = Some((SILENT, String::new()));
    let (server, _edge) = start(&mock, vec![slice("a", &[(1, true)])]);
    wait_for(&server, &[(1, true)]);
    mock.objects.lock().slices.list = vec![slice("a", &[(2, true)])];
    wait_for(&server, &[(2, true)]);
}

#[test]
fn an_odd_slice_affects_only_itself() {
    let many =
        (0..5000).map(|n| json!({ "addresses": [format!("127.1.{}.{}", n / 256, n % 256)] }));
    for (field, value, warning) in [
        ("/ports", json!([{ "port": 70000 }]), "/odd is not synced"),
        ("/ports", json!([{ "port": -1 }]), "/odd is not synced"),
        ("/ports/0/name", "x".repeat(200_000).into(), "it is too large"),
        ("/endpoints", many.collect(), "big lacks instances"),
    ] {
        let mut odd = slice("odd", &Vec::from_iter((100..200).map(|n| (n, true))));
        odd["metadata"]["labels"] = json!({ "remora.io/service": "big" });
        *odd.pointer_mut(field).unwrap() = value;
        let mock = Mock::start();
        let (server, edge) = start(&mock, vec![odd, slice("a", &[(1, true)])]);
        wait_for(&server, &[(1, true)]);
        edge.wait_for_log(warning);
        send(&mock, "MODIFIED", &slice("a", &[(1, true), (2, true)]));
        wait_for(&server, &[(1, true), (2, true)]);
    }
}

#[test]
fn a_lost_sync_shows_at_the_servers_and_its_successor_follows_all_namespaces() {
    let mock = Mock::start();
    let in_namespace = |name: &str, n| {
        let mut slice = slice("a", &[(n, true)]);
        slice["metadata"]["namespace"] = name.into();
        slice
    };
    let (server, mut edge) = start(&mock, vec![in_namespace("prod", 1)]);
    wait_for(&server, &[(1, true)]);
    let wait_for_warning = |expected| {
        eventually("the status", Duration::from_secs(90), || {
            let text = server.client().get("/status/problems")?.text();
            if text.contains("sync is unreachable") == expected { Ok(()) } else { Err(text) }
        });
    };
    edge.kill();
    wait_for_warning(true);
    let problems = server.client().get("/status/problems").unwrap().text();
    assert!(problems.contains("`remora revoke sync` removes them"), "{problems}");
    assert_eq!(endpoints(&server), [(1, true)]);
    mock.objects.lock().slices.list.push(in_namespace("test", 2));
    edge.spec.extra = "kubernetes_sync: { namespaces: ['*'] }".into();
    edge.start_again();
    wait_for_warning(false);
    wait_for(&server, &[(1, true), (2, true)]);
}

#[test]
fn an_upstream_uses_a_terminating_endpoint_only_while_it_serves() {
    let mock = Mock::start();
    let mut last = slice("a", &[(1, false)]);
    let (server, _edge) = start(&mock, vec![last.clone()]);
    wait_for(&server, &[(1, false)]);
    let spec = AgentSpec::edge("caller", vec![server.spec.loopback.peer()]);
    let upstream = format!("upstreams: [{{ service: db, listen: '{}:9000' }}]", spec.loopback.0);
    let caller = Agent::start(spec.with(&upstream));
    for serving in [true, false] {
        last["endpoints"][0]["conditions"] =
            json!({ "ready": false, "serving": serving, "terminating": true });
        send(&mock, "MODIFIED", &last);
        eventually("the upstream", Duration::from_secs(90), || {
            let text = caller.client().get("/status")?.text();
            if text.contains("balances over 1") == serving { Ok(()) } else { Err(text) }
        });
        assert_eq!(endpoints(&server), [(1, false)]);
    }
}

#[test]
fn a_sync_with_a_namespace_puts_each_service_into_that_of_its_slice() {
    let mock = Mock::start();
    let mut foreign = slice("b", &[(2, true)]);
    foreign["metadata"]["labels"]["remora.io/service"] = json!("db--staging");
    let slices = vec![slice("a", &[(1, true)]), foreign];
    let (server, sync) = start_with(&mock, slices, "REMORA_NAMESPACE=remora");
    sync.wait_for_log("its name, db--staging, contains \"--\"");
    eventually("the service", Duration::from_secs(90), || {
        match server.client().get("/v1/catalog/services").unwrap().json() {
            services if services == json!({ "consul": [], "db--prod": [] }) => Ok(()),
            services => Err(services.to_string()),
        }
    });
}
