//! Access control by tokens and policies.

use std::time::Duration;

use serde_json::Value;

use remora_access::{AclCommand as C, AclTokenPut, DefaultPolicy, Links, PolicyPut, SecretId};
use remora_model::AclId;
use remora_state::{Command, Outcome, SnapshotScope};

use super::Api;

/// The secrets of the tokens in these tests.
pub(super) struct Secrets {
    pub management: &'static str,
    pub weak: &'static str,
}

pub(super) const SECRETS: Secrets = Secrets {
    management: "00000001-2222-3333-4444-555555555555",
    weak: "00000002-2222-3333-4444-555555555555",
};

async fn apply_acl(api: &Api, command: C) {
    let outcome = api.cluster.propose(Command::Acl(command)).await;
    assert!(matches!(outcome, Ok(Outcome::Done | Outcome::Acl(_))), "{outcome:?}");
}

fn put(secret: &str, policies: Vec<AclId>) -> AclTokenPut {
    AclTokenPut {
        links: Links { policies, ..Links::default() },
        ..AclTokenPut::new(id(secret), Some(SecretId::Open(secret.into())))
    }
}

/// Returns the id of a token with this secret. Only in tests can one be derived from the other.
fn id(secret: &str) -> AclId {
    let digits: String = secret.chars().filter(char::is_ascii_hexdigit).collect();
    AclId(u128::from_str_radix(&digits, 16).unwrap() ^ (1 << 127))
}

/// Enables ACLs, with `SECRETS.management` as the management token.
pub(super) async fn enable(api: &Api) {
    apply_acl(api, C::Enable { default: DefaultPolicy::Deny, created: 0 }).await;
    apply_acl(api, C::Bootstrap(put(SECRETS.management, Vec::new()))).await;
}

/// Adds a token that has only these rules.
pub(super) async fn token(api: &Api, secret: &str, rules: &str) {
    let policy = id(secret);
    let rules = PolicyPut::made(policy, &format!("of-{policy}"), rules);
    apply_acl(api, C::PolicyPut(rules)).await;
    apply_acl(api, C::TokenPut(put(secret, vec![policy]))).await;
}

/// Starts an agent that runs web and db, with the node x and the keys a, ab and b.
pub(super) async fn harness() -> Api {
    let api = Api::with_presence().await;
    for (path, body) in [
        ("/v1/agent/service/register", r#"{"Name":"web","Check":{"TTL":"60s"}}"#),
        ("/v1/agent/service/register", r#"{"Name":"db","Check":{"TTL":"60s"}}"#),
        ("/v1/catalog/register", r#"{"Node":"x","Address":"10.0.0.1"}"#),
        ("/v1/kv/a", "1"),
        ("/v1/kv/ab", "2"),
        ("/v1/kv/b", "3"),
    ] {
        assert_eq!(api.put(path, body).await.status, 200, "{path}");
    }
    enable(&api).await;
    api
}

pub(super) async fn ask(
    api: &Api,
    method: &str,
    path: &str,
    token: &str,
    body: &str,
) -> (u16, String) {
    let headers = [("x-consul-token", token)];
    let answered = api.send_with(method, path, &headers, body.to_owned()).await;
    (answered.status, answered.body)
}

#[tokio::test(start_paused = true)]
async fn only_the_import_of_a_token_reads_since() {
    let api = harness().await;
    let body = format!(r#"{{"SecretID":"{}"}}"#, SECRETS.weak);
    for (path, expected) in [("/v1/acl/token?import&since=x", 500), ("/v1/acl/token?since=x", 200)]
    {
        let (status, text) = ask(&api, "PUT", path, SECRETS.management, &body).await;
        assert_eq!(status, expected, "{path}: {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_token_registers_its_service_and_no_other() {
    let api = harness().await;
    token(&api, SECRETS.weak, "service \"web\" { policy = \"write\" }").await;
    let maintenance = "/v1/agent/maintenance?enable=true";
    assert_eq!(ask(&api, "PUT", maintenance, SECRETS.management, "").await.0, 200);
    let by = async |method: &str, path: &str, body: &str| {
        ask(&api, method, path, SECRETS.weak, body).await
    };
    let denied = |what: &str| {
        let text = format!("lacks permission '{what}'");
        move |answered: &(u16, String)| answered.0 == 403 && answered.1.contains(&text)
    };
    let own = r#"{"ID":"web-2","Name":"web","Port":1,"Check":{"CheckID":"c","TTL":"9s"}}"#;
    let steps: [(&str, &str, &str, Option<&str>); 14] = [
        ("PUT", "/v1/agent/service/register", own, None),
        ("PUT", "/v1/agent/check/pass/c", "", None),
        ("PUT", "/v1/agent/service/maintenance/web-2?enable=true", "", None),
        ("PUT", "/v1/agent/service/deregister/web-2", "", None),
        ("PUT", "/v1/agent/service/register", r#"{"Name":"other"}"#, Some("service:write")),
        // Replaces an instance of another service.
        ("PUT", "/v1/agent/service/register", r#"{"ID":"db","Name":"web"}"#, Some("service:write")),
        // Takes a check from another service, or from the node.
        (
            "PUT",
            "/v1/agent/service/register",
            r#"{"Name":"web","Check":{"CheckID":"service:db","TTL":"1h"}}"#,
            Some("service:write"),
        ),
        (
            "PUT",
            "/v1/agent/service/register",
            r#"{"Name":"web","Check":{"CheckID":"_node_maintenance","TTL":"1h"}}"#,
            Some("node:write"),
        ),
        ("PUT", "/v1/agent/service/deregister/db", "", Some("service:write")),
        ("PUT", "/v1/agent/check/pass/service:db", "", Some("service:write")),
        ("PUT", "/v1/agent/check/register", r#"{"Name":"n","TTL":"9s"}"#, Some("node:write")),
        (
            "PUT",
            "/v1/agent/check/register",
            r#"{"ID":"service:db","Name":"n","TTL":"9s","ServiceID":"web"}"#,
            Some("service:write"),
        ),
        ("PUT", "/v1/agent/maintenance?enable=true", "", Some("node:write")),
        (
            "PUT",
            "/v1/catalog/register",
            r#"{"Node":"x","Address":"10.0.0.2","Service":{"Service":"web"}}"#,
            Some("node:write"),
        ),
    ];
    for (method, path, body, lacks) in steps {
        let answered = by(method, path, body).await;
        match lacks {
            None => assert_eq!(answered, (200, String::new()), "{path} {body}"),
            Some(what) => assert!(denied(what)(&answered), "{path} {body}: {answered:?}"),
        }
    }
    // A request may name a node that it does not change.
    let body = r#"{"Node":"x","Address":"10.0.0.1","Service":{"Service":"web"}}"#;
    assert_eq!(by("PUT", "/v1/catalog/register", body).await, (200, "true".to_owned()));
    let unknown = by("PUT", "/v1/agent/check/pass/nope", "").await;
    assert_eq!(unknown.0, 500, "{unknown:?}");
}

#[tokio::test(start_paused = true)]
async fn hidden_rows_are_omitted_and_flagged_for_callers_with_a_token() {
    let api = harness().await;
    let rules = "service \"web\" { policy = \"read\" } node \"n1\" { policy = \"read\" } \
                 key_prefix \"a\" { policy = \"read\" }";
    token(&api, SECRETS.weak, rules).await;
    let ask = async |path: &str, token: &str| {
        let headers = [("x-consul-token", token)];
        let answered = api.send_with("GET", path, &headers, "").await;
        let flagged = answered.header("x-consul-results-filtered-by-acls") == "true";
        (answered.status, answered.body, flagged)
    };
    let count = |body: &str| match serde_json::from_str(body) {
        Ok(Value::Array(rows)) => rows.len(),
        Ok(Value::Object(rows)) => rows.len(),
        _ => 0,
    };
    // The number of rows that the weak token sees, whether some are hidden, and the number of all
    // rows.
    let table = [
        ("/v1/catalog/nodes", 1, true, 2),
        ("/v1/catalog/services", 1, true, 3),
        ("/v1/catalog/service/web", 1, false, 1),
        ("/v1/catalog/service/db", 0, true, 1),
        ("/v1/health/service/web", 1, false, 1),
        ("/v1/health/service/db", 0, true, 1),
        ("/v1/health/checks/db", 0, true, 1),
        ("/v1/health/state/critical", 1, true, 2),
        ("/v1/agent/services", 1, true, 2),
        ("/v1/agent/checks", 1, true, 2),
        ("/v1/agent/members", 1, false, 1),
        ("/v1/kv/?recurse", 2, true, 3),
        ("/v1/kv/?keys", 2, true, 3),
        ("/v1/kv/a?recurse", 2, false, 2),
    ];
    for (path, seen, flagged, all) in table {
        let (status, body, hidden) = ask(path, SECRETS.weak).await;
        assert_eq!((status, count(&body), hidden), (200, seen, flagged), "{path}: {body}");
        let (status, body, hidden) = ask(path, SECRETS.management).await;
        assert_eq!((status, count(&body), hidden), (200, all, false), "{path}: {body}");
        // A caller without a token does not learn that rows are hidden.
        let (status, body, hidden) = ask(path, "").await;
        let nothing =
            if path.starts_with("/v1/kv") && !path.ends_with("/?keys") { 404 } else { 200 };
        assert_eq!((status, count(&body), hidden), (nothing, 0, false), "{path}: {body}");
    }
    let (status, body, _) = ask("/v1/catalog/node/x", SECRETS.weak).await;
    assert_eq!((status, body.as_str()), (200, "null"));
}

#[tokio::test(start_paused = true)]
async fn acl_write_manages_the_cluster_and_operator_write_does_not() {
    let api = harness().await;
    let query = r#"{"Name":"q","Service":{"Service":"web"}}"#;
    assert_eq!(ask(&api, "POST", "/v1/query", SECRETS.management, query).await.0, 200);
    token(&api, SECRETS.weak, "acl = \"write\"").await;
    let operator = "7e57ab1e-0000-4000-8000-000000000001";
    token(&api, operator, "operator = \"write\"").await;
    let by = async |token: &str, path: &str| ask(&api, "GET", path, token, "").await;
    let manager = async |path: &str| by(SECRETS.weak, path).await;
    assert_eq!(manager("/v1/snapshot").await.0, 200);
    let shown = manager("/v1/query").await.1;
    assert!(shown.contains(r#""Name":"q""#), "{shown}");
    assert_eq!(manager("/v1/query/q/explain").await.0, 200);
    assert_eq!(manager("/v1/operator/raft/configuration").await.0, 403);
    assert_eq!(by(operator, "/v1/operator/raft/configuration").await.0, 200);
    assert_eq!(by(operator, "/v1/snapshot").await.0, 403);
    assert_eq!(by(operator, "/v1/query").await.1, "[]");
}

#[tokio::test(start_paused = true)]
async fn a_query_finds_what_its_token_may_see_and_keeps_no_secret() {
    let api = harness().await;
    let rules = "service \"api\" { policy = \"read\" } node \"x\" { policy = \"read\" }";
    token(&api, SECRETS.weak, rules).await;
    let manager = async |method: &str, path: &str, body: &str| {
        ask(&api, method, path, SECRETS.management, body).await
    };
    let query =
        |token: &str| format!(r#"{{"Name":"q","Token":"{token}","Service":{{"Service":"api"}}}}"#);
    let instance = r#"{"Node":"x","Address":"10.0.0.1","Service":{"Service":"api"}}"#;
    assert_eq!(manager("PUT", "/v1/catalog/register", instance).await.0, 200);
    let (status, made) = manager("POST", "/v1/query", &query(SECRETS.weak)).await;
    assert_eq!(status, 200, "{made}");
    let id = serde_json::from_str::<Value>(&made).unwrap()["ID"].to_string();
    let path = format!("/v1/query/{}", id.trim_matches('"'));
    let found = async || {
        let (status, body) = ask(&api, "GET", "/v1/query/q/execute", "", "").await;
        (status, body.contains(r#""Node":"x""#))
    };
    assert_eq!(found().await, (200, true), "without a token");
    let shown = manager("GET", &path, "").await.1;
    assert!(shown.contains(r#""Token":"\u003chidden\u003e""#), "{shown}");
    let state = api.cluster.snapshot().encode(SnapshotScope::Server);
    assert!(!state.windows(36).any(|bytes| bytes == SECRETS.weak.as_bytes()));
    let (status, why) = manager("PUT", &path, &query("<hidden>")).await;
    assert!(status == 500 && why.contains("Bad Token '<hidden>'"), "{status} {why}");
    assert_eq!(manager("PUT", &path, &query("not-given-out")).await.0, 200);
    assert_eq!(found().await.0, 403, "its token is none");
    assert_eq!(manager("PUT", &path, &query("")).await.0, 200);
    assert_eq!(found().await, (200, false));
}

/// Returns the id in a response.
fn id_of(made: &str) -> String {
    made.split('"').nth(3).expect("an id").to_owned()
}

#[tokio::test(start_paused = true)]
async fn a_former_session_owner_learns_that_it_has_ended() {
    let api = harness().await;
    token(&api, SECRETS.weak, "session \"n1\" { policy = \"write\" }").await;
    let by = async |method: &str, path: &str, body: &str| {
        ask(&api, method, path, SECRETS.weak, body).await
    };
    let session = id_of(&by("PUT", "/v1/session/create", "").await.1);
    let destroy = format!("/v1/session/destroy/{session}");
    for _ in 0..2 {
        assert_eq!(by("PUT", &destroy, "").await, (200, "true".to_owned()));
    }
    let gone = by("PUT", &format!("/v1/session/renew/{session}"), "").await;
    assert_eq!(gone, (404, format!("Session id '{session}' not found")));
}

#[tokio::test(start_paused = true)]
async fn an_unnamed_query_needs_no_query_permission() {
    let api = harness().await;
    token(&api, SECRETS.weak, "session \"n1\" { policy = \"write\" }").await;
    let by = async |method: &str, path: &str, body: &str| {
        ask(&api, method, path, SECRETS.weak, body).await
    };
    let session = id_of(&by("PUT", "/v1/session/create", "").await.1);
    let body = format!(r#"{{"Session":"{session}","Service":{{"Service":"web"}}}}"#);
    let (status, made) = by("POST", "/v1/query", &body).await;
    assert_eq!(status, 200, "{made}");
    let query = format!("/v1/query/{}", id_of(&made));
    let named = r#"{"Name":"q","Service":{"Service":"web"}}"#;
    assert_eq!(by("POST", "/v1/query", named).await.0, 403);
    assert_eq!(by("PUT", &query, named).await.0, 403);
    assert_eq!(by("DELETE", &query, "").await.0, 200);
    let (status, why) = by("DELETE", &query, "").await;
    assert!(status == 500 && why.starts_with("Cannot modify non-existent"), "{status} {why}");
}

#[tokio::test(start_paused = true)]
async fn a_token_is_accepted_in_every_location_and_the_first_counts() {
    let api = harness().await;
    token(&api, SECRETS.weak, "key_prefix \"a\" { policy = \"read\" }").await;
    let (good, bad) = (SECRETS.weak, "99999999-2222-3333-4444-555555555555");
    let bearer = |token: &str| format!("Bearer {token}");
    type Way<'a> = (Option<&'a str>, Vec<(&'a str, String)>, u16);
    let ways: [Way<'_>; 8] = [
        (Some(good), vec![], 200),
        (None, vec![("x-consul-token", good.to_owned())], 200),
        (None, vec![("authorization", bearer(good))], 200),
        (None, vec![("authorization", format!("bearer {good}"))], 200),
        (None, vec![("authorization", format!("Basic {good}"))], 403),
        (Some(good), vec![("x-consul-token", bad.to_owned())], 200),
        (None, vec![("x-consul-token", good.to_owned()), ("authorization", bearer(bad))], 200),
        (Some(bad), vec![("x-consul-token", good.to_owned())], 403),
    ];
    for (query, headers, expected) in ways {
        let path = query.map_or("/v1/kv/a".to_owned(), |token| format!("/v1/kv/a?token={token}"));
        let headers: Vec<(&str, &str)> =
            headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let answered = api.send_with("GET", &path, &headers, "").await;
        assert_eq!(answered.status, expected, "{path} {headers:?}");
    }
    // The agent's token applies to requests without one.
    api.cluster.set_own_token(remora_cluster::OwnToken::Default, good);
    assert_eq!(api.get("/v1/kv/a").await.status, 200);
    assert_eq!(api.get("/v1/kv/b").await.status, 403);
    let answered = api.send_with("GET", "/v1/kv/a", &[("x-consul-token", bad)], "").await;
    assert_eq!((answered.status, answered.body.as_str()), (403, "ACL not found"));
}

#[tokio::test(start_paused = true)]
async fn a_transaction_reports_missing_permissions_and_filters_results() {
    let api = harness().await;
    token(&api, SECRETS.weak, "key_prefix \"a\" { policy = \"read\" }").await;
    let txn = async |body: &str| ask(&api, "PUT", "/v1/txn", SECRETS.weak, body).await;
    let (status, body) = txn(r#"[{"KV":{"Verb":"get-tree","Key":"a"}}]"#).await;
    assert_eq!((status, body.matches("\"Key\"").count()), (200, 2), "{body}");
    for op in
        [r#"[{"KV":{"Verb":"get","Key":"b"}}]"#, r#"[{"Node":{"Verb":"get","Node":{"Node":"x"}}}]"#]
    {
        let (status, body) = txn(op).await;
        assert!(status == 200 && body.contains("\"Results\":[]"), "{op}: {status} {body}");
    }
    for (op, lacks) in [
        (r#"[{"KV":{"Verb":"set","Key":"a","Value":"eA=="}}]"#, "key:write"),
        (r#"[{"Node":{"Verb":"set","Node":{"Node":"y","Address":"1.2.3.4"}}}]"#, "node:write"),
        (
            r#"[{"Service":{"Verb":"set","Node":"x","Service":{"ID":"q","Service":"q"}}}]"#,
            "service:write",
        ),
        (
            r#"[{"Service":{"Verb":"delete","Node":"n1","Service":{"ID":"db","Service":"db"}}}]"#,
            "service:write",
        ),
    ] {
        let (status, body) = txn(op).await;
        assert!(status == 409 && body.contains(lacks), "{op}: {status} {body}");
    }
}

#[tokio::test(start_paused = true)]
async fn list_permission_implies_read_and_listings_are_filtered() {
    let api = harness().await;
    let lists = "00000003-2222-3333-4444-555555555555";
    token(&api, SECRETS.weak, "key_prefix \"a\" { policy = \"read\" }").await;
    token(&api, lists, "key_prefix \"a\" { policy = \"list\" } key \"ab\" { policy = \"deny\" }")
        .await;
    for (secret, keys) in [(SECRETS.weak, "[\"a\",\"ab\"]"), (lists, "[\"a\"]")] {
        let by = async |method: &str, path: &str| ask(&api, method, path, secret, "v").await;
        assert_eq!(by("GET", "/v1/kv/a?raw").await, (200, "1".to_owned()));
        assert_eq!(by("GET", "/v1/kv/?keys").await, (200, keys.to_owned()));
        let (status, body) = by("GET", "/v1/kv/a?recurse").await;
        assert_eq!((status, body.matches("\"Key\"").count()), (200, keys.matches(',').count() + 1));
        for (method, path) in [("PUT", "/v1/kv/a"), ("DELETE", "/v1/kv/a"), ("GET", "/v1/kv/b")] {
            let (status, body) = by(method, path).await;
            assert!(status == 403 && body.contains("lacks permission 'key:"), "{path}: {body}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_folder_is_listed_only_if_it_has_a_visible_key() {
    let api = harness().await;
    let writer = "00000003-2222-3333-4444-555555555555";
    token(&api, writer, r#"key_prefix "f/" { policy = "write" }"#).await;
    for key in ["f/all/1", "f/all/2", "f/none/1", "f/some/1", "f/some/2", "f/some/3"] {
        assert_eq!(ask(&api, "PUT", &format!("/v1/kv/{key}"), writer, "v").await.0, 200);
    }
    let rules = r#"key_prefix "f/all/" { policy = "read" }
        key "f/all/absent" { policy = "deny" }
        key "f/none/absent" { policy = "read" }
        key "f/some/2" { policy = "read" }"#;
    token(&api, SECRETS.weak, rules).await;
    for (prefix, names, is_filtered) in [
        ("f/", r#"["f/all/","f/some/"]"#, true),
        ("f/al", r#"["f/all/"]"#, false),
        ("f/some/", r#"["f/some/2"]"#, true),
    ] {
        let path = format!("/v1/kv/{prefix}?keys&separator=/");
        let response = api.send_with("GET", &path, &[("x-consul-token", SECRETS.weak)], "").await;
        let header = response.header("x-consul-results-filtered-by-acls");
        assert_eq!((&*response.body, header == "true"), (names, is_filtered), "{prefix}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_blocking_query_hides_rows_after_a_revocation() {
    let api = harness().await;
    let rules = r#"acl = "read" session_prefix "" { policy = "read" }"#;
    token(&api, SECRETS.weak, rules).await;
    let mut waits = Vec::new();
    for path in ["/v1/acl/tokens", "/v1/acl/policies", "/v1/session/list"] {
        let headers = [("x-consul-token", SECRETS.weak)];
        let index = api.send_with("GET", path, &headers, "").await.index();
        let (api, path) = (api.clone(), format!("{path}?index={index}&wait=60s"));
        waits.push(tokio::spawn(async move { ask(&api, "GET", &path, SECRETS.weak, "").await }));
    }
    tokio::time::sleep(Duration::from_millis(5)).await;
    assert!(waits.iter().all(|wait| !wait.is_finished()));
    apply_acl(&api, C::TokenDelete(id(SECRETS.weak))).await;
    for wait in waits {
        let (status, body) = wait.await.expect("woken");
        assert_eq!((status, &*body), (403, "ACL not found"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_token_change_does_not_wake_queries_for_policies_or_roles() {
    let api = harness().await;
    let headers = [("x-consul-token", SECRETS.management)];
    let index = api.send_with("GET", "/v1/acl/policies", &headers, "").await.index();
    let mut waits = Vec::new();
    for path in ["/v1/acl/policies", "/v1/acl/tokens", "/v1/acl/roles"] {
        let (api, path) = (api.clone(), format!("{path}?index={index}&wait=60s"));
        let wait = async move { ask(&api, "GET", &path, SECRETS.management, "").await };
        waits.push(tokio::spawn(wait));
    }
    tokio::time::sleep(Duration::from_millis(5)).await;
    apply_acl(&api, C::TokenPut(put(SECRETS.weak, Vec::new()))).await;
    tokio::time::sleep(Duration::from_millis(5)).await;
    let woken: Vec<bool> = waits.iter().map(|wait| wait.is_finished()).collect();
    assert_eq!(woken, [false, true, false]);
    apply_acl(&api, C::PolicyPut(PolicyPut::made(id(SECRETS.weak), "new", ""))).await;
    let (status, body) = waits.remove(0).await.expect("woken");
    assert!(status == 200 && body.contains(r#""Name":"new""#), "{status} {body}");
}

#[tokio::test(start_paused = true)]
async fn a_token_update_accepts_its_own_json_and_keeps_immutable_fields() {
    let api = harness().await;
    let send = async |path: &str, body: String| {
        let (status, body) = ask(&api, "PUT", path, SECRETS.management, &body).await;
        (status, serde_json::from_str::<Value>(&body).unwrap_or(Value::String(body)))
    };
    let (status, made) = send("/v1/acl/token", r#"{"ExpirationTTL":"1h"}"#.to_owned()).await;
    assert_eq!(status, 200, "{made}");
    let id = made["AccessorID"].as_str().unwrap();
    let path = format!("/v1/acl/token/{id}");
    let mut again = made.clone();
    again["Description"] = "changed".into();
    let (status, changed) = send(&path, again.to_string()).await;
    assert_eq!((status, &changed["Description"]), (200, &again["Description"]), "{changed}");
    assert_eq!(changed["ExpirationTime"], made["ExpirationTime"]);
    for (field, value, refusal) in [
        ("SecretID", SECRETS.weak.into(), "Changing a tokens SecretID is not permitted".to_owned()),
        ("Local", true.into(), format!("cannot toggle local mode of {id}")),
        ("ExpirationTTL", "1h".into(), format!("Cannot change expiration time of {id}")),
        (
            "ExpirationTime",
            "2031-01-01T00:00:00Z".into(),
            format!("Cannot change expiration time of {id}"),
        ),
    ] {
        let mut other = made.clone();
        other[field] = value;
        assert_eq!(send(&path, other.to_string()).await, (500, Value::String(refusal)), "{field}");
    }
    // The anonymous token is shown with a placeholder for its secret, which an update accepts.
    let anonymous = "/v1/acl/token/00000000-0000-0000-0000-000000000002";
    let (_, shown) = ask(&api, "GET", anonymous, SECRETS.management, "").await;
    assert_eq!(send(anonymous, shown).await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn a_policy_for_several_datacenters_counts_here_if_this_one_is_among_them() {
    let api = harness().await;
    for (datacenters, status) in [(r#"["dc1","dc2"]"#, 200), (r#"["dc2"]"#, 500)] {
        let body = format!(r#"{{"Name":"p{status}","Datacenters":{datacenters}}}"#);
        let path = "/v1/acl/policy";
        let answer = ask(&api, "PUT", path, SECRETS.management, &body).await;
        assert_eq!(answer.0, status, "{answer:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn token_secrets_are_listed_only_with_acl_write() {
    let api = harness().await;
    let policy = r#"{"Name":"reads","Rules":"acl = \"read\""}"#;
    let (_, policy) = ask(&api, "PUT", "/v1/acl/policy", SECRETS.management, policy).await;
    let policy: Value = serde_json::from_str(&policy).unwrap();
    let both = format!(r#"{{"Policies":[{{"ID":{}}},{{"Name":"reads"}}]}}"#, policy["ID"]);
    let (_, made) = ask(&api, "PUT", "/v1/acl/token", SECRETS.management, &both).await;
    let made: Value = serde_json::from_str(&made).unwrap();
    assert_eq!(made["Policies"].as_array().map(Vec::len), Some(1), "{made}");
    let secret = made["SecretID"].as_str().unwrap();
    let listed = async |token: &str| {
        let path = format!("/v1/acl/tokens?policy={}", policy["ID"].as_str().unwrap());
        let (status, body) = ask(&api, "GET", &path, token, "").await;
        assert_eq!(status, 200, "{body}");
        serde_json::from_str::<Value>(&body).unwrap()[0]["SecretID"].clone()
    };
    assert_eq!(listed(SECRETS.management).await, secret);
    assert_eq!(listed(secret).await, "<hidden>");
    let two = "/v1/acl/tokens?policy=a&role=b";
    let (status, why) = ask(&api, "GET", two, SECRETS.management, "").await;
    assert!(status == 500 && why.starts_with("can only filter by one of"), "{status} {why}");
}

#[tokio::test(start_paused = true)]
async fn a_rule_about_a_misspelt_resource_is_refused() {
    let api = harness().await;
    let rules = r#"{"Name":"closed","Rules":"keyprefix \"secret/\" { policy = \"deny\" }"}"#;
    let (status, why) = ask(&api, "PUT", "/v1/acl/policy", SECRETS.management, rules).await;
    let expected = "Failed to parse ACL rules: line 1: there is no `keyprefix`: write `key_prefix`";
    assert_eq!((status, why.as_str()), (500, expected));
}

#[tokio::test(start_paused = true)]
async fn an_unknown_token_has_another_error_before_the_acl_bootstrap() {
    let api = Api::new();
    apply_acl(&api, C::Enable { default: DefaultPolicy::Deny, created: 0 }).await;
    let (status, why) = ask(&api, "GET", "/v1/acl/tokens", SECRETS.weak, "").await;
    let expected = "ACL system must be bootstrapped before making any requests that require \
                    authorization: ACL not found";
    assert_eq!((status, why.as_str()), (403, expected));
}
