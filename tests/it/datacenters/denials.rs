//! A service that the link's token may not read is an error, and does not pass for an empty one.

use std::io::{self, Write as _};
use std::net::TcpStream;

use super::*;

const NODES: &str = r#"node_prefix "" { policy = "read" }"#;

/// Lets the policy `link` read all nodes and these services.
fn share(manager: &Client, policy: &str, services: &[&str]) {
    let rules = services.iter().map(|name| format!(r#"service "{name}" {{ policy = "read" }}"#));
    let rules = format!("{NODES}\n{}", rules.collect::<Vec<_>>().join("\n"));
    put(manager, &format!("/v1/acl/policy/{policy}"), json!({ "Name": "link", "Rules": rules }));
}

/// Lets the policy `link` read everything but one node.
fn deny_node(manager: &Client, policy: &str, node: &str) {
    let rules = format!(
        r#"{NODES} node "{node}" {{ policy = "deny" }} service_prefix "" {{ policy = "read" }}"#
    );
    put(manager, &format!("/v1/acl/policy/{policy}"), json!({ "Name": "link", "Rules": rules }));
}

/// Registers `web` and `db` on one node. Returns the id of a policy that reads both, and its token.
fn prepare_remote(manager: &Client) -> (String, String) {
    for service in ["web", "db"] {
        register(manager, "vm", "10.0.0.2", service, "passing");
    }
    let policy = put(manager, "/v1/acl/policy", json!({ "Name": "link", "Rules": NODES }));
    let policy = policy["ID"].as_str().unwrap().to_owned();
    share(manager, &policy, &["web", "db"]);
    let token = put(manager, "/v1/acl/token", json!({ "Policies": [{ "ID": policy }] }));
    (policy, token["SecretID"].as_str().unwrap().to_owned())
}

/// Starts a server whose link has the token, and these further settings.
fn start_linked(remote: &Agent, token: &str, settings: &str) -> Agent {
    let file = remote.path("link-token");
    fs::write(&file, token).unwrap();
    let settings = format!("{settings}, token_file: {}", file.display());
    Agent::start(AgentSpec::server("local").with(&link_to(remote.spec.loopback, &settings)))
}

/// Returns the number of instances, or `None` if the lookup fails.
fn count_instances(client: &Client, service: &str, datacenter: &str) -> Option<usize> {
    let response = client.get(&format!("/v1/health/service/{service}?dc={datacenter}")).unwrap();
    (response.status == 200).then(|| response.json().as_array().unwrap().len())
}

/// `datacenter` is the name of the other side.
fn check_denials(manager: &Client, policy: &str, local: &Agent, datacenter: &str) {
    let client = local.client();
    let count = |service: &str| count_instances(&client, service, datacenter);
    let is_reported = || client.get("/status").unwrap().text().contains("may not read the service");
    wait_until("both services", || count("web") == Some(1) && count("db") == Some(1));

    share(manager, policy, &["web"]);
    register(manager, "second", "10.0.0.3", "web", "passing");
    wait_until("the denial", || {
        assert_eq!(count("db"), Some(1));
        is_reported() && count("web") == Some(2)
    });
    for (service, is_current) in [("db", "false"), ("web", "true")] {
        for route in ["health/service", "health/checks", "catalog/service"] {
            let response = client.get(&format!("/v1/{route}/{service}?dc={datacenter}")).unwrap();
            assert_eq!(response.header("x-consul-knownleader"), Some(is_current), "{route}");
        }
        let name = format!("{service}.service.{datacenter}.consul");
        let answer = run_ok(local, &format!("dig @{} -p 8600 {name}", local.spec.loopback.0));
        assert_eq!(answer.contains("EDE: 3"), is_current == "false", "{answer}");
    }
    let status = run_ok(local, "remora status --check; echo \"exit $?\"");
    assert!(!status.ends_with("exit 0\n"), "{status}");
    put(manager, "/v1/catalog/deregister", json!({ "Node": "vm", "ServiceID": "web" }));
    wait_until("the removal", || count("web") == Some(1));
    assert_eq!(count("db"), Some(1));

    put(manager, "/v1/catalog/deregister", json!({ "Node": "vm", "ServiceID": "db" }));
    share(manager, policy, &["web", "db"]);
    register(manager, "third", "10.0.0.4", "web", "passing");
    eventually("the empty service", TIMEOUT, || match (count("db"), is_reported()) {
        (Some(0), false) => Ok(()),
        other => Err(format!("{other:?}")),
    });

    // No instance is left that could stay.
    share(manager, policy, &["web"]);
    eventually("the failing lookup", TIMEOUT, || match (count("db"), is_reported()) {
        (None, true) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let failover = json!({ "Service": "db", "Failover": { "NearestN": 1 } });
    let query = json!({ "Name": "q", "Service": failover });
    assert_eq!(client.post("/v1/query", query.to_string()).unwrap().status, 200);
    assert!(client.get("/v1/query/q/execute").unwrap().text().contains("token may not read"));
}

#[test]
fn a_service_that_a_remora_denies_is_not_absent() {
    let (remote, manager) = secured_remote();
    let (policy, token) = prepare_remote(&manager);
    let local = start_linked(&remote, &token, "services: [web, db]");
    check_denials(&manager, &policy, &local, "dc2");
}

#[test]
fn a_link_without_services_reports_a_withdrawn_service_until_max_stale() {
    let (remote, manager) = secured_remote();
    let (policy, token) = prepare_remote(&manager);
    let local = start_linked(&remote, &token, "max_stale: 10s");
    let client = local.client();
    let count = |service: &str| count_instances(&client, service, "dc2");
    let is_reported = || client.get("/status").unwrap().text().contains("may not read the service");
    wait_until("both services", || count("web") == Some(1) && count("db") == Some(1));

    share(&manager, &policy, &["web"]);
    register(&manager, "second", "10.0.0.3", "web", "passing");
    wait_until("the denial", || {
        assert_eq!(count("db"), Some(1));
        is_reported() && count("web") == Some(2)
    });
    eventually("the removal", TIMEOUT * 2, || match (count("db"), is_reported()) {
        (Some(0), false) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
fn a_service_that_moves_to_a_denied_node_is_never_empty() {
    let (remote, manager) = secured_remote();
    let (policy, token) = prepare_remote(&manager);
    deny_node(&manager, &policy, "hidden");
    check_move_to_denied_node(
        &manager,
        &start_linked(&remote, &token, "services: [web, db]"),
        "dc2",
    );
}

#[test]
#[ignore = "needs Consul"]
fn a_service_that_moves_to_a_node_that_consul_filters_is_never_empty() {
    let consul = Setup::new();
    let _process = consul.start_consul();
    let (policy, token) = prepare_remote(&consul.consul);
    deny_node(&consul.consul, &policy, "hidden");
    check_move_to_denied_node(&consul.consul, &start_linked_to_consul(&consul, &token), "dc1");
}

fn check_move_to_denied_node(manager: &Client, local: &Agent, datacenter: &str) {
    let client = local.client();
    let count = |service: &str| count_instances(&client, service, datacenter);
    wait_until("both services", || count("web") == Some(1) && count("db") == Some(1));

    register(manager, "hidden", "10.0.0.3", "db", "passing");
    for service in ["db", "web"] {
        put(manager, "/v1/catalog/deregister", json!({ "Node": "vm", "ServiceID": service }));
    }
    wait_until("the failing lookup", || {
        let instances = count("db");
        assert_ne!(instances, Some(0));
        instances.is_none()
    });
    wait_until("the service that is gone", || count("web") == Some(0));
}

#[test]
fn a_service_on_denied_nodes_is_not_absent_for_a_new_link() {
    let (remote, manager) = secured_remote();
    let (policy, token) = prepare_remote(&manager);
    deny_node(&manager, &policy, "vm");
    let file = remote.path("link-token");
    fs::write(&file, token).unwrap();
    let settings = format!("services: [db, empty], token_file: {}", file.display());
    let spec = AgentSpec::server("local").with(&link_to(remote.spec.loopback, &settings));
    let by_name = format!("{}:9001", spec.loopback.0);
    let upstream = format!("upstreams: [{{ service: '*', protocol: http, listen: '{by_name}' }}]");
    let local = Agent::start(spec.with(&upstream));
    let get = |path: &str| local.client().get(path).unwrap();
    wait_until("the denial", || get("/status").text().contains("the nodes of the service db"));
    let mut caller = TcpStream::connect(&by_name).unwrap();
    write!(caller, "GET / HTTP/1.0\r\nHost: db.service.dc2.consul\r\n\r\n").unwrap();
    let response = io::read_to_string(caller).unwrap();
    assert!(response.contains(" 503 "), "{response}");
    assert_eq!(get("/v1/health/service/db?dc=dc2").status, 500);
    assert_eq!(get("/v1/health/service/empty?dc=dc2").json(), json!([]));
}

#[test]
#[ignore = "needs Consul"]
fn a_service_that_consul_filters_is_not_absent() {
    let consul = Setup::new();
    let _process = consul.start_consul();
    let (policy, token) = prepare_remote(&consul.consul);
    check_denials(&consul.consul, &policy, &start_linked_to_consul(&consul, &token), "dc1");
}

/// Starts a server whose link has the token, and lists `web` and `db`.
fn start_linked_to_consul(consul: &Setup, token: &str) -> Agent {
    let file = |name| consul.dir.path().join(name);
    fs::write(file("link-token"), token).unwrap();
    let link = json!({
        "http": format!("https://{}:8501", consul.address.0), "server_name": "server.dc1.consul",
        "ca_file": file("consul-agent-ca.pem"), "token_file": file("link-token"),
        "cert_file": file("dc1-server-consul-0.pem"), "key_file": file("dc1-server-consul-0-key.pem"),
        "services": ["web", "db"],
    });
    let settings = format!("datacenter: east\ndatacenters: {}", json!({ "dc1": link }));
    Agent::start(AgentSpec::server("local").with(&settings))
}
