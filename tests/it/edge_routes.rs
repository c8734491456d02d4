//! Every route of both APIs, compared between a server and an edge with policies.

mod isolation;
pub mod requests;
mod withdrawal;

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;
use tempfile::TempDir;

use crate::edge_policies::RestrictedCluster;
use requests::{Outcome, Sample};

const KEYS: &str = r#"key_prefix "web/" { policy = "write" }"#;
const KEYS_AND_API: &str =
    r#"key_prefix "web/" { policy = "write" } service "api" { policy = "read" }"#;

/// Responses that describe the responding agent, or its role.
const ABOUT_THE_AGENT: [&str; 11] = [
    "/v1/session/create",
    "/v1/operator/keyring",
    "/v1/agent/self",
    "/v1/agent/host",
    "/v1/agent/metrics",
    "/v1/operator/autopilot/",
    "/v1/operator/raft/",
    "/maintenance/status",
    "/maintenance/hash",
    "/cluster/member/list",
    "/auth/status",
];

/// A server and an edge that holds the key `web/color` and the service `api`.
struct Fixture {
    agents: RestrictedCluster,
    session: String,
    _dir: TempDir,
}

impl Fixture {
    fn start() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("color");
        let template = json!([{ "contents": r#"{{ key("web/color") }}"#, "destination": file }]);
        let agents = RestrictedCluster::start_with(|spec| {
            if spec.server { spec } else { spec.with(&format!("templates: {template}")) }
        });
        agents.set_rules(KEYS_AND_API);
        let manager = agents.manager();
        for service in ["api", "billing"] {
            agents.register(service, "v1");
            let query =
                json!({ "Name": format!("q-{service}"), "Service": { "Service": service } });
            assert_eq!(manager.post("/v1/query", query.to_string()).unwrap().status, 200);
        }
        let session = manager.put("/v1/session/create", "{}").unwrap().json()["ID"].clone();
        let session = session.as_str().unwrap().to_owned();
        let acquired = manager.put(&format!("/v1/kv/web/lock?acquire={session}"), "").unwrap();
        assert_eq!(acquired.text().trim(), "true");
        // An observer of an election without a leader would get no response.
        assert_eq!(manager.post("/v3/election/campaign", "{}").unwrap().status, 200);
        let fixture = Fixture { agents, session, _dir: dir };
        // A consistent read returns once the edge has every change up to here.
        assert_eq!(fixture.get("/v1/query?consistent").status, 200);
        fixture
    }

    fn server(&self) -> String {
        self.agents.server.spec.loopback.http()
    }

    fn edge(&self) -> String {
        self.agents.edge.spec.loopback.http()
    }

    /// Reads through the edge with the management token.
    fn get(&self, target: &str) -> Outcome {
        get(target).send(&self.edge(), &self.agents.manager)
    }

    fn samples(&self) -> Vec<Sample> {
        [requests::consul(&self.session), requests::gateway(), requests::grpc()].concat()
    }

    /// Returns the requests that change nothing, whoever sends them.
    fn reads(&self) -> Vec<Sample> {
        let reads = [
            "/v1/txn",
            "range",
            "rangestream",
            "/txn",
            "watch",
            "keepalive",
            "timetolive",
            "leases",
            "/leader",
            "observe",
            "list",
            "get",
            "status",
            "hash",
            "hashkv",
            "alarm",
            "snapshot",
        ];
        let is_read = |sample: &Sample| match sample.method {
            "GET" => true,
            "PUT" => sample.target == "/v1/txn" || sample.target.contains("/session/renew/"),
            _ if sample.target.starts_with("/v1/") => false,
            _ => reads.iter().any(|end| sample.target.to_lowercase().ends_with(end)),
        };
        self.samples().into_iter().filter(is_read).collect()
    }
}

fn get(target: &str) -> Sample {
    Sample { method: "GET", target: target.to_owned(), body: Vec::new() }
}

fn post(target: &str, body: &serde_json::Value) -> Sample {
    Sample { method: "POST", target: target.to_owned(), body: body.to_string().into() }
}

fn is_about_the_agent(sample: &Sample) -> bool {
    ABOUT_THE_AGENT.iter().any(|part| sample.target.contains(part))
}

/// Sends all requests at once.
fn send_together(samples: &[Sample], address: &str, token: &str) -> Vec<Outcome> {
    thread::scope(|scope| {
        let threads = samples.iter().map(|sample| scope.spawn(|| sample.send(address, token)));
        threads.collect::<Vec<_>>().into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

fn assert_same(samples: &[Sample], at_edge: &[Outcome], at_server: &[Outcome]) {
    let mut differences = Vec::new();
    for ((sample, edge), server) in samples.iter().zip(at_edge).zip(at_server) {
        // A denial names the node whose permission is missing.
        let by_status = is_about_the_agent(sample) || sample.target.starts_with("/v1/agent/");
        let is_members = sample.target == "/v1/agent/members";
        let is_same =
            if by_status && !is_members { edge.status == server.status } else { edge == server };
        if !is_same {
            let Sample { method, target, .. } = sample;
            differences.push(format!("{method} {target}\n  edge   {edge:?}\n  server {server:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn every_route_answers_as_at_a_server() {
    let fixture = Fixture::start();
    let reads = fixture.reads();
    // These calls need no permission, and create something new or end the caller's token.
    let creates = ["/lease/grant", "/LeaseGrant", "/v1/acl/logout"];
    let mut all = fixture.samples();
    all.retain(|sample| !creates.iter().any(|end| sample.target.ends_with(end)));
    let RestrictedCluster { manager, app, .. } = &fixture.agents;
    let mut sent = Vec::new();
    let mut at_edge = Vec::new();
    let mut at_server = Vec::new();
    for (samples, token) in [(&reads, &**manager), (&all, ""), (&all, "unknown"), (&all, app)] {
        for sample in samples {
            at_edge.push(sample.send(&fixture.edge(), token));
            at_server.push(sample.send(&fixture.server(), token));
            sent.push(sample.clone());
        }
    }
    assert_same(&sent, &at_edge, &at_server);
}

#[test]
fn an_edge_that_has_just_started_answers_all_reads_at_once() {
    let mut fixture = Fixture::start();
    let reads = [stale_reads("db/password"), stale_reads("web/color"), fixture.reads()].concat();
    fixture.agents.edge.stop();
    fixture.agents.edge.start_again();
    let token = &fixture.agents.manager;
    let at_edge = send_together(&reads, &fixture.edge(), token);
    let at_server: Vec<_> = reads.iter().map(|read| read.send(&fixture.server(), token)).collect();
    assert_same(&reads, &at_edge, &at_server);
}

#[test]
fn reads_answer_as_at_a_server_while_the_policies_change() {
    let fixture = Fixture::start();
    let mut reads = fixture.reads();
    // These show the policy that changes, or the position in the log.
    reads.retain(|sample| !sample.target.starts_with("/v1/acl/polic"));
    let token = &fixture.agents.manager;
    let expected = send_together(&reads, &fixture.server(), token);
    let is_done = AtomicBool::new(false);
    let rounds = thread::scope(|scope| {
        scope.spawn(|| {
            for rules in ["", KEYS, KEYS_AND_API].iter().cycle() {
                fixture.agents.set_rules(rules);
                if is_done.load(Ordering::Relaxed) {
                    break;
                }
            }
        });
        let round = || send_together(&reads, &fixture.edge(), token);
        let rounds = scope.spawn(move || [round(), round(), round()]).join();
        is_done.store(true, Ordering::Relaxed);
        rounds.unwrap()
    });
    for at_edge in rounds {
        assert_same(&reads, &at_edge, &expected);
    }
}

/// Returns a stale read of a key in every form that clients send.
fn stale_reads(key: &str) -> Vec<Sample> {
    let forms = ["stale", "stale=", "stale=true", "stale=1", "%73tale", "max_stale=1h", "a&stale"];
    let mut reads = Vec::from(forms.map(|form| get(&format!("/v1/kv/{key}?raw&{form}"))));
    reads.push(get(&format!("/v1/watch?key={key}&stale=true&wait=1ms")));
    let range = json!({ "key": BASE64_STANDARD.encode(key), "serializable": true });
    reads.extend(["/v3/kv/range", "/v3beta/kv/%72ange"].map(|path| post(path, &range)));
    let message = [&[b'\n', key.len() as u8], key.as_bytes(), b"\x38\x01"].concat();
    let body = [&[0, 0, 0, 0, message.len() as u8], &message[..]].concat();
    reads.push(Sample { method: "gRPC", target: "/etcdserverpb.KV/Range".into(), body });
    reads
}

#[test]
fn without_servers_a_read_gets_the_last_answer_or_an_error() {
    let mut fixture = Fixture::start();
    let token = fixture.agents.manager.clone();
    let held = stale_reads("web/color");
    let mut reads = [held.clone(), stale_reads("db/password"), fixture.reads()].concat();
    reads.retain(|sample| !is_about_the_agent(sample));
    let before = send_together(&reads, &fixture.edge(), &token);
    fixture.agents.server.kill();
    let after = send_together(&reads, &fixture.edge(), &token);
    for (index, ((sample, before), after)) in reads.iter().zip(&before).zip(&after).enumerate() {
        let is_unavailable = matches!(after.status, 500 | 503 | 14);
        if index < held.len() {
            assert!(matches!(after.status, 200 | 0), "{sample:?}: {after:?}");
            assert!(!after.body.is_empty() || sample.method == "gRPC", "{sample:?}");
        } else if !is_unavailable {
            // These two say that there is no leader.
            let shows_leader = sample.target.ends_with("/status/leader")
                || sample.target.starts_with("/v1/query/");
            assert_eq!(after.status, before.status, "{sample:?}: {after:?}");
            assert!(shows_leader || after == before, "{sample:?}: {after:?}, was {before:?}");
        }
    }
}

#[test]
fn the_edge_applies_its_own_default_token_and_blocked_paths() {
    let agents = RestrictedCluster::start_with(|mut spec| {
        if !spec.server {
            spec.http = format!("listen: [\"{}\"], block: [/v1/txn]", spec.loopback.http());
        }
        spec
    });
    let set_default = |address: &str, token: &str| {
        let body = json!({ "Token": token }).to_string();
        let response = agents.manager().at(address).put("/v1/agent/token/default", body);
        assert_eq!(response.unwrap().status, 200);
    };
    let server = agents.server.spec.loopback.http();
    let edge = agents.edge.spec.loopback.http();
    let allowed = |address: &str, key: &str| {
        let reads = send_together(&stale_reads(key), address, "");
        let allowed = reads.iter().filter(|read| matches!(read.status, 200 | 0)).count();
        assert!(allowed == 0 || allowed == reads.len(), "{reads:?}");
        allowed > 0
    };
    set_default(&server, &agents.manager);
    assert!(allowed(&server, "db/password"));
    assert!(!allowed(&edge, "web/color"), "the server does not lend its default token");
    set_default(&edge, &agents.app);
    assert!(allowed(&edge, "web/color"));
    assert!(!allowed(&edge, "db/password"));
    assert_eq!(agents.manager().at(&edge).put("/v1/txn", "[]").unwrap().status, 403);
}

#[test]
fn near_the_agent_means_the_edge_and_deregistration_reaches_other_nodes() {
    let fixture = Fixture::start();
    let edge = fixture.agents.manager().at(&fixture.edge());
    fixture
        .agents
        .set_rules(&format!(r#"{KEYS_AND_API} service "billing" {{ policy = "write" }}"#));
    assert_eq!(edge.get("/v1/query?consistent").unwrap().status, 200);
    let own = edge.put("/v1/agent/service/register", r#"{"Name": "billing", "ID": "own"}"#);
    assert_eq!(own.unwrap().status, 200);
    let query = json!({ "Name": "near", "Service": { "Service": "billing", "Near": "_agent" } });
    assert_eq!(edge.post("/v1/query", query.to_string()).unwrap().status, 200);
    fixture.agents.register("billing", "v1");
    let first = json!({ "Node": "a-first", "Address": "127.0.0.9", "Service": { "Service": "billing", "ID": "a" } });
    assert_eq!(edge.put("/v1/catalog/register", first.to_string()).unwrap().status, 200);
    for form in ["near=_agent", "n%65ar=%5Fagent"] {
        let rows = edge.get(&format!("/v1/catalog/service/billing?{form}")).unwrap().json();
        assert_eq!(rows[0]["Node"], "edge", "{form}");
    }
    for _ in 0..8 {
        let rows = edge.get("/v1/query/near/execute").unwrap().json();
        assert_eq!(rows["Nodes"][0]["Node"]["Node"], "edge");
    }
    assert_eq!(edge.put("/v1/agent/service/deregister/a", "").unwrap().status, 200);
    assert!(!fixture.get("/v1/catalog/service/billing").body.contains("a-first"));
    assert_eq!(edge.put("/v1/agent/service/deregister/a", "").unwrap().status, 404);
}

#[test]
fn a_new_token_works_at_once_at_an_edge() {
    let fixture = Fixture::start();
    for _ in 0..20 {
        let token = json!({ "Policies": [{ "Name": "web" }] }).to_string();
        let token = fixture.agents.manager().put("/v1/acl/token", token).unwrap().json();
        let secret = token["SecretID"].as_str().unwrap();
        let response = get("/v1/health/service/api?stale").send(&fixture.edge(), secret);
        assert_eq!(response.status, 200, "{response:?}");
    }
}
