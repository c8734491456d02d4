//! Tests of the admin endpoints against a single-node cluster.

use axum::Router;
use axum::body::Body;
use http::Request;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tower::ServiceExt as _;

use remora_cluster::Cluster;
use remora_http::HttpMetrics;
use remora_identity::{JoinToken, OfflineTokens};
use remora_lifecycle::TaskContext;
use remora_model::{Digest, NodeName, Role, TokenId, limits};
use remora_state::{Admission, Command, Outcome, TokenDef, TokenPut, Trust};
use remora_telemetry::Metrics;

const ROOT: Digest = Digest([9; 32]);

/// The admin router on a single-node cluster.
pub(super) struct Harness {
    pages: Router,
    pub cluster: Cluster,
    offline: OfflineTokens,
}

pub(super) fn harness() -> Harness {
    let offline = OfflineTokens::generate().expect("tokens");
    let def = |token: &&JoinToken| TokenDef {
        id: token.id(),
        role: token.role(),
        public: token.key().expect("a key").public().to_vec().into(),
    };
    let trust = Trust { root: Some(ROOT), offline: offline.all().iter().map(def).collect() };
    let cluster = Cluster::solo_trusting(NodeName::new("n1").expect("a name"), trust);
    let (context, metrics) = (TaskContext::default(), Metrics::default());
    let parts = crate::AdminParts {
        api_issuer: None,
        is_sync: false,
        cluster: cluster.clone(),
        forwarder: remora_forward::Forwarder::new(&cluster, &context),
        context,
        requests: HttpMetrics::new(&metrics),
        metrics,
        listeners: tokio::sync::watch::channel(Vec::new()).1,
        frontends: Box::new(crate::agent::tests::Recorder::default()),
        has_ui: true,
        delayed_shutdown: Default::default(),
    };
    Harness { pages: crate::router(parts), cluster, offline }
}

impl Harness {
    pub async fn ask(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        self.ask_as("", method, path, body).await
    }

    pub async fn ask_as(&self, token: &str, method: &str, path: &str, body: &str) -> (u16, Value) {
        let request = Request::builder().method(method).uri(path).header("x-consul-token", token);
        let request = request.body(Body::from(body.to_owned())).expect("a request");
        let response = self.pages.clone().oneshot(request).await.expect("an answer");
        let of_agent = path.starts_with("/status") || path.starts_with("/admin/agent/");
        let kept = of_agent || response.headers()["cache-control"] == "no-store";
        assert!(kept, "{method} {path}");
        let status = response.status().as_u16();
        let bytes = response.into_body().collect().await.expect("a body").to_bytes();
        let text = || Value::String(String::from_utf8_lossy(&bytes).trim().to_owned());
        (status, serde_json::from_slice(&bytes).unwrap_or_else(|_| text()))
    }

    async fn admit(&self, name: &str, nonce: u128, token: &JoinToken) -> Outcome {
        let admission = Admission {
            name: NodeName::new(name).expect("a name"),
            nonce,
            role: token.role(),
            peer_addr: ([127, 0, 0, 1], 8301).into(),
            client_urls: Vec::new(),
            version: "1".to_owned(),
            level: remora_state::LEVEL,
            token: Some(token.id()),
        };
        self.cluster.propose(Command::AddMember(admission)).await.expect("an outcome")
    }
}

#[tokio::test(start_paused = true)]
async fn a_join_token_is_revealed_once_and_admits_an_agent() {
    let harness = harness();
    let request = r#"{"role": "relay", "ttl": "2h", "uses": 2, "name": "rack 1"}"#;
    let (status, made) = harness.ask("POST", "/admin/join-token", request).await;
    assert_eq!(status, 200, "{made}");
    let token = JoinToken::parse(made["token"].as_str().expect("a token")).expect("a token");
    assert_eq!((token.role(), token.digest()), (Role::Relay, ROOT));
    assert_eq!(made["id"], token.id().to_string());
    let row = harness.cluster.snapshot().token(token.id()).cloned().expect("a row");
    assert_eq!(row.def.public, token.key().expect("a key").public());
    assert!(matches!(harness.admit("r1", 50, &token).await, Outcome::Admitted { .. }));

    let (status, listed) = harness.ask("GET", "/admin/join-tokens", "").await;
    assert_eq!(status, 200);
    let all = listed.as_array().expect("a list");
    assert_eq!(all.len(), 4);
    let ours = all.iter().find(|row| row["id"] == made["id"]).expect("it is listed");
    assert_eq!((&ours["role"], &ours["uses_left"]), (&json!("relay"), &json!(1)));
    assert_eq!((&ours["name"], &ours["members"]), (&json!("rack 1"), &json!(["r1"])));
    assert_eq!(all.iter().filter(|row| row["members"] == json!([])).count(), 3);
    assert!(ours["expires_in_s"].as_u64().is_some_and(|s| (7000..=7200).contains(&s)), "{ours}");
    let text = listed.to_string();
    for token in harness.offline.all().into_iter().chain([&token]) {
        let revealed = token.reveal();
        let secret = revealed.rsplit('-').next().expect("a secret");
        assert!(!text.contains(secret) && !text.contains(&secret[..16]), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn ttl_and_uses_default_by_role_and_are_validated() {
    let harness = harness();
    let (_, edge) = harness.ask("POST", "/admin/join-token", "").await;
    let terms =
        |made: &Value| [made["role"].clone(), made["expires_in_s"].clone(), made["uses"].clone()];
    assert_eq!(terms(&edge), [json!("edge"), Value::Null, Value::Null]);
    let (_, server) = harness.ask("POST", "/admin/join-token", r#"{"role": "server"}"#).await;
    assert_eq!(terms(&server), [json!("server"), json!(86400), json!(1)]);
    let (_, brief) = harness.ask("POST", "/admin/join-token", r#"{"ttl": ".5h"}"#).await;
    assert_eq!(brief["expires_in_s"], 1800);
    for (bad, word) in [
        (r#"{"role": "voter"}"#, "voter"),
        (r#"{"ttl": "soon"}"#, "ttl"),
        (r#"{"name": ""}"#, "name"),
        (r#"{"name": "a\nb"}"#, "name"),
        (r#"{"server": "n1"}"#, "role server"),
        (r#"{"ttl": "0s"}"#, "ttl"),
        (r#"{"ttl": "11years"}"#, "ttl"),
        (r#"{"uses": 0}"#, "uses"),
        (r#"{"uses": -1}"#, "body"),
        (r#"{"use": 1}"#, "use"),
        (r#"{"policies": []}"#, "policies: the list is empty"),
        (r#"{"services": []}"#, "services: the list is empty"),
        (r#"{"policies": null}"#, "null"),
        (r#"{"services": null}"#, "null"),
        ("[", "body"),
    ] {
        let (status, response) = harness.ask("POST", "/admin/join-token", bad).await;
        assert_eq!(status, 400, "{bad}: {response}");
        assert!(
            response.as_str().is_some_and(|response| response.contains(word)),
            "{bad}: {response}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_token_limit_error_lists_spent_tokens() {
    let harness = harness();
    let known = harness.cluster.snapshot().tokens().count();
    let put = |n: usize, uses| {
        let id = TokenId(n as u64);
        let def = TokenDef { id, role: Role::Edge, public: vec![0; 65].into() };
        Command::TokenPut(TokenPut { def, ttl: None, uses })
    };
    for n in known..limits::JOIN_TOKENS {
        let uses = (n == known).then_some(0);
        assert_eq!(harness.cluster.propose(put(n, uses)).await, Ok(Outcome::Done));
    }
    // An edge may still need it to join again.
    let spent = TokenId(known as u64);
    let (status, response) = harness.ask("POST", "/admin/join-token", "").await;
    assert_eq!(status, 409, "{response}");
    assert!(response.to_string().contains(&format!("start again: {spent}")), "{response}");
    assert!(harness.cluster.snapshot().token(spent).is_some());
    let retired = harness.cluster.propose(Command::TokenRetire(spent)).await;
    assert_eq!(retired, Ok(Outcome::Done));
    assert_eq!(harness.ask("POST", "/admin/join-token", "").await.0, 200);
    // All tokens that are left admit new agents.
    let (status, response) = harness.ask("POST", "/admin/join-token", "").await;
    assert!(
        status == 409 && !response.to_string().contains("no new agents"),
        "{status}: {response}"
    );
}

#[tokio::test(start_paused = true)]
async fn retiring_the_bootstrap_token_revokes_all_offline_tokens() {
    let harness = harness();
    let (_, made) = harness.ask("POST", "/admin/join-token", "").await;
    let own = format!("/admin/join-tokens/{}", made["id"].as_str().expect("an id"));
    let (status, response) = harness.ask("DELETE", &own, "").await;
    assert_eq!((status, &response["founding_key_ended"]), (200, &json!(false)));
    assert_eq!(harness.ask("DELETE", &own, "").await.0, 404);
    let whole = format!("/admin/join-tokens/{}", *harness.offline.server.reveal());
    let (status, response) = harness.ask("DELETE", &whole, "").await;
    assert_eq!(status, 400);
    assert!(!response.to_string().contains(&whole[whole.len() - 16..]), "{response}");
    let founding = format!("/admin/join-tokens/{}", harness.offline.server.id());
    let (status, response) = harness.ask("DELETE", &founding, "").await;
    assert_eq!((status, &response["founding_key_ended"]), (200, &json!(true)));
    assert_eq!(harness.ask("GET", "/admin/join-tokens", "").await.1, json!([]));
    assert!(matches!(harness.admit("e1", 51, &harness.offline.edge).await, Outcome::Refused(_)));
}

#[tokio::test(start_paused = true)]
async fn settings_are_validated_and_the_last_server_cannot_be_removed() {
    let harness = harness();
    let (status, page) = harness.ask("GET", "/admin/servers", "").await;
    assert_eq!((status, &page["voters"]), (200, &json!(3)));
    assert_eq!(page["servers"][0]["raft"], "leader");
    let (status, response) = harness.ask("POST", "/admin/servers/set", r#"{"voters": 5}"#).await;
    let agreed = json!({"voters": 5, "standbys": 1, "quota": limits::QUOTA, "history": 3600});
    assert_eq!((status, response), (200, agreed));
    assert_eq!(harness.cluster.snapshot().identity().settings.voters, 5);
    let (status, response) =
        harness.ask("POST", "/admin/servers/set", r#"{"quota": 2097152, "history": 90}"#).await;
    let agreed = json!({"voters": 5, "standbys": 1, "quota": 2097152, "history": 90});
    assert_eq!((status, response), (200, agreed));
    let bad = [
        r#"{"voters": 0}"#,
        r#"{"voters": 60, "standbys": 5}"#,
        r#"{"voter": 1}"#,
        r#"{"quota": 1}"#,
        r#"{"quota": 8589934593}"#,
        r#"{"history": 59}"#,
    ];
    for bad in bad {
        assert_eq!(harness.ask("POST", "/admin/servers/set", bad).await.0, 400, "{bad}");
    }
    let settings = harness.cluster.snapshot().identity().settings.clone();
    assert_eq!((settings.quota, settings.history.as_secs()), (2097152, 90));
    for server in ["1", "n1"] {
        let (status, response) =
            harness.ask("DELETE", &format!("/admin/servers/{server}"), "").await;
        assert_eq!(status, 409);
        assert!(
            response.as_str().is_some_and(|response| response.contains("the only one")),
            "{response}"
        );
    }
    assert_eq!(harness.ask("DELETE", "/admin/servers/nobody", "").await.0, 404);
    let to = r#"{"id": "nobody"}"#;
    assert_eq!(harness.ask("POST", "/admin/servers/transfer-leader", to).await.0, 404);
    assert_eq!(harness.ask("POST", "/admin/servers/transfer-leader", "").await.0, 409);
}

#[tokio::test(start_paused = true)]
async fn an_agent_is_revoked_by_name() {
    let harness = harness();
    let edge = harness.offline.edge.clone();
    let Outcome::Admitted { id, .. } = harness.admit("e1", 60, &edge).await else {
        panic!("the agent is not admitted");
    };
    let (status, response) = harness.ask("POST", "/admin/revoke/E1", "").await;
    let expected = json!({"revoked": id.0, "excluded": true, "join_token": edge.id().to_string()});
    assert_eq!((status, response), (200, expected));
    assert!(harness.cluster.snapshot().member(id).is_none());
    for unknown in [id.0.to_string(), "no%20name".to_owned()] {
        assert_eq!(harness.ask("POST", &format!("/admin/revoke/{unknown}"), "").await.0, 404);
    }
    let (status, response) = harness.ask("POST", "/admin/revoke/n1", "").await;
    assert_eq!(status, 409, "{response}");
}

#[tokio::test(start_paused = true)]
async fn a_name_without_an_agent_is_excluded_and_listed() {
    let harness = harness();
    let older = &harness.offline.edge;
    let Outcome::Admitted { id, .. } = harness.admit("e1", 60, older).await else {
        panic!("the agent is not admitted");
    };
    // As `force-leave --prune` does.
    harness.cluster.propose(Command::RemoveMember(id)).await.expect("an outcome");
    let response = harness.ask("POST", "/admin/revoke/E1", "").await;
    assert_eq!(response, (200, json!({"revoked": 0, "excluded": true, "join_token": null})));
    assert!(matches!(harness.admit("e1", 61, older).await, Outcome::Refused(_)));
    let list = async || harness.ask("GET", "/admin/exclusions", "").await.1;
    assert_eq!(list().await, json!([{"name": "e1", "member": false}]));

    let (_, created) = harness.ask("POST", "/admin/join-token", "").await;
    let newer = JoinToken::parse(created["token"].as_str().expect("a token")).expect("a token");
    assert!(matches!(harness.admit("e1", 62, &newer).await, Outcome::Admitted { .. }));
    assert_eq!(list().await, json!([{"name": "e1", "member": true}]));
    assert_eq!(harness.ask("DELETE", "/admin/revoke/e1", "").await.0, 200);
    assert_eq!(list().await, json!([]));
}
