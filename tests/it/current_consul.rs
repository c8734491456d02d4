//! What Consul has added since the release whose responses are recorded.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;

use serde_json::{Value, json};

use remora_testkit::{Agent, AgentSpec, Client, dig, fails, run_ok, wait_until};

use crate::follow_consul::setup::{TOKEN, passing, put};

fn with_acls(spec: AgentSpec) -> (Agent, Client) {
    let agent = Agent::start(spec.with("acl: { enabled: true }"));
    put(&agent.client(), "/v1/acl/bootstrap", json!({ "BootstrapSecret": TOKEN }));
    let admin = agent.client().with_token(TOKEN);
    (agent, admin)
}

fn token_with(admin: &Client, policy: &str, rules: &str) -> String {
    put(admin, "/v1/acl/policy", json!({ "Name": policy, "Rules": rules }));
    let token = put(admin, "/v1/acl/token", json!({ "Policies": [{ "Name": policy }] }));
    token["SecretID"].as_str().unwrap().to_owned()
}

#[test]
fn names_and_templates_of_tokens_reach_edges_and_outlast_restarts_and_restores() {
    let (mut server, admin) = with_acls(AgentSpec::server("server"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    let link = json!({ "TemplateName": "builtin/service", "TemplateVariables": { "Name": "web" } });
    let mut token =
        put(&admin, "/v1/acl/token", json!({ "Name": "shop", "TemplatedPolicies": [link] }));
    assert_eq!((&token["Name"], &token["ServiceIdentities"]), (&json!("shop"), &Value::Null));
    let app = edge.client().with_token(token["SecretID"].as_str().unwrap());
    wait_until("the edge knows the token", || app.get("/v1/acl/token/self").unwrap().status == 200);
    assert_eq!(app.get("/v1/acl/token/self").unwrap().json(), token);
    for (name, status) in [("web", 200), ("db", 403)] {
        let body = json!({ "Name": name }).to_string();
        assert_eq!(app.put("/v1/agent/service/register", body).unwrap().status, status);
    }
    let backup = admin.get("/v1/snapshot").unwrap().body;
    let path = format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap());
    token["Name"] = "".into();
    assert_eq!(put(&admin, &path, &token)["Name"], Value::Null);
    assert_eq!(admin.put("/v1/snapshot?with_access", backup).unwrap().status, 200);
    server.kill();
    server.start_again();
    let restored = admin.get(&path).unwrap().json();
    assert_eq!(
        (&restored["Name"], &restored["TemplatedPolicies"]),
        (&json!("shop"), &token["TemplatedPolicies"])
    );

    let smuggled = json!({ "ServiceIdentities": [{ "ServiceName": "builtin/nomad-server" }] });
    assert_ne!(admin.put("/v1/acl/token", smuggled.to_string()).unwrap().status, 200);
    assert_eq!(admin.get("/v1/acl/policy/name/team/web").unwrap().status, 404);
    token_with(&admin, "team/web", "");
    assert_eq!(admin.get("/v1/acl/policy/name/team/web").unwrap().status, 200);
}

#[test]
fn the_key_list_policy_alone_does_not_change_the_default_policy() {
    let (server, admin) = with_acls(AgentSpec::server("server"));
    for (command, policy, key_list_policy) in [
        ("enable --key-list-policy", "deny", true),
        ("enable --default-policy allow", "allow", true),
        ("enable", "deny", true),
        ("enable --key-list-policy false --default-policy allow", "allow", false),
    ] {
        run_ok(&server, &format!("remora acl {command} --token {TOKEN}"));
        let settings = admin.get("/admin/acl").unwrap().json();
        assert_eq!(settings["default_policy"], policy, "{command}");
        assert_eq!(settings["key_list_policy"], key_list_policy, "{command}");
    }
    let refused = format!("remora acl enable --key-list-policy --token {TOKEN}");
    let (_, error) = fails(&server, &refused);
    assert!(error.contains("--default-policy"), "{error}");
    assert_eq!(admin.get("/admin/acl").unwrap().json()["default_policy"], "allow");
    run_ok(&server, &format!("remora acl disable --token {TOKEN}"));
    run_ok(&server, "remora acl enable --key-list-policy");
    assert_eq!(admin.get("/admin/acl").unwrap().json()["default_policy"], "deny");
}

#[test]
#[ignore = "needs etcdctl"]
fn the_key_list_policy_covers_every_listing_and_outlasts_a_restore() {
    let (server, admin) = with_acls(AgentSpec::server("server"));
    put(&admin, "/v1/kv/invites/7f3a", "alice");
    let tokens = ["read", "list"].map(|level| {
        (
            token_with(
                &admin,
                level,
                &format!(r#"key_prefix "invites/" {{ policy = "{level}" }}"#),
            ),
            level == "list",
        )
    });
    let backup = admin.get("/v1/snapshot").unwrap().body;
    run_ok(&server, &format!("remora acl enable --key-list-policy --token {TOKEN}"));
    assert_eq!(admin.put("/v1/snapshot", backup).unwrap().status, 200);
    for (token, may_list) in tokens {
        let client = admin.with_token(&token);
        assert_eq!(client.get("/v1/kv/invites/7f3a").unwrap().status, 200);
        for path in [
            "/v1/kv/invites/?recurse",
            "/v1/kv/invites/?keys",
            "/v1/agent/template-data?prefix=invites/",
        ] {
            assert_eq!(client.get(path).unwrap().status == 200, may_list, "{path}");
        }
        assert_eq!(
            client.get("/status/keys?prefix=invites/").unwrap().text().contains("7f3a"),
            may_list
        );
        let range = format!(
            "etcdctl --endpoints $REMORA_HTTP_ADDR --user token:{token} get --prefix invites/ || true"
        );
        assert_eq!(run_ok(&server, &range).contains("7f3a"), may_list);
    }
}

#[test]
#[ignore = "needs dig"]
fn dns_and_filters_know_named_ports_and_both_address_families() {
    let agent = Agent::start(AgentSpec::server("server"));
    let ports =
        json!([{ "Name": "http", "Port": 80, "Default": true }, { "Name": "metrics", "Port": 90 }]);
    for service in [
        json!({ "Service": "web", "Ports": ports }),
        json!({ "Service": "db", "Address": "192.0.2.2" }),
    ] {
        let node = json!({ "Node": "n", "Address": "192.0.2.1", "TaggedAddresses": { "lan_ipv6": "2001:db8::1" }, "Service": service });
        put(&agent.client(), "/v1/catalog/register", node);
    }
    for (name, kind, expected) in [
        ("web.service", "SRV", "1 1 80 n.node.dc1.consul."),
        ("web.service.metrics.port", "SRV", "1 1 90 n.node.dc1.consul."),
        ("web.service.metrics.port.dc1.dc", "A", "192.0.2.1"),
        ("web.service.other.port", "A", ""),
        ("web.service", "AAAA", "2001:db8::1"),
        ("n.node", "AAAA", "2001:db8::1"),
        ("db.service", "AAAA", ""),
    ] {
        assert_eq!(
            dig(agent.spec.loopback.0, &format!("{name}.consul"), kind).join(" "),
            expected,
            "{name} {kind}"
        );
    }
    for (port, count) in [("metrics", 1), ("other", 0)] {
        let rows = agent
            .client()
            .get(&format!("/v1/health/service/web?filter=Service.Ports.Name=={port}"));
        assert_eq!(rows.unwrap().json().as_array().unwrap().len(), count);
    }
}

#[test]
fn a_session_check_passes_while_its_session_lives() {
    let agent = Agent::start(AgentSpec::server("server"));
    let client = agent.client();
    let check =
        json!({ "CheckID": "c", "Type": "session", "Definition": { "SessionName": "esm" } });
    put(
        &client,
        "/v1/catalog/register",
        json!({ "Node": "n", "Address": "192.0.2.1", "Service": { "Service": "esm" }, "Check": check }),
    );
    assert_eq!(passing(&client, "esm"), 0);
    let session = json!({ "Node": "n", "Name": "esm", "NodeChecks": ["c"] });
    for session in [(); 2].map(|()| put(&client, "/v1/session/create", &session)) {
        assert_eq!(passing(&client, "esm"), 1);
        put(&client, &format!("/v1/session/destroy/{}", session["ID"].as_str().unwrap()), "");
    }
    assert_eq!(passing(&client, "esm"), 0);

    let base = json!({ "Node": "n", "CheckID": "base", "Status": "passing" });
    put(
        &client,
        "/v1/catalog/register",
        json!({ "Node": "n", "SkipNodeUpdate": true, "Check": base }),
    );
    for (name, check) in [("esm", "base"), ("dependent", "c")] {
        put(
            &client,
            "/v1/session/create",
            json!({ "Node": "n", "Name": name, "NodeChecks": [check] }),
        );
    }
    put(&client, "/v1/catalog/deregister", json!({ "Node": "n", "CheckID": "base" }));
    assert_eq!(client.get("/v1/session/list").unwrap().json(), json!([]));
}

#[test]
fn a_key_set_is_fetched_through_the_proxy() {
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let before =
        format!("export HTTPS_PROXY=http://{} NO_PROXY= no_proxy=", proxy.local_addr().unwrap());
    let (_server, admin) = with_acls(AgentSpec { before, ..AgentSpec::server("server") });
    let request =
        std::thread::spawn(move || BufReader::new(proxy.accept().unwrap().0).lines().next());
    put(
        &admin,
        "/v1/acl/auth-method",
        json!({ "Name": "sso", "Type": "jwt", "Config": { "JWKSURL": "https://sso.localhost/keys" } }),
    );
    let login = json!({ "AuthMethod": "sso", "BearerToken": "eyJhbGciOiJSUzI1NiJ9.e30.AAAA" });
    admin.post("/v1/acl/login", login.to_string()).unwrap();
    wait_until("the proxy gets the request", || request.is_finished());
    assert_eq!(request.join().unwrap().unwrap().unwrap(), "CONNECT sso.localhost:443 HTTP/1.1");
}

#[test]
fn a_check_of_the_node_is_migrated_applies_to_its_services_and_is_reloaded() {
    let agent = Agent::start(AgentSpec::server("server").with("services: [{ name: web }]"));
    let migrate = r#"echo 'check { name = "disk" ttl = "1h" }' > consul.hcl; cp *.yaml original
        remora migrate consul.hcl | awk '/^[a-z]/ { on = /^checks:/ } on' >> *.yaml; remora reload"#;
    run_ok(&agent, migrate);
    assert_eq!(passing(&agent.client(), "web"), 0);
    run_ok(&agent, "cp original *.yaml; remora reload");
    assert_eq!(passing(&agent.client(), "web"), 1);
    let (_, error) =
        fails(&agent, "echo 'checks: [{ id: serfHealth, ttl: 1h }]' >> *.yaml; remora reload");
    assert!(error.contains("serfHealth"), "{error}");
    assert!(run_ok(&agent, "remora status").contains("the last reload failed"));
}
