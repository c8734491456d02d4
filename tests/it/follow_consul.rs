//! The catalog of `remora import consul`, and `--follow`, against real Consul agents.

mod clients;
mod model;
pub(super) mod setup;

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use serde_json::json;

use remora_testkit::{Agent, AgentSpec, Client, Loopback, dig, eventually, wait_until};

use clients::{Clients, acquire};
use setup::{Setup, TIMEOUT, TOKEN, passing, put, value};

const READ_CATALOG: &str =
    r#"node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }"#;

#[test]
#[ignore = "needs Consul"]
fn a_host_moves_while_its_clients_keep_running() {
    let setup = Setup::new();
    let Setup { consul, remora, server, .. } = &setup;
    let _consul = setup.start_consul();
    let anonymous = json!({ "Policies": [{ "ID": setup.create_policy("dns", READ_CATALOG) }] });
    put(consul, "/v1/acl/token/00000000-0000-0000-0000-000000000002", anonymous);

    // The host has `web` in a file that both agents read, and an app registers `api`.
    let host = Loopback::new();
    let app = TcpListener::bind((host.0, 0)).unwrap();
    let check = json!({ "TCP": app.local_addr().unwrap(), "Interval": "1s" });
    let definitions = setup.dir.path().join("consul.d");
    fs::create_dir(&definitions).unwrap();
    let web = json!({ "service": { "name": "web", "token": TOKEN, "check": check } });
    fs::write(definitions.join("web.json"), web.to_string()).unwrap();
    let join = setup.address.0.to_string();
    let args = ["-data-dir", "vm", "-config-dir", "consul.d", "-retry-join", &join];
    let _old_agent = setup.start_agent("vm", host, &args);
    let old = consul.at(&host.http());
    wait_until("web passes in Consul", || passing(consul, "web") == 1);
    let api = |status| json!({ "Name": "api", "Check": { "TTL": "10m", "Status": status } });
    put(&old, "/v1/agent/service/register", api("passing"));
    put(&old, "/v1/agent/service/register", json!({ "Name": "unmoved" }));
    assert!(acquire(consul, "leader").is_some());

    let follower = setup.follow(TOKEN);
    wait_until("all is mirrored", || {
        ["web", "api", "unmoved"].map(|it| passing(remora, it)) == [1; 3]
    });
    assert_eq!(passing(remora, "consul"), 1);
    let clients = Clients::new(consul.clone(), remora.clone());
    thread::scope(|scope| {
        let running = clients.start(scope, server.spec.loopback.0);
        clients.wait_for_progress();

        let peers = vec![server.spec.loopback.peer()];
        let directory = format!("service_dir: {}", definitions.display());
        let new_agent = Agent::start(AgentSpec::edge("vm", peers).with(&directory));
        // Without a heartbeat yet, this check has only Consul's verdict.
        let new = remora.at(&new_agent.spec.loopback.http());
        put(&new, "/v1/agent/service/register", api(""));
        assert_eq!(passing(remora, "api"), 1);

        // The old node fails, and then leaves. That takes only what has not moved.
        assert_eq!(passing(remora, "unmoved"), 1);
        put(&old, "/v1/agent/maintenance?enable=true", "");
        wait_until("the failure is mirrored", || passing(remora, "unmoved") == 0);
        put(&old, "/v1/agent/leave", "");
        wait_until("the old node is gone", || {
            !consul.get("/v1/catalog/nodes").unwrap().text().contains("\"vm\"")
        });

        // The copy of a lock is free. Once Remora's client holds it, Consul cannot take it away.
        let holder = acquire(remora, "leader").unwrap();
        consul.delete("/v1/kv/leader").unwrap();
        follower.wait_for("key leader: a client of Remora uses it too");
        assert_eq!(remora.get("/v1/kv/leader").unwrap().json()[0]["Session"], holder);
        // A later write in Remora settles the key.
        put(remora, "/v1/kv/leader", "moved");

        let mut side = clients.side.write();
        let paused = Instant::now();
        follower.stop().unwrap();
        *side = remora.clone();
        drop(side);
        println!("the writers paused for {:?}", paused.elapsed());
        clients.wait_for_progress();
        assert_eq!(
            dig(server.spec.loopback.0, "web.service.consul", "A"),
            [new_agent.spec.loopback.0.to_string()]
        );
        running.finish();
    });
}

#[test]
#[ignore = "needs Consul"]
fn a_host_keeps_its_maintenance_mode_and_can_be_backed_out() {
    let setup = Setup::new();
    let Setup { consul, remora, server, .. } = &setup;
    let _consul = setup.start_consul();
    let host = Loopback::new();
    let join = setup.address.0.to_string();
    let _old_agent = setup.start_agent("vm", host, &["-data-dir", "vm", "-retry-join", &join]);
    let old = consul.at(&host.http());
    let checks = |side: &Client| side.get("/v1/health/node/vm").unwrap().text();
    wait_until("the host has joined", || checks(consul).contains("serfHealth"));
    let web = json!({ "Name": "web" });
    // Consul's agent denies every token until it has found a server itself.
    let register = || old.put("/v1/agent/service/register", web.to_string());
    wait_until("the host accepts the token", || register().is_ok_and(|it| it.status == 200));
    put(&old, "/v1/agent/service/register", json!({ "Name": "unmoved" }));
    let modes = ["/v1/agent/maintenance", "/v1/agent/service/maintenance/web"];
    let switch = |agent: &Client, mode, enable| put(agent, &format!("{mode}?enable={enable}"), "");
    for mode in modes {
        switch(&old, mode, true);
    }
    let follower = setup.follow(TOKEN);
    wait_until("both are mirrored", || checks(remora).matches("_maintenance").count() == 2);

    let mut agent = Agent::start(AgentSpec::edge("vm", vec![server.spec.loopback.peer()]));
    let new = remora.at(&agent.spec.loopback.http());
    put(&new, "/v1/agent/service/register", &web);
    assert_eq!(checks(remora).matches("_maintenance").count(), 2);
    for mode in modes {
        assert_eq!(passing(remora, "web"), 0);
        switch(&new, mode, false);
        switch(&old, mode, false);
    }
    let is_served = || ["web", "unmoved"].map(|it| passing(remora, it)) == [1; 2];
    wait_until("maintenance has ended", is_served);

    // The node has a registration that the agent needs if it only restarts.
    let has_expired = || checks(remora).contains("Agent has left");
    agent.stop();
    wait_until("the node has expired", has_expired);
    assert!(follower.stop().unwrap_err().contains("remora force-leave vm"));
    agent.start_again();
    wait_until("the agent is back", is_served);

    put(&new, "/v1/agent/service/deregister/web", "");
    agent.stop();
    wait_until("the node has expired", has_expired);
    let follower = setup.follow(TOKEN);
    wait_until("the mirror is back", is_served);
    follower.stop().unwrap();
}

#[test]
#[ignore = "needs Consul"]
fn the_mirror_outlasts_restarts_lost_rights_and_a_lost_consul() {
    const SECRET: &str = "22222222-2222-3333-4444-555555555555";
    let setup = Setup::new();
    let Setup { consul, remora, server, .. } = &setup;
    let process = setup.start_consul();
    let own_rules = r#"acl = "write" operator = "read" agent_prefix "" { policy = "read" }
        session_prefix "" { policy = "read" } query_prefix "" { policy = "write" }"#;
    let all_rules = format!(r#"{own_rules} {READ_CATALOG} key_prefix "" {{ policy = "list" }}"#);
    let create_token = || {
        let id = setup.create_policy("import", &all_rules);
        put(consul, "/v1/acl/token", json!({ "SecretID": SECRET, "Policies": [{ "ID": id }] }));
        id
    };
    let policy = create_token();
    let set_rules = |rules: &str| {
        put(
            consul,
            &format!("/v1/acl/policy/{policy}"),
            json!({ "Name": "import", "Rules": rules }),
        );
    };
    let external = |port: u16| {
        json!({
            "Node": "db1", "Address": "127.0.0.77", "NodeMeta": { "rack": "a" },
            "TaggedAddresses": { "wan": "127.0.0.78" },
            "Service": { "Service": "db", "Port": port, "Weights": { "Passing": 7, "Warning": 2 } },
            "Check": {
                "Name": "port", "ServiceID": "db", "Status": "warning",
                "Definition": { "TCP": "127.0.0.77:1", "Interval": "5s" },
            },
        })
    };
    put(consul, "/v1/catalog/register", external(1));
    let web = json!({ "Name": "web", "Port": 1, "Connect": { "SidecarService": { "Check": { "TTL": "1m" } } } });
    put(consul, "/v1/agent/service/register", web);
    for key in ["kept", "deleted", "changed", "taken"] {
        put(consul, &format!("/v1/kv/{key}"), "consul");
    }

    let report = setup.import(SECRET, &[]).finish().unwrap_err();
    assert!(
        report.contains("a Consul agent runs there") && passing(remora, "web") == 0,
        "{report}"
    );
    let db = &remora.get("/v1/health/service/db").unwrap().json()[0];
    assert_eq!(db["Node"]["Meta"]["rack"], "a");
    assert_eq!(db["Node"]["TaggedAddresses"]["wan"], "127.0.0.78");
    assert_eq!(db["Service"]["Weights"]["Passing"], 7);
    assert_eq!(db["Checks"][0]["Status"], "warning");
    assert_eq!(db["Checks"][0]["Definition"]["TCP"], "127.0.0.77:1");
    let edge = Agent::launch(AgentSpec::edge("db1", vec![server.spec.loopback.peer()]));
    edge.wait_for_log("an external node");
    drop(edge);
    put(consul, "/v1/catalog/register", external(2));
    assert!(setup.import(SECRET, &[]).finish().unwrap_err().contains("instance db on db1"));
    setup.import(SECRET, &["--force", "--accept=agents", "--accept=mesh"]).finish().unwrap();

    // The follower crashes, and both sides change before it is back.
    drop(setup.follow(SECRET));
    assert!(!remora.get("/v1/catalog/services").unwrap().text().contains("sidecar"));
    put(remora, "/v1/kv/taken", "remora");
    put(remora, "/v1/kv/own", "remora");
    consul.delete("/v1/kv/deleted").unwrap();
    put(consul, "/v1/kv/changed?flags=42", "consul");
    put(consul, "/v1/catalog/deregister", json!({ "Node": "db1" }));
    let follower = setup.follow(SECRET);
    wait_until("the changes are copied", || {
        value(remora, "deleted").is_none()
            && remora.get("/v1/kv/changed").unwrap().json()[0]["Flags"] == 42
            && remora.get("/v1/catalog/node/db1").unwrap().json().is_null()
    });
    let assert_intact = || {
        let values = ["kept", "taken", "own"].map(|key| value(remora, key).unwrap_or_default());
        assert_eq!(values, ["consul", "remora", "remora"]);
        assert_eq!(passing(remora, "web"), 1);
    };
    assert_intact();

    set_rules(own_rules);
    put(consul, "/v1/kv/later", "consul");
    put(consul, "/v1/catalog/register", external(3));
    follower.wait_for("cannot follow keys");
    follower.wait_for("cannot follow the catalog");
    assert_intact();
    set_rules(&all_rules);
    wait_until("it follows again", || value(remora, "later").is_some());
    follower.wait_for("following the catalog again");

    drop(process);
    follower.wait_for("cannot read from Consul");
    let _empty = setup.start_consul();
    create_token();
    follower.wait_for("Remora keeps the keys");
    follower.wait_for("Remora keeps the nodes");
    let report = follower.stop().unwrap_err();
    assert!(report.contains("frozen") && report.contains("Consul has lost it"), "{report}");
    assert!(report.contains("key kept") && report.contains("service web"), "{report}");
    assert_intact();

    setup.import(SECRET, &["--remove-mirror"]).finish().unwrap();
    let nodes = remora.get("/v1/catalog/nodes").unwrap().json();
    let names: Vec<_> = nodes.as_array().unwrap().iter().map(|node| &node["Node"]).collect();
    assert_eq!(names, ["db1", "server"]);
}

#[test]
#[ignore = "needs Consul"]
fn a_key_deleted_before_the_first_checkpoint_is_a_difference() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    put(&setup.consul, "/v1/kv/gone", "1");
    // Like a follower that is stopped during its first copy, this leaves origins and no checkpoint.
    setup.import(TOKEN, &[]).finish().unwrap();
    assert_eq!(setup.consul.delete("/v1/kv/gone").unwrap().status, 200);
    put(&setup.remora, "/v1/kv/own", "1");

    for run in ["first", "continued"] {
        let log = setup.follow(TOKEN).stop().expect_err(run);
        assert!(log.contains("key gone") && log.contains("is deleted there"), "{run}: {log}");
    }
    assert_eq!(setup.remora.delete("/v1/kv/gone").unwrap().status, 200);
    setup.follow(TOKEN).stop().unwrap();
}

/// Relays connections to Consul, and records all that the clients send.
fn record_requests(consul: String) -> (String, Arc<Mutex<Vec<u8>>>) {
    let listener = TcpListener::bind((Loopback::new().0, 0)).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let recorded = requests.clone();
    thread::spawn(move || {
        for mut near in listener.incoming().flatten() {
            let (mut far, requests) = (TcpStream::connect(&consul).unwrap(), requests.clone());
            let (mut from, mut to) = (far.try_clone().unwrap(), near.try_clone().unwrap());
            thread::spawn(move || io::copy(&mut from, &mut to));
            thread::spawn(move || {
                let mut buffer = [0; 4096];
                while let Ok(len @ 1..) = near.read(&mut buffer) {
                    requests.lock().unwrap().extend_from_slice(&buffer[..len]);
                    far.write_all(&buffer[..len])?;
                }
                far.shutdown(Shutdown::Both)
            });
        }
    });
    (address, recorded)
}

#[test]
#[ignore = "needs Consul"]
fn an_idle_follower_reads_only_indexes() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let (relay, requests) = record_requests(setup.address.http());
    let follower = setup.import_from(&format!("http://{relay}"), TOKEN, &["--follow"]);
    follower.wait_for("following Consul");
    let count = |target: &str| {
        String::from_utf8_lossy(&requests.lock().unwrap())
            .matches(&format!("{target} HTTP/"))
            .count()
    };
    let lists = ["/v1/kv/?recurse&consistent", "/ui/nodes?consistent", "/v1/acl/tokens?consistent"];
    let probes = ["no-such-key?consistent", "authmethod=-"];
    // Consul and the importer still make some changes of their own after their start.
    eventually("a whole interval without a download", 2 * TIMEOUT, || {
        let (downloads, polls) = (lists.map(count), probes.map(count));
        wait_until("the next poll is done", || {
            put(&setup.remora, "/v1/kv/written-in-remora", "");
            probes.map(count).into_iter().zip(polls).all(|(now, then)| now >= then + 2)
        });
        if lists.map(count) == downloads { Ok(()) } else { Err(format!("{:?}", lists.map(count))) }
    });
    put(&setup.consul, "/v1/kv/a", "1");
    wait_until("the key is copied", || value(&setup.remora, "a").is_some());
    follower.stop().unwrap();
}
