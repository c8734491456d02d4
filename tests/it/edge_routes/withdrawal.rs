//! Requests that wait at an edge while its policies change.

use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use remora_testkit::eventually;

use super::{Fixture, KEYS, KEYS_AND_API, get, post};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Reads until a line has the text.
pub fn read_until(stream: &mut BufReader<TcpStream>, text: &str) {
    let mut received = String::new();
    // Heartbeats keep the socket's own timeout from expiring.
    let deadline = Instant::now() + TIMEOUT;
    while !received.contains(text) {
        let count = stream.read_line(&mut received).unwrap_or_default();
        let is_open = count > 0 && Instant::now() < deadline;
        assert!(is_open && !received.contains("refused"), "no {text:?} in {received:?}");
    }
}

#[test]
fn blocking_queries_streams_watches_and_locks_outlast_changes_of_the_policies() {
    let fixture = Fixture::start();
    let agents = &fixture.agents;
    let manager = agents.manager();
    let open =
        |sample: super::Sample| BufReader::new(sample.open(&fixture.edge(), &agents.manager));
    let blocking = |path: &str| {
        let response = manager.get(path).unwrap();
        let index = response.header("x-consul-index").unwrap();
        open(get(&format!("{path}&index={index}&wait=5m&pretty")))
    };
    let lock = json!({ "name": BASE64_STANDARD.encode("web/mutex") });
    let holder = manager.post("/v3/lock/lock", lock.to_string()).unwrap().json()["key"].clone();
    let watch = json!({ "create_request": { "key": BASE64_STANDARD.encode("web/color") } });
    let mut waiting = [
        (blocking("/v1/health/service/api?a"), "", "v2"),
        (blocking("/v1/catalog/service/api?a"), "", "v2"),
        (blocking("/v1/health/service/billing?a"), "", "v2"),
        (blocking("/v1/kv/web/color?raw"), "", "green"),
        (open(get("/v1/watch?service=api")), "v1", "v2"),
        (open(get("/v1/watch?service=billing")), "v1", "v2"),
        (open(post("/v3/watch", &watch)), "created", "Z3JlZW4K"),
        (open(post("/v3/lock/lock", &lock)), "", "200 OK"),
    ];
    for (stream, first, _) in &mut waiting {
        read_until(stream, first);
    }
    for rules in [KEYS, KEYS_AND_API].repeat(4).into_iter().chain([""]) {
        agents.set_rules(rules);
        eventually("the edge has the rules", TIMEOUT, || {
            let policy = manager.at(&fixture.edge()).get("/v1/acl/policy/name/web")?.json();
            if policy["Rules"] == rules { Ok(()) } else { Err(policy.to_string()) }
        });
        let mut stream = open(get("/v1/watch?service=billing"));
        read_until(&mut stream, "v1");
    }
    agents.register("api", "v2");
    agents.register("billing", "v2");
    assert_eq!(manager.put("/v1/kv/web/color", "green\n").unwrap().status, 200);
    let unlocked = manager.post("/v3/lock/unlock", json!({ "key": holder }).to_string());
    assert_eq!(unlocked.unwrap().status, 200);
    for (stream, _, last) in &mut waiting {
        read_until(stream, last);
    }
}
