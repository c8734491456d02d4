//! The audit log of every route, at a server and at an edge with policies.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use serde_json::{Value, json};
use tempfile::TempDir;

use remora_testkit::{Agent, AgentSpec, Process, eventually, tokens};

use crate::audit::lines;
use crate::edge_policies::RestrictedCluster;
use crate::edge_routes::requests::{self, Outcome, Sample};

const TIMEOUT: Duration = Duration::from_secs(60);
const NO_SESSION: &str = "00000000-0000-0000-0000-0000000000fe";
const ADMIN: [(&str, &str); 39] = [
    ("GET", "/"),
    ("GET", "/ui/"),
    ("GET", "/livez"),
    ("GET", "/metrics"),
    ("GET", "/version"),
    ("GET", "/unknown"),
    ("GET", "/status"),
    ("GET", "/status/ca"),
    ("GET", "/status/files"),
    ("GET", "/status/checks"),
    ("GET", "/status/traffic"),
    ("GET", "/status/cluster/traffic"),
    ("GET", "/status/cluster/calls?caller=a&callee=b"),
    ("GET", "/status/cluster/files"),
    ("GET", "/status/dns/web"),
    ("POST", "/admin/agent/drain"),
    ("POST", "/admin/agent/eject"),
    ("POST", "/admin/agent/readmit"),
    ("POST", "/admin/agent/render"),
    ("GET", "/admin/agent-ca"),
    ("POST", "/admin/agent-ca/rotate"),
    ("POST", "/admin/agent-ca/finish"),
    ("GET", "/admin/snapshot"),
    ("POST", "/admin/snapshot/saved"),
    ("PUT", "/admin/snapshot/preview"),
    ("PUT", "/admin/snapshot/keys"),
    ("PUT", "/admin/import/etcd"),
    ("POST", "/admin/join-token"),
    ("GET", "/admin/join-tokens"),
    ("DELETE", "/admin/join-tokens/1"),
    ("GET", "/admin/servers"),
    ("POST", "/admin/servers/transfer-leader"),
    ("POST", "/admin/servers/set"),
    ("DELETE", "/admin/servers/9"),
    ("POST", "/admin/revoke/none"),
    ("DELETE", "/admin/revoke/none"),
    ("GET", "/admin/exclusions"),
    ("GET", "/admin/acl"),
    ("POST", "/admin/acl/last-import"),
];

/// A server and an edge with policies, each with an audit log.
struct Fixture {
    agents: RestrictedCluster,
    dir: TempDir,
}

impl Fixture {
    fn start() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let agents = RestrictedCluster::start_with(|spec| with_audit_log(spec, &dir));
        Fixture { agents, dir }
    }

    fn both(&self) -> [&Agent; 2] {
        [&self.agents.server, &self.agents.edge]
    }

    fn log(&self, agent: &Agent) -> PathBuf {
        self.dir.path().join(&agent.spec.name)
    }

    fn accessor(&self, secret: &str) -> Value {
        let client = self.agents.server.client().with_token(secret);
        client.get("/v1/acl/token/self").unwrap().json()["AccessorID"].clone()
    }

    /// Sends a request, and returns its outcome and its line.
    fn send(&self, agent: &Agent, sample: &Sample, token: &str) -> (Outcome, Value) {
        // The agent appends, so it continues at the beginning.
        fs::write(self.log(agent), "").unwrap();
        let outcome = sample.send(&agent.spec.loopback.http(), token);
        let path = sample.target.split('?').next().unwrap();
        let line = self.line(agent, |line| {
            let logged = line["path"].as_str().unwrap();
            logged.strip_suffix("REDACTED").map_or(logged == path, |head| path.starts_with(head))
        });
        (outcome, line)
    }

    fn line(&self, agent: &Agent, is_match: impl Fn(&Value) -> bool) -> Value {
        eventually("the line", TIMEOUT, || {
            let lines = lines(&self.log(agent));
            lines.iter().find(|line| is_match(line)).cloned().ok_or_else(|| format!("{lines:?}"))
        })
    }
}

fn with_audit_log(mut spec: AgentSpec, dir: &TempDir) -> AgentSpec {
    let log = dir.path().join(&spec.name);
    spec.http = format!("listen: [\"{}\"], audit_log: {}", spec.loopback.http(), log.display());
    spec
}

fn sample(method: &'static str, target: &str, body: &Value) -> Sample {
    let body = if body.is_null() { Vec::new() } else { body.to_string().into() };
    Sample { method, target: target.to_owned(), body }
}

fn all_samples() -> Vec<Sample> {
    let admin = ADMIN.map(|(method, path)| sample(method, path, &Value::Null));
    [requests::consul(NO_SESSION), requests::gateway(), requests::grpc(), admin.into()].concat()
}

fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Returns whether the response tells its client of a denial.
fn is_denial(outcome: &Outcome) -> bool {
    let texts =
        ["ermission denied", "denied by ACLs", "invalid auth token", "authentication failed"];
    let text = outcome.body.replace("%20", " ");
    let has_text = outcome.status != 200 && texts.iter().any(|denial| text.contains(denial));
    [403, 7, 16].contains(&outcome.status) || has_text
}

#[test]
fn every_route_has_its_caller_and_its_verdict() {
    let fixture = Fixture::start();
    let app = &*fixture.agents.app;
    let mut samples = all_samples();
    // These streams report a denial in their body, which a sample does not return.
    let streams = ["/Watch", "/observe", "v3/watch", "v3beta/watch", "maintenance/snapshot"];
    samples.retain(|sample| !sample.target.ends_with("/logout"));
    let mut wrong = Vec::new();
    for agent in fixture.both() {
        for (token, accessor) in [(app, fixture.accessor(app)), ("unknown", Value::Null)] {
            for sample in &samples {
                let (outcome, line) = fixture.send(agent, sample, token);
                let is_stream = streams.iter().any(|end| sample.target.ends_with(end));
                let is_true = is_stream || line["allowed"] == !is_denial(&outcome);
                if !is_true || line["token"] != accessor {
                    wrong.push(format!("{}: {line}\n  {outcome:?}", agent.spec.name));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Returns a request of each kind that names a key below `folder`, and the key in its line.
fn key_samples(folder: &str) -> Vec<(Sample, String)> {
    let key = format!("{folder}/k");
    let range = format!("{key}..{folder}/l");
    let queue = format!("{key}/..{key}0");
    let one = json!({ "key": base64(&key) });
    let many = json!({ "key": base64(&key), "range_end": base64(&format!("{folder}/l")) });
    let name = json!({ "name": base64(&key) });
    let leader = json!({ "leader": { "key": base64(&key), "rev": 1, "lease": 1 } });
    let txn = |verb: &str| json!([{ "KV": { "Verb": verb, "Key": key } }]);
    let nested = json!({ "failure": [{ "request_txn": { "success": [{ "request_put": one }] } }] });
    let null = &Value::Null;
    let table = [
        (sample("PUT", &format!("/v1/kv/{key}"), null), &key),
        (sample("GET", &format!("/v1/kv/{key}"), null), &key),
        (sample("DELETE", &format!("/v1/kv/{key}"), null), &key),
        (sample("DELETE", &format!("/v1/kv/{key}?recurse"), null), &range),
        (sample("GET", &format!("/v1/watch?key={key}&wait=1ms"), null), &key),
        (sample("PUT", "/v1/txn", &txn("set")), &key),
        (sample("PUT", "/v1/txn", &txn("check-not-exists")), &key),
        (sample("PUT", "/v1/txn", &txn("delete-tree")), &range),
        (sample("POST", "/v3/kv/put", &one), &key),
        (sample("POST", "/v3/kv/range", &many), &range),
        (sample("POST", "/v3/kv/deleterange", &many), &range),
        (sample("POST", "/v3/kv/txn", &json!({ "compare": [one] })), &key),
        (sample("POST", "/v3/kv/txn", &nested), &key),
        (sample("POST", "/v3/watch", &json!({ "create_request": many })), &range),
        (sample("POST", "/v3/election/leader", &name), &queue),
        (sample("POST", "/v3/election/proclaim", &leader), &key),
        (sample("POST", "/v3/election/resign", &leader), &key),
        (sample("POST", "/v3/lock/unlock", &one), &key),
        (sample("POST", "/v3/lock/lock", &name), &queue),
        (sample("POST", "/v3/election/observe", &name), &queue),
    ];
    table.map(|(sample, key)| (sample, key.clone())).into()
}

#[test]
fn every_request_about_keys_names_them() {
    let fixture = Fixture::start();
    for agent in fixture.both() {
        for (folder, is_allowed) in [("web", true), ("db", false)] {
            for (sample, key) in key_samples(&format!("{folder}/{}", agent.spec.name)) {
                let (_, line) = fixture.send(agent, &sample, &fixture.agents.app);
                assert_eq!(line["keys"][0], key, "{line}");
                assert_eq!(line["range"] == true, key.contains(".."), "{line}");
                assert_eq!(line["allowed"], is_allowed, "{line}");
            }
        }
    }
}

#[test]
#[ignore = "needs etcdctl"]
fn each_watch_of_a_stream_has_a_line() {
    let fixture = Fixture::start();
    for agent in fixture.both() {
        let mut command = Command::new("etcdctl");
        command.args(["--endpoints", &agent.spec.loopback.http(), "watch", "--interactive"]);
        command.args(["--user", &format!("token:{}", fixture.agents.app)]);
        let mut etcdctl = Process::spawn(
            command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()),
        );
        for (folder, is_allowed) in [("web", true), ("db", false), ("web/again", true)] {
            let key = format!("{folder}/{}", agent.spec.name);
            writeln!(etcdctl.stdin.as_mut().unwrap(), "watch {key}").unwrap();
            for logger in [agent, &fixture.agents.server] {
                let line = fixture.line(logger, |line| line["keys"] == json!([key]));
                assert_eq!(line["allowed"], is_allowed, "{line}");
                assert_eq!(line["token"], fixture.accessor(&fixture.agents.app), "{line}");
            }
        }
    }
}

#[test]
fn lines_name_default_tokens_logins_and_the_keys_of_leases() {
    let fixture = Fixture::start();
    let RestrictedCluster { manager, app, server, .. } = &fixture.agents;
    for agent in fixture.both() {
        let default = sample("PUT", "/v1/agent/token/default", &json!({ "Token": app }));
        assert_eq!(fixture.send(agent, &default, manager).0.status, 200);
        let put = sample("POST", "/v3/kv/put", &json!({ "key": base64("web/a") }));
        for request in [sample("PUT", "/v1/kv/web/a", &Value::Null), put] {
            let (_, line) = fixture.send(agent, &request, "");
            assert_eq!(line["token"], fixture.accessor(app), "{line}");
            assert_eq!(line["default_token"], true, "{line}");
        }
    }
    let call = |path: &str, body: Value| {
        fixture.send(server, &sample("POST", &format!("/v3/{path}"), &body), manager).1
    };
    call("lease/grant", json!({ "ID": 7, "TTL": 600 }));
    call("kv/put", json!({ "key": base64("leased"), "lease": 7 }));
    assert_eq!(call("lease/keepalive", json!({ "ID": 7 }))["leases"], json!(["7"]));
    assert_eq!(call("lease/revoke", json!({ "ID": 7 }))["attached_keys"], json!(["leased"]));

    call("auth/user/add", json!({ "name": "root", "password": "right" }));
    call("auth/role/add", json!({ "name": "root" }));
    call("auth/user/grant", json!({ "user": "root", "role": "root" }));
    call("auth/enable", json!({}));
    for (name, password, expected) in [
        ("root", "right", json!(["root", "root", true])),
        ("root", "wrong", json!(["root", null, false])),
        ("right", "root", json!([null, null, false])),
    ] {
        let line = call("auth/authenticate", json!({ "name": name, "password": password }));
        assert_eq!(json!([line["login"], line["user"], line["allowed"]]), expected, "{line}");
    }
}

#[test]
fn a_login_names_its_new_token() {
    let fixture = Fixture::start();
    let manager = fixture.agents.server.client().with_token(&fixture.agents.manager);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let config = json!({
        "JWTValidationPubKeys": [key.public_key_pem()], "JWTSupportedAlgs": ["ES256"],
        "BoundAudiences": ["remora"],
    });
    let method = json!({ "Name": "jobs", "Type": "jwt", "Config": config });
    let rule = json!({ "AuthMethod": "jobs", "BindType": "service", "BindName": "web" });
    for (path, body) in [("/v1/acl/auth-method", method), ("/v1/acl/binding-rule", rule)] {
        assert_eq!(manager.put(path, body.to_string()).unwrap().status, 200);
    }
    let claims = json!({ "aud": "remora", "iat": 1_000_000_000, "exp": 4_000_000_000_u32 });
    let key = EncodingKey::from_ec_der(&key.serialize_der());
    let jwt = encode(&Header::new(Algorithm::ES256), &claims, &key).unwrap();
    for agent in fixture.both() {
        let login = |jwt: &str| {
            let body = json!({ "AuthMethod": "jobs", "BearerToken": jwt });
            fixture.send(agent, &sample("POST", "/v1/acl/login", &body), "")
        };
        let (outcome, line) = login(&jwt);
        let token: Value = serde_json::from_str(&outcome.body).expect(&outcome.body);
        assert_eq!((&line["new_token"], &line["allowed"]), (&token["AccessorID"], &json!(true)));
        assert_eq!(login("not.a.jwt").1["allowed"], false);
    }
}

#[test]
fn no_route_logs_a_secret() {
    let fixture = Fixture::start();
    let join_token = tokens().edge.as_str();
    let secrets = [&*fixture.agents.manager, join_token];
    let mut paths: Vec<String> = all_samples().into_iter().map(|sample| sample.target).collect();
    paths.retain(|path| !path.contains('?'));
    paths.dedup();
    for agent in fixture.both() {
        let client = agent.client();
        for secret in secrets {
            for path in &paths {
                client.get(&format!("{path}/{secret}?token={secret}x")).unwrap();
            }
            let escaped = secret.replace('-', "%2D");
            client.get(&format!("/v1/kv/{escaped}?recurse")).unwrap();
            client.get(&format!("/v1/{secret}/../status/leader")).unwrap();
            client.post("/v3/kv/put", json!({ "key": base64(secret) }).to_string()).unwrap();
        }
        fixture.line(agent, |line| line["path"] == "/v3/kv/put" && line["keys"][0] == "REDACTED");
        let text = fs::read_to_string(fixture.log(agent)).unwrap();
        for secret in secrets {
            let end = secret.rsplit('-').next().unwrap();
            assert_eq!(text.lines().find(|line| line.contains(end)), None);
        }
    }
}

/// Closes a connection with a reset.
fn reset(connection: TcpStream) {
    socket2::SockRef::from(&connection).set_linger(Some(Duration::ZERO)).unwrap();
}

#[test]
fn abandoned_requests_have_lines() {
    let fixture = Fixture::start();
    let RestrictedCluster { manager, app, server, .. } = &fixture.agents;
    for agent in fixture.both() {
        let address = agent.spec.loopback.http();
        let key = format!("web/waited/{}", agent.spec.name);
        let client = agent.client().with_token(app);
        client.put(&format!("/v1/kv/{key}"), "").unwrap();
        let current = client.get(&format!("/v1/kv/{key}")).unwrap();
        let index = current.header("x-consul-index").unwrap();
        let query = sample("GET", &format!("/v1/kv/{key}?index={index}"), &Value::Null);
        let waiting = query.open(&address, app);
        for number in 0..40 {
            let key = format!("web/left/{}/{number}", agent.spec.name);
            let write = match number % 2 {
                0 => sample("PUT", &format!("/v1/kv/{key}"), &Value::Null),
                _ => sample("POST", "/v3/kv/put", &json!({ "key": base64(&key) })),
            };
            let connection = write.open(&address, app);
            // The agent has most likely read the write by now, but not yet applied it.
            agent.client().get("/livez").unwrap();
            reset(connection);
        }
        reset(waiting);
        let line =
            fixture.line(agent, |line| line["keys"] == json!([key]) && line["status"] != 200);
        assert_eq!((&line["status"], &line["abandoned"]), (&json!(499), &json!(true)), "{line}");
    }
    let written = server.client().with_token(manager).get("/v1/kv/web/left/?keys").unwrap().json();
    for key in written.as_array().unwrap() {
        fixture.line(server, |line| line["keys"] == json!([key]));
    }
}

#[test]
fn a_write_that_is_under_way_at_shutdown_has_a_line() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Agent::start(with_audit_log(AgentSpec::server("server"), &dir));
    let address = server.spec.loopback.http();
    let lock = sample("POST", "/v3/lock/lock", &json!({ "name": base64("job") }));
    assert_eq!(lock.send(&address, "").status, 200);
    let waiting = lock.open(&address, "");
    eventually("two keys in the queue", TIMEOUT, || {
        let keys = server.client().get("/v1/kv/job/?keys")?.json();
        if keys[1].is_string() { Ok(()) } else { Err(keys.to_string()) }
    });
    assert!(server.stop().success());
    drop(waiting);
    let lines = lines(&dir.path().join("server"));
    assert_eq!(lines.iter().filter(|line| line["path"] == "/v3/lock/lock").count(), 2);
}
