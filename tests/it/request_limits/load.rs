//! Many requests without a token, each within its limits, together need bounded memory.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::runtime::Runtime;

use remora_testkit::Agent;

use super::access::start_with_acls;
use super::queries::large_pattern;
use super::{capped, encode, get, http2, put, text, with_data_limit};
use crate::limits;

const MIB: usize = 1024 * 1024;

/// Returns a size of the agent's process, by its name in `/proc/PID/status`.
fn read_memory(agent: &Agent, field: &str) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", agent.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).unwrap();
    line.trim_end_matches("kB").trim().parse::<usize>().unwrap() * 1024
}

/// Returns the most memory that the agent has had resident.
fn peak_memory(agent: &Agent) -> usize {
    read_memory(agent, "VmHWM")
}

/// With mimalloc's defaults, the data limit would count a whole arena, or 4 MiB for each size class.
#[test]
fn an_agent_under_a_data_limit_reserves_little_that_it_does_not_use() {
    // The larger limit needs several arenas, and a larger table of their pages.
    for (limit, max_unused) in [(640 * MIB, 96 * MIB), (8192 * MIB, 160 * MIB)] {
        let agent = Agent::start(with_data_limit(limit));
        for kibibytes in [90, 110, 130, 160, 190, 230, 280, 340, 410, 500] {
            let path = format!("/v1/kv/{kibibytes}");
            assert_eq!(agent.client().put(&path, text(kibibytes * 1024)).unwrap().status, 200);
        }
        let unused = read_memory(&agent, "VmData") - read_memory(&agent, "RssAnon");
        assert!(unused < max_unused, "{} MiB of {} MiB", unused / MIB, limit / MIB);
    }
}

#[test]
fn every_route_with_a_filter_refuses_too_many_patterns() {
    let agent = Agent::start(capped());
    for (path, field) in [
        ("catalog/nodes", "Node"),
        ("catalog/services", "Node"),
        ("catalog/service/web", "Node"),
        ("catalog/connect/web", "Node"),
        ("catalog/node/capped", "ID"),
        ("catalog/node-services/capped", "ID"),
        ("health/service/web", "Node.Node"),
        ("health/connect/web", "Node.Node"),
        ("health/checks/web", "Node"),
        ("health/node/capped", "Node"),
        ("health/state/any", "Node"),
        ("agent/services", "ID"),
        ("agent/checks", "Node"),
        ("agent/members", "Name"),
    ] {
        let filter = vec![format!(r"{field} matches `\pL{{15}}`"); 450].join(" or ");
        let (status, text) = get(&agent, &format!("/v1/{path}?filter={}", encode(&filter)));
        assert!(status == 413 && text.contains("together"), "{path}: {status} {text}");
    }
}

#[test]
fn cached_queries_hold_no_patterns() {
    let agent = start_with_acls();
    let filter = encode(&format!("Node matches `{}`", large_pattern(14)));
    let query = |n: usize| get(&agent, &format!("/v1/catalog/nodes?filter={filter}&n={n}")).0;
    // Each thread of the agent keeps the memory of its first compilations.
    (0..50).for_each(|n| assert_eq!(query(n), 200));
    let before = peak_memory(&agent);
    // Each compiled pattern has a third of a MiB.
    (50..200).for_each(|n| assert_eq!(query(n), 200));
    let after = peak_memory(&agent);
    // The kernel's peak is an estimate, and may also fall.
    assert!(after < before + 32 * MIB, "{before}, then {after}");
}

#[test]
fn denied_queries_stay_within_the_response_cache() {
    let agent = start_with_acls();
    let padding = text(60_000);
    for n in 0..500 {
        assert_eq!(get(&agent, &format!("/v1/watch?key={n}{padding}")).0, 403);
    }
    let (_, metrics) = get(&agent, "/metrics");
    let bytes = metrics.lines().find_map(|line| line.strip_prefix("remora_consul_answers_bytes "));
    assert!(bytes.unwrap().parse::<usize>().unwrap() <= limits::RESPONSE_CACHE, "{bytes:?}");
}

#[test]
fn stalled_bodies_are_evicted_and_other_clients_can_write() {
    let agent = Agent::start(capped());
    let len = limits::HTTP_BODY;
    let head = format!(
        "PUT /v1/catalog/register HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len}\r\n\r\n"
    );
    let request = head + &text(len - 1);
    let stall = |_| {
        let mut stream = TcpStream::connect(agent.spec.loopback.http()).unwrap();
        // The agent may have evicted the body already.
        let _ = stream.write_all(request.as_bytes());
        stream
    };
    let stalled: Vec<TcpStream> = (0..300).map(stall).collect();
    let mut oldest = &stalled[0];
    oldest.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let mut response = String::new();
    oldest.read_to_string(&mut response).unwrap();
    let max = limits::INCOMPLETE_BODIES.to_string();
    assert!(response.starts_with("HTTP/1.1 408") && response.contains(&max), "{response}");
    assert_eq!(put(&agent, "/v1/kv/a", &json!(text(limits::KV_VALUE - 2))).0, 200);
}

#[test]
fn concurrent_large_writes_succeed_or_are_rejected() {
    let agent = Agent::start(capped());
    let len = 500_000;
    let head = format!(
        "PUT /v1/kv/a?cas=99999 HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
         Content-Length: {len}\r\n\r\n"
    );
    let request = head + &text(len);
    let connect = |_| TcpStream::connect(agent.spec.loopback.http()).unwrap();
    let streams: Vec<TcpStream> = (0..250).map(connect).collect();
    thread::scope(|scope| {
        for mut stream in &streams {
            let request = request.as_bytes();
            scope.spawn(move || {
                stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
                stream.write_all(request).unwrap();
                let mut status = [0; 12];
                stream.read_exact(&mut status).unwrap();
                // 408: too many bodies were incomplete at once.
                let status = String::from_utf8_lossy(&status[9..]);
                assert!(["200", "408", "429"].contains(&&*status), "{status}");
            });
        }
        assert_eq!(put(&agent, "/v1/kv/small", &json!(1)).0, 200);
    });
    assert_eq!(put(&agent, "/v1/kv/a", &json!(text(len))).0, 200);
}

#[test]
fn announced_grpc_messages_take_no_memory() {
    let agent = Agent::start(capped());
    Runtime::new().unwrap().block_on(async {
        let mut client = http2::connect(&agent).await;
        let mut calls = Vec::new();
        // The last call is complete. Its response shows that the agent has read the others.
        for len in [limits::ETCD_REQUEST; 1000].into_iter().chain([0]) {
            client = client.ready().await.unwrap();
            let request = http2::grpc_request(&agent, "Maintenance/Status");
            let (response, mut body) = client.send_request(request, false).unwrap();
            body.send_data(Bytes::copy_from_slice(&http2::prefix(len)), len == 0).unwrap();
            calls.push((response, body));
        }
        assert_eq!(calls.pop().unwrap().0.await.unwrap().status(), 200);
        assert_eq!(get(&agent, "/readyz").0, 200);
    });
}
