//! One name, one agent: duplicates, external nodes, service limits, and agents that have left.

use std::time::Duration;

use serde_json::{Value, json};

use remora_testkit::{Agent, AgentSpec, Cluster, JoinToken, eventually, paths, run, tokens};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The kinds of agents that can ask for a name.
#[derive(Debug, Clone, Copy)]
enum Kind {
    Edge,
    EdgeWithDisk,
    Relay,
    Server,
}

/// Returns an agent that runs one service.
fn spec(kind: Kind, name: &str, join: Vec<String>, service: &str) -> AgentSpec {
    let edge = AgentSpec::edge(name, join.clone());
    let spec = match kind {
        Kind::Edge => edge,
        Kind::EdgeWithDisk => AgentSpec { server: true, role: "edge", ..edge },
        Kind::Relay => AgentSpec { token: tokens().relay.clone(), ..edge },
        Kind::Server => AgentSpec::server(name).joining(join),
    };
    spec.with(&format!("services: [{{ name: {service}, port: 1 }}]"))
}

fn peers(server: &Agent) -> Vec<String> {
    vec![server.spec.loopback.peer()]
}

/// Starts an agent on a copy of another one's data directory.
fn launch_copy(original: &Agent, spec: AgentSpec) -> Agent {
    let data = original.path("data");
    original.pause();
    let copy = Agent::launch_on(spec, |dir| {
        run("cp", &["-a", data.to_str().unwrap(), dir.to_str().unwrap()]).unwrap();
    });
    original.resume();
    copy
}

fn status(agent: &Agent) -> String {
    let address = agent.spec.loopback.http();
    run(paths::program(), &["status", "--http-addr", &address]).unwrap_or_else(|output| output)
}

fn wait_for_text(what: &str, expected: &str, text: impl Fn() -> String) {
    eventually(what, TIMEOUT, || {
        let text = text();
        if text.contains(expected) { Ok(()) } else { Err(text) }
    });
}

fn readiness(agent: &Agent) -> String {
    let answer = agent.client().get("/readyz?exclude=linearizable_read");
    answer.map(|answer| answer.text()).unwrap_or_default()
}

/// Waits until the agent and the server report the conflict.
fn wait_refused(second: &Agent, server: &Agent) {
    wait_for_text("its readiness names the conflict", "its own `node`", || readiness(second));
    wait_for_text("its log names the conflict", "name conflict", || second.log());
    assert!(!status(second).contains("recover"), "{}", status(second));
    wait_for_text("the server names the conflict", "with the same name", || status(server));
}

fn passing(server: &Agent, service: &str) -> Value {
    server.client().get(&format!("/v1/health/service/{service}?passing")).unwrap().json()
}

fn create_session(agent: &Agent) -> String {
    let session = agent.client().put("/v1/session/create", "{}").unwrap().json();
    format!("/v1/session/info/{}", session["ID"].as_str().unwrap())
}

fn has_session(server: &Agent, session: &str) -> bool {
    server.client().get(session).unwrap().json() != json!([])
}

#[test]
fn a_second_agent_of_any_kind_is_refused_and_disturbs_nothing() {
    for kind in [Kind::Edge, Kind::EdgeWithDisk, Kind::Relay, Kind::Server] {
        let server = Agent::start(AgentSpec::server("server"));
        let first = Agent::start(spec(kind, "vm", peers(&server), "a"));
        let session = create_session(&first);
        let before = passing(&server, "a");
        let mut others = Vec::new();
        // The copy comes first: it pauses the holder, whose name a rival could take meanwhile.
        if first.spec.server {
            others.push(launch_copy(&first, spec(kind, "vm", peers(&server), "b")));
        }
        for (kind, name) in [(Kind::Edge, "VM"), (Kind::Relay, "vm"), (Kind::Server, "vm")] {
            others.push(Agent::launch(spec(kind, name, peers(&server), "b")));
        }
        for second in &mut others {
            wait_refused(second, &server);
            assert!(second.stop().success());
        }
        assert_eq!(passing(&server, "a"), before, "{kind:?}");
        assert_eq!(passing(&server, "b"), json!([]), "{kind:?}");
        assert!(has_session(&server, &session), "{kind:?}");
    }
}

#[test]
fn the_second_agent_takes_over_and_a_paused_first_one_does_not_fight() {
    for kind in [Kind::Edge, Kind::EdgeWithDisk] {
        let server = Agent::start(AgentSpec::server("server"));
        let first = Agent::start(spec(kind, "vm", peers(&server), "a"));
        let second = spec(kind, "vm", peers(&server), "b");
        let mut second =
            if second.server { launch_copy(&first, second) } else { Agent::launch(second) };
        wait_refused(&second, &server);
        first.pause();
        second.wait_ready();
        let before = passing(&server, "b");
        first.resume();
        wait_refused(&first, &server);
        assert_eq!(passing(&server, "b"), before, "{kind:?}");
        assert_eq!(passing(&server, "a"), json!([]), "{kind:?}");
        second.stop();
        wait_for_text("the first has its name again", "\"a\"", || {
            passing(&server, "a").to_string()
        });
        first.wait_ready();
    }
}

#[test]
fn a_name_is_kept_across_a_leader_change() {
    let mut cluster = Cluster::of(3);
    let first = spec(Kind::Edge, "vm", cluster.peers(), "a");
    let first = Agent::start(first);
    let id = first.client().get("/status").unwrap().json()["id"].clone();
    let second = Agent::launch(spec(Kind::Edge, "vm", cluster.peers(), "b"));
    for server in &cluster.servers {
        wait_refused(&second, server);
    }
    let leader = cluster.leader();
    cluster.servers.remove(leader).stop();
    let third = Agent::launch(spec(Kind::Edge, "vm", cluster.peers(), "c"));
    wait_refused(&third, &cluster.servers[0]);
    first.wait_ready();
    assert_eq!(first.client().get("/status").unwrap().json()["id"], id);
}

#[test]
fn a_crashed_agent_restarts_under_its_name_and_keeps_its_sessions() {
    for kind in [Kind::Edge, Kind::EdgeWithDisk] {
        let server = Agent::start(AgentSpec::server("server"));
        let mut agent = Agent::start(spec(kind, "vm", peers(&server), "a"));
        let session = create_session(&agent);
        agent.kill();
        agent.start_again();
        assert!(has_session(&server, &session), "{kind:?}");
        assert!(!agent.log().contains("name conflict"), "{}", agent.log());
    }
}

#[test]
fn a_copy_of_the_only_server_stops() {
    let server = Agent::start(AgentSpec::server("server"));
    let mut copy = launch_copy(&server, AgentSpec::server("server"));
    assert!(!copy.ended().success());
    assert!(copy.log().contains("is a copy"), "{}", copy.log());
    wait_for_text("the server names the conflict", "with the same name", || status(&server));
}

#[test]
fn an_edge_gets_the_name_of_an_external_node_only_once_that_is_deregistered() {
    let server = Agent::start(AgentSpec::server("server"));
    let node = json!({ "Node": "db1", "Address": "127.0.0.77", "Service": { "Service": "db" } });
    assert_eq!(server.client().put("/v1/catalog/register", node.to_string()).unwrap().status, 200);
    let before = passing(&server, "db");
    let edge = Agent::launch(AgentSpec::edge("DB1", peers(&server)));
    wait_for_text("it is refused", "an external node", || readiness(&edge));
    assert_eq!(passing(&server, "db"), before);
    server.client().put("/v1/catalog/deregister", r#"{"Node": "db1"}"#).unwrap();
    edge.wait_ready();
}

#[test]
fn a_join_token_limits_the_services_of_its_edges() {
    let server = Agent::start(AgentSpec::server("server"));
    let address = server.spec.loopback.http();
    let token = run(paths::program(), &["join-token", "--service", "Web", "--http-addr", &address])
        .unwrap();
    let listed = run(paths::program(), &["join-token", "list", "--http-addr", &address]).unwrap();
    assert!(listed.contains("web") && listed.contains("(any)"), "{listed}");
    let token = JoinToken::parse(&token);
    let spec = AgentSpec { token, ..AgentSpec::edge("vm", peers(&server)) };
    let edge =
        Agent::launch(spec.with("services: [{ name: db, port: 1 }, { name: web, port: 2 }]"));
    let denial = "does not allow the service";
    wait_for_text("its readiness names the service", denial, || readiness(&edge));
    assert_ne!(passing(&server, "web"), json!([]));
    let service = json!({ "ID": "web", "Service": "db" });
    let txn = json!([{ "Service": { "Verb": "set", "Node": "server", "Service": service } }]);
    for (path, body) in [
        ("/v1/agent/service/register", json!({ "ID": "web", "Name": "db" })),
        ("/v1/catalog/register", json!({ "Node": "x", "Address": "a", "Service": service })),
        ("/v1/txn", txn),
    ] {
        let answer = edge.client().put(path, body.to_string()).unwrap();
        assert!(
            answer.status == 403 && answer.text().contains(denial),
            "{path}: {}",
            answer.text()
        );
    }
    let txn = json!([{ "Service": { "Verb": "set", "Node": "vm", "Service": service } }]);
    let answer = server.client().put("/v1/txn", txn.to_string()).unwrap();
    assert!(answer.status == 409 && answer.text().contains(denial), "{}", answer.text());
    assert_eq!(passing(&server, "db"), json!([]));
    for body in [json!({ "services": [""] }), json!({ "services": ["a"], "role": "relay" })] {
        let answer = server.client().post("/admin/join-token", body.to_string()).unwrap();
        assert!(answer.status == 400 && answer.text().contains("services"), "{}", answer.text());
    }
}

#[test]
fn a_member_gets_the_restrictions_of_its_configured_join_token() {
    let server = Agent::start(AgentSpec::server("server").with("acl: { enabled: true }"));
    let secret = server.client().put("/v1/acl/bootstrap", "").unwrap().json()["SecretID"].clone();
    let manager = server.client().with_token(secret.as_str().unwrap());
    let policy = json!({ "Name": "web", "Rules": r#"service "a" { policy = "write" }"# });
    assert_eq!(manager.put("/v1/acl/policy", policy.to_string()).unwrap().status, 200);
    let create = |mut request: Value| {
        request["all_rights"] = request["policies"].is_null().into();
        let token = manager.post("/admin/join-token", request.to_string()).unwrap().json();
        JoinToken::parse(token["token"].as_str().unwrap())
    };
    let token = create(json!({ "services": ["a", "b"] }));
    let first = AgentSpec { token, ..spec(Kind::EdgeWithDisk, "vm", peers(&server), "a") };
    let mut edge = Agent::start(first);
    let at_edge = manager.at(&edge.spec.loopback.http());
    let report = || at_edge.get("/status").unwrap().text().to_string();
    let instances = || manager.get("/v1/catalog/service/a").unwrap().json().to_string();
    let mut restart = |token: JoinToken, expected: &str| {
        edge.stop();
        edge.spec.token = token;
        edge.launch_again();
        wait_for_text("the log names the token", expected, || edge.log());
    };

    let retired = create(json!({ "services": ["b"] }));
    let path = format!("/admin/join-tokens/{}", retired.id());
    assert_eq!(manager.delete(&path).unwrap().status, 200);
    restart(retired, "the configured join token was retired");
    wait_for_text("the edge keeps its rights", r#""Node":"vm""#, instances);

    let mut change_token = |request: Value| {
        let token = create(request);
        let applied = format!(
            "applied the policies and services of the configured join token ({})",
            token.id()
        );
        restart(token, &applied);
    };
    change_token(json!({ "services": ["a", "b"], "name": "same rights" }));
    let tokens = manager.get("/admin/join-tokens").unwrap().json();
    let held = tokens.as_array().unwrap().iter().filter(|token| token["members"] == json!(["vm"]));
    assert_eq!(Vec::from_iter(held.map(|token| &token["name"])), ["same rights"]);

    change_token(json!({ "services": ["b"] }));
    wait_for_text("the service is denied", "does not allow the service", report);
    assert_eq!(instances(), "[]");

    change_token(json!({ "services": ["a"], "policies": ["web"] }));
    wait_for_text("the service is allowed again", r#""Node":"vm""#, instances);
    wait_for_text("the policies apply", r#""key_policies":["web"]"#, || {
        at_edge.get("/status").unwrap().json().to_string()
    });
    assert!(!report().contains("not in effect"), "{}", report());
}

#[test]
fn an_agent_that_has_left_is_no_problem_and_a_crashed_one_is() {
    let server = Agent::start(AgentSpec::server("server"));
    let start = |name: &str| Agent::start(spec(Kind::Edge, name, peers(&server), name));
    start("stops").stop();
    let mut leaves = start("leaves");
    leaves.client().put("/v1/agent/leave", "").unwrap();
    leaves.ended();
    assert_eq!(server.client().get("/v1/health/state/critical").unwrap().json(), json!([]));
    let mut registered = start("registered");
    registered.client().put("/v1/agent/service/register", r#"{"Name": "app"}"#).unwrap();
    registered.stop();
    assert!(status(&server).starts_with("PASSING"), "{}", status(&server));
    start("crashes").kill();
    wait_for_text("the crash is reported", "Node crashes is unreachable", || status(&server));
}

#[test]
fn an_edge_with_policies_keeps_its_name_and_reports_a_deleted_policy() {
    let server = Agent::start(AgentSpec::server("server").with("acl: { enabled: true }"));
    let secret = server.client().put("/v1/acl/bootstrap", "").unwrap().json()["SecretID"].clone();
    let manager = server.client().with_token(secret.as_str().unwrap());
    let policy = json!({ "Name": "web", "Rules": r#"service "a" { policy = "write" }"# });
    let policy = manager.put("/v1/acl/policy", policy.to_string()).unwrap().json();
    let request = json!({ "policies": ["web"], "services": ["a"] }).to_string();
    let token = manager.post("/admin/join-token", request).unwrap().json();
    let token = JoinToken::parse(token["token"].as_str().unwrap());
    let limited = || AgentSpec {
        token: token.clone(),
        ..spec(Kind::EdgeWithDisk, "vm", peers(&server), "a")
    };
    let first = Agent::start(limited());
    for second in [launch_copy(&first, limited()), Agent::launch(limited())] {
        wait_for_text("it is refused", "its own `node`", || readiness(&second));
    }
    assert_eq!(readiness(&first), "ok\n");
    // The edge forwards this request to a server.
    let entry = json!({ "Node": "x", "Address": "a", "Service": { "Service": "db" } }).to_string();
    let answer =
        manager.at(&first.spec.loopback.http()).put("/v1/catalog/register", entry).unwrap();
    assert_eq!(answer.status, 403, "{}", answer.text());
    let id = policy["ID"].as_str().unwrap();
    assert_eq!(manager.delete(&format!("/v1/acl/policy/{id}")).unwrap().status, 200);
    wait_for_text("the log names the policy", &format!("was deleted ({id})"), || first.log());
}

#[test]
fn a_removed_server_without_a_token_says_that_it_needs_one() {
    let mut cluster = Cluster::of(2);
    let address = cluster.servers[0].spec.loopback.http();
    run(paths::program(), &["servers", "remove", "server-1", "--http-addr", &address]).unwrap();
    let removed = &mut cluster.servers[1];
    removed.ended();
    let config = removed.path("remora.yaml");
    removed.spec.join.clear();
    removed.spec.before = format!("sed -i /token_file/d {}", config.display());
    removed.launch_again();
    wait_for_text("its log has the advice", "remora join-token --role server", || removed.log());
}
