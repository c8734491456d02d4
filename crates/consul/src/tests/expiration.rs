//! Expiration times of tokens, and the settings of auth methods and binding rules beside `Config`.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};

use remora_access::{AclCommand, AclTokenPut, Links, MANAGEMENT, SecretId};
use remora_model::AclId;
use remora_state::{Command, LEVEL};

use super::acl::{SECRETS, enable};
use super::{Api, TestResponse};

async fn start() -> Api {
    let api = Api::new();
    api.cluster.propose(Command::RaiseFeatureLevel(LEVEL)).await.unwrap();
    enable(&api).await;
    api
}

async fn put(api: &Api, path: &str, body: &Value) -> TestResponse {
    api.send_with("PUT", path, &[("x-consul-token", SECRETS.management)], body.to_string()).await
}

fn expiration(token: &Value) -> SystemTime {
    humantime::parse_rfc3339(token["ExpirationTime"].as_str().unwrap()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_token_and_its_clone_expire_at_the_requested_time_in_any_zone() {
    let api = start().await;
    let hours = |hours: u64| Duration::from_secs(hours * 3600);
    let time = SystemTime::now() + hours(1);
    for (local, zone) in [(time, "Z"), (time + hours(9), "+09:00"), (time - hours(5), "-05:00")] {
        let text = humantime::format_rfc3339_nanos(local).to_string().replace('Z', zone);
        let token = put(&api, "/v1/acl/token", &json!({ "ExpirationTime": text })).await.json();
        assert_eq!(expiration(&token), time, "{text}");
        let path = format!("/v1/acl/token/{}/clone", token["AccessorID"].as_str().unwrap());
        assert_eq!(expiration(&put(&api, &path, &json!({})).await.json()), time, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_zero_time_of_go_means_no_expiration() {
    let body = json!({ "ExpirationTime": "0001-01-01T00:00:00Z" });
    let token = put(&start().await, "/v1/acl/token", &body).await.json();
    assert!(token["AccessorID"].is_string() && token["ExpirationTime"].is_null(), "{token}");
}

#[tokio::test(start_paused = true)]
async fn an_expired_token_that_is_not_deleted_yet_does_not_exist() {
    let api = start().await;
    let id = AclId(77);
    // It was created in 1970.
    let token = AclTokenPut {
        links: Links { policies: vec![MANAGEMENT], ..Links::default() },
        ttl: Some(Duration::from_secs(3600)),
        ..AclTokenPut::new(id, Some(SecretId::Open(SECRETS.weak.into())))
    };
    api.cluster.propose(Command::Acl(AclCommand::TokenPut(token))).await.unwrap();
    assert!(api.cluster.snapshot().acl().token(id).is_some());
    let own = format!("/v1/acl/token/{id}");
    for (method, path, secret) in [
        ("PUT", "/v1/kv/a", SECRETS.weak),
        ("GET", "/v1/kv/a?stale", SECRETS.weak),
        ("GET", "/v1/catalog/services", SECRETS.weak),
        ("GET", "/v1/watch?key=a", SECRETS.weak),
        ("GET", "/v1/acl/token/self", SECRETS.weak),
        ("GET", own.as_str(), SECRETS.management),
    ] {
        let response = api.send_with(method, path, &[("x-consul-token", secret)], "").await;
        assert_eq!((response.status, response.body.trim()), (403, "ACL not found"), "{path}");
    }
    assert_eq!(put(&api, &format!("{own}/clone"), &json!({})).await.status, 500);
}

#[tokio::test(start_paused = true)]
async fn settings_of_auth_methods_and_rules_work_or_are_refused() {
    let api = start().await;
    let method = json!({ "Name": "jobs", "Type": "jwt", "Config": { "jwksurl": "http://a.test" } });
    let rule = json!({ "AuthMethod": "Jobs", "BindType": "role", "BindName": "a" });
    for (kind, field, value, status, expected) in [
        ("auth-method", "MaxTokenTTL", json!("0s"), 200, r#""Config":{"JWKSURL""#),
        ("auth-method", "MaxTokenTTL", json!("-1h"), 500, "-1h0m0s cannot be less than 1m0s"),
        ("auth-method", "TokenNameFormat", json!(""), 200, "jobs"),
        ("auth-method", "TokenNameFormat", json!("a"), 500, "TokenNameFormat is not supported"),
        ("auth-method", "Name", json!("JOBS"), 200, r#""Name":"jobs""#),
        ("binding-rule", "BindVars", json!({ "Name": "" }), 200, r#""AuthMethod":"jobs""#),
        ("binding-rule", "BindVars", json!({ "Name": "a" }), 500, "BindVars needs"),
        (
            "binding-rule",
            "BindType",
            json!("templated-policy"),
            400,
            "Invalid templated policy Name: a",
        ),
        ("binding-rule", "Selector", json!("value.a != b"), 500, "maps no claim to"),
    ] {
        let mut body = if kind == "auth-method" { method.clone() } else { rule.clone() };
        body[field] = value;
        let response = put(&api, &format!("/v1/acl/{kind}"), &body).await;
        assert!(response.status == status && response.body.contains(expected), "{response:?}");
    }
    let templated = json!({ "AuthMethod": "jobs", "BindType": "templated-policy", "BindName": "builtin/node", "BindVars": { "name": "a" } });
    let stored = put(&api, "/v1/acl/binding-rule", &templated).await.json();
    assert_eq!(
        (&stored["BindName"], &stored["BindVars"]),
        (&templated["BindName"], &templated["BindVars"])
    );
}
