//! `/v1/agent/self`, `/metrics`, `/leave` and other requests about the agent itself.

use http_body_util::BodyExt as _;
use serde_json::json;

use remora_model::limits;
use remora_state::{CatalogOp, Command};

use super::{Api, check};

#[tokio::test(start_paused = true)]
async fn instance_health_includes_the_checks_of_the_node() {
    let api = Api::with_presence().await;
    let web = r#"{"ID":"w1","Name":"web","Check":{"CheckID":"c","TTL":"60s","Status":"passing"}}"#;
    api.put("/v1/agent/service/register", web).await;
    api.put("/v1/agent/service/register", r#"{"ID":"w2","Name":"web"}"#).await;
    let of = async |path: &str, headers: &[(&str, &str)]| {
        let path = format!("/v1/agent/health/service/{path}");
        let answered = api.send_with("GET", &path, headers, "").await;
        (answered.status, answered.header("x-consul-reason").to_owned(), answered.body)
    };
    let (status, reason, body) = of("id/w1", &[]).await;
    assert_eq!((status, &*reason), (200, "passing"));
    let reported: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!(reported["Checks"][0]["CheckID"], "c");
    assert_eq!(reported["Checks"][0]["Definition"]["Interval"], "0s");
    api.put("/v1/agent/check/warn/c?note=so+so", "").await;
    let plain = [("accept", "text/plain")];
    let warned = (429, "warning".to_owned(), "warning".to_owned());
    assert_eq!(of("id/w1", &plain).await, warned);
    assert_eq!(of("name/web?format=text", &[]).await, warned);
    assert_eq!(of("id/w2", &plain).await.0, 200);
    api.put("/v1/agent/check/register", r#"{"Name":"disk","TTL":"60s"}"#).await;
    assert_eq!(of("id/w2?format=text", &[]).await.2, "critical");
    api.put("/v1/agent/service/maintenance/w2?enable=true", "").await;
    assert_eq!(
        of("id/w2?format=text", &[]).await,
        (503, "maintenance".into(), "maintenance".into())
    );
    let nobody = of("id/nope", &[]).await;
    let empty = r#"{"AggregatedStatus":"critical","Service":null,"Checks":null}"#;
    assert_eq!(nobody, (404, "ServiceId nope not found".into(), empty.into()));
    assert_eq!(of("name/nope", &[]).await, (404, "ServiceName nope Not Found".into(), "[]".into()));
}

#[tokio::test(start_paused = true)]
async fn the_agents_own_list_has_the_newest_output() {
    let api = Api::with_presence().await;
    let made = r#"{"ID":"c","Name":"c","TTL":"60s","Status":"passing"}"#;
    api.put("/v1/agent/check/register", made).await;
    let output = async || api.get("/v1/agent/checks").await.json()["c"]["Output"].clone();
    for reported_output in ["one", "two", "three"] {
        api.put(&format!("/v1/agent/check/pass/c?note={reported_output}"), "").await;
        assert_eq!(output().await, reported_output);
    }
    let shown = api.get("/v1/health/state/passing?filter=CheckID==c").await.json();
    assert_eq!(shown[0]["Output"], "one", "the catalog does not get every output");
    api.put("/v1/agent/check/fail/c?note=four", "").await;
    assert_eq!(output().await, "four");
}

#[tokio::test(start_paused = true)]
async fn agent_self_reports_config_and_stats() {
    let api = Api::with_presence().await;
    let reported = api.get("/v1/agent/self").await.json();
    // A number for clients that compute with it, and text among the settings.
    assert_eq!(reported["Config"]["SessionTTLMin"], 10_000_000_000_u64);
    assert_eq!(reported["DebugConfig"]["SessionTTLMin"], "10s");
    assert_eq!(reported["DebugConfig"]["ConnectEnabled"], false);
    assert_eq!(reported["Coord"]["Vec"].as_array().map(Vec::len), Some(8));
    assert_eq!(reported["Stats"]["consul"]["leader"], "true");
    assert_eq!(reported["Stats"]["agent"]["services"], "0");
    let version = api.get("/v1/agent/version").await.json();
    assert_eq!(version["HumanVersion"], reported["Config"]["Version"]);
    let members = api.get("/v1/agent/members?segment=x").await;
    assert_eq!(members.status, 500, "{members:?}");
    let host = api.get("/v1/agent/host").await.json();
    assert!(host["CollectionTime"].as_u64() > Some(0) && host["Errors"].is_null(), "{host}");
}

#[tokio::test(start_paused = true)]
async fn metrics_come_as_json_and_in_prometheus_format() {
    let api = Api::new();
    api.get("/v1/status/leader").await;
    let reported = api.get("/v1/agent/metrics").await.json();
    let counters = reported["Counters"].as_array().unwrap();
    let labels = json!({ "route": "status", "status": "2xx" });
    let counted = counters.iter().find(|counter| counter["Labels"] == labels).unwrap();
    assert_eq!(
        (&counted["Name"], &counted["Count"]),
        (&"remora_http_requests_total".into(), &1.into())
    );
    let text = api.get("/v1/agent/metrics?format=prometheus").await;
    assert_eq!(text.header("content-type"), "text/plain; version=0.0.4; charset=utf-8");
    assert!(text.body.contains("# TYPE remora_http_requests_total counter\n"), "{}", text.body);
}

#[tokio::test(start_paused = true)]
async fn impossible_control_requests_are_rejected() {
    let api = Api::with_presence().await;
    let stops = "this agent is stopping";
    check(
        &api,
        &[
            ("GET", "/v1/agent/monitor?loglevel=x", "", 400, "Bad request: Unknown log level: x"),
            ("GET", "/v1/agent/monitor?loglevel=ERR", "", 200, ""),
            ("PUT", "/v1/agent/leave", "", 500, stops),
            ("PUT", "/v1/agent/reload", "", 500, stops),
            ("PUT", "/v1/agent/force-leave/nope", "", 500, "agent: No node found with name 'nope'"),
            (
                "PUT",
                "/v1/agent/join/not%20an%20address",
                "",
                500,
                "1 error occurred:\n\t* Failed to resolve not an address: lookup not an address: no \
                 such host\n\n",
            ),
        ],
    )
    .await;
    // A member that is alive stays.
    assert_eq!(api.put("/v1/agent/force-leave/n1", "").await.status, 200);
    assert_eq!(api.get("/v1/agent/members").await.json()[0]["Status"], 1);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_gone_leaves_the_catalog_and_is_still_known() {
    let api = Api::with_presence().await;
    let node = remora_model::Folded::new("n1");
    let silent = CatalogOp::Report {
        node,
        check: remora_state::PRESENCE_CHECK.into(),
        status: remora_model::Health::Critical,
        output: String::new(),
    };
    // Otherwise the agent would report that it is alive.
    api.context.shutdown.begin();
    api.cluster.propose(Command::Catalog(vec![silent])).await.unwrap();
    assert_eq!(api.get("/v1/agent/members").await.json()[0]["Status"], 4);
    let answered = api.put("/v1/agent/force-leave/n1", "").await;
    // The only server is never removed.
    assert_eq!(answered.status, 500, "{answered:?}");
    assert!(answered.body.contains("the only one that votes"), "{answered:?}");
}

#[tokio::test(start_paused = true)]
async fn long_responses_are_compressed_if_the_client_accepts_gzip() {
    let api = Api::new();
    api.put("/v1/kv/long", "x".repeat(2 * limits::GZIP_MIN)).await;
    api.put("/v1/kv/short", "x").await;
    let sent = async |path: &str, coding: &str| {
        let answered = api.send_with("GET", path, &[("accept-encoding", coding)], "").await;
        assert_eq!(answered.header("vary"), "Accept-Encoding");
        (answered.header("content-encoding").to_owned(), answered.body.len())
    };
    assert_eq!(sent("/v1/kv/short", "gzip").await.0, "(none)");
    assert_eq!(sent("/v1/kv/long", "br").await.0, "(none)");
    let (coding, len) = sent("/v1/kv/long?raw", "gzip").await;
    assert!(coding == "gzip" && len < 200, "{coding} {len}");
}

#[tokio::test(start_paused = true)]
async fn blocked_endpoints_are_rejected() {
    let mut api = Api::new();
    api.block(&["/v1/event", "/v1/agent/host", "/v1/kv/b"]);
    let paths = [
        ("/v1/event/list", 403),
        ("/v1/agent/host", 403),
        ("/v1/agent/h%6fst", 403),
        ("/v1/kv/a", 404),
        ("/v1/kv/%62", 403),
        ("/v1/%6bv/b", 403),
    ];
    for (path, status) in paths {
        let answered = api.get(path).await;
        assert_eq!(answered.status, status, "{path}: {answered:?}");
    }
    let text = "Endpoint is blocked by agent configuration";
    assert_eq!(api.put("/v1/event/fire/x", "").await.body, text);
}

#[tokio::test(start_paused = true)]
async fn metrics_are_streamed_until_the_agent_stops() {
    let api = Api::new();
    let path = "/v1/agent/metrics/stream";
    let request = http::Request::get(path).body(axum::body::Body::empty()).unwrap();
    let answered = tower::ServiceExt::oneshot(api.router.clone(), request).await.unwrap();
    let mut body = answered.into_body();
    for _ in 0..2 {
        let line = body.frame().await.unwrap().unwrap().into_data().unwrap();
        assert!(line.ends_with(b"\n"));
        let reported: serde_json::Value = serde_json::from_slice(&line).unwrap();
        assert!(!reported["Gauges"].as_array().unwrap().is_empty(), "{reported}");
    }
    api.shutdown.begin();
    assert!(body.frame().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_stream_of_the_log_ends_with_the_agent() {
    let api = Api::new();
    api.shutdown.begin();
    let request = http::Request::get("/v1/agent/monitor").body(axum::body::Body::empty()).unwrap();
    let answered = tower::ServiceExt::oneshot(api.router.clone(), request).await.unwrap();
    assert!(answered.into_body().collect().await.unwrap().to_bytes().is_empty());
}
