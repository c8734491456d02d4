//! The traffic, the files and the problems of all agents, as any server shows them.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use remora_testkit::{
    Agent, AgentSpec, App, Client, Cluster, eventually, fails, run_ok, tokens, wait_until,
};

use crate::edge_policies::RestrictedCluster;
use crate::run_process::RunProcess;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The reload fails for the color `bad`, and blocks while the file `hold` exists.
const TEMPLATE: &str = r#"templates:
  - contents: "{{ key('web/color') }}"
    destination: DIR/color
    reload: [sh, -c, "while test -e DIR/hold; do sleep 0.05; done; ! grep bad DIR/color && cp DIR/color DIR/loaded"]"#;

fn with_template(spec: AgentSpec, dir: &tempfile::TempDir) -> AgentSpec {
    spec.with(&TEMPLATE.replace("DIR", dir.path().to_str().unwrap()))
}

fn loaded(dir: &tempfile::TempDir) -> String {
    fs::read_to_string(dir.path().join("loaded")).unwrap_or_default()
}

/// Returns both outputs of a command, and its exit code on the last line.
fn output(agent: &Agent, command: &str) -> String {
    run_ok(agent, &format!("{command} 2>&1; echo \"exit $?\""))
}

fn assert_has(text: &str, parts: &[&str]) {
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in parts {
        assert!(words.contains(part), "no {part:?} in:\n{text}");
    }
}

/// Starts a relay, and returns the spec of an edge that will replicate from it.
fn start_relay(join: Vec<String>) -> (Agent, AgentSpec) {
    let spec = AgentSpec { token: tokens().relay.clone(), ..AgentSpec::edge("relay", join) };
    let relay = Agent::start(spec);
    let edge = AgentSpec::edge("far", vec![relay.spec.loopback.peer()]);
    (relay, edge)
}

fn get_complete(server: &Client, path: &str, agents: u64) -> Value {
    eventually("all agents answer", TIMEOUT, || {
        let page = server.get(path)?.json();
        if page["agents"]["reported"] == agents { Ok(page) } else { Err(page.to_string()) }
    })
}

#[test]
fn every_server_adds_up_the_calls_of_all_agents_without_writing_to_the_log() {
    let cluster = Cluster::of(3);
    let caller = |spec: AgentSpec| {
        let ip = spec.loopback.0;
        Agent::start(spec.with(&format!(
            "services: [{{ name: shop, port: 1 }}]\n\
             upstreams:\n\
             - {{ service: api, listen: \"{ip}:9000\", protocol: http }}\n\
             - {{ service: absent, listen: \"{ip}:9001\", protocol: http }}"
        )))
    };
    let backend = AgentSpec::edge("backend", cluster.peers());
    let _app = App::start("api", backend.loopback.0, 8080);
    let service =
        format!("services: [{{ name: api, address: {}, port: 8080 }}]", backend.loopback.0);
    let _backend = Agent::start(backend.with(&service));
    let near = caller(AgentSpec::edge("near", cluster.peers()));
    let (relay, far) = start_relay(cluster.peers());
    let far = caller(far);
    wait_until("an edge is behind the relay", || {
        far.client().get("/status").unwrap().json()["upstream"] == relay.spec.loopback.peer()
    });
    for agent in [&near, &far] {
        let call = |port| Client::new(&format!("{}:{port}", agent.spec.loopback.0)).get("/who");
        assert!((0..5).all(|_| call(9000).unwrap().status == 200));
        assert_eq!(call(9001).unwrap().status, 503);
    }

    let index = || cluster.servers[0].client().get("/status").unwrap().json()["index"].clone();
    let before = index();
    for server in &cluster.servers {
        let traffic = get_complete(&server.client(), "/status/cluster/traffic", 7);
        let fields = ["caller", "callee", "hosts", "requests", "errors", "level"];
        let rows = traffic["calls"].as_array().unwrap().iter();
        assert_eq!(
            json!(Vec::from_iter(rows.map(|row| fields.map(|field| &row[field])))),
            json!([["shop", "absent", 2, 2, 2, "critical"], ["shop", "api", 2, 10, 0, "passing"]])
        );
        assert!(traffic["calls"][1]["p99_ms"].is_f64(), "{traffic}");
    }
    let server = &cluster.servers[0];
    let details = get_complete(&server.client(), "/status/cluster/calls?caller=shop&callee=api", 7);
    assert_eq!([&details["hosts"][0]["requests"], &details["hosts"][1]["requests"]], [5, 5]);
    let instance = &details["instances"][0];
    assert_eq!((&instance["node"], &instance["requests"]), (&json!("backend"), &json!(10)));
    assert_eq!(index(), before);

    let table = run_ok(server, "remora upstreams --all");
    assert_has(
        &table,
        &["shop absent 2", "100.0% - - critical: no instance on 2 of 2", "shop api 2"],
    );
    assert!(!run_ok(server, "remora upstreams --all api").contains("absent"));
    assert_has(&fails(&near, "remora upstreams --all").1, &["this command needs a server"]);
}

#[test]
fn a_wait_ends_when_every_agent_has_reloaded_and_not_before() {
    let cluster = Cluster::of(3);
    let server = &cluster.servers[1];
    run_ok(server, "remora kv put web/color blue");
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut near = Agent::start(with_template(AgentSpec::edge("near", cluster.peers()), &dirs[0]));
    let (_relay, far) = start_relay(cluster.peers());
    let far = Agent::start(with_template(far, &dirs[1]));

    for color in ["green", "red"] {
        run_ok(server, &format!("remora kv put web/color {color} && remora files --wait 60s"));
        assert_eq!(dirs.each_ref().map(loaded), [color; 2]);
    }

    let hold = dirs[1].path().join("hold");
    fs::write(&hold, "").unwrap();
    run_ok(server, "remora kv put web/color grey");
    wait_until("one agent is pending", || {
        run_ok(server, "remora files").contains("waiting for its reload")
            && loaded(&dirs[0]) == "grey"
    });
    let held = output(server, "remora files --wait 4s");
    assert_has(&held, &["waiting: ", "far pending waiting for its reload", "timed out", "exit 1"]);
    fs::remove_file(&hold).unwrap();

    let failed = output(server, "remora kv put web/color bad && remora files --wait 60s");
    assert_has(&failed, &["failed reload failed: ", "exit 1"]);
    assert!(!failed.contains("timed out"), "{failed}");
    run_ok(server, "remora kv put web/color blue && remora files --wait 60s --key web/color");
    assert_eq!(dirs.each_ref().map(loaded), ["blue"; 2]);
    let mistyped = output(server, "remora files --wait 60s --key web/colour");
    assert_has(&mistyped, &["no agent has a file that matches", "exit 1"]);

    // It counts as alive at first, and later as unreachable. Neither is done.
    far.pause();
    assert_has(&output(server, "remora files --wait 1s"), &["far ", "timed out", "exit 1"]);
    wait_until("it is unreachable", || output(server, "remora files").contains("unreachable"));
    assert_has(&output(server, "remora files --wait 1s"), &["far is unreachable", "exit 1"]);
    far.resume();
    near.stop();
    assert_has(&run_ok(server, "remora files --wait 60s --ignore-stopped"), &["near stopped"]);
    assert_has(&output(server, "remora files --wait 1s"), &["near is stopped", "exit 1"]);
    run_ok(server, "remora force-leave --prune near && remora files --wait 60s");
}

#[test]
fn a_wait_ends_only_when_a_supervised_app_has_the_change() {
    let server = Agent::start(AgentSpec::server("server"));
    let template = "templates: [{ contents: \"{{ key('web/color') }}\", destination: color }]";
    // The old app ends only once the test lets it.
    let script = "trap 'until test -e end; do sleep 0.05; done; exit' TERM; \
                  echo $COLOR$(cat color 2> /dev/null); while :; do sleep 0.05; done";
    for (config, options) in [(template, &[][..]), ("", &["--env", "web/"])] {
        run_ok(&server, "remora kv put web/color blue");
        let options = [options, &["--on-change", "restart", "--grace", "5m"]].concat();
        let mut app = RunProcess::start(&server, config, &options, &["sh", "-c", script]);
        app.wait_for_output("blue");
        run_ok(&server, "remora files --wait 60s && remora kv put web/color red");
        assert_has(&output(&server, "remora files --wait 4s"), &["pending", "timed out", "exit 1"]);
        fs::write(app.path("end"), "").unwrap();
        run_ok(&server, "remora files --wait 60s");
        app.wait_for_output("red");
        app.signal("-TERM");
        app.code();
    }
}

#[test]
fn an_edited_template_is_live_only_when_a_supervised_app_has_it() {
    let server = Agent::start(AgentSpec::server("server"));
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("color.j2");
    fs::write(&source, "blue\n").unwrap();
    let config = format!("templates: [{{ source: {}, destination: color }}]", source.display());
    // The old app ends only once the test lets it.
    let script = "trap 'until test -e end; do sleep 0.05; done; exit' TERM; \
                  cat color; while :; do sleep 0.05; done";
    let options = ["--on-change", "restart", "--grace", "5m"];
    let app = RunProcess::start(&server, &config, &options, &["sh", "-c", script]);
    app.wait_for_output("blue");
    run_ok(&server, "remora files --wait 60s");
    fs::write(&source, "red\n").unwrap();
    run_ok(&server, &format!("remora reload --http-addr {}", app.http()));
    assert_has(&output(&server, "remora files --wait 4s"), &["pending", "timed out", "exit 1"]);
    fs::write(app.path("end"), "").unwrap();
    run_ok(&server, "remora files --wait 60s");
    app.wait_for_output("red");
}

#[test]
fn a_wait_for_a_key_ends_only_when_a_supervised_app_was_signalled() {
    let server = Agent::start(AgentSpec::server("server"));
    let ip = server.spec.loopback.0;
    // No signal is sent while the app is starting, which lasts until its check passes.
    let config = format!(
        "templates: [{{ contents: \"{{{{ key('web/color') }}}}\", destination: color }}]\n\
         services: [{{ name: web, checks: [{{ tcp: \"{ip}:8080\", interval: 1s }}] }}]"
    );
    let script = "trap 'cat color; echo' HUP; cat color; echo; while :; do sleep 0.05; done";
    run_ok(&server, "remora kv put web/color blue");
    let app = RunProcess::start(&server, &config, &["--on-change", "hup"], &["sh", "-c", script]);
    app.wait_for_output("blue");
    run_ok(&server, "remora kv put web/color red");
    let waited = output(&server, "remora files --key web/color --wait 4s");
    assert_has(&waited, &["signal or restart", "timed out", "exit 1"]);
    let _started = std::net::TcpListener::bind((ip, 8080)).unwrap();
    run_ok(&server, "remora files --key web/color --wait 60s");
    app.wait_for_output("red");
}

#[test]
fn a_wait_leaves_out_an_agent_whose_app_has_ended() {
    let dir = tempfile::tempdir().unwrap();
    let server = Agent::start(AgentSpec::server("server"));
    run_ok(&server, "remora kv put web/color blue");
    let peers = vec![server.spec.loopback.peer()];
    let _edge = Agent::start(with_template(AgentSpec::edge("edge", peers), &dir));
    let mut job = RunProcess::start(&server, "", &[], &["true"]);
    assert_eq!(job.code(), Some(0), "{}", job.read("log"));
    run_ok(&server, "remora kv put web/color red && remora files --wait 30s");
}

#[test]
fn an_edge_with_policies_confirms_writes_that_it_never_receives() {
    let dir = tempfile::tempdir().unwrap();
    let agents =
        RestrictedCluster::start_with(
            |spec| {
                if spec.server { spec } else { with_template(spec, &dir) }
            },
        );
    let run = |token: &str, script: &str| {
        output(&agents.server, &format!("export REMORA_TOKEN={token}; {script}"))
    };
    let changed = run(&agents.manager, "remora kv put web/color red && remora files --wait 60s");
    assert_has(&changed, &["exit 0"]);
    assert_eq!(loaded(&dir), "red");
    // The long poll of its keys would report the revision only after 10 s, so never for a key that
    // changes before each survey.
    let mut number = 0;
    let confirmed = (0..5).filter(|_| {
        number += 1;
        agents.manager().put("/v1/kv/db/password", number.to_string()).unwrap();
        agents.manager().get("/status/cluster/files").unwrap().json()["total"]["current"] == 1
    });
    assert!(confirmed.count() > 1);

    let manager = agents.manager();
    let token_for =
        |name: &str, rules: &str| crate::edge_policies::create_token(&manager, name, rules);
    let read = |subject: &str| format!("{subject} {{ policy = \"read\" }}\n");
    let observer = read("agent_prefix \"\"") + &read("node_prefix \"\"");
    let partial = token_for("partial", &(read("agent \"server\"") + &read("node_prefix \"\"")));
    let hidden = run(&partial, "remora files --wait 60s");
    assert_has(&hidden, &["ACLs hide some agents", "exit 1"]);
    assert!(!hidden.contains("color"), "{hidden}");
    assert_has(&run(&agents.app, "remora files"), &["permission denied", "exit 1"]);
    // Whoever may not read a file's keys cannot learn which they are.
    let other = token_for("other", &(observer + &read("key_prefix \"db/\"")));
    let of_key = |token: &str, key: &str| {
        get_complete(&manager.with_token(token), &format!("/status/cluster/files?key={key}"), 2)
    };
    assert_eq!(of_key(&agents.manager, "web/color")["files"][0]["uses_key"], true);
    assert_eq!(of_key(&agents.manager, "db/password")["files"], json!([]));
    assert_eq!(of_key(&other, "db/password")["files"][0]["uses_key"], false);
    let denied = manager.with_token(&other).get("/status/cluster/files?key=web/color").unwrap();
    assert_eq!(denied.status, 403);
    // A cause may name a service.
    let failed = run(&agents.manager, "remora kv put web/color bad && remora files --wait 60s");
    assert_has(&failed, &["failed reload failed"]);
    assert_has(&run(&other, "remora files"), &["failed the cause needs service:read"]);
}

#[test]
fn an_edge_with_a_token_waits_for_its_reload_slot() {
    let dir = tempfile::tempdir().unwrap();
    let config = "reloads: { app: { command: [cp, DIR/color, DIR/loaded], slots: 1 } }\n\
                  templates: [{ contents: \"{{ key('web/color') }}\", destination: DIR/color, reload: app }]"
        .replace("DIR", dir.path().to_str().unwrap());
    let agents =
        RestrictedCluster::start_with(|spec| if spec.server { spec } else { spec.with(&config) });
    let rules =
        r#"key_prefix "web/" { policy = "read" } key_prefix "remora/reload/" { policy = "write" }"#;
    let token = json!({ "Token": agents.app }).to_string();
    agents.set_rules(rules);
    let edge = agents.edge.client().with_token(&agents.manager);
    assert_eq!(edge.put("/v1/agent/token/default", token).unwrap().status, 200);
    let run = |script: &str| {
        run_ok(&agents.server, &format!("export REMORA_TOKEN={}; {script}", agents.manager))
    };
    run("remora files --wait 60s");

    // Fetching the keys of the queue makes the edge render the file again, so for a moment after it
    // has queued, the file is pending for another cause.
    let while_locked = "remora kv put web/color red; timeout 20 sh -c ' \
        until test $(remora kv ls remora/reload/app/ | wc -l) = 2; do sleep 0.1; done; \
        until remora files | grep reload; do sleep 0.1; done'";
    fs::write(agents.server.path("locked.sh"), while_locked).unwrap();
    assert_has(
        &run("remora lock remora/reload/app -- sh locked.sh"),
        &["pending waiting for its reload"],
    );
    run("remora files --wait 60s");
    assert_eq!(loaded(&dir), "red");
}

#[test]
fn a_server_shows_the_problem_of_another_server_until_it_is_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("ratio");
    let template = format!(
        "templates: [{{ contents: \"{{{{ 1 // (key_or('n', '1') | int) }}}}\", destination: {} }}]",
        file.display()
    );
    let cluster =
        Cluster::with(3, |index, spec| if index == 2 { spec.with(&template) } else { spec });
    let (first, name) = (&cluster.servers[0], &cluster.servers[2].spec.name);
    let await_status = |parts: &[&str]| {
        eventually("the status", TIMEOUT, || {
            let page = output(first, "remora status --check");
            if parts.iter().all(|part| page.contains(part)) { Ok(()) } else { Err(page) }
        });
    };
    // The first server has no join list, which is a warning.
    await_status(&["WARNING", "exit 1"]);
    run_ok(first, "remora kv put n 0");
    await_status(&[&format!("CRITICAL  File {}: on {name}: ", file.display()), "exit 2"]);
    run_ok(first, "remora kv put n 1");
    await_status(&["WARNING", "exit 1"]);
}
