//! An edge's join token and certificate are all its rights: to register, and to take reload slots.

use std::fs;
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, JoinToken, eventually, fails, run_ok};

use crate::edge_policies::RestrictedCluster;

const TIMEOUT: Duration = Duration::from_secs(60);
const MAY_REGISTER: &str = r#"service "api" { policy = "write" }"#;

fn start() -> RestrictedCluster {
    RestrictedCluster::start_with(|spec| spec)
}

fn as_manager(cluster: &RestrictedCluster, command: &str) -> String {
    format!("REMORA_TOKEN={} remora {command}", cluster.manager)
}

/// Launches another edge with the policy `web`.
fn launch_edge(cluster: &RestrictedCluster, name: &str, config: &str) -> Agent {
    let token = run_ok(&cluster.server, &as_manager(cluster, "join-token --policy web"));
    let spec = AgentSpec::edge(name, vec![cluster.server.spec.loopback.peer()]).with(config);
    Agent::launch(AgentSpec { token: JoinToken::parse(&token), ..spec })
}

#[test]
fn all_rights_must_be_asked_for_and_status_lists_such_tokens() {
    let cluster = start();
    let server = &cluster.server;
    for flags in ["", "--service api", "--role relay"] {
        let (code, error) = fails(server, &as_manager(&cluster, &format!("join-token {flags}")));
        assert!(code != Some(0) && error.contains("--all-rights"), "{flags}: {error}");
    }
    let (_, error) = fails(server, &as_manager(&cluster, "join-token --policy web --service api"));
    assert!(error.contains(MAY_REGISTER), "{error}");

    for (flags, is_unlimited) in [
        ("--all-rights", true),
        ("--role server --uses 2", true),
        ("--role server", false),
        ("--policy web", false),
    ] {
        let token = run_ok(server, &as_manager(&cluster, &format!("join-token {flags}")));
        let status = run_ok(server, &as_manager(&cluster, "status"));
        let id = token.split('-').nth(3).unwrap();
        assert_eq!(status.contains(id), is_unlimited, "{flags}: {status}");
    }
    run_ok(server, &as_manager(&cluster, "acl enable --default-policy allow"));
    run_ok(server, &as_manager(&cluster, "join-token"));
}

#[test]
fn an_edge_registers_its_service_for_as_long_as_its_policy_allows() {
    let cluster = start();
    let edge = launch_edge(&cluster, "laptop", "services: [{ name: api, port: 1 }]");
    let instances = || {
        let found = cluster.manager().get("/v1/health/service/api?passing").unwrap().json();
        found.as_array().unwrap().len()
    };
    let await_missing_rule = || {
        eventually("the missing rule", TIMEOUT, || {
            let status = edge.client().with_token(&cluster.manager).get("/readyz?verbose")?;
            let text = status.text();
            if status.status == 503 && text.contains(MAY_REGISTER) { Ok(()) } else { Err(text) }
        });
    };
    await_missing_rule();
    assert_eq!(instances(), 0);

    cluster.set_rules(MAY_REGISTER);
    edge.wait_ready();
    eventually("the instance", TIMEOUT, || (instances() == 1).then_some(()).ok_or(String::new()));

    cluster.set_rules(r#"service "api" { policy = "read" }"#);
    assert_eq!(instances(), 0);
    await_missing_rule();
}

#[test]
fn edges_without_an_acl_token_take_turns() {
    let cluster = start();
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (log, go) = (path("log"), path("go"));
    let edges = ["a", "b"].map(|name| {
        fs::write(path(name), "blue-5e1f").unwrap();
        let config = format!(
            r#"templates: [{{ contents: '{{{{ key("web/color") }}}}', destination: {file}, reload: app }}]
reloads: {{ app: {{ slots: 1, command: [sh, -c, 'echo >> {log}; until [ -e {go} ]; do sleep 0.05; done'] }} }}"#,
            file = path(name)
        );
        let edge = launch_edge(&cluster, name, &config);
        edge.wait_ready();
        edge
    });
    let runs = || fs::read_to_string(&log).unwrap_or_default().lines().count();
    assert_eq!(cluster.manager().put("/v1/kv/web/color", "green").unwrap().status, 200);
    eventually("one edge waits behind the other", TIMEOUT, || {
        let status = |edge: &Agent| edge.client().with_token(&cluster.manager).get("/status");
        let texts = format!("{}{}", status(&edges[0])?.text(), status(&edges[1])?.text());
        if texts.contains("1 agents are ahead") && runs() > 0 { Ok(()) } else { Err(texts) }
    });
    assert_eq!(runs(), 1);
    // The edge that waits takes a new place.
    assert_eq!(cluster.manager().delete("/v1/kv/remora/reload/?recurse").unwrap().status, 200);
    fs::write(&go, "").unwrap();
    eventually("both have reloaded, and left the queue", TIMEOUT, || {
        let places = cluster.manager().get("/v1/kv/remora/reload/?keys")?;
        if runs() == 2 && places.status == 404 { Ok(()) } else { Err(places.text()) }
    });
}
