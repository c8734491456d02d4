//! The same requests at two federated Consuls, at two Remoras, and at a Remora linked to a Consul.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use remora_testkit::{Agent, AgentSpec, Client, Loopback, Process, dig, paths, run, wait_until};

use super::{await_addresses, link_to, register, remote_server};
use crate::follow_consul::setup::{put, value};

fn start_consul(dir: &Path, datacenter: &str, at: Loopback, join_wan: &[Loopback]) -> Process {
    let join_wan: Vec<_> = join_wan.iter().map(|other| other.0).collect();
    let config = json!({
        "datacenter": datacenter, "node_name": datacenter, "bind_addr": at.0, "client_addr": at.0,
        "retry_join_wan": join_wan, "retry_interval_wan": "1s", "connect": { "enabled": false },
        "disable_update_check": true, "disable_host_node_id": true,
    });
    let file = dir.join(format!("{datacenter}.json"));
    fs::write(&file, config.to_string()).unwrap();
    let mut command = Command::new(paths::workspace().join("target/peers/consul"));
    command.args(["agent", "-dev", "-config-file"]).arg(&file);
    let process = Process::spawn(command.stdout(File::create(file.with_extension("log")).unwrap()));
    wait_until("Consul has a leader", || {
        Client::new(&at.http())
            .get("/v1/catalog/service/consul")
            .is_ok_and(|it| it.text().contains("ID"))
    });
    process
}

/// Fills dc2, and returns what dc1 answers about it.
fn observe(dc1: Loopback, dc2: Loopback) -> Vec<String> {
    let (local, remote) = (Client::new(&dc1.http()), Client::new(&dc2.http()));
    register(&remote, "n3", "10.0.0.3", "web", "critical");
    register(&remote, "n2", "10.0.0.2", "web", "passing");
    await_addresses(&local, "web", &["10.0.0.2"]);
    for (name, service, failover) in [
        ("listed", "web", json!({ "Datacenters": ["dc9", "dc2"] })),
        ("nearest", "web", json!({ "NearestN": 1 })),
        ("nowhere", "none", json!({ "Datacenters": ["dc2"] })),
    ] {
        let query =
            json!({ "Name": name, "Service": { "Service": service, "Failover": failover } });
        assert_eq!(local.post("/v1/query", query.to_string()).unwrap().status, 200);
    }
    put(&local, "/v1/kv/color?dc=dc2", "blue");
    let mut seen = vec![format!("{:?}", [value(&local, "color"), value(&remote, "color")])];
    let mut read = |path: &str, fields: &[&str]| {
        let answer = local.get(&format!("/v1/{path}")).unwrap();
        let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        let fields: Vec<_> = fields.iter().map(|field| body.pointer(field)).collect();
        seen.push(format!("{path}: {} {}", answer.status, json!(fields)));
    };
    let instance = ["/0/Node/Node", "/0/Node/Datacenter", "/0/Service/Port", "/1/Checks/0/Status"];
    let result = ["/Datacenter", "/Failovers", "/Nodes/0/Node/Datacenter", "/Nodes/1"];
    read("catalog/datacenters", &[""]);
    read("health/service/web?dc=dc2", &instance);
    read("health/service/web?dc=dc2&passing&tag=v1", &instance);
    read("health/service/web?dc=dc2&consistent", &instance);
    read("health/service/web", &[""]);
    read("health/service/web?dc=dc9", &[]);
    read("health/checks/web?dc=dc2", &["/0/Node", "/1/ServiceTags"]);
    read("health/node/n3?dc=dc2", &["/0/Status"]);
    read("health/state/critical?dc=dc2", &["/0/Node", "/1"]);
    read("catalog/services?dc=dc2", &[""]);
    read("catalog/service/web?dc=dc2", &["/0/Datacenter", "/1/Address"]);
    read("catalog/nodes?dc=dc2&filter=Address==%2210.0.0.2%22", &["/0/Node", "/1"]);
    read("catalog/node/n2?dc=dc2", &["/Node/Datacenter", "/Services/web/Port"]);
    read("kv/color?dc=dc2", &["/0/Value"]);
    read("kv/missing?dc=dc2", &[]);
    read("session/list?dc=dc2", &[""]);
    for query in ["listed", "nearest", "nowhere"] {
        read(&format!("query/{query}/execute"), &result);
    }
    for (name, kind) in [
        ("web.service.dc2", "A"),
        ("v1.web.service.dc2", "SRV"),
        ("_web._tcp.service.dc2", "SRV"),
        ("n2.node.dc2", "A"),
        ("listed.query", "SRV"),
        ("nowhere.query", "A"),
        ("web.service.dc9", "A"),
        ("web.service", "A"),
    ] {
        let name = format!("{name}.consul");
        let full = run("dig", &[&format!("@{}", dc1.0), "-p", "8600", &name, kind]).unwrap();
        let status = full.split("status: ").nth(1).unwrap().split(',').next().unwrap();
        seen.push(format!("{name}: {status} {:?}", dig(dc1.0, &name, kind)));
    }
    register(&local, "n1", "10.0.0.1", "web", "passing");
    seen.push(format!("back: {:?}", dig(dc1.0, "listed.query.consul", "A")));
    seen
}

#[test]
#[ignore = "needs Consul"]
fn linked_datacenters_answer_like_federated_consuls() {
    let (dir, dc1, dc2) = (tempfile::tempdir().unwrap(), Loopback::new(), Loopback::new());
    let _consuls =
        [start_consul(dir.path(), "dc2", dc2, &[]), start_consul(dir.path(), "dc1", dc1, &[dc2])];
    let expected = observe(dc1, dc2);
    assert!(expected.contains(&r#"query/listed/execute: 200 ["dc2",1,"dc2",null]"#.to_owned()));
    let remote = remote_server();
    for other in [remote.spec.loopback, dc2] {
        let local = Agent::start(AgentSpec::server("local").with(&link_to(other, "")));
        assert_eq!(observe(local.spec.loopback, other), expected);
    }
}
