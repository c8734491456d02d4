//! An agent as the sidecar of a pod: variables in place of a file, readiness, the drain, reloads.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use remora_testkit::{
    Agent, AgentSpec, Client, Loopback, dig, eventually, fails, run, run_ok, sandbox,
};

use crate::edge_policies::RestrictedCluster;

const TIMEOUT: Duration = Duration::from_secs(60);
const DRAIN: &str = "/admin/agent/drain";

fn edge_of(server: &Agent, name: &str) -> AgentSpec {
    AgentSpec::edge(name, vec![server.spec.loopback.peer()])
}

fn get(client: &Client, path: &str) -> Value {
    client.get(path).unwrap().json()
}

fn wait_for_healthy(client: &Client, service: &str, count: usize) {
    eventually(&format!("{count} of {service} are healthy"), TIMEOUT, || {
        let found = get(client, &format!("/v1/health/service/{service}?passing"));
        if found.as_array().unwrap().len() == count { Ok(()) } else { Err(found.to_string()) }
    });
}

#[test]
#[ignore = "needs curl and dig"]
fn variables_configure_an_agent_and_its_app_does_not_inherit_its_identity() {
    let server = Agent::start(AgentSpec::server("server"));
    let spec = edge_of(&server, "unused");
    let ip = spec.loopback.0;
    let node = format!("{}.{}", "p".repeat(63), "n".repeat(63));
    fs::write(server.path("source"), "{{ env('REMORA_NODE') }}").unwrap();
    let app = format!(
        "env > environment; cat output; echo; \
         curl -s {ip}:8500/v1/agent/services > services; \
         dig @{ip} -p 8600 +short +time=30 db.service.remora SRV; \
         dig @{ip} -p 8600 +short +time=30 {node}.node.dc2.remora"
    );
    let script = format!(
        "export REMORA_NODE={node} REMORA_JOIN={join} REMORA_JOIN_TOKEN={token} \
         REMORA_DATACENTER=dc2 REMORA_SIDECAR=true REMORA_SERVICES='web:1, api:2/healthz' \
         REMORA_TEMPLATES=source:output REMORA_UPSTREAMS= REMORA_CONFIG_YAML='{{ node: other, \
         cluster: {{ advertise: {ip} }}, \
         services: [{{ name: web, port: 9 }}, {{ name: db, port: 3 }}] }}' \
         REMORA_PORT=tcp://10.0.0.1:8500 REMORA_SERVICE_HOST=10.0.0.1 REMORA_SERVICE=watched
         remora run --http {ip}:8500 --dns {ip}:8600 --drain 0s -- sh -c '{app}'",
        join = server.spec.loopback.peer(),
        token = spec.token.as_str(),
    );
    let output = run_ok(&server, &script);
    assert_eq!(output, format!("{node}\n1 1 3 {node}.node.dc2.remora.\n{ip}\n"));
    let read = |name| fs::read_to_string(server.path(name)).unwrap();
    let services: Value = serde_json::from_str(&read("services")).unwrap();
    assert_eq!(["web", "api", "db"].map(|id| services[id]["Port"].clone()), [1, 2, 3]);
    let environment = read("environment");
    let has = |name: &str| environment.lines().any(|line| line.starts_with(&format!("{name}=")));
    for name in ["NODE", "SERVICES", "UPSTREAMS", "TEMPLATES", "SIDECAR", "CONFIG_YAML"] {
        assert!(!has(&format!("REMORA_{name}")), "{name}");
    }
    assert!(has("REMORA_JOIN") && has("REMORA_DATACENTER") && has("REMORA_PORT"));

    for (variable, expected) in [
        ("REMORA_NODE=a/b", "REMORA_NODE: "),
        ("REMORA_SERVICES=web", "REMORA_SERVICES \"web\": "),
        ("REMORA_UPSTREAMS=db:1/grpc", "REMORA_UPSTREAMS: protocol: "),
        ("REMORA_CONFIG_YAML='nod: a'", "REMORA_CONFIG_YAML:1:1: "),
    ] {
        let (code, error) = fails(&server, &format!("{variable} remora agent"));
        assert!(code == Some(2) && error.contains(expected), "{variable}: {code:?} {error}");
    }
}

#[test]
#[ignore = "needs namespaces"]
fn an_upstream_of_a_flag_reaches_its_service() {
    if !sandbox::enter() {
        return;
    }
    let spec = AgentSpec::server("server").with("services: [{ name: api, port: 8500 }]");
    let server = Agent::start(spec);
    let edge = Agent::start(edge_of(&server, "pod").with_args(&["--upstream", "api:9000/http"]));
    wait_for_healthy(&edge.client(), "api", 1);
    eventually("the upstream answers", TIMEOUT, || {
        let answer = Client::new("127.0.0.1:9000").get("/livez")?;
        if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
    });
}

#[test]
fn a_sidecar_that_cannot_join_is_not_ready_and_says_why() {
    let nobody = Loopback::new().peer();
    let edge = Agent::launch(AgentSpec::edge("pod", vec![nobody.clone()]));
    eventually("the probe names the server", TIMEOUT, || {
        let (code, error) = fails(&edge, "remora ready");
        assert_eq!(code, Some(1));
        if error.contains(&nobody) { Ok(()) } else { Err(error) }
    });
}

#[test]
#[ignore = "needs curl"]
fn with_acls_a_sidecar_drains_without_a_token_and_leaves_nothing_behind() {
    let cluster = RestrictedCluster::start_with(|spec| spec);
    let manager = cluster.manager();
    let spec = |name| edge_of(&cluster.server, name).with("services: [{ name: web, port: 1 }]");

    let mut host = Agent::start(spec("host"));
    assert!(fails(&host, "remora drain").1.contains("node:write"));
    assert_eq!(host.client().with_token(&cluster.app).post(DRAIN, "").unwrap().status, 403);
    run_ok(&host, &format!("remora drain --token {}", cluster.manager));

    let mut pod = Agent::start(spec("web-1.shop").with_args(&["--sidecar"]));
    wait_for_healthy(&manager, "web", 1);
    let address = pod.spec.loopback.http();
    let status = |arguments: &[&str]| {
        let url = format!("http://{address}{DRAIN}");
        let common = ["-s", "-o", "/dev/null", "-w", "%{http_code}", &url];
        run("curl", &[&common, arguments].concat()).unwrap()
    };
    assert_eq!(status(&[]), "405");
    assert_eq!(status(&["-XPOST", "-H", &format!("Origin: http://{address}")]), "403");
    assert_eq!(status(&["-XPOST", "-H", "Host: page.example"]), "421");
    assert!(fails(&pod, "remora deregister web").1.contains("use `remora drain`"));
    assert_eq!(pod.client().put("/v1/agent/maintenance?enable=true", "").unwrap().status, 403);
    wait_for_healthy(&manager, "web", 1);

    run_ok(&pod, "remora drain && remora ready");
    assert_eq!(get(&manager, "/v1/health/service/web?passing"), json!([]));
    // Only the sidecar's container restarts.
    pod.stop();
    pod.start_again();
    wait_for_healthy(&manager, "web", 1);

    let app = json!({ "Name": "app" }).to_string();
    assert_eq!(manager.at(&address).put("/v1/agent/service/register", app).unwrap().status, 200);
    run_ok(&pod, "remora drain && remora drain");
    assert!(pod.stop().success() && host.stop().success());
    assert_eq!(get(&manager, "/v1/health/state/critical"), json!([]));
    assert_eq!(get(&manager, "/v1/catalog/service/app"), json!([]));
    let members = get(&manager, "/status")["members"].clone();
    let is_dead = |member: &Value| member["alive"] == false && member["left"] == false;
    assert!(!members.as_array().unwrap().iter().any(is_dead), "{members}");
}

#[test]
fn with_etcd_users_only_root_and_the_pod_of_a_sidecar_drain() {
    let server = Agent::start(AgentSpec::server("server"));
    let host = Agent::start(edge_of(&server, "host"));
    let pod = Agent::start(edge_of(&server, "pod").with_args(&["--sidecar"]));
    let root = json!({ "name": "root", "password": "secret" });
    for (path, body) in [
        ("/v3/auth/user/add", root.clone()),
        ("/v3/auth/user/grant", json!({ "user": "root", "role": "root" })),
        ("/v3/auth/enable", json!({})),
    ] {
        assert_eq!(server.client().post(path, body.to_string()).unwrap().status, 200, "{path}");
    }
    let login = server.client().post("/v3/auth/authenticate", root.to_string()).unwrap().json();
    for agent in [&pod, &host, &server] {
        eventually("authentication is enabled", TIMEOUT, || {
            let caller = get(&agent.client(), "/status/caller");
            if caller["users"] == true { Ok(()) } else { Err(caller.to_string()) }
        });
    }
    run_ok(&pod, "remora drain");
    for agent in [&host, &server] {
        assert_eq!(agent.client().post(DRAIN, "").unwrap().status, 403);
        let root = agent.client().with_token(login["token"].as_str().unwrap());
        assert_eq!(root.post(DRAIN, "").unwrap().status, 200);
    }
}

#[test]
#[ignore = "needs namespaces and curl"]
fn a_sidecar_trusts_no_client_beyond_loopback() {
    if !sandbox::enter() {
        return;
    }
    run("ip", &["address", "add", "10.0.0.2/32", "dev", "lo"]).unwrap();
    let mut spec = AgentSpec::server("pod").with("acl: { enabled: true }");
    spec.http = "listen: ['*:8500'], insecure: true".to_owned();
    let _pod = Agent::start(spec.with_args(&["--sidecar"]));
    for (from, to, expected) in [
        ("10.0.0.2", "10.0.0.2", "403"),
        ("10.0.0.2", "127.0.0.1", "403"),
        // A service mesh passes on a remote client like this.
        ("127.0.0.6", "10.0.0.2", "403"),
        ("127.0.0.1", "127.0.0.1", "200"),
    ] {
        let url = format!("http://{to}:8500{DRAIN}");
        let arguments =
            ["-s", "-o", "/dev/null", "-w", "%{http_code}", "-XPOST", "--interface", from, &url];
        assert_eq!(run("curl", &arguments).unwrap(), expected, "from {from} to {to}");
    }
}

#[test]
#[ignore = "needs dig"]
fn a_sidecar_reloads_a_changed_config() {
    let server = Agent::start(AgentSpec::server("server"));
    let pod = Agent::start(edge_of(&server, "pod").with_args(&["--sidecar"]));
    let config = fs::read_to_string(pod.path("remora.yaml")).unwrap();
    fs::write(pod.path("remora.yaml"), config + "services: [{ name: web, port: 1 }]\n").unwrap();
    wait_for_healthy(&server.client(), "web", 1);
    assert_eq!(dig(server.spec.loopback.0, "web.service.remora", "SRV").len(), 1);
}
