//! Heartbeats: agents that die, stop, pause and move, and what others notice.

use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, App, Client, Cluster, dig, eventually, wait_until};

/// The default of `cluster.presence_ttl`.
const TTL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(60);

const SERVICE: &str =
    "services:\n  - { name: web, port: 80, checks: [{ ttl: 1h, initial: passing }] }";

fn healthy(client: &Client) -> Result<usize, String> {
    let rows = client.get("/v1/health/service/web?passing&stale")?.json();
    rows.as_array().map(Vec::len).ok_or_else(|| rows.to_string())
}

fn expect(count: usize, client: &Client) -> Result<(), String> {
    match healthy(client)? {
        found if found == count => Ok(()),
        found => Err(format!("{found} healthy instances instead of {count}")),
    }
}

#[test]
fn a_dead_agents_instances_leave_lookups_until_it_returns() {
    let cluster = Cluster::of(1);
    let client = cluster.servers[0].client();
    let mut edge = Agent::start(AgentSpec::edge("edge", cluster.peers()).with(SERVICE));
    eventually("registered", TIMEOUT, || expect(1, &client));

    edge.kill();
    assert_eq!(healthy(&client), Ok(1), "the instance stays until its TTL ends");
    eventually("gone after its TTL", TIMEOUT, || expect(0, &client));
    let nodes = client.get("/v1/catalog/nodes").unwrap().text();
    assert!(nodes.contains("\"edge\""), "the node stays for its grace time: {nodes}");

    edge.start_again();
    eventually("back under the same name", TIMEOUT, || expect(1, &client));
}

#[test]
fn a_stopped_agent_leaves_its_instances_unless_it_was_drained() {
    let cluster = Cluster::of(1);
    let client = cluster.servers[0].client();
    // The TTL cannot end during the test.
    let spec = AgentSpec::edge("edge", cluster.peers()).with_cluster("presence_ttl: 10m");
    let mut edge = Agent::start(spec.with(SERVICE));
    eventually("registered", TIMEOUT, || expect(1, &client));
    assert!(edge.stop().success());
    expect(1, &client).unwrap();
    edge.start_again();
    remora_testkit::run_ok(&edge, "remora drain");
    assert!(edge.stop().success());
    assert!(!client.get("/v1/catalog/nodes").unwrap().text().contains("edge"));
}

#[test]
fn an_apps_session_outlives_a_restart_of_its_agent() {
    let cluster = Cluster::of(1);
    let client = cluster.servers[0].client();
    let mut edge = Agent::start(AgentSpec::edge("edge", cluster.peers()).with(SERVICE));
    eventually("registered", TIMEOUT, || expect(1, &client));
    let made = edge.client().put("/v1/session/create", "").unwrap().json();
    let session = made["ID"].as_str().unwrap();
    let lives = || {
        let found = client.get(&format!("/v1/session/info/{session}")).unwrap().json();
        assert_eq!(found.as_array().map(Vec::len), Some(1), "{found}");
    };
    for (command, healthy) in [("true", 1), ("remora drain", 0)] {
        remora_testkit::run_ok(&edge, command);
        assert!(edge.stop().success());
        lives();
        expect(healthy, &client).unwrap();
        edge.start_again();
        eventually("back", TIMEOUT, || expect(1, &client));
        lives();
    }
}

#[test]
fn a_report_waits_until_a_restarted_agent_knows_its_checks() {
    let cluster = Cluster::of(1);
    let spec = AgentSpec { server: true, role: "edge", ..AgentSpec::edge("edge", cluster.peers()) };
    let mut edge = Agent::start(spec.with_cluster("presence_ttl: 10m"));
    let service = r#"{"Name": "web", "Check": {"TTL": "1h"}}"#;
    assert_eq!(edge.client().put("/v1/agent/service/register", service).unwrap().status, 200);
    // After a crash, the next process has to claim the name before it adopts the checks.
    edge.kill();
    edge.launch_again();
    wait_until("it listens", || edge.client().get("/livez").is_ok());
    let response = edge.client().put("/v1/agent/check/pass/service:web", "").unwrap();
    assert_eq!(response.status, 200, "{}", response.text());
}

#[test]
fn a_paused_agent_leaves_and_returns() {
    let cluster = Cluster::of(1);
    let client = cluster.servers[0].client();
    let edge = Agent::start(AgentSpec::edge("edge", cluster.peers()).with(SERVICE));
    eventually("registered", TIMEOUT, || expect(1, &client));
    edge.pause();
    eventually("gone after its TTL", TIMEOUT, || expect(0, &client));
    edge.resume();
    eventually("back", TIMEOUT, || expect(1, &client));
}

#[test]
#[ignore = "needs dig"]
fn an_edge_moves_when_its_upstream_dies_and_its_services_stay() {
    let mut cluster = Cluster::of(3);
    let edge = Agent::start(AgentSpec::edge("edge", cluster.peers()).with(SERVICE));
    let client = edge.client();
    eventually("registered", TIMEOUT, || expect(1, &client));
    let upstream = client.get("/status").unwrap().json()["upstream"].clone();
    let upstream = upstream.as_str().expect("an edge reports its upstream").to_owned();
    let at = cluster.peers().iter().position(|peer| *peer == upstream).unwrap();
    cluster.servers[at].kill();

    eventually("it follows another", TIMEOUT, || {
        let now = client.get("/status")?.json()["upstream"].clone();
        if now.as_str().is_some_and(|now| now != upstream) { Ok(()) } else { Err(now.to_string()) }
    });
    eventually("it writes through the other", TIMEOUT, || {
        match client.put("/v1/kv/after", "moved")?.text().trim() {
            "true" => Ok(()),
            other => Err(other.to_owned()),
        }
    });
    assert_eq!(client.get("/v1/kv/after?raw").unwrap().text(), "moved", "it reads its own write");
    let survivor = cluster.servers[(at + 1) % 3].client();
    eventually("its instance lives on", TIMEOUT, || expect(1, &survivor));
    eventually("the edge resolves it", TIMEOUT, || {
        let records = dig(edge.spec.loopback.0, "web.service.remora", "SRV");
        if records.len() == 1 { Ok(()) } else { Err(format!("{records:?}")) }
    });
}

#[test]
fn a_dead_leaders_instances_leave_lookups() {
    let mut cluster = Cluster::with(3, |_, spec| spec.with(SERVICE));
    let leader = cluster.leader();
    let survivor = cluster.servers[(leader + 1) % 3].client();
    eventually("three registered", TIMEOUT, || expect(3, &survivor));
    cluster.servers[leader].kill();
    eventually("its instance is gone", TIMEOUT, || expect(2, &survivor));
    // The other instances stay, because a new leader gives every agent a new TTL.
    std::thread::sleep(TTL + Duration::from_secs(2));
    expect(2, &survivor).unwrap();
    cluster.servers[leader].start_again();
    eventually("back", TIMEOUT, || expect(3, &survivor));
}

#[test]
#[ignore = "needs dig"]
fn an_edge_answers_and_balances_without_a_cluster_and_says_how_stale_it_is() {
    let mut cluster = Cluster::of(1);
    let spec = AgentSpec::edge("edge", cluster.peers());
    let ip = spec.loopback.0;
    let _app = App::start("app", ip, 8081);
    let edge = Agent::start(spec.with(&format!(
        "services:\n  - {{ name: web, port: 8081, checks: [{{ tcp: \"{ip}:8081\" }}] }}\n\
         upstreams:\n  - {{ service: web, listen: \"{ip}:9001\", protocol: http }}"
    )));
    let client = edge.client();
    eventually("registered", TIMEOUT, || expect(1, &client));
    client.put("/v1/kv/lock", "held").unwrap();
    let held = client.get("/v1/kv/lock").unwrap();
    let index = held.header("X-Consul-Index").unwrap().to_owned();
    let holder = client.clone();
    let holder = std::thread::spawn(move || {
        // Consul's clients monitor a lock that they hold with such a blocking query, for five
        // minutes.
        holder.get(&format!("/v1/kv/lock?consistent&index={index}"))
    });
    cluster.servers[0].kill();
    eventually("the edge notices that it has no upstream", TIMEOUT, || {
        let answer = client.get("/v1/health/service/web?stale")?;
        let last_contact = answer.header("X-Consul-LastContact").unwrap_or_default().to_owned();
        match (answer.header("X-Consul-KnownLeader"), last_contact.parse::<u64>()) {
            (Some("false"), Ok(ms)) if ms > 0 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    assert_eq!(dig(ip, "web.service.remora", "SRV").len(), 1);
    let balanced = Client::new(&format!("{ip}:9001")).get("/who").unwrap();
    assert_eq!((balanced.status, balanced.text()), (200, "app".to_owned()));
    let write = client.put("/v1/kv/x", "1").unwrap();
    assert_eq!(write.status, 500, "{}", write.text());
    let response = holder.join().unwrap().expect("an answer before others can have the lock");
    assert_eq!((response.status, response.text()), (500, "No cluster leader".to_owned()));
}

#[test]
fn the_instances_of_a_stopped_agent_fail_before_they_are_removed() {
    let cluster = Cluster::of(1);
    let client = cluster.servers[0].client();
    let mut edge = Agent::start(AgentSpec::edge("edge", cluster.peers()).with(SERVICE));
    assert!(edge.stop().success());
    let rows = || client.get("/v1/health/service/web").unwrap().text();
    wait_until("upstreams can see why", || rows().contains("agentStopped"));
    wait_until("they are removed", || !rows().contains("edge"));
}

#[test]
fn the_instances_of_a_stopped_agent_expire_before_its_sessions() {
    let cluster = Cluster::of(1);
    let client = cluster.servers[0].client();
    let mut edge = Agent::start(AgentSpec::edge("edge", cluster.peers()).with(SERVICE));
    edge.client().put("/v1/session/create", "").unwrap();
    let has_session = || client.get("/v1/session/list").unwrap().text().contains("edge");
    assert!(edge.stop().success());
    eventually("withdrawn", TIMEOUT, || expect(0, &client));
    assert!(has_session());
    eventually("invalidated", TIMEOUT, || (!has_session()).then_some(()).ok_or(String::new()));
}
