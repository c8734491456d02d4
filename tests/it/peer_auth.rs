//! The peer port: unauthenticated clients, revoked tokens, and certificates that renew under load.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use remora_testkit::{
    Agent, AgentSpec, Cluster, JoinToken, OfflineTokens, eventually, paths, run, tokens,
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Attempts a TLS handshake with openssl. Returns openssl's output.
fn handshake(peer: &str, version: &str) -> String {
    let done = Command::new("openssl")
        .args(["s_client", "-connect", peer, version, "-brief"])
        .stdin(std::process::Stdio::null())
        .output()
        .unwrap();
    format!("{}{}", String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr))
}

#[test]
#[ignore = "needs OpenSSL"]
fn unauthenticated_connections_to_the_peer_port_are_rejected_and_reported() {
    let server = Agent::start(AgentSpec::server("knocked-at"));
    let peer = server.spec.loopback.peer();
    let mut plain = TcpStream::connect(&peer).unwrap();
    plain.set_read_timeout(Some(TIMEOUT)).unwrap();
    plain.write_all(b"GET /v1/kv/secret HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    let mut answer = Vec::new();
    // A reset is valid, too: the server has closed the connection with unread bytes.
    let _ = plain.read_to_end(&mut answer);
    assert!(answer.len() <= 7, "an alert of TLS at most: {answer:?}");
    let old = handshake(&peer, "-tls1_2");
    assert!(old.contains("alert") && !old.contains("CONNECTION ESTABLISHED"), "{old}");
    let new = handshake(&peer, "-tls1_3");
    assert!(new.contains("CONNECTION ESTABLISHED"), "TLS 1.3 is spoken: {new}");
    for words in ["no TLS", "TLS 1.3"] {
        eventually(words, TIMEOUT, || match server.log() {
            log if log.contains(words) => Ok(()),
            log => Err(log),
        });
    }
    assert_eq!(server.client().put("/v1/kv/k", "v").unwrap().status, 200, "nobody else notices");
}

#[test]
fn a_wrong_join_token_is_rejected_and_no_token_is_revealed() {
    let server = Agent::start(AgentSpec::server("host"));
    let mut spec = AgentSpec::edge("intruder", vec![server.spec.loopback.peer()]);
    spec.token = OfflineTokens::generate().edge;
    let intruder = Agent::launch(spec);
    let client = intruder.client();
    eventually("it says why it waits", TIMEOUT, || {
        let status = client.get("/status")?.text();
        let parts = ["waiting to join", "do not chain to the trusted CA"];
        if parts.iter().all(|part| status.contains(part)) { Ok(()) } else { Err(status) }
    });
    let accepted = Agent::start(AgentSpec::edge("welcome", vec![server.spec.loopback.peer()]));
    for agent in [&server, &intruder, &accepted] {
        let printed = [
            agent.log(),
            agent.client().get("/status").unwrap().text(),
            agent.client().get("/metrics").unwrap().text(),
        ];
        for token in [&tokens().server, &tokens().edge, &intruder.spec.token] {
            let secret = token.secret();
            assert!(printed.iter().all(|page| !page.contains(secret)), "{}", agent.spec.name);
        }
    }
    let status = server.client().get("/status").unwrap().json();
    let names: Vec<_> = status["members"].as_array().unwrap().iter().map(|m| &m["name"]).collect();
    assert_eq!(names, ["host", "welcome"], "{status}");
}

#[test]
fn members_keep_role_and_id_when_restarted_without_their_token_files() {
    let dir = tempfile::tempdir().unwrap();
    let with_token_file = |spec: AgentSpec| {
        let file = dir.path().join(&spec.name);
        std::fs::write(&file, spec.token.as_str()).unwrap();
        spec.with_args(&["--token-file", file.to_str().unwrap()])
    };
    let server = Agent::start(with_token_file(AgentSpec::server("server")));
    let follower = |name: &str, token: &JoinToken| {
        let spec = AgentSpec::server(name).joining(vec![server.spec.loopback.peer()]);
        Agent::start(with_token_file(AgentSpec { role: "auto", token: token.clone(), ..spec }))
    };
    let (edge, relay) = (follower("edge", &tokens().edge), follower("relay", &tokens().relay));
    let who = |agent: &Agent| {
        let status = agent.client().get("/status").unwrap().json();
        (status["role"].clone(), status["id"].clone())
    };
    for mut agent in [edge, relay, server] {
        let was = who(&agent);
        assert_eq!(was.0, agent.spec.name);
        assert!(agent.stop().success(), "{}", agent.log());
        std::fs::remove_file(dir.path().join(&agent.spec.name)).unwrap();
        agent.start_again();
        assert_eq!(who(&agent), was);
        agent.wait_for_log("is missing");
    }
}

#[test]
fn a_revoked_edge_is_disconnected_and_cannot_rejoin_without_a_valid_token() {
    let server = Agent::start(AgentSpec::server("keeper"));
    let join = vec![server.spec.loopback.peer()];
    let edge = Agent::start(AgentSpec::edge("guest", join.clone()));
    let http = server.spec.loopback.http();
    let remora = |args: &[&str]| {
        let args = [args, &["--http-addr", http.as_str()]].concat();
        run(paths::program(), &args).unwrap()
    };
    remora(&["join-token", "retire", tokens().server.id()]);
    remora(&["revoke", "guest"]);
    eventually("it is cut off", TIMEOUT, || {
        let status = edge.client().get("/status")?.json();
        if status["upstream"].is_null() { Ok(()) } else { Err(status.to_string()) }
    });
    let wait_for_report = |agent: &Agent, what: &str| {
        eventually(what, TIMEOUT, || match agent.client().get("/status")?.text() {
            status if status.contains(what) => Ok(()),
            status => Err(status),
        });
    };
    wait_for_report(&edge, "not rejoined the cluster");
    eventually("the refusal is no outage", TIMEOUT, || {
        let report = edge.client().get("/status/problems")?.json();
        let is_refused = report["headline"] == "The cluster refuses this agent";
        if is_refused { Ok(()) } else { Err(report.to_string()) }
    });
    // An agent that knows only the retired bootstrap key doesn't trust this cluster any more.
    let late = Agent::launch(AgentSpec::edge("late", join));
    wait_for_report(&late, "do not chain to the trusted CA");
    let members = server.client().get("/status").unwrap().json()["members"].to_string();
    assert!(members.contains("keeper") && !members.contains("guest"), "{members}");
}

#[test]
fn certificates_renew_while_the_cluster_works_and_no_request_fails() {
    let short = |_: usize, spec: AgentSpec| spec.with_cluster("certificate_ttl: 20s");
    let cluster = Cluster::with(3, short);
    let edge = AgentSpec::edge("edge", cluster.peers()).with_cluster("certificate_ttl: 20s");
    let edge = Agent::start(edge);
    let ends = |agent: &Agent| {
        let status = agent.client().get("/status").unwrap().json();
        status["certificate_ends"].as_str().expect("it has one").to_owned()
    };
    let agents = || cluster.servers.iter().chain([&edge]);
    let first: Vec<String> = agents().map(ends).collect();
    let begun = Instant::now();
    let mut n = 0;
    // Longer than the first certificates are valid.
    while begun.elapsed() < Duration::from_secs(22) {
        // Leaves processor time for other tests.
        std::thread::sleep(Duration::from_millis(20));
        for agent in agents() {
            let put = agent.client().put(&format!("/v1/kv/k{n}"), "v").unwrap();
            assert_eq!((put.status, put.text().trim()), (200, "true"), "{}", agent.spec.name);
            n += 1;
        }
    }
    for (agent, first) in agents().zip(first) {
        assert!(ends(agent) > first, "{} has renewed", agent.spec.name);
        let metrics = agent.client().get("/metrics").unwrap().text();
        let left = metrics.lines().find_map(|line| {
            line.strip_prefix("remora_cluster_certificate_seconds ")?.parse::<i64>().ok()
        });
        assert!(left.is_some_and(|left| (0..=20).contains(&left)), "{left:?}");
    }
}
