//! What a caller must not learn beside the rows that it may read: passwords, and the size of hidden data.

use serde_json::{Value, json};

use remora_access::Caller;
use remora_cluster::Credential;

use super::Api;
use super::acl::{SECRETS, ask, enable, harness, token};
use crate::template_data::{Read, count_copies};

#[tokio::test(start_paused = true)]
async fn only_a_writer_of_an_external_check_sees_its_credentials() {
    const WRITER: &str = "00000003-2222-3333-4444-555555555555";
    let api = harness().await;
    let reads = r#"node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }"#;
    token(&api, SECRETS.weak, reads).await;
    token(&api, WRITER, &format!(r#"{reads} service "ext" {{ policy = "write" }}"#)).await;
    let check = |id: &str, service: &str, mut definition: Value| {
        definition["Interval"] = "10s".into();
        json!({"CheckID": id, "ServiceID": service, "Definition": definition})
    };
    let checks = [
        check("a", "ext", json!({"HTTP": "http://x/", "Header": {"Key": ["secret-header"]}})),
        check("b", "ext", json!({"HTTP": "http://x/", "Body": "secret-body"})),
        check("c", "ext", json!({"HTTP": "http://user:secret-url@x/"})),
        check("d", "ext", json!({"ScriptArgs": ["probe", "secret-argument"]})),
        check("e", "ext", json!({"HTTP": "http://public/"})),
        check("f", "", json!({"HTTP": "http://x/", "Body": "secret-of-node"})),
    ];
    let gets = ["a", "b", "c", "d", "e", "f"]
        .map(|id| json!({"Check": {"Verb": "get", "Check": {"Node": "x", "CheckID": id}}}));
    let node = json!({"Node": "x", "Address": "10.0.0.1", "Service": {"Service": "ext"}, "Checks": checks});
    let query = r#"{"Name": "q", "Service": {"Service": "ext", "IgnoreCheckIDs": ["a", "b", "c", "d", "e", "f"]}}"#;
    for (method, path, body) in
        [("PUT", "/v1/catalog/register", &*node.to_string()), ("POST", "/v1/query", query)]
    {
        assert_eq!(ask(&api, method, path, SECRETS.management, body).await.0, 200, "{path}");
    }
    // The secrets that a reader, the service's writer and a manager get.
    for (method, path, body, expected) in [
        ("GET", "/v1/health/state/any", "", [0, 4, 5]),
        ("GET", "/v1/health/node/x", "", [0, 4, 5]),
        ("GET", "/v1/health/checks/ext", "", [0, 4, 4]),
        ("PUT", "/v1/txn", &json!(gets).to_string(), [0, 4, 5]),
        ("GET", "/v1/health/service/ext", "", [0; 3]),
        ("GET", "/v1/query/q/execute", "", [0; 3]),
        ("GET", "/v1/internal/ui/nodes", "", [0; 3]),
        ("GET", "/v1/internal/ui/nodes?cursor=0", "", [0; 3]),
    ] {
        for (secret, expected) in
            [SECRETS.weak, WRITER, SECRETS.management].into_iter().zip(expected)
        {
            let (status, text) = ask(&api, method, path, secret, body).await;
            assert_eq!(
                (status, text.matches("secret-").count()),
                (200, expected),
                "{path}: {text}"
            );
            assert!(text.contains("http://public/"), "{path}: {text}");
        }
    }
    const OF_NODE: &str = "00000004-2222-3333-4444-555555555555";
    token(&api, OF_NODE, &format!(r#"{reads} node "x" {{ policy = "write" }}"#)).await;
    let deletion = json!([gets[0], {"Node": {"Verb": "delete", "Node": {"Node": "x"}}}]);
    let (status, text) = ask(&api, "PUT", "/v1/txn", OF_NODE, &deletion.to_string()).await;
    assert_eq!((status, text.contains("CheckID"), text.contains("secret-")), (200, true, false));
}

#[tokio::test(start_paused = true)]
async fn template_data_reserves_only_for_what_its_caller_may_read() {
    let api = Api::new();
    for number in 0..8 {
        let half = if number < 4 { "open" } else { "hidden" };
        let node = json!({"Node": format!("{half}{number}"), "Address": "10.0.0.1", "Service": {"Service": half}});
        assert_eq!(api.put("/v1/catalog/register", node.to_string()).await.status, 200);
        assert_eq!(api.put(&format!("/v1/kv/app/{half}{number}"), "1").await.status, 200);
    }
    enable(&api).await;
    let rules = r#"key_prefix "app/open" { policy = "read" }
        service "open" { policy = "read" }
        node_prefix "open" { policy = "read" }"#;
    token(&api, SECRETS.weak, rules).await;
    let holder = async |secret: &str| {
        api.cluster.authenticate(&Credential::Token(secret.into())).await.unwrap().caller
    };
    let callers = [holder(SECRETS.management).await, holder(SECRETS.weak).await, Caller::Nobody];
    for (read, expected) in [
        (Read::Prefix("app/".into()), [2, 1, 0]),
        (Read::Service("hidden"), [4, 0, 0]),
        (Read::Services, [2, 1, 0]),
        (Read::Nodes, [8, 4, 0]),
    ] {
        let state = api.cluster.snapshot();
        assert_eq!(callers.each_ref().map(|caller| count_copies(&state, caller, &read)), expected);
    }
}
