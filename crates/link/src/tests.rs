//! Hostile catalogs, the order of changes, and forwarding, with scripted servers.

mod balancer;
mod denials;

use std::io::Write as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Method, Request, Response};
use serde_json::{Value, json};
use tokio::sync::watch;

use remora_lifecycle::memory::Class;
use remora_model::{Applied, CallError, ClusterTime, Folded, Health, NodeName, limits};
use remora_state::{
    CatalogOp, ClusterBootstrap, Command, Freshness, LinkErrorKind, LinkRow, LinkUpdate, Outcome,
    Proposal, State,
};

use crate::decode::{Catalog, decode};
use crate::denials::Denials;
use crate::diff::{Outputs, diff, diff_without_growth};
use crate::fetch::{self, Observation};
use crate::{
    ForwardError, Forwarded, Forwarding, Link, LinkConfig, Links, RemoteServer, TOKEN, request,
};

/// Held by the tests that use the memory budget, which is the process's.
static BUDGET: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

type Script = fn() -> Result<Response<Body>, CallError>;

#[derive(Debug)]
struct Scripted {
    script: Script,
    requests: Mutex<Vec<Request<Bytes>>>,
}

impl RemoteServer for Scripted {
    fn address(&self) -> &str {
        "remote"
    }

    fn send(
        &self,
        request: Request<Bytes>,
        _: Duration,
    ) -> BoxFuture<'_, Result<Response<Body>, CallError>> {
        self.requests.lock().unwrap().push(request);
        std::future::ready((self.script)()).boxed()
    }
}

fn server(script: Script) -> Arc<Scripted> {
    Arc::new(Scripted { script, requests: Mutex::default() })
}

fn config(servers: &[&Arc<Scripted>]) -> LinkConfig {
    LinkConfig {
        name: "dc2".into(),
        servers: servers.iter().map(|it| Arc::clone(it) as Arc<dyn RemoteServer>).collect(),
        token: Some(HeaderValue::from_static("of the link")),
        services: None,
        spellings: Vec::new(),
        max_stale: Duration::from_secs(60),
        translates_wan: false,
        forwarding: Forwarding::WhileOpen,
        fingerprint: 0,
    }
}

fn node(name: &str, services: Value, checks: Value) -> Value {
    json!({ "Node": name, "Address": "10.0.0.1", "Services": services, "Checks": checks })
}

fn service(id: &str) -> Value {
    json!({ "ID": id, "Service": "web", "Address": "", "Port": 80 })
}

fn check(id: &str, status: &str, output: &str) -> Value {
    json!({ "CheckID": id, "Name": "", "ServiceID": id, "Status": status, "Output": output })
}

fn catalog(nodes: &Value, config: &LinkConfig) -> Catalog {
    decode(&mut nodes.to_string().as_bytes(), config, limits::LINK_RESPONSE).unwrap()
}

fn ok(body: impl Into<Body>) -> Result<Response<Body>, CallError> {
    Ok(Response::builder().header("x-consul-index", 1).body(body.into()).unwrap())
}

fn gzip_bomb() -> Result<Response<Body>, CallError> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(&vec![b' '; limits::LINK_RESPONSE]).and(encoder.write_all(b"[]")).unwrap();
    let mut response = ok(encoder.finish().unwrap())?;
    response.headers_mut().insert("content-encoding", HeaderValue::from_static("gzip"));
    Ok(response)
}

#[tokio::test(start_paused = true)]
async fn no_broken_response_passes_for_a_catalog() {
    use LinkErrorKind::{Invalid, Rejected, Unreachable};
    let _budget = BUDGET.lock().await;
    let cases: [(Script, LinkErrorKind, &str); 12] = [
        (|| Err(CallError::NotSent("refused".into())), Unreachable, "remote: refused"),
        (
            || Ok(Response::builder().status(403).body("no\n\x1b".into()).unwrap()),
            Rejected,
            "no\\n",
        ),
        (|| Ok(Response::new("[]".into())), Invalid, "X-Consul-Index"),
        (|| ok("[]"), Invalid, "needs node:read"),
        (|| ok("[{"), Invalid, "not a catalog"),
        (|| ok(r#"[{"Node":"a","Address":""}]"#), Invalid, "missing field `Services`"),
        (
            || {
                ok(json!([node("a", json!([]), json!([])), node("A", json!([]), json!([]))])
                    .to_string())
            },
            Invalid,
            "node \"a\" twice",
        ),
        (
            || ok(json!([node("a", json!([service("x"), service("x")]), json!([]))]).to_string()),
            Invalid,
            "instance \"x\" twice",
        ),
        (
            || ok(format!("[[{}0]]", "0,".repeat(limits::LINK_VALUES))),
            Invalid,
            "more than 5000000 values",
        ),
        (|| ok(vec![b' '; limits::LINK_RESPONSE + 1]), Invalid, "exceeds 64"),
        (|| ok(json!(["x".repeat(limits::LINK_FIELD + 1)]).to_string()), Invalid, "in one string"),
        (gzip_bomb, Invalid, "exceeds 64"),
    ];
    for (script, kind, text) in cases {
        let link = Link::new(config(&[&server(script)]));
        let (observed, mut receiver) = watch::channel(Observation::Pending);
        let turn = &tokio::sync::Mutex::new(());
        let reader = fetch::Reader {
            link: &link,
            observed: &observed,
            stored: &State::default,
            turn,
            status_board: &Default::default(),
        };
        tokio::select! {
            never = reader.run(Denials::default()) => match never {},
            _ = receiver.changed() => {}
        }
        let Observation::Failing(outage) = receiver.borrow().clone() else { panic!("{text}") };
        assert!(outage.error.kind == kind && outage.error.text.contains(text), "{outage:?}");
    }
}

#[test]
fn rows_are_selected_translated_and_limited() {
    let mut web = service("web");
    web["TaggedAddresses"] = json!({ "wan": { "Address": "192.0.2.1", "Port": 443 } });
    web["SocketPath"] = "/run/docker.sock".into();
    let mut db = service("db");
    db["Service"] = "db".into();
    let mut oversized = check("sick", "critical", "");
    oversized["Name"] = "x".repeat(limits::CHECK_NAME + 1).into();
    let mut peered = node("peered", json!([service("web")]), Value::Null);
    peered["PeerName"] = "third".into();
    let nodes = json!([node("a", json!([web, db, service("sick")]), json!([oversized])), peered]);
    let services = Some(Arc::new([Folded::new("web")].into()));
    let catalog = catalog(&nodes, &LinkConfig { services, translates_wan: true, ..config(&[]) });
    let instances = catalog.nodes.values().flat_map(|node| node.instances.values());
    let found: Vec<_> =
        instances.map(|(def, _)| (&*def.address, def.port, def.socket_path())).collect();
    assert_eq!(found, [("192.0.2.1", 443, "")]);
    assert!(catalog.omission.unwrap().starts_with("the instance sick is missing: check name"));
}

#[test]
fn an_oversized_field_is_not_decoded_and_costs_only_its_row() {
    // No field accepts these items, so decoding one would fail the whole catalog.
    let oversized = json!(vec![0; limits::TAGS + 1]);
    let mut full = service("full");
    full["Tags"] = json!(vec!["a,b"; limits::TAGS]);
    for field in ["Tags", "Meta", "TaggedAddresses", "Ports"] {
        let mut instance = service("large");
        instance[field] = oversized.clone();
        let nodes = json!([node("a", json!([instance, full]), Value::Null)]);
        let catalog = catalog(&nodes, &config(&[]));
        assert_eq!(catalog.nodes[&Folded::new("a")].instances.len(), 1, "{field}");
        assert!(catalog.omission.unwrap().starts_with("the instance large is missing"), "{field}");
    }
    for field in ["Meta", "TaggedAddresses"] {
        let mut large = node("large", Value::Null, Value::Null);
        large[field] = oversized.clone();
        let catalog = catalog(&json!([large, node("a", Value::Null, Value::Null)]), &config(&[]));
        assert_eq!(catalog.nodes.len(), 1, "{field}");
        assert!(catalog.omission.unwrap().starts_with("the node large is missing"), "{field}");
    }
}

#[test]
fn decoding_stops_as_soon_as_the_rows_exceed_their_memory() {
    // The last item is invalid, and must not be reached.
    let list = |row: fn(&str) -> Value| -> Value {
        (0..1000).map(|n| row(&n.to_string())).chain([json!(0)]).collect()
    };
    let mut tagged = service("tagged");
    tagged["Tags"] = json!(vec![""; limits::TAGS]);
    for (nodes, expected) in [
        (list(|name| node(name, Value::Null, Value::Null)), "decoded"),
        (json!([node("a", list(service), Value::Null)]), "decoded"),
        (json!([node("a", Value::Null, list(|id| check(id, "passing", "")))]), "decoded"),
        (json!([node("a", json!([tagged, 0]), Value::Null)]), "decoded"),
        (json!(["x".repeat(80_000)]), "exceeds 78"),
    ] {
        let error = decode(&mut nodes.to_string().as_bytes(), &config(&[]), 80_000).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn nodes_that_are_not_selected_take_no_memory() {
    let nodes = (0..100).map(|n| {
        let mut instance = service("id");
        instance["Service"] = format!("s{n}").into();
        node(&n.to_string(), json!([instance]), json!([check("id", "passing", &"x".repeat(4000))]))
    });
    let text = nodes.collect::<Value>().to_string();
    let selective =
        LinkConfig { services: Some(Arc::new([Folded::new("s99")].into())), ..config(&[]) };
    assert_eq!(decode(&mut text.as_bytes(), &selective, text.len() / 10).unwrap().nodes.len(), 1);
    let error = decode(&mut text.as_bytes(), &config(&[]), text.len() / 10).unwrap_err();
    assert!(error.to_string().contains("exceeds"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn the_responses_of_all_links_share_one_budget() {
    let _budget = BUDGET.lock().await;
    let (large, small) = (server(|| ok(vec![b' '; 1 << 20])), server(|| ok("[]")));
    let read =
        async |server: &Scripted| request::get(&config(&[]), server, "/?", Duration::MAX).await;
    let pool = Class::Transfers.pool();
    let others = pool.reserve(pool.max());
    let first = read(&large).await.unwrap();
    let mut second = Box::pin(read(&large));
    assert!((&mut second).now_or_never().is_none());
    assert!(read(&small).await.is_ok());
    drop(first);
    let _second = second.await.unwrap();
    drop(others);
    assert_eq!(pool.used(), 1 << 20);
}

fn large_catalog() -> String {
    json!([node("a", json!([]), json!([]))]).to_string() + &" ".repeat(200_000)
}

/// Takes 100 s, but is never silent for long.
fn slow_catalog() -> Result<Response<Body>, CallError> {
    use futures::StreamExt as _;
    let chunks = [large_catalog()].into_iter().chain(vec![" ".to_owned(); 99]);
    ok(Body::from_stream(futures::stream::iter(chunks).then(async |chunk| {
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok::<_, CallError>(chunk)
    })))
}

#[tokio::test(start_paused = true)]
async fn an_overdue_catalog_is_an_outage_until_it_arrives() {
    let _budget = BUDGET.lock().await;
    let pool = Class::Transfers.pool();
    let _others = pool.reserve(pool.max());
    for cause in ["its transfer", "another transfer", "another commit"] {
        let is_slow = cause == "its transfer";
        let remote = server(if is_slow { slow_catalog } else { || ok(large_catalog()) });
        let link = Link::new(config(&[&remote]));
        let (observed, mut receiver) = watch::channel(Observation::Pending);
        let turn = &tokio::sync::Mutex::new(());
        let reader = fetch::Reader {
            link: &link,
            observed: &observed,
            stored: &State::default,
            turn,
            status_board: &Default::default(),
        };
        let links = async {
            let other = async {
                if cause == "another transfer" {
                    let slow = server(slow_catalog);
                    request::get(&config(&[]), &*slow, "/?", Duration::MAX).await.unwrap();
                } else if cause == "another commit" {
                    let _turn = turn.lock().await;
                    tokio::time::sleep(Duration::from_secs(100)).await;
                }
            };
            tokio::join!(
                other,
                tokio::time::sleep(Duration::from_secs(2))
                    .then(|()| reader.run(Denials::default()))
            )
        };
        let writer = async {
            receiver.changed().await.unwrap();
            assert!(receiver.borrow().outage().expect(cause).error.text.contains("overdue"));
            receiver.changed().await.unwrap();
            assert!(matches!(*receiver.borrow(), Observation::Catalog(_)), "{cause}");
            assert_eq!(remote.requests.lock().unwrap().len(), 1, "{cause}");
            observed.send_replace(Observation::Committed { is_complete: true });
            tokio::time::sleep(Duration::from_secs(if is_slow { 11 } else { 1 })).await;
            assert_eq!(remote.requests.lock().unwrap().len(), 2, "{cause}");
            let next = receiver.wait_for(|it| !matches!(it, Observation::Committed { .. })).await;
            assert!(next.unwrap().outage().is_none(), "{cause}");
        };
        futures::future::select(Box::pin(links), Box::pin(writer)).await;
    }
}

fn apply(state: &mut State, command: Command) {
    let at = Applied { term: 1, index: state.applied().index + 1 };
    let (outcome, changes) = state.apply(at, &Proposal { stamp: ClusterTime(0), command });
    assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    state.apply_changes(&changes);
}

#[test]
fn between_entries_a_service_is_never_empty_and_no_critical_instance_is_healthy() {
    let generation = |name: &str, output| {
        let nodes = (0..300).map(|n| {
            let checks = json!([check("sick", "critical", output)]);
            node(&format!("{name}{n}"), json!([service("sick"), service("well")]), checks)
        });
        catalog(&nodes.collect(), &config(&[]))
    };
    let mut state = State::default();
    apply(&mut state, Command::Bootstrap(ClusterBootstrap::unshared(NodeName::new("n").unwrap())));
    let (max_stale, freshness) = (Duration::MAX, Freshness::Current);
    let row = Arc::new(LinkRow { position: 0, services: None, max_stale, freshness, error: None });
    for remote in [generation("a", "1"), generation("b", "1")] {
        let batches = diff(&state.link_catalog("dc2"), &remote, Outputs::Ignore);
        assert!(batches.len() > 2);
        for ops in batches {
            let update = LinkUpdate { name: "dc2".into(), term: 1, ops, row: Some(row.clone()) };
            apply(&mut state, Command::Link(Box::new(update)));
            let local = state.link_catalog("dc2");
            let healthy: Vec<_> =
                local.healthy("web", None).map(|it| &*it.instance.def.id).collect();
            assert!(!healthy.is_empty() && !healthy.contains(&"sick"));
        }
        assert_eq!(state.link_catalog("dc2").instance_count("web"), 600);
        assert!(diff(&state.link_catalog("dc2"), &remote, Outputs::Compare).is_empty());
    }
    let (local, chatty) = (state.link_catalog("dc2"), generation("b", "2"));
    assert!(diff(&local, &chatty, Outputs::Ignore).is_empty());
    assert_eq!(diff(&local, &chatty, Outputs::Compare).concat().len(), 300);
}

#[test]
fn a_full_cluster_still_replicates_whatever_takes_an_instance_out_of_service() {
    let ids = ["failed", "drained", "moved", "gone", "well"];
    let before = node("a", json!(ids.map(service)), json!([check("failed", "passing", "")]));
    let mut services = ["failed", "drained", "moved", "new", "well"].map(service);
    services[2]["Address"] = "a-much-longer-address.example".into();
    services[4]["Port"] = 9.into();
    let checks = ["failed", "drained"].map(|id| check(id, "critical", &"x".repeat(4000)));
    let after = node("a", json!(services), json!(checks));
    let [before, after] = [before, after].map(|node| catalog(&json!([node]), &config(&[])));
    let update = |batches: Vec<Vec<CatalogOp>>| {
        let (max_stale, freshness) = (Duration::MAX, Freshness::Current);
        let row = LinkRow { position: 0, services: None, max_stale, freshness, error: None };
        let (ops, row) = (batches.concat(), Some(Arc::new(row)));
        Command::Link(Box::new(LinkUpdate { name: "dc2".into(), term: 1, ops, row }))
    };
    let mut state = State::default();
    apply(&mut state, Command::Bootstrap(ClusterBootstrap::unshared(NodeName::new("n").unwrap())));
    apply(&mut state, update(diff(&State::default(), &before, Outputs::Compare)));
    let size = state.usage().live();
    let batches = diff_without_growth(&state.link_catalog("dc2"), &after);
    apply(&mut state, update(batches));
    let local = state.link_catalog("dc2");
    let healthy: Vec<_> =
        local.healthy("web", None).map(|it| (&*it.instance.def.id, it.instance.def.port)).collect();
    assert_eq!(healthy, [("well", 9)]);
    assert!(state.usage().live() < size && diff_without_growth(&local, &after).is_empty());
}

#[test]
fn many_checks_of_a_node_are_split_with_the_worst_first() {
    let checks = (0..1000).map(|n| {
        let mut check = check(&n.to_string(), if n == 999 { "critical" } else { "passing" }, "");
        check["ServiceID"] = "".into();
        check
    });
    let remote =
        catalog(&json!([node("a", json!([service("x")]), checks.collect())]), &config(&[]));
    let batches = diff(&State::default(), &remote, Outputs::Ignore);
    assert_eq!((batches.len(), batches.concat().len()), (4, 1002));
    assert!(matches!(batches[0][1], CatalogOp::PutCheck { status: Health::Critical, .. }));
}

#[test]
fn a_reload_interrupts_only_after_a_change_and_keeps_the_working_address() {
    let server = server(|| ok(""));
    let config = |fingerprint| vec![LinkConfig { fingerprint, ..config(&[&server, &server]) }];
    let links = Links::default();
    links.configure(config(1));
    let changes = links.0.subscribe();
    changes.borrow()[0].prefer_successor_of(0);
    for fingerprint in [1, 2] {
        links.configure(config(fingerprint));
        assert_eq!(changes.has_changed().unwrap(), fingerprint == 2);
        assert_eq!(changes.borrow()[0].servers().next().unwrap().0, 1);
    }
}

fn forwarded<'a>(method: &'a Method, headers: &'a HeaderMap) -> Forwarded<'a> {
    let (uri, body) = ("/v1/any?dc=dc2".parse().unwrap(), Bytes::new());
    Forwarded {
        method,
        uri,
        headers,
        body,
        wait: None,
        has_addresses: true,
        is_anonymous: false,
        is_secured: false,
    }
}

#[tokio::test(start_paused = true)]
async fn a_secured_cluster_forwards_only_if_the_link_says_so() {
    for (forwarding, is_secured, is_sent) in [
        (Forwarding::WhileOpen, false, true),
        (Forwarding::WhileOpen, true, false),
        (Forwarding::Always, true, true),
        (Forwarding::Never, false, false),
    ] {
        let (links, headers, remote) = (Links::default(), HeaderMap::new(), server(|| ok("[]")));
        links.configure(vec![LinkConfig { forwarding, ..config(&[&remote]) }]);
        let request = Forwarded { is_secured, ..forwarded(&Method::GET, &headers) };
        let error = links.forward("dc2", &request).await.err();
        assert_eq!(error.is_some_and(|why| why.to_string().contains("`forward: true`")), !is_sent);
        assert_eq!(remote.requests.lock().unwrap().len(), usize::from(is_sent));
    }
}

#[tokio::test(start_paused = true)]
async fn forwarded_lookups_are_translated_like_replicated_ones() {
    let rows: Script = || {
        let (node, service) =
            (json!({ "wan": "far" }), json!({ "wan": { "Address": "", "Port": 443 } }));
        let rows = json!([
            { "Node": { "Address": "near", "TaggedAddresses": node },
              "Service": { "Address": "own", "Port": 80, "TaggedAddresses": service } },
            { "Address": "near", "TaggedAddresses": node, "ServicePort": 80, "ServiceTaggedAddresses": service },
        ]);
        Ok(Response::new(Body::from(rows.to_string())))
    };
    for (translates_wan, address, port) in [(true, "far", 443), (false, "near", 80)] {
        let (links, headers) = (Links::default(), HeaderMap::new());
        links.configure(vec![LinkConfig { translates_wan, ..config(&[&server(rows)]) }]);
        let response = links.forward("dc2", &forwarded(&Method::GET, &headers)).await.unwrap();
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        let rows: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!([&rows[0]["Node"]["Address"], &rows[1]["Address"]], [address; 2]);
        assert_eq!([&rows[0]["Service"]["Port"], &rows[1]["ServicePort"]], [port; 2]);
        assert_eq!(rows[0]["Service"]["Address"], "own");
    }
}

#[tokio::test(start_paused = true)]
async fn the_response_to_a_write_arrives_whole_beyond_the_buffer() {
    let large: Script = || {
        let chunks = [1, 2, 3].map(|byte| Ok::<_, CallError>(vec![byte; limits::LINK_BUFFERED]));
        Ok(Response::new(Body::from_stream(futures::stream::iter(chunks))))
    };
    let (links, headers) = (Links::default(), HeaderMap::new());
    links.configure(vec![config(&[&server(large)])]);
    let response = links.forward("dc2", &forwarded(&Method::PUT, &headers)).await.unwrap();
    let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
    assert!(body.len() == 3 * limits::LINK_BUFFERED && body.is_sorted());
}

#[tokio::test(start_paused = true)]
async fn anonymous_requests_leave_permits_for_others() {
    let (links, headers, method) = (Links::default(), HeaderMap::new(), Method::GET);
    links.configure(vec![config(&[&server(|| Ok(Response::new(Body::from("[]"))))])]);
    let mut unread = Vec::new();
    for (is_anonymous, max) in [(true, limits::LINK_REQUESTS / 2), (false, limits::LINK_REQUESTS)] {
        let request =
            Forwarded { is_anonymous, has_addresses: false, ..forwarded(&method, &headers) };
        for _ in 0..limits::LINK_REQUESTS {
            unread.extend(links.forward("dc2", &request).await);
        }
        assert_eq!(unread.len(), max);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_is_sent_at_most_once_and_never_with_the_links_token() {
    let refuses: Script = || Err(CallError::NotSent("refused".into()));
    let drops: Script = || Err(CallError::Lost("closed".into()));
    let redirects: Script = || {
        let response = Response::builder().header("location", "/").header("x-consul-index", 7);
        Ok(response.body(Body::from("true")).unwrap())
    };
    let proxy_fails: Script = || Ok(Response::builder().status(502).body(Body::empty()).unwrap());
    let proxy_expires: Script = || Ok(Response::builder().status(504).body(Body::empty()).unwrap());
    let cuts: Script = || {
        let chunks = [Ok("tr"), Err(CallError::Lost("closed".into()))];
        Ok(Response::new(Body::from_stream(futures::stream::iter(chunks))))
    };
    let closes: Script = || Ok(Response::new(Body::from("tr")));
    for (method, first, is_repeated) in [
        (Method::PUT, closes, false),
        (Method::PUT, refuses, true),
        (Method::PUT, drops, false),
        (Method::PUT, proxy_fails, false),
        (Method::DELETE, proxy_expires, false),
        (Method::PUT, cuts, false),
        (Method::GET, drops, true),
        (Method::GET, proxy_fails, true),
    ] {
        let (links, second, headers) = (Links::default(), server(redirects), HeaderMap::new());
        links.configure(vec![config(&[&server(first), &second])]);
        match links.forward("dc2", &forwarded(&method, &headers)).await {
            Ok(response) => {
                assert_eq!(response.headers()["x-consul-index"], "7");
                assert!(is_repeated && !response.headers().contains_key("location"));
            }
            Err(error) => {
                assert!(!is_repeated && matches!(error, ForwardError::Call(CallError::Lost(_))))
            }
        }
        let requests = second.requests.lock().unwrap();
        assert_eq!(requests.len(), usize::from(is_repeated));
        assert!(requests.iter().all(|request| request.headers()[TOKEN] == "anonymous"));
    }
}

/// A server without a leader, which waits for one before it says so.
#[derive(Debug)]
struct Leaderless(Duration);

impl RemoteServer for Leaderless {
    fn address(&self) -> &str {
        "leaderless"
    }

    fn send(
        &self,
        _: Request<Bytes>,
        _: Duration,
    ) -> BoxFuture<'_, Result<Response<Body>, CallError>> {
        let response = Response::builder().status(500).body(Body::from("No cluster leader"));
        tokio::time::sleep(self.0).map(|()| Ok(response.unwrap())).boxed()
    }
}

#[tokio::test(start_paused = true)]
async fn requests_leave_a_server_without_a_leader_and_only_reads_are_repeated() {
    let blocking = Some(Duration::from_secs(60));
    for (method, wait, delay, expected) in [
        (Method::GET, None, 0, (200, 0)),
        (Method::GET, None, 7, (200, 2)),
        (Method::GET, blocking, 7, (200, 7)),
        (Method::PUT, None, 7, (500, 7)),
    ] {
        let working = server(|| Ok(Response::new(Body::from("true"))));
        let mut config = config(&[&working]);
        config.servers.insert(0, Arc::new(Leaderless(Duration::from_secs(delay))));
        let (links, headers) = (Links::default(), HeaderMap::new());
        links.configure(vec![config]);
        let request = Forwarded { wait, has_addresses: false, ..forwarded(&method, &headers) };
        for expected in [expected, (200, 0)] {
            let start = tokio::time::Instant::now();
            let status = links.forward("dc2", &request).await.unwrap().status().as_u16();
            assert_eq!(
                (status, start.elapsed().as_secs()),
                expected,
                "{method}, {wait:?}, {delay}"
            );
        }
    }
}
