//! Limits of users, ACL tokens, policies and roles.

use serde_json::{Value, json};

use remora_testkit::Agent;

use super::{Case, Outcome, capped, case, outcome, post, put, run_cases, text};
use crate::limits;

const MANAGEMENT: &str = "00000001-2222-3333-4444-555555555555";

/// Starts an agent whose ACLs deny everything without a token.
pub fn start_with_acls() -> Agent {
    let agent = Agent::start(capped().with("acl: { enabled: true }"));
    assert_eq!(put(&agent, "/v1/acl/bootstrap", &json!({ "BootstrapSecret": MANAGEMENT })).0, 200);
    agent
}

#[test]
fn limits_of_acls_hold() {
    run_cases(&start_with_acls(), acl_cases());
}

#[test]
fn an_oversized_field_is_refused_before_it_is_parsed() {
    let agent = start_with_acls();
    let method = |name: &str, url: &str| json!({ "Name": name, "Type": "jwt", "Config": { "JWKSURL": url } });
    assert_eq!(manage(&agent, "acl/auth-method", &method("m", "https://127.0.0.1:1/")).0, 200);
    let rule = |selector: &str, name: &str| json!({ "AuthMethod": "m", "BindType": "role", "Selector": selector, "BindName": name });
    // Each field's parser would reject this text with another error.
    let invalid = "keys = \"${\"\n".repeat(limits::ACL_RULES / 8);
    for (path, body) in [
        ("acl/policy", json!({ "Name": "p", "Rules": "keys {}\n".repeat(limits::ACL_RULES) })),
        ("acl/auth-method", method("other", &invalid)),
        ("acl/binding-rule", rule(&invalid, "web")),
        ("acl/binding-rule", rule("", &invalid)),
    ] {
        let (_, error) = manage(&agent, path, &body);
        assert!(error.contains("is too long: at most"), "{path}: {error:.200}");
    }
}

#[test]
fn limits_of_users_hold() {
    run_cases(&Agent::start(capped()), user_cases());
}

pub fn acl_cases() -> Vec<Case> {
    vec![
        case!(ACL_POLICY_NAME, "Name", |agent, n| manage(
            agent,
            "acl/policy",
            &json!({ "Name": text(n) })
        ))
        .without_number(),
        case!(ACL_ROLE_NAME, "Name", |agent, n| manage(
            agent,
            "acl/role",
            &json!({ "Name": text(n) })
        ))
        .without_number(),
        case!(ACL_RULES, "Rules", |agent, n| {
            manage(agent, "acl/policy", &json!({ "Name": format!("p{n}"), "Rules": " ".repeat(n) }))
        }),
        case!(ACL_DESCRIPTION, "Description", |agent, n| manage(
            agent,
            "acl/token",
            &json!({ "Description": text(n) })
        )),
        case!(ACL_LINKS, "Identities", |agent, n| {
            let identities: Value =
                (0..n).map(|n| json!({ "ServiceName": format!("s{n}") })).collect();
            manage(agent, "acl/token", &json!({ "ServiceIdentities": identities }))
        }),
        Case::new("ACL_TTL", limits::ACL_TTL.1.as_secs() as usize, "24h", |agent, n| {
            manage(agent, "acl/token", &json!({ "ExpirationTTL": format!("{n}s") }))
        })
        .without_number(),
        case!(ACCESS_TOKEN, "Token is too long", |agent, n| {
            manage(agent, "agent/token/dns", &json!({ "Token": text(n) }))
        })
        .without_number(),
    ]
}

pub fn user_cases() -> Vec<Case> {
    vec![
        case!(ACCOUNT_NAME, "too large", |agent, n| post(
            agent,
            "/v3/auth/role/add",
            &json!({ "name": text(n) })
        ))
        .without_number(),
        case!(PASSWORD, "too large", |agent, n| {
            post(
                agent,
                "/v3/auth/user/add",
                &json!({ "name": format!("u{n}"), "password": text(n) }),
            )
        })
        .without_number(),
    ]
}

fn manage(agent: &Agent, path: &str, body: &Value) -> Outcome {
    outcome(agent.client().with_token(MANAGEMENT).put(&format!("/v1/{path}"), body.to_string()))
}
