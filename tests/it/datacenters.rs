//! Links between datacenters: beside federated Consuls, through outages, and with limited rights.

mod beside_consul;
mod changes;
mod crossings;
mod denials;
mod forwarding;

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use remora_testkit::{
    Agent, AgentSpec, App, Client, Loopback, dig, eventually, fails, run, run_ok, wait_until,
};

use crate::edge_policies::RestrictedCluster;
use crate::follow_consul::setup::{Setup, TOKEN, put, value};

const TIMEOUT: Duration = Duration::from_secs(60);

fn remote_server() -> Agent {
    Agent::start(AgentSpec::server("remote").with("datacenter: dc2"))
}

/// Returns a server of dc2 that denies by default, and a client with its management token.
fn secured_remote() -> (Agent, Client) {
    let spec = AgentSpec::server("remote").with("datacenter: dc2");
    let remote = Agent::start(spec.with("acl: { enabled: true, default_policy: deny }"));
    put(&remote.client(), "/v1/acl/bootstrap", json!({ "BootstrapSecret": TOKEN }));
    let manager = remote.client().with_token(TOKEN);
    (remote, manager)
}

fn link_to(remote: Loopback, settings: &str) -> String {
    format!("datacenters: {{ dc2: {{ http: 'http://{}', {settings} }} }}", remote.http())
}

fn register(client: &Client, node: &str, address: &str, service: &str, status: &str) {
    let check = json!({ "Name": service, "ServiceID": service, "Status": status });
    let service = json!({ "Service": service, "Port": 8080, "Tags": ["v1"] });
    let body = json!({ "Node": node, "Address": address, "Service": service, "Check": check });
    put(client, "/v1/catalog/register", body);
}

/// Returns the addresses of a service in dc2, or the error.
fn remote_addresses(client: &Client, service: &str) -> Result<Vec<String>, String> {
    let answer = client.get(&format!("/v1/health/service/{service}?dc=dc2&passing"))?;
    let rows: Vec<Value> = serde_json::from_slice(&answer.body).map_err(|_| answer.text())?;
    Ok(rows.iter().map(|row| row["Node"]["Address"].as_str().unwrap().to_owned()).collect())
}

fn await_addresses(client: &Client, service: &str, expected: &[&str]) {
    eventually("the remote instances", TIMEOUT, || match remote_addresses(client, service)? {
        found if found == expected => Ok(()),
        found => Err(format!("{found:?}")),
    });
}

fn dig_in_full(agent: &Agent, name: &str) -> String {
    run("dig", &[&format!("@{}", agent.spec.loopback.0), "-p", "8600", name]).unwrap()
}

fn await_file(agent: &Agent, name: &str, expected: &str) {
    eventually(name, TIMEOUT, || match fs::read_to_string(agent.path(name)) {
        Ok(text) if text == expected => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
#[ignore = "needs dig"]
fn an_edge_answers_from_memory_through_an_outage_until_max_stale() {
    let mut remote = remote_server();
    register(&remote.client(), "vm", "10.0.0.2", "web", "passing");
    let server = Agent::start(AgentSpec::server("server").with(&link_to(remote.spec.loopback, "")));
    let go = r#"{{ datacenters }}{{ range service "v1.web@dc2" }} {{ .Address }}{{ end }}"#;
    let jinja = r#"{{ service("web", datacenter="dc2") | map(attribute="host") | join }}"#;
    let edge = AgentSpec::edge("edge", vec![server.spec.loopback.peer()]).with(&format!(
        "templates: {}",
        json!([{ "source": "go.ctmpl", "destination": "go" }, { "contents": jinja, "destination": "j2" }])
    ));
    let listen = format!("{}:9001", edge.loopback.0);
    let edge =
        edge.with(&format!("upstreams: [{{ service: web, datacenter: dc2, listen: '{listen}' }}]"));
    let edge = AgentSpec { before: r#"cd "$(dirname "$4")""#.to_owned(), ..edge };
    let edge = Agent::launch_on(edge, |dir| fs::write(dir.join("go.ctmpl"), go).unwrap());
    await_file(&edge, "go", "[dc1 dc2] 10.0.0.2");
    let client = edge.client();
    let index = client.get("/v1/health/service/web?dc=dc2").unwrap();
    let index = index.header("x-consul-index").unwrap();
    std::thread::scope(|scope| {
        let waiter =
            scope.spawn(|| client.get(&format!("/v1/health/service/web?dc=dc2&index={index}")));
        register(&remote.client(), "vm", "10.0.0.3", "web", "passing");
        assert_eq!(waiter.join().unwrap().unwrap().json()[0]["Node"]["Address"], "10.0.0.3");
    });
    await_file(&edge, "j2", "10.0.0.3");
    let render = format!("remora render {}", edge.path("go.ctmpl").display());
    assert_eq!(run_ok(&edge, &render), "[dc1 dc2] 10.0.0.3");
    assert!(run_ok(&edge, "remora lookup web --datacenter dc2").contains("10.0.0.3:8080"));
    let kv = "remora kv put a 1 --datacenter dc2 && remora kv put b 2 -datacenter=dc2 \
              && remora kv del a --datacenter dc2";
    run_ok(&edge, kv);
    let keys = [(&remote, "a"), (&remote, "b"), (&server, "b")];
    assert_eq!(keys.map(|(at, key)| value(&at.client(), key)), [None, Some("2".to_owned()), None]);
    assert!(fails(&edge, "remora leave --datacenter dc2").1.contains("cannot use --datacenter"));

    remote.kill();
    wait_until("the stale mark", || dig_in_full(&edge, "web.service.dc2.consul").contains("Stale"));
    assert_eq!(dig(edge.spec.loopback.0, "web.service.dc2.consul", "A"), ["10.0.0.3"]);
    let stale = client.get("/v1/catalog/service/web?dc=dc2").unwrap();
    assert_eq!((stale.status, stale.header("x-consul-knownleader")), (200, Some("false")));
    assert_eq!(client.get("/v1/catalog/service/web?dc=dc2&max_stale=1s").unwrap().status, 500);
    assert!(client.put("/v1/kv/a?dc=dc2", "1").unwrap().text().contains("No path to datacenter"));
    wait_until("the report", || {
        let (status, metrics) =
            (run_ok(&edge, "remora status"), client.get("/metrics").unwrap().text());
        status.contains("dc2: stale, 2 services, no contact for")
            && status.contains("refused")
            && metrics.contains(r#"remora_link_error{datacenter="dc2",kind="unreachable"} 1"#)
    });

    let reload = |from: &str, to: &str| {
        let config = server.path("remora.yaml");
        fs::write(&config, fs::read_to_string(&config).unwrap().replace(from, to)).unwrap();
        run_ok(&server, "remora reload");
    };
    for command in [
        "remora lookup web --datacenter dc2",
        "remora services --datacenter dc2",
        "remora checks --datacenter dc2",
        "remora upstreams",
        // The handler ends the watch.
        "(remora watch service web --datacenter dc2 -- sh -c 'kill $PPID' || true)",
        &render,
    ] {
        let output = run_ok(&edge, &format!("{command} 2>&1"));
        assert!(output.contains("may be stale: no update from dc2"), "{command}: {output}");
    }
    reload(":8500', ", ":8500', max_stale: 1s");
    wait_until("the expiry", || dig_in_full(&edge, "web.service.dc2.consul").contains("SERVFAIL"));
    assert!(remote_addresses(&client, "web").unwrap_err().contains("max_stale"));
    let query =
        json!({ "Name": "q", "Service": { "Service": "web", "Failover": { "NearestN": 1 } } });
    assert_eq!(client.post("/v1/query", query.to_string()).unwrap().status, 200);
    wait_until("the failover", || dig_in_full(&edge, "q.query.consul").contains("SERVFAIL"));
    assert!(client.get("/v1/query/q/execute").unwrap().text().contains("max_stale"));
    fs::write(edge.path("go.ctmpl"), "{{ datacenters true }}").unwrap();
    assert_eq!(run_ok(&edge, &render), "[dc1]");
    await_file(&edge, "j2", "10.0.0.3");
    remote.start_again();
    await_addresses(&client, "web", &["10.0.0.3"]);
    // A waiter also learns of the second expiry.
    let current = client.get("/v1/health/service/web?dc=dc2").unwrap();
    let index = current.header("x-consul-index").unwrap();
    std::thread::scope(|scope| {
        let waiter =
            scope.spawn(|| client.get(&format!("/v1/health/service/web?dc=dc2&index={index}")));
        remote.kill();
        assert_eq!(waiter.join().unwrap().unwrap().status, 500);
    });
    reload("datacenters:", "#");
    wait_until("the removal", || dig_in_full(&edge, "web.service.dc2.consul").contains("NXDOMAIN"));
}

#[test]
fn a_leader_whose_config_lacks_a_link_keeps_its_catalog() {
    let remote = remote_server();
    register(&remote.client(), "vm", "10.0.0.2", "web", "passing");
    let mut server =
        Agent::start(AgentSpec::server("server").with(&link_to(remote.spec.loopback, "")));
    await_addresses(&server.client(), "web", &["10.0.0.2"]);
    server.kill();
    server.spec.extra.clear();
    server.start_again();
    wait_until("the report", || run_ok(&server, "remora status").contains("leader's config lacks"));
    assert_eq!(remote_addresses(&server.client(), "web").unwrap(), ["10.0.0.2"]);
}

#[test]
fn an_upstream_fails_over_to_another_datacenter_and_returns() {
    let remote = remote_server();
    let spec = AgentSpec::server("server");
    let (near, far) = (spec.loopback.0, remote.spec.loopback.0);
    let _apps = [App::start("near", near, 8080), App::start("far", far, 8080)];
    let fallback = "[{ datacenter: dc1 }, { datacenter: dc9 }, { datacenter: dc2 }]";
    let upstream =
        format!("{{ service: web, listen: '{near}:9001', protocol: http, fallback: {fallback} }}");
    let server = Agent::start(
        spec.with(&link_to(remote.spec.loopback, "")).with(&format!("upstreams: [{upstream}]")),
    );
    // The same node and id on both sides.
    register(&remote.client(), "vm", &far.to_string(), "web", "passing");
    await_addresses(&server.client(), "web", &[&far.to_string()]);
    let caller = Client::new(&format!("{near}:9001"));
    for (status, expected) in [("critical", "far"), ("passing", "near"), ("critical", "far")] {
        register(&server.client(), "vm", &near.to_string(), "web", status);
        wait_until(expected, || {
            let answer = caller.get("/who").unwrap();
            assert_eq!(answer.status, 200);
            answer.text() == expected
        });
    }
    assert!(run_ok(&server, "remora status").contains("web@dc9 cannot be used"));
    register(&remote.client(), "vm", &far.to_string(), "web", "critical");
    wait_until("the error", || {
        caller.get("/who").unwrap().text().contains("no path to the datacenter")
    });
    let table = run_ok(&server, "remora upstreams");
    assert!(table.contains("unknown") && table.contains("no path to the datacenter"), "{table}");
}

#[test]
#[ignore = "needs Consul"]
fn the_remote_policy_and_the_local_ones_limit_what_is_shared() {
    let consul = Setup::new();
    let _process = consul.start_consul();
    for service in ["web", "db", "unlisted", "private"] {
        register(&consul.consul, "vm", "10.0.0.2", service, "passing");
    }
    let rules = r#"node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }
        service "private" { policy = "deny" } key_prefix "" { policy = "write" }"#;
    let policy = consul.create_policy("link", rules);
    let token = put(&consul.consul, "/v1/acl/token", json!({ "Policies": [{ "ID": policy }] }));
    let file = |name| consul.dir.path().join(name);
    fs::write(file("link-token"), token["SecretID"].as_str().unwrap()).unwrap();
    let link = json!({
        "http": format!("https://{}:8501", consul.address.0), "server_name": "server.dc1.consul",
        "ca_file": file("consul-agent-ca.pem"), "token_file": file("link-token"), "forward": true,
        "cert_file": file("dc1-server-consul-0.pem"), "key_file": file("dc1-server-consul-0-key.pem"),
        "services": ["web", "db", "private"],
    });
    let cluster = RestrictedCluster::start_with(|spec| match spec.server {
        true => spec.with(&format!("datacenter: east\ndatacenters: {}", json!({ "dc1": link }))),
        false => spec.with("datacenter: east"),
    });
    cluster.set_rules(r#"service "web" { policy = "read" }"#);
    let list = |client: &Client| client.get("/v1/catalog/services?dc=dc1").unwrap().text();
    wait_until("the link", || list(&cluster.manager()) == r#"{"db":["v1"],"web":["v1"]}"#);
    assert_eq!(list(&cluster.server.client().with_token(&cluster.app)), r#"{"web":["v1"]}"#);
    let unlisted = cluster.manager().get("/v1/health/service/unlisted?dc=dc1").unwrap();
    assert!(unlisted.status == 500 && unlisted.text().contains("`services`"));
    let edge = cluster.edge.client();
    wait_until("the edge's view", || {
        edge.with_token(&cluster.manager).get("/status").unwrap().json()["links"][0]["services"]
            == 1
    });

    // Only the caller's own token counts in the other datacenter.
    for client in [edge.clone(), edge.with_token(&cluster.manager), cluster.server.client()] {
        assert_eq!(client.put("/v1/kv/a?dc=dc1", "1").unwrap().status, 403);
    }
    put(&edge.with_token(TOKEN), "/v1/kv/a?dc=dc1", "2");
    assert_eq!(value(&consul.consul, "a").as_deref(), Some("2"));
    let escape = edge.with_token(TOKEN).get("/v1/kv/../agent/self?dc=dc1").unwrap();
    assert!(escape.text().contains("cannot be forwarded"), "{}", escape.text());
}

#[test]
fn a_policy_reads_a_linked_catalog_only_if_it_applies_in_that_datacenter() {
    let remote = remote_server();
    register(&remote.client(), "vm", "10.0.0.2", "web", "passing");
    let link = link_to(remote.spec.loopback, "");
    let cluster =
        RestrictedCluster::start_with(|spec| if spec.server { spec.with(&link) } else { spec });
    let (manager, app) = (cluster.manager(), cluster.server.client().with_token(&cluster.app));
    await_addresses(&manager, "web", &["10.0.0.2"]);
    let query =
        json!({ "Name": "q", "Service": { "Service": "web", "Failover": { "NearestN": 1 } } });
    assert_eq!(manager.post("/v1/query", query.to_string()).unwrap().status, 200);
    for agent in [&cluster.server, &cluster.edge] {
        let client = agent.client().with_token(&cluster.manager);
        let body = json!({ "Token": cluster.app }).to_string();
        assert_eq!(client.put("/v1/agent/token/default", body).unwrap().status, 200);
    }
    // The policy of both the app's token and the edge.
    let policy = manager.get("/v1/acl/policy/name/web").unwrap().json();
    let path = format!("/v1/acl/policy/{}", policy["ID"].as_str().unwrap());
    let rules = r#"node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }"#;
    let edge = cluster.edge.client().with_token(&cluster.manager);
    for (datacenters, is_readable) in
        [(json!([]), true), (json!(["dc1"]), false), (json!(["dc1", "dc2"]), true)]
    {
        put(&manager, &path, json!({ "Name": "web", "Rules": rules, "Datacenters": datacenters }));
        wait_until("the edge's view", || {
            let status = edge.get("/status").unwrap().json();
            status["links"][0]["services"].as_u64().is_some_and(|count| (count > 0) == is_readable)
        });
        for path in [
            "/v1/health/service/web?dc=dc2",
            "/v1/catalog/service/web?dc=dc2",
            "/v1/catalog/nodes?dc=dc2",
            "/v1/catalog/node/vm?dc=dc2",
            "/v1/agent/template-data?service=web&dc=dc2",
            "/v1/query/q/execute",
        ] {
            let text = app.get(path).unwrap().text();
            assert_eq!(text.contains("10.0.0.2"), is_readable, "{datacenters} {path}: {text}");
            // The edge forwards what it may not hold.
            let text = edge.get(path).unwrap().text();
            assert!(text.contains("10.0.0.2"), "{datacenters} {path}: {text}");
        }
        for agent in [&cluster.server, &cluster.edge] {
            for name in ["web.service.dc2.consul", "vm.node.dc2.consul", "q.query.consul"] {
                wait_until(name, || dig_in_full(agent, name).contains("10.0.0.2") == is_readable);
            }
        }
    }
}

#[test]
fn a_local_token_crosses_a_link_only_if_it_is_declared_as_shared() {
    // Without ACLs, the other side accepts whatever arrives.
    let remote = remote_server();
    let link = link_to(remote.spec.loopback, "forward: true");
    let cluster =
        RestrictedCluster::start_with(|spec| if spec.server { spec.with(&link) } else { spec });
    let (manager, own) = (cluster.manager(), &cluster.manager);
    let [shared, elsewhere] = ["dc2", "dc3"].map(|name| {
        put(&manager, "/v1/acl/policy", json!({ "Name": name, "Datacenters": ["dc1", name] }));
        let token = put(&manager, "/v1/acl/token", json!({ "Policies": [{ "Name": name }] }));
        token["SecretID"].as_str().unwrap().to_owned()
    });
    for client in [cluster.server.client(), cluster.edge.client()] {
        wait_until("the link", || client.put("/v1/kv/a?dc=dc2", "1").unwrap().status == 200);
        for (header, query, status) in [
            ("foreign", String::new(), 200),
            (shared.as_str(), String::new(), 200),
            (elsewhere.as_str(), String::new(), 403),
            (own.as_str(), String::new(), 403),
            (own.as_str(), "&token=foreign".to_owned(), 403),
            ("foreign", format!("&token={own}"), 403),
            ("foreign", format!("&token=foreign&token={own}"), 400),
        ] {
            let response = client.with_token(header).get(&format!("/v1/kv/a?dc=dc2{query}"));
            assert_eq!(response.unwrap().status, status, "{header} {query}");
        }
    }
}

#[test]
#[ignore = "needs Consul"]
fn a_link_to_the_wrong_datacenter_or_with_an_unknown_certificate_replicates_nothing() {
    let consul = Setup::new();
    let _process = consul.start_consul();
    let spec = AgentSpec::server("server");
    let links = json!({
        "itself": { "http": format!("http://{}", spec.loopback.http()) },
        "dc1": { "http": format!("https://{}:8501", consul.address.0) },
    });
    let server = Agent::start(spec.with(&format!("datacenter: east\ndatacenters: {links}")));
    wait_until("the errors", || {
        let status = run_ok(&server, "remora status");
        status.contains("this agent is in east") && status.contains("unknown authority")
    });
    for path in ["kv/a?dc=itself", "catalog/nodes?dc=itself", "catalog/nodes?dc=dc1"] {
        assert_eq!(server.client().get(&format!("/v1/{path}")).unwrap().status, 500, "{path}");
    }
}
