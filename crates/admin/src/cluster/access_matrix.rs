//! Tests of every admin endpoint with every kind of caller: with users, ACLs, or both enabled.

use zeroize::Zeroizing;

use remora_access::{
    AclCommand, AclTokenPut, DefaultPolicy, Links, MANAGEMENT, PolicyPut, SecretId, UserCommand,
};
use remora_model::AclId;
use remora_state::{Command, Outcome};

use super::endpoints;
use super::tests::{Harness, harness};

/// Each endpoint with its methods and a request body.
const ENDPOINTS: [(&str, &str, &str); 22] = [
    ("/admin/snapshot", "GET PUT", ""),
    ("/admin/snapshot/saved", "POST", ""),
    ("/admin/snapshot/preview", "PUT", ""),
    ("/admin/snapshot/keys", "PUT", ""),
    ("/admin/import/etcd", "PUT", ""),
    ("/admin/join-token", "POST", "{}"),
    ("/admin/join-tokens", "GET", ""),
    ("/admin/join-tokens/{id}", "DELETE", ""),
    ("/admin/servers", "GET", ""),
    ("/admin/servers/transfer-leader", "POST", "{}"),
    ("/admin/servers/set", "POST", "{}"),
    ("/admin/servers/{id}", "DELETE", ""),
    ("/admin/revoke/{node}", "POST", ""),
    ("/admin/revoke/{node}", "DELETE", ""),
    ("/admin/exclusions", "GET", ""),
    ("/admin/acl", "GET", ""),
    // Both bodies are invalid, so ACLs stay enabled for the requests that follow.
    ("/admin/acl", "POST", "{\"enabled\": \"perhaps\"}"),
    ("/admin/acl", "POST", "["),
    ("/admin/acl/last-import", "POST", "1"),
    ("/admin/agent-ca", "GET", ""),
    ("/admin/agent-ca/rotate", "POST", "{}"),
    ("/admin/agent-ca/finish", "POST", "{}"),
];

/// The endpoints that control one agent, with a request body.
const AGENT_ENDPOINTS: [(&str, &str, &str); 4] = [
    ("/admin/agent/drain", "POST", ""),
    ("/admin/agent/eject", "POST", "{}"),
    ("/admin/agent/readmit", "POST", "{}"),
    ("/admin/agent/render", "POST", "{}"),
];

const MANAGER: &str = "00000001-2222-3333-4444-555555555555";
const WEAK: &str = "00000002-2222-3333-4444-555555555555";
const READER: &str = "00000003-2222-3333-4444-555555555555";

/// Creates a token with one policy.
fn put_token(accessor: u128, secret: &str, policy: AclId) -> Command {
    Command::Acl(AclCommand::TokenPut(AclTokenPut {
        links: Links { policies: vec![policy], ..Links::default() },
        ..AclTokenPut::new(AclId(accessor), Some(SecretId::Open(secret.into())))
    }))
}

impl Harness {
    async fn propose(&self, command: Command) {
        let outcome = self.cluster.propose(command).await;
        assert!(matches!(outcome, Ok(Outcome::Done | Outcome::Acl(_))), "{outcome:?}");
    }

    /// Adds the users root and bob, enables authentication and returns their login tokens.
    async fn with_users(&self) -> (String, String) {
        for name in ["root", "bob"] {
            let hash = self.cluster.hash_password(Zeroizing::new("pw".to_owned())).await.unwrap();
            let add = UserCommand::UserAdd { name: name.into(), hash: Some(hash) };
            self.propose(Command::Account(add)).await;
        }
        let grant = UserCommand::GrantRole { user: "root".into(), role: "root".into() };
        self.propose(Command::Account(grant)).await;
        self.propose(Command::Account(UserCommand::Enable)).await;
        let login = async |name: &str| {
            self.cluster.login(name, Zeroizing::new("pw".to_owned())).await.expect("a token")
        };
        (login("root").await, login("bob").await)
    }

    /// Enables ACLs. Adds a management token, and one that may write keys, nodes and services.
    async fn with_tokens(&self) {
        let enable = AclCommand::Enable { default: DefaultPolicy::Deny, created: 0 };
        self.propose(Command::Acl(enable)).await;
        let rules = "key_prefix \"\" { policy = \"write\" } node_prefix \"\" { policy = \"write\" } \
                     service_prefix \"\" { policy = \"write\" } operator = \"write\"";
        let policy = PolicyPut::made(AclId(70), "much", rules);
        self.propose(Command::Acl(AclCommand::PolicyPut(policy))).await;
        self.propose(put_token(71, MANAGER, MANAGEMENT)).await;
        self.propose(put_token(72, WEAK, AclId(70))).await;
    }

    /// Checks on every endpoint that the first list of tokens gets a 403, and that the second does
    /// not.
    async fn check_all_endpoints(&self, refused: &[(&str, &str)], allowed: &[&str]) {
        let mut walked: Vec<&str> = ENDPOINTS.iter().map(|(path, ..)| *path).collect();
        walked.dedup();
        let served: Vec<&str> = endpoints().iter().map(|(path, _)| *path).collect();
        assert_eq!(walked, served, "each page has its line here");
        for (path, methods, body) in ENDPOINTS.into_iter().chain(AGENT_ENDPOINTS) {
            let path = path.replace("{id}", "9").replace("{node}", "ghost");
            for method in methods.split(' ') {
                for (token, why) in refused {
                    let (status, response) = self.ask_as(token, method, &path, body).await;
                    let text = response.as_str().unwrap_or_default();
                    let denied = status == 403 && text.starts_with(why);
                    // That token has `node:write` and `operator:write`.
                    let is_granted = matches!(&*path, "/admin/agent/drain" | "/admin/servers");
                    let is_expected =
                        if is_granted && *token == WEAK { status == 200 } else { denied };
                    assert!(is_expected, "{method} {path} with {token:?}: {status} {response}");
                }
                for token in allowed {
                    let (status, response) = self.ask_as(token, method, &path, body).await;
                    assert_ne!(status, 403, "{method} {path} with {token:?}: {response}");
                }
            }
        }
    }
}

const DENIED: &str = "Permission denied";
const UNKNOWN: &str = "ACL not found";

#[tokio::test(start_paused = true)]
async fn with_users_enabled_admin_requires_the_root_role() {
    let harness = harness();
    let (root, bob) = harness.with_users().await;
    harness
        .check_all_endpoints(
            &[("", DENIED), (&bob, DENIED), ("x", UNKNOWN), ("x.y", UNKNOWN)],
            &[&root],
        )
        .await;
    let response = harness.ask("GET", &format!("/admin/servers?token={root}"), "").await;
    assert_eq!(response.0, 200, "{response:?}");
    assert_eq!(harness.ask("GET", "/status", "").await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn with_acls_enabled_admin_requires_a_management_token() {
    let harness = harness();
    harness.with_tokens().await;
    harness
        .check_all_endpoints(
            &[("", DENIED), (WEAK, DENIED), ("x", UNKNOWN), ("x.y", UNKNOWN)],
            &[MANAGER],
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn with_both_enabled_admin_accepts_root_or_a_management_token() {
    let harness = harness();
    harness.with_tokens().await;
    let (root, bob) = harness.with_users().await;
    let refused = [("", DENIED), (WEAK, DENIED), (&*bob, DENIED), ("x", UNKNOWN), ("x.y", UNKNOWN)];
    harness.check_all_endpoints(&refused, &[&root, MANAGER]).await;
}

#[tokio::test(start_paused = true)]
async fn with_users_enabled_a_default_policy_of_allow_opens_no_endpoint() {
    let harness = harness();
    let enable = AclCommand::Enable { default: DefaultPolicy::Allow, created: 0 };
    harness.propose(Command::Acl(enable)).await;
    let (root, bob) = harness.with_users().await;
    harness.check_all_endpoints(&[("", DENIED), ("anonymous", ""), (&bob, DENIED)], &[&root]).await;
}

#[tokio::test(start_paused = true)]
async fn with_acls_enabled_agent_endpoints_require_agent_permissions() {
    let harness = harness();
    harness.with_tokens().await;
    let policy = PolicyPut::made(AclId(80), "reader", "agent \"n1\" { policy = \"read\" }");
    harness.propose(Command::Acl(AclCommand::PolicyPut(policy))).await;
    harness.propose(put_token(81, READER, AclId(80))).await;
    let web = r#"{"service": "web", "id": "web-1"}"#;
    for (method, path, body) in [
        ("GET", "/status/files", ""),
        ("GET", "/status/checks", ""),
        ("GET", "/status/traffic", ""),
        ("GET", "/status/cluster/traffic", ""),
        ("GET", "/status/cluster/calls?caller=a&callee=b", ""),
        ("GET", "/status/cluster/files", ""),
        ("POST", "/admin/agent/eject", web),
        ("POST", "/admin/agent/readmit", web),
        ("POST", "/admin/agent/render", r#"{"file": "/f"}"#),
    ] {
        let reads = if method == "GET" { 200 } else { 403 };
        for (token, expected) in [("", 403), (WEAK, 403), (READER, reads), (MANAGER, 200)] {
            let (status, response) = harness.ask_as(token, method, path, body).await;
            assert_eq!(status, expected, "{method} {path} with {token:?}: {response}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn with_acls_enabled_the_status_is_filtered() {
    let harness = harness();
    let names = |page: &serde_json::Value| page["members"].as_array().unwrap().len();
    let page = harness.ask_as("", "GET", "/status", "").await.1;
    assert!(names(&page) == 1 && page["board"].is_array(), "{page}");
    harness.with_tokens().await;
    let agent = |token: &'static str| harness.ask_as(token, "GET", "/status", "");
    let (status, page) = agent("").await;
    assert_eq!((status, names(&page), &page["node"]), (200, 0, &"n1".into()));
    assert!(page["board"].is_null() && page["listeners"].is_null(), "{page}");
    let page = agent(WEAK).await.1;
    assert!(names(&page) == 1 && page["board"].is_null(), "{page}");
    let page = agent(MANAGER).await.1;
    assert!(names(&page) == 1 && page["board"].is_array(), "{page}");
}

/// Returns the routes of the manual's table that begin with `/status` and depend on the caller.
fn status_routes() -> Vec<String> {
    let manual = include_str!("../../../../docs/reference/http.md");
    let rows = manual.lines().filter(|row| row.starts_with("| `/status"));
    let cells =
        rows.filter(|row| !row.contains("| none |")).filter_map(|row| row.split('|').nth(1));
    let paths = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    let query = "service=a&caller=a&callee=a";
    paths.map(|path| format!("{}?{query}", path.replace("<service>", "a"))).collect()
}

#[tokio::test(start_paused = true)]
async fn every_status_route_denies_a_deleted_or_unknown_token() {
    let harness = harness();
    // Without ACLs, a client's token is ignored.
    assert_eq!(harness.ask_as("x", "GET", "/status/services", "").await.0, 200);
    harness.with_tokens().await;
    harness.propose(Command::Acl(AclCommand::TokenDelete(AclId(72)))).await;
    let routes = status_routes();
    assert!(routes.len() > 15, "{routes:?}");
    for path in routes {
        for token in [WEAK, "x", "x.y"] {
            let (status, response) = harness.ask_as(token, "GET", &path, "").await;
            assert_eq!((status, response.as_str()), (403, Some(UNKNOWN)), "{path} with {token}");
        }
    }
    for path in ["/status", "/status/services", "/status/problems", "/status/locks"] {
        assert_eq!(harness.ask_as("", "GET", path, "").await.0, 200, "{path}");
    }
    let (status, caller) = harness.ask_as(WEAK, "GET", "/status/caller", "").await;
    assert_eq!((status, caller["valid"].as_bool()), (200, Some(false)));

    // The status must still show why an agent denies a new token, or a request without one.
    for (token, is_cut_off) in [("x", true), ("", false)] {
        harness.cluster.cut(is_cut_off);
        harness.cluster.set_own_token(remora_cluster::OwnToken::Default, WEAK);
        for (path, expected) in
            [("/status", 200), ("/status/problems", 200), ("/status/services", 403)]
        {
            assert_eq!(harness.ask_as(token, "GET", path, "").await.0, expected, "{path} {token}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn with_users_enabled_locks_need_a_user_and_the_catalog_does_not() {
    let harness = harness();
    let (_, bob) = harness.with_users().await;
    for (token, expected) in [("", 403), ("x.y", 403), (&*bob, 200)] {
        assert_eq!(harness.ask_as(token, "GET", "/status/locks", "").await.0, expected, "{token}");
        assert_eq!(harness.ask_as(token, "GET", "/status/services", "").await.0, 200, "{token}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rule_for_reading_opens_only_its_lists() {
    for (rules, expected) in [
        (r#"operator = "read""#, &["GET /admin/servers"][..]),
        (r#"acl = "read""#, &["GET /admin/join-tokens", "GET /admin/exclusions", "GET /admin/acl"]),
        (r#"backup = "read""#, &["GET /admin/snapshot", "POST /admin/snapshot/saved"]),
    ] {
        let harness = harness();
        harness.with_tokens().await;
        let policy = PolicyPut::made(AclId(80), "reader", rules);
        harness.propose(Command::Acl(AclCommand::PolicyPut(policy))).await;
        harness.propose(put_token(81, READER, AclId(80))).await;
        let mut allowed = Vec::new();
        for (path, methods, body) in ENDPOINTS.into_iter().chain(AGENT_ENDPOINTS) {
            let path = path.replace("{id}", "9").replace("{node}", "ghost");
            for method in methods.split(' ') {
                if harness.ask_as(READER, method, &path, body).await.0 != 403 {
                    allowed.push(format!("{method} {path}"));
                }
            }
        }
        assert_eq!(allowed, expected, "{rules}");
    }
}
