//! Edges whose join token names policies: their responses, and the contents of their memory.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use remora_testkit::{
    Agent, AgentSpec, Client, JoinToken, Process, eventually, fails, paths, run, run_ok,
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A server with ACLs, and an edge with the policy `web`, which reads the keys below `web/`.
pub struct RestrictedCluster {
    pub server: Agent,
    pub edge: Agent,
    /// Tokens of a manager and of the app.
    pub manager: String,
    pub app: String,
}

/// Creates a token with a policy of the same name.
pub fn create_token(manager: &Client, name: &str, rules: &str) -> String {
    let policy = json!({ "Name": name, "Rules": rules }).to_string();
    assert_eq!(manager.put("/v1/acl/policy", policy).unwrap().status, 200);
    let token = json!({ "Policies": [{ "Name": name }] }).to_string();
    secret_of(&manager.put("/v1/acl/token", token).unwrap().json())
}

fn secret_of(token: &Value) -> String {
    token["SecretID"].as_str().unwrap().to_owned()
}

impl RestrictedCluster {
    /// Starts both agents, and waits until they are ready.
    fn start() -> RestrictedCluster {
        RestrictedCluster::start_with(|spec| spec)
    }

    /// Starts agents like [`RestrictedCluster::start`]. `configure` may change the config of each.
    pub fn start_with(configure: impl Fn(AgentSpec) -> AgentSpec) -> RestrictedCluster {
        let agents = RestrictedCluster::launch(configure);
        agents.edge.wait_ready();
        agents
    }

    fn launch(configure: impl Fn(AgentSpec) -> AgentSpec) -> RestrictedCluster {
        let spec = AgentSpec::server("server").with("acl: { enabled: true }");
        let server = Agent::start(configure(spec));
        let bootstrap = || match server.client().put("/v1/acl/bootstrap", "")? {
            answer if answer.status == 200 => Ok(secret_of(&answer.json())),
            answer => Err(answer.text()),
        };
        let manager = eventually("the first token", TIMEOUT, bootstrap);
        let client = server.client().with_token(&manager);
        let app = create_token(&client, "web", r#"key_prefix "web/" { policy = "write" }"#);
        for (key, value) in [("web/color", "blue-5e1f"), ("db/password", "hidden-b7c2a9")] {
            assert_eq!(client.put(&format!("/v1/kv/{key}"), value).unwrap().status, 200);
        }
        let address = server.spec.loopback.http();
        let args = ["join-token", "--policy", "web", "--http-addr", &address, "--token", &manager];
        let token = JoinToken::parse(&run(paths::program(), &args).unwrap());
        let spec = AgentSpec::edge("edge", vec![server.spec.loopback.peer()]);
        let edge = Agent::launch(configure(AgentSpec { token, ..spec }));
        RestrictedCluster { server, edge, manager, app }
    }

    pub fn manager(&self) -> Client {
        self.server.client().with_token(&self.manager)
    }

    /// Replaces the rules of the edge's policy.
    pub fn set_rules(&self, rules: &str) {
        let id = self.manager().get("/v1/acl/policy/name/web").unwrap().json()["ID"].clone();
        let path = format!("/v1/acl/policy/{}", id.as_str().unwrap());
        let policy = json!({ "Name": "web", "Rules": rules }).to_string();
        assert_eq!(self.manager().put(&path, policy).unwrap().status, 200);
    }

    /// Registers an instance with a tag, on the node `host-SERVICE`.
    pub fn register(&self, service: &str, tag: &str) {
        let node = format!("host-{service}");
        let service = json!({ "Service": service, "Port": 1, "Tags": [tag] });
        let entry = json!({ "Node": node, "Address": "127.0.0.9", "Service": service }).to_string();
        assert_eq!(self.manager().put("/v1/catalog/register", entry).unwrap().status, 200);
    }
}

#[test]
fn an_alias_that_was_registered_without_a_token_follows_the_default_token() {
    let cluster = RestrictedCluster::start();
    let manager = cluster.manager();
    let rules = r#"service_prefix "web" { policy = "write" }"#;
    let [old, new] = ["old", "new"].map(|name| create_token(&manager, name, rules));
    let set_default = |token: &str| {
        let body = json!({ "Token": token }).to_string();
        assert_eq!(manager.put("/v1/agent/token/default", body).unwrap().status, 200);
    };
    let await_statuses = |expected: [&str; 2]| {
        eventually("the aliases", TIMEOUT, || {
            let checks = manager.get("/v1/agent/checks")?.json();
            let found = ["service:web-implicit", "service:web-explicit"];
            let found = found.map(|id| checks[id]["Status"].as_str().unwrap_or_default());
            if found == expected { Ok(()) } else { Err(checks.to_string()) }
        });
    };
    set_default(&old);
    let (implicit, explicit) = (cluster.server.client(), cluster.server.client().with_token(&old));
    let alias = json!({ "AliasService": "web" });
    for (client, body) in [
        (&implicit, json!({ "Name": "web" })),
        (&implicit, json!({ "Name": "web-implicit", "Check": alias })),
        (&explicit, json!({ "Name": "web-explicit", "Check": alias })),
    ] {
        assert_eq!(client.put("/v1/agent/service/register", body.to_string()).unwrap().status, 200);
    }
    await_statuses(["passing", "passing"]);
    let token = explicit.get("/v1/acl/token/self").unwrap().json();
    let path = format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap());
    assert_eq!(manager.delete(&path).unwrap().status, 200);
    await_statuses(["critical", "critical"]);
    set_default(&new);
    await_statuses(["passing", "critical"]);
    // This token may not read the target.
    set_default(&cluster.app);
    await_statuses(["critical", "critical"]);
}

/// Returns whether the memory of a process contains a text.
fn memory_has(agent: &Agent, text: &str) -> bool {
    const PIECE: usize = 1 << 16;
    let maps = fs::read_to_string(format!("/proc/{}/maps", agent.pid())).unwrap();
    let memory = File::open(format!("/proc/{}/mem", agent.pid())).unwrap();
    let (zeros, text) = (vec![0; PIECE + text.len()], text.as_bytes());
    // A text that begins in one piece may end in the next.
    let mut piece = zeros.clone();
    let mut has = |at| {
        // Some mappings of the kernel cannot be read.
        let read = memory.read_at(&mut piece, at).unwrap_or_default();
        // The allocator reserves far more memory than it has touched.
        let (read, untouched) = (&piece[..read], &zeros[..read]);
        let begins = |(at, _): (usize, &u8)| read[at..].starts_with(text);
        read != untouched && read.iter().enumerate().filter(|(_, b)| **b == text[0]).any(begins)
    };
    maps.lines().filter(|line| line.contains(" rw")).any(|line| {
        let (from, to) = line.split(' ').next().unwrap().split_once('-').unwrap();
        let address = |text| u64::from_str_radix(text, 16).unwrap();
        (address(from)..address(to)).step_by(PIECE).any(&mut has)
    })
}

fn wait_until_wiped(agent: &Agent, text: &str) {
    eventually("the text has left the memory", TIMEOUT, || match memory_has(agent, text) {
        true => Err(text.to_owned()),
        false => Ok(()),
    });
}

#[test]
fn an_edge_answers_like_a_server_and_has_no_value_that_it_may_not_read() {
    let agents = RestrictedCluster::start();
    let RestrictedCluster { server, edge, app, .. } = &agents;
    let status = edge.client().get("/status").unwrap().json();
    assert_eq!(
        (&status["holds_all_keys"], &status["key_policies"]),
        (&json!(false), &json!(["web"]))
    );
    let status = server.client().get("/status").unwrap().json();
    assert_eq!((&status["holds_all_keys"], &status["key_policies"]), (&json!(true), &json!([])));
    assert!(memory_has(server, "hidden-b7c2a9"), "the search finds what is there");
    assert!(!memory_has(edge, "hidden-b7c2a9"));
    assert!(!memory_has(edge, "db/password"));
    for path in [
        "/v1/kv/web/color",
        "/v1/kv/web/color?raw",
        "/v1/kv/web/none",
        "/v1/kv/web/?recurse",
        "/v1/kv/?keys",
        "/v1/kv/db/password",
        "/v1/kv/db/none",
        "/v1/%6bv/web/color?raw",
    ] {
        // Without a token too: the server must not lend its own rights to the request.
        for client in [server.client(), server.client().with_token(app)] {
            let there = client.get(path).unwrap();
            let here = client.at(&edge.spec.loopback.http()).get(path).unwrap();
            assert_eq!((here.status, here.text()), (there.status, there.text()), "{path}");
            assert_eq!(here.header("x-consul-index"), there.header("x-consul-index"), "{path}");
        }
    }
    let client = edge.client().with_token(app);
    assert_eq!(client.put("/v1/kv/web/color?cas=1", "red").unwrap().text().trim(), "false");
    assert_eq!(client.put("/v1/kv/web/size", "9").unwrap().text().trim(), "true");
    assert_eq!(client.get("/v1/kv/web/size?raw").unwrap().text(), "9");
    assert!(!memory_has(edge, "hidden-b7c2a9"));
}

#[test]
#[ignore = "needs etcdctl"]
fn blocking_queries_and_watches_go_through_the_edge() {
    let agents = RestrictedCluster::start();
    let RestrictedCluster { edge, app, .. } = &agents;
    let client = edge.client().with_token(app);
    assert_eq!(client.put("/v1/kv/web/size", "1").unwrap().text().trim(), "true");
    let first = client.get("/v1/kv/web/size").unwrap();
    let index = first.header("x-consul-index").unwrap().to_owned();
    let waiting = client.clone();
    let path = format!("/v1/kv/web/size?raw&index={index}&wait=5m");
    let changed = std::thread::spawn(move || waiting.get(&path).unwrap().text());
    let mut watch = Etcdctl::watch(edge, app, "web/color");
    watch.wait_until_open(&agents.manager());
    assert_eq!(client.put("/v1/kv/web/color", "green").unwrap().text().trim(), "true");
    assert!(!changed.is_finished(), "nothing has changed");
    assert_eq!(client.put("/v1/kv/web/size", "2").unwrap().text().trim(), "true");
    assert_eq!(changed.join().unwrap(), "2");
    watch.wait_for("green");
}

/// A running `etcdctl watch`, with its output in a file.
pub struct Etcdctl {
    child: Process,
    output: tempfile::NamedTempFile,
}

impl Etcdctl {
    /// `token` is empty in a cluster without ACLs.
    pub fn watch(agent: &Agent, token: &str, key: &str) -> Etcdctl {
        let output = tempfile::NamedTempFile::new().unwrap();
        let endpoint = format!("--endpoints=http://{}", agent.spec.loopback.http());
        let user = (!token.is_empty()).then(|| format!("--user=token:{token}"));
        let mut command = Command::new("etcdctl");
        command
            .args(user)
            .args([&endpoint, "--dial-timeout=60s", "watch", key])
            .stdin(Stdio::null());
        let child = Process::spawn(command.stdout(output.reopen().unwrap()));
        Etcdctl { child, output }
    }

    /// Writes the key until the watch reports it.
    pub fn wait_until_open(&mut self, manager: &Client) {
        let mut number = 0;
        eventually("the watch is open", TIMEOUT, || {
            number += 1;
            manager.put("/v1/kv/web/color", format!("probe-{number}"))?;
            let text = fs::read_to_string(self.output.path()).unwrap();
            if text.contains("probe-") { Ok(()) } else { Err(text) }
        });
    }

    pub fn wait_for(&self, text: &str) {
        eventually(text, TIMEOUT, || match fs::read_to_string(self.output.path()).unwrap() {
            output if output.contains(text) => Ok(()),
            output => Err(output),
        });
    }
}

#[test]
#[ignore = "needs etcdctl"]
fn a_forwarded_watch_that_requires_a_leader_ends_when_the_edge_has_none() {
    let agents = RestrictedCluster::start();
    let mut watch = Etcdctl::watch(&agents.edge, &agents.app, "web/color");
    watch.wait_until_open(&agents.manager());
    agents.server.pause();
    let ended = eventually("etcdctl gives up", TIMEOUT, || {
        watch.child.try_wait().unwrap().ok_or_else(|| "it runs".to_owned())
    });
    assert!(!ended.success());
    agents.server.resume();
}

#[test]
fn a_template_gets_the_keys_that_it_reads_and_keeps_its_file_when_they_are_withdrawn() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str| dir.path().join(name);
    let template = |text: &str, name: &str| {
        format!("  - {{ contents: '{text}', destination: {} }}\n", file(name).display())
    };
    let yaml = [
        "templates:\n".to_owned(),
        template(r#"color {{ key("web/color") }}"#, "own"),
        template(r#"{{ key_or("db/password", "none") }}"#, "other"),
    ];
    // The edge is ready only once its files are written, so one of them must not wait.
    let yaml = yaml.concat();
    let agents =
        RestrictedCluster::launch(|spec| if spec.server { spec } else { spec.with(&yaml) });
    let RestrictedCluster { server, edge, app, .. } = &agents;
    let text = |name: &str| fs::read_to_string(file(name)).unwrap_or_default();
    eventually("the file", TIMEOUT, || match text("own") {
        own if own == "color blue-5e1f" => Ok(()),
        own => Err(format!("{own}\n{}", edge.log())),
    });
    let manager = agents.manager();
    manager.put("/v1/kv/web/color", "red-77aa").unwrap();
    eventually("the change", TIMEOUT, || match text("own") {
        own if own == "color red-77aa" => Ok(()),
        own => Err(own),
    });
    let board = || edge.client().with_token(&agents.manager).get("/status").unwrap().text();
    let denied = "do not let it read the key";
    eventually("the reason", TIMEOUT, || match board() {
        board if board.contains(denied) => Ok(()),
        board => Err(board),
    });
    assert!(!file("other").exists(), "a key that may not be read is not missing");
    assert!(!memory_has(edge, "hidden-b7c2a9"));
    // Without the server, the edge answers for the keys that it holds, and reports an error for
    // others.
    let stale = |path: &str| edge.client().with_token(app).get(path).unwrap();
    server.pause();
    eventually("an answer from the edge's own keys", TIMEOUT, || {
        match stale("/v1/kv/web/color?raw&stale") {
            answer if answer.text() == "red-77aa" => Ok(()),
            answer => Err(answer.text()),
        }
    });
    let age = stale("/v1/kv/web/color?stale").header("x-consul-lastcontact").unwrap().to_owned();
    assert!(age.parse::<u64>().unwrap() > 0, "{age}");
    let unknown = stale("/v1/kv/web/none?stale");
    assert_eq!(unknown.status, 500, "{}", unknown.text());
    let range = |key: &str, serializable: bool| {
        let body = json!({ "key": BASE64_STANDARD.encode(key), "serializable": serializable });
        edge.client().with_token(app).post("/v3/kv/range", body.to_string()).unwrap()
    };
    let held = range("web/color", true);
    assert_eq!(held.status, 200, "{}", held.text());
    assert_eq!(held.json()["kvs"][0]["value"], BASE64_STANDARD.encode("red-77aa"));
    for (key, serializable) in [("web/none", true), ("web/color", false)] {
        let refused = range(key, serializable);
        assert_eq!(refused.status, 503, "{}", refused.text());
        assert!(refused.text().contains("no leader"), "{}", refused.text());
    }
    server.resume();
    // The policy allows something else from now on.
    assert!(memory_has(edge, "red-77aa"));
    agents.set_rules(r#"key "other" { policy = "read" }"#);
    eventually("both templates say why", TIMEOUT, || match board() {
        board if board.matches(denied).count() == 2 => Ok(()),
        board => Err(board),
    });
    assert_eq!(text("own"), "color red-77aa", "the file stays");
    let keys = edge.client().get("/status").unwrap().json()["keys"].clone();
    assert_eq!(keys, json!(0), "nothing is held any more");
    wait_until_wiped(edge, "red-77aa");
    wait_until_wiped(edge, "blue-5e1f");
}

#[test]
fn an_edge_holds_the_services_of_its_policies_and_a_server_answers_for_the_others() {
    let agents = RestrictedCluster::start();
    let (there, edge) = (agents.manager(), &agents.edge);
    let here = there.at(&edge.spec.loopback.http());
    agents.set_rules(r#"service "api" { policy = "read" }"#);
    agents.register("api", "shown-41d0");
    agents.register("billing", "hidden-93fe");
    // A consistent read returns once the edge has every change up to here.
    assert_eq!(here.get("/v1/query?consistent").unwrap().status, 200);
    let first = here.get("/v1/health/service/api").unwrap();
    assert!(memory_has(edge, "shown-41d0"));
    assert!(!memory_has(edge, "hidden-93fe") && !memory_has(edge, "host-billing"));
    assert_eq!(here.get("/status").unwrap().json()["holds_whole_catalog"], false);

    // Not even a management token adds to the rights of the edge.
    let own = here.put("/v1/agent/service/register", r#"{"Name": "billing", "Port": 2}"#);
    assert_eq!(own.unwrap().status, 403);
    assert_eq!(there.put("/v1/session/create", "{}").unwrap().status, 200);
    for path in [
        "/v1/health/service/api",
        "/v1/catalog/service/api",
        "/v1/health/service/billing",
        "/v1/health/service/none",
        "/v1/catalog/services",
        "/v1/catalog/nodes",
        "/v1/catalog/node/host-billing",
        "/v1/health/state/any",
        "/v1/session/list",
    ] {
        let [here, there] = [&here, &there].map(|client| client.get(path).unwrap());
        assert_eq!((here.status, here.text()), (200, there.text()), "{path}");
        assert_eq!(here.header("x-consul-index"), there.header("x-consul-index"), "{path}");
    }
    let as_app = edge.client().with_token(&agents.app).get("/v1/health/service/billing");
    assert_eq!(as_app.unwrap().json(), json!([]), "the caller's token decides");

    agents.server.pause();
    assert_eq!(here.get("/v1/health/service/api?stale").unwrap().text(), first.text());
    agents.server.resume();
    agents.set_rules("");
    wait_until_wiped(edge, "shown-41d0");
    wait_until_wiped(edge, "hidden-93fe");
}

#[test]
#[ignore = "needs dig"]
fn dns_upstreams_and_templates_do_not_take_a_denied_service_for_a_missing_one() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("out");
    let agents = RestrictedCluster::launch(|spec| {
        let (ip, file) = (spec.loopback.0, file.display());
        let yaml = format!(
            "upstreams: [{{ service: api, listen: '{ip}:9001', protocol: http }}]\n\
             templates: [{{ contents: '{{{{ service(\"api\") | length }}}}', destination: {file} }}]"
        );
        if spec.server { spec } else { spec.with(&yaml) }
    });
    let ip = agents.edge.spec.loopback.0;
    let here = agents.manager().at(&agents.edge.spec.loopback.http());
    let shows = |expected: &str, text: &dyn Fn() -> Result<String, String>| {
        eventually(expected, TIMEOUT, || {
            text().and_then(|text| match text.contains(expected) {
                true => Ok(()),
                false => Err(text),
            })
        });
    };
    let dig = |name: &str| run("dig", &[&format!("@{ip}"), "-p", "8600", name]);
    agents.register("api", "v1");
    agents.set_rules(r#"service_prefix "a" { policy = "read" }"#);
    agents.edge.wait_ready();
    let token = json!({ "Token": agents.manager }).to_string();
    assert_eq!(here.put("/v1/agent/token/dns", token).unwrap().status, 200);
    shows("127.0.0.9", &|| dig("api.service.remora"));
    shows("NXDOMAIN", &|| dig("absent.service.remora"));

    agents.set_rules("");
    for name in ["api.service.remora", "host-api.node.remora", "-x127.0.0.9"] {
        shows("REFUSED", &|| dig(name));
    }
    let denied = "do not let it read the service";
    shows(denied, &|| Ok(here.at(&format!("{ip}:9001")).get("/")?.text()));
    shows(&format!(r#"{denied} \"api\""#), &|| Ok(here.get("/status")?.text()));
    assert_eq!(fs::read_to_string(&file).unwrap(), "1", "the file stays");
}

#[test]
fn a_list_in_a_template_follows_the_services_that_remain_readable() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("out");
    let contents = "{% for s in services() %}{{ s.name }}={{ s.tags | join }};{% endfor %}";
    let yaml = format!("templates: {}", json!([{ "contents": contents, "destination": file }]));
    let agents =
        RestrictedCluster::start_with(|spec| if spec.server { spec } else { spec.with(&yaml) });
    let await_file = |expected: &str| {
        eventually(expected, TIMEOUT, || match fs::read_to_string(&file) {
            Ok(text) if text == expected => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    for service in ["api", "auth", "db"] {
        agents.register(service, "v1");
    }
    agents.set_rules(r#"service_prefix "a" { policy = "read" }"#);
    await_file("api=v1;auth=v1;");
    agents.set_rules(r#"service "api" { policy = "read" }"#);
    agents.register("api", "v2");
    await_file("api=v2;");
}

#[test]
fn deregister_spares_an_instance_on_a_node_that_the_token_cannot_read() {
    let cluster = RestrictedCluster::start();
    let manager = cluster.manager();
    let token = create_token(&manager, "db", r#"service "db" { policy = "write" }"#);
    let deregister = format!("remora deregister db --token {token}");
    let count = || manager.get("/v1/catalog/service/db").unwrap().json().as_array().unwrap().len();
    let elsewhere =
        json!({ "Node": "far", "Address": "127.0.0.9", "Service": { "Service": "db" } });
    assert_eq!(manager.put("/v1/catalog/register", elsewhere.to_string()).unwrap().status, 200);
    for agent in [&cluster.server, &cluster.edge] {
        assert!(fails(agent, &deregister).1.contains("--any-node"));
    }
    assert_eq!(count(), 1);
    run_ok(&cluster.server, &format!("{deregister} --any-node"));
    assert_eq!(count(), 0);

    let own = json!({ "Name": "db" }).to_string();
    assert_eq!(manager.put("/v1/agent/service/register", own).unwrap().status, 200);
    run_ok(&cluster.server, &deregister);
    assert_eq!(count(), 0);
}
