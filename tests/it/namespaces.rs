//! Agents of pods: the names in their namespace, and the readiness that injection passes to them.

use std::fmt::Debug;
use std::fs;
use std::time::Duration;

use serde_json::json;

use remora_testkit::{Agent, AgentSpec, App, Client, dig, eventually, run_ok};

fn wait_for<T: PartialEq<E> + Debug, E>(expected: E, observe: impl Fn() -> Result<T, String>) {
    eventually("the expected result", Duration::from_secs(60), || {
        let actual = observe()?;
        if actual == expected { Ok(()) } else { Err(format!("{actual:?}")) }
    });
}

fn edge(server: &Agent, name: &str) -> AgentSpec {
    let spec = AgentSpec::edge(name, vec![server.spec.loopback.peer()]);
    let advertise = format!("advertise: {}", spec.loopback.0);
    spec.with_cluster(&advertise)
}

/// Starts the service `web`, whose app responds with the name of its namespace.
fn start_web(server: &Agent, namespace: &str) -> (Agent, App) {
    let spec = edge(server, namespace).with("services: [{ name: web, port: 8080, tags: [v1] }]");
    let app = App::start(namespace, spec.loopback.0, 8080);
    (Agent::start(spec.with_args(&["--namespace", namespace])), app)
}

#[test]
fn upstreams_dns_and_templates_resolve_names_in_the_namespace_of_their_agent() {
    let server = Agent::start(AgentSpec::server("server"));
    let namespaces = ["team-a", "staging", "default"];
    let pods = namespaces.map(|namespace| start_web(&server, namespace));
    let names = ["web", "web--staging", "web--default"];

    let spec = edge(&server, "caller").with_args(&["--namespace", "team-a"]);
    let ip = spec.loopback.0;
    let upstream = |service: &str, port: usize| json!({ "service": service, "listen": format!("{ip}:{port}"), "protocol": "http" });
    let mut upstreams = Vec::from_iter((0..3).map(|at| upstream(names[at], 9000 + at)));
    upstreams.extend([upstream("*", 9003), upstream("absent", 9004)]);
    upstreams[4]["fallback"] = json!([{ "service": "web" }]);
    let jinja = "{% for s in services() %}{% for i in service(s.name) %}{{ i.name }}={{ i.node }} {% endfor %}{% endfor %}";
    let go =
        "{{ range services }}{{ range service .Name }}{{ .Name }}={{ .Node }} {{ end }}{{ end }}";
    let templates = json!([
        { "contents": jinja, "destination": server.path("jinja") },
        { "contents": go, "engine": "consul-template", "destination": server.path("go") },
    ]);
    let config = format!("upstreams: {}\ntemplates: {templates}", json!(upstreams));
    let _caller = Agent::start(spec.with(&config));

    let call = |port: usize| Ok(Client::new(&format!("{ip}:{port}")).get("/who")?.text());
    for (at, name) in names.into_iter().enumerate() {
        wait_for(namespaces[at], || call(9000 + at));
        let address = pods[at].0.spec.loopback.0.to_string();
        for query in [format!("{name}.service.remora"), format!("v1.{name}.service.dc1.consul")] {
            assert_eq!(dig(ip, &query, "A"), [address.as_str()], "{query}");
        }
        for host in [name.to_owned(), format!("{name}.service.remora")] {
            let curl = format!("curl -sS --noproxy '*' -H 'Host: {host}' http://{ip}:9003/who");
            assert_eq!(run_ok(&server, &curl).trim(), namespaces[at], "{host}");
        }
    }
    wait_for("team-a", || call(9004));
    for file in ["jinja", "go"] {
        wait_for("consul=server web=team-a web--default=default web--staging=staging ", || {
            fs::read_to_string(server.path(file)).map_err(|error| error.to_string())
        });
    }
    let catalog = server.client().get("/v1/catalog/services").unwrap().json();
    let catalog = Vec::from_iter(catalog.as_object().unwrap().keys());
    assert_eq!(catalog, ["consul", "web", "web--staging", "web--team-a"]);
    assert!(!server.client().get("/status/problems").unwrap().text().contains("namespaces"));
}

#[test]
fn sidecars_with_a_join_token_report_their_namespace_for_the_warning() {
    let server = Agent::start(AgentSpec::server("server"));
    let _pods = ["team-a", "staging"].map(|namespace| {
        let before = format!("export POD_NAMESPACE={namespace} REMORA_SIDECAR=true");
        let spec = edge(&server, namespace).with("services: [{ name: web, port: 8080 }]");
        Agent::start(AgentSpec { before, ..spec })
    });
    wait_for(true, || {
        Ok(run_ok(&server, "remora status").contains("namespaces staging and team-a"))
    });
}

#[test]
fn a_service_with_only_a_name_has_the_port_and_the_readiness_of_its_pod() {
    let server = Agent::start(AgentSpec::server("server"));
    let spec = edge(&server, "pod");
    let ip = spec.loopback.0;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("readiness");
    let report = |readiness: &str| fs::write(&file, readiness).unwrap();
    report("");
    let containers = json!([{ "name": "app", "ports": [{ "containerPort": 8080 }] }]);
    let before = format!(
        "export POD_IP={ip} REMORA_SERVICES=web REMORA_CONTAINERS='{containers}' \
         REMORA_READINESS_FILE={}",
        file.display()
    );
    let _pod = Agent::start(AgentSpec { before, ..spec });
    // The open port says nothing about the pod's readiness.
    let _app = App::start("app", ip, 8080);
    let health = || {
        let rows = server.client().get("/v1/health/checks/web")?.json();
        Ok(json!([rows[0]["Status"], rows[0]["Output"]]))
    };

    wait_for(json!(["critical", "Kubernetes has not reported the pod's readiness"]), health);
    for (readiness, status) in [("ready", "passing"), ("not ready: app", "critical")] {
        report(readiness);
        wait_for(json!([status, readiness]), health);
    }
    let rows = server.client().get("/v1/catalog/service/web").unwrap().json();
    assert_eq!(rows[0]["ServicePort"], 8080);
}
