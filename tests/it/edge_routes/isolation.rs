//! Clients and agents that stall or hang up delay nobody who shares a connection or a server.

use std::io::BufReader;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use remora_testkit::{Agent, AgentSpec, Client, Cluster, dig, eventually};

use super::withdrawal::read_until;
use super::{Fixture, Sample, get, post};

/// Writes more than the socket buffers of a stalled reader hold.
fn write_large_values(client: &Client) {
    for round in 0..24 {
        let value = vec![round; 400_000];
        assert_eq!(client.put("/v1/kv/web/large", value).unwrap().status, 200);
    }
}

/// Checks keys, leases and DNS at an agent, and that SIGTERM stops it.
fn assert_serves_and_stops(agent: &mut Agent, token: &str) {
    let client = agent.client().with_token(token);
    assert_eq!(client.put("/v1/kv/web/small", "1").unwrap().status, 200);
    assert_eq!(client.get("/v1/kv/web/small?raw").unwrap().text(), "1");
    let lease = client.post("/v3/lease/grant", r#"{"TTL": 60}"#).unwrap().json()["ID"].clone();
    let renewed = client.post("/v3/lease/keepalive", json!({ "ID": lease }).to_string()).unwrap();
    assert_eq!(renewed.json()["result"]["TTL"], "60");
    assert_eq!(dig(agent.spec.loopback.0, "remora", "SOA").len(), 1);
    assert!(agent.stop().success());
}

fn watch(key: &str) -> Sample {
    post("/v3/watch", &json!({ "create_request": { "key": BASE64_STANDARD.encode(key) } }))
}

#[test]
#[ignore = "needs dig"]
fn stalled_readers_at_an_edge_delay_no_other_client() {
    let mut fixture = Fixture::start();
    let token = fixture.agents.manager.clone();
    let open = |sample: &Sample, first: &str| {
        let mut stream = BufReader::new(sample.open(&fixture.edge(), &token));
        read_until(&mut stream, first);
        stream
    };
    let mut live = open(&watch("web/small"), "created");
    let mut stalled = Vec::new();
    for _ in 0..3 {
        stalled.push(open(&watch("web/large"), "created"));
        stalled.push(open(&get("/v1/watch?key=web/large"), "200 OK"));
    }
    let manager = fixture.agents.manager();
    write_large_values(&manager);
    for index in 0..16 {
        let response = manager.put(&format!("/v1/kv/web/many/{index}"), vec![0; 400_000]);
        assert_eq!(response.unwrap().status, 200);
    }
    stalled.extend([0; 4].map(|_| open(&get("/v1/kv/web/many/?recurse"), "200 OK")));
    assert_eq!(manager.put("/v1/kv/web/small", "live").unwrap().status, 200);
    read_until(&mut live, &BASE64_STANDARD.encode("live"));
    assert_serves_and_stops(&mut fixture.agents.edge, &token);
}

#[test]
fn clients_that_hang_up_do_not_close_the_connection_to_the_server() {
    let fixture = Fixture::start();
    let token = &fixture.agents.manager;
    let mut live = BufReader::new(watch("web/small").open(&fixture.edge(), token));
    read_until(&mut live, "created");
    // The paused server finds each request together with its cancellation.
    fixture.agents.server.pause();
    let abandoned = [0; 100].map(|_| watch("web/large").open(&fixture.edge(), token));
    assert_eq!(fixture.get("/v1/agent/services").status, 200);
    drop(abandoned);
    assert_eq!(fixture.get("/v1/agent/services").status, 200);
    fixture.agents.server.resume();
    assert_eq!(fixture.agents.manager().put("/v1/kv/web/small", "live").unwrap().status, 200);
    read_until(&mut live, &BASE64_STANDARD.encode("live"));
}

#[test]
#[ignore = "needs dig"]
fn a_stalled_follower_or_edge_delays_no_other_agent() {
    let mut cluster = Cluster::of(3);
    let edge = |name| Agent::start(AgentSpec::edge(name, cluster.peers()));
    let mut live = edge("live");
    let stalled = edge("stalled");
    stalled.pause();
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.servers[follower].pause();
    write_large_values(&cluster.servers[leader].client());
    eventually("the live edge has left the paused server", Duration::from_secs(60), || {
        let response = live.client().get("/v1/kv/web/large?raw")?;
        if response.body.first() == Some(&23) { Ok(()) } else { Err(response.status.to_string()) }
    });
    assert_serves_and_stops(&mut live, "");
    assert_serves_and_stops(&mut cluster.servers[leader], "");
}
