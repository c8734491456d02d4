//! Access control by users and roles.

use std::time::Duration;

use tokio::time::timeout;
use zeroize::Zeroizing;

use remora_access::{Kind, Permission, UserCommand as C};
use remora_cluster::Cluster;
use remora_lifecycle::TaskContext;
use remora_model::{KeyRange, NodeName};
use remora_state::{Command, Outcome};

use super::Api;

pub(super) async fn change(api: &Api, command: C) {
    let outcome = api.cluster.propose(Command::Account(command)).await;
    assert_eq!(outcome, Ok(Outcome::Done));
}

pub(super) async fn user(api: &Api, name: &str, role: &str) {
    let hash = api.cluster.hash_password(Zeroizing::new("pw".to_owned())).await.unwrap();
    change(api, C::UserAdd { name: name.into(), hash: Some(hash) }).await;
    change(api, C::GrantRole { user: name.into(), role: role.into() }).await;
}

pub(super) async fn login(api: &Api, name: &str) -> String {
    api.cluster.login(name, Zeroizing::new("pw".to_owned())).await.unwrap()
}

/// Enables users. bob may read and write all keys below `app/`. Returns the tokens of root and bob.
async fn closed() -> (Api, String, String) {
    let api = Api::new();
    change(&api, C::RoleAdd("app".into())).await;
    let permission = Permission { kind: Kind::ReadWrite, range: KeyRange::prefix(&"app/".into()) };
    change(&api, C::GrantPermission { role: "app".into(), permission }).await;
    user(&api, "root", "root").await;
    user(&api, "bob", "app").await;
    for path in ["/v1/kv/app/1", "/v1/kv/secret"] {
        assert_eq!(api.put(path, "1").await.status, 200);
    }
    change(&api, C::Enable).await;
    let (root, bob) = (login(&api, "root").await, login(&api, "bob").await);
    (api, root, bob)
}

const DENIED: (u16, &str) = (403, "Permission denied");

#[tokio::test(start_paused = true)]
async fn requests_are_rejected_before_the_first_sync() {
    let api = Api::over(Cluster::outside(NodeName::new("n1").unwrap()), TaskContext::default());
    // With this, a permitted stream ends immediately.
    api.shutdown.begin();
    for (method, path) in [
        ("PUT", "/v1/snapshot"),
        ("PUT", "/v1/agent/leave"),
        ("GET", "/v1/agent/monitor"),
        ("GET", "/v1/agent/metrics"),
        ("GET", "/v1/agent/host"),
        ("GET", "/v1/catalog/datacenters"),
    ] {
        for shown in [&[][..], &[("x-consul-token", "secret")]] {
            let answered = api.send_with(method, path, shown, "").await;
            assert_eq!(answered.status, 500, "{method} {path}: {answered:?}");
            assert!(answered.body.contains("has not synced"), "{method} {path}: {answered:?}");
        }
    }
    assert_eq!(api.get("/v1/status/leader").await.status, 200, "that is for everybody");
}

#[tokio::test(start_paused = true)]
async fn a_login_token_is_accepted_in_every_location() {
    let (api, _, bob) = closed().await;
    let bearer = format!("Bearer {bob}");
    let ways: [(&str, Vec<(&str, &str)>); 3] = [
        ("", vec![("x-consul-token", &bob)]),
        ("", vec![("authorization", &bearer)]),
        (&format!("&token={bob}"), vec![("x-consul-token", "another")]),
    ];
    for (query, headers) in &ways {
        let send = async |method: &str, path: &str| {
            let path = format!("{path}{query}");
            let answered = api.send_with(method, &path, headers, "2").await;
            (answered.status, answered.body)
        };
        assert_eq!(send("PUT", "/v1/kv/app/1?x").await, (200, "true".to_owned()));
        assert_eq!(send("GET", "/v1/kv/app/1?raw").await, (200, "2".to_owned()));
        assert_eq!(send("GET", "/v1/kv/app/?keys").await, (200, r#"["app/1"]"#.to_owned()));
        let denied = (403, "Permission denied".to_owned());
        for (method, path) in [
            ("GET", "/v1/kv/secret?raw"),
            ("PUT", "/v1/kv/secret?x"),
            ("DELETE", "/v1/kv/secret?x"),
            // These ranges exceed what the caller may read, even if they have no other keys.
            ("GET", "/v1/kv/app?recurse"),
            ("GET", "/v1/kv/?keys"),
            ("DELETE", "/v1/kv/a?recurse"),
        ] {
            assert_eq!(send(method, path).await, denied, "{method} {path}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_blocking_query_returns_nothing_after_a_revocation() {
    let (api, _, bob) = closed().await;
    let index = api.send_with("GET", "/v1/kv/app/1", &[("x-consul-token", &bob)], "").await.index();
    let path = format!("/v1/kv/app/1?index={index}&wait=60s&token={bob}");
    let waiting = tokio::spawn({
        let api = api.clone();
        async move { api.get(&path).await }
    });
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!waiting.is_finished());
    change(&api, C::RoleDelete("app".into())).await;
    let path = format!("/v1/kv/app/1?index={index}&wait=60s&token={bob}");
    let answered = timeout(Duration::from_secs(1), api.get(&path)).await.expect("at once");
    assert_eq!((answered.status, answered.body.as_str()), DENIED);
    let answered = waiting.await.unwrap();
    assert_eq!((answered.status, answered.body.as_str()), DENIED);
}
