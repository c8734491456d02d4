//! Check ids that are reserved for a node or an instance.

use serde_json::{Value, json};

use super::Api;
use super::acl::{SECRETS, enable, token};

/// Starts an agent that runs web and db, like the external node x. The weak token may write web.
async fn harness() -> Api {
    let api = Api::with_presence().await;
    for name in ["web", "db"] {
        let local = json!({ "Name": name, "Check": { "TTL": "1h" } });
        assert_eq!(api.put("/v1/agent/service/register", local.to_string()).await.status, 200);
        let external = json!({ "Node": "x", "Address": "a", "Service": { "Service": name } });
        assert_eq!(api.put("/v1/catalog/register", external.to_string()).await.status, 200);
    }
    enable(&api).await;
    token(&api, SECRETS.weak, r#"service "web" { policy = "write" }"#).await;
    api
}

async fn put(api: &Api, secret: &str, path: &str, body: &str) -> (u16, String) {
    let response = api.send_with("PUT", path, &[("x-consul-token", secret)], body.to_owned()).await;
    (response.status, response.body)
}

/// Returns the requests that give web a passing check with this id: two at the agent, two on x.
fn registrations(id: &str) -> [(&'static str, String); 4] {
    let own =
        json!({ "ID": id, "Name": "c", "ServiceID": "web", "TTL": "1h", "Status": "passing" });
    let embedded = json!({ "CheckID": id, "TTL": "1h", "Status": "passing" });
    let row =
        json!({ "Node": "x", "CheckID": id, "Name": "c", "ServiceID": "web", "Status": "passing" });
    [
        ("/v1/agent/check/register", own),
        ("/v1/agent/service/register", json!({ "Name": "web", "Check": embedded })),
        ("/v1/catalog/register", json!({ "Node": "x", "Address": "a", "Check": row })),
        ("/v1/txn", json!([{ "Check": { "Verb": "set", "Check": row } }])),
    ]
    .map(|(path, body)| (path, body.to_string()))
}

async fn assert_denied(api: &Api, path: &str, body: &str) {
    let (status, text) = put(api, SECRETS.weak, path, body).await;
    assert!(status != 200 && text.contains("Permission denied"), "{path} {body}: {status} {text}");
}

#[tokio::test(start_paused = true)]
async fn a_service_token_writes_no_check_with_an_id_reserved_for_others() {
    let api = harness().await;
    for id in ["_service_maintenance:db", "_service_maintenance:later", "_node_maintenance"] {
        for (path, body) in registrations(id) {
            assert_denied(&api, path, &body).await;
        }
        for (path, body) in registrations(id) {
            assert_eq!(put(&api, SECRETS.management, path, &body).await.0, 200, "{path} {id}");
            assert_denied(&api, path, &body).await;
        }
        for verb in ["pass", "warn", "fail", "deregister"] {
            assert_denied(&api, &format!("/v1/agent/check/{verb}/{id}"), "").await;
        }
        let update = format!("/v1/agent/check/update/{id}");
        assert_denied(&api, &update, r#"{"Status":"passing"}"#).await;
        let key = json!({ "Node": "x", "CheckID": id });
        assert_denied(&api, "/v1/catalog/deregister", &key.to_string()).await;
        let txn = json!([{ "Check": { "Verb": "delete", "Check": key } }]);
        assert_denied(&api, "/v1/txn", &txn.to_string()).await;
    }
    for (path, body) in registrations("serfHealth") {
        assert_denied(&api, path, &body).await;
    }
    for (path, body) in registrations("_service_maintenance:web") {
        assert_eq!(put(&api, SECRETS.weak, path, &body).await.0, 200, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn maintenance_mode_replaces_another_check_with_its_id() {
    let api = harness().await;
    for (id, path, service) in [
        ("_service_maintenance:db", "/v1/agent/service/maintenance/db?enable=true", "db"),
        ("_service_maintenance:web", "/v1/agent/service/maintenance/web?enable=true", "web"),
        ("_node_maintenance", "/v1/agent/maintenance?enable=true", ""),
    ] {
        let [(register, body), ..] = registrations(id);
        assert_eq!(put(&api, SECRETS.management, register, &body).await.0, 200);
        assert_eq!(put(&api, SECRETS.management, path, "").await.0, 200);
        let headers = [("x-consul-token", SECRETS.management)];
        let checks: Value = api.send_with("GET", "/v1/agent/checks", &headers, "").await.json();
        assert_eq!(checks[id]["Status"], "critical", "{id}");
        assert_eq!(checks[id]["ServiceID"], service, "{id}");
    }
}
