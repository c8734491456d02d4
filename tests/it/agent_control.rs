//! Control of a running agent: leave, reload, log streaming, status.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::process::Command;
use std::time::Duration;

use rustix::fs::OFlags;

use remora_testkit::{Agent, AgentSpec, Client, Cluster, eventually};

use crate::edge_routes::requests::Sample;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the ids of the services that are registered with an agent.
fn services(agent: &Agent) -> Vec<String> {
    let json = agent.client().get("/v1/agent/services").unwrap().json();
    json.as_object().unwrap().keys().cloned().collect()
}

fn nodes(agent: &Agent) -> Vec<String> {
    let json = agent.client().get("/v1/catalog/nodes").unwrap().json();
    let names = json.as_array().unwrap().iter().map(|node| node["Node"].as_str().unwrap());
    names.map(str::to_owned).collect()
}

#[test]
fn an_edge_that_leaves_deregisters_its_node_and_exits() {
    let server = Agent::start(AgentSpec::server("stays"));
    let mut edge = Agent::start(AgentSpec::edge("leaves", vec![server.spec.loopback.peer()]));
    edge.client().put("/v1/agent/service/register", r#"{"Name":"web"}"#).unwrap();
    assert_eq!(nodes(&server), ["leaves", "stays"]);
    let response = edge.client().put("/v1/agent/leave", "").unwrap();
    assert_eq!((response.status, response.text().as_str()), (200, ""));
    assert!(edge.ended().success(), "{}", edge.log());
    assert_eq!(nodes(&server), ["stays"]);
    let left = server.client().get("/v1/catalog/service/web").unwrap();
    assert_eq!(left.text(), "[]");
    // The agent is listed as left until the leader removes it or an operator prunes it.
    let members = || server.client().get("/v1/agent/members").unwrap().json();
    let status = |name: &str| {
        let members = members();
        let mut all = members.as_array().unwrap().iter();
        all.find(|member| member["Name"] == name).map(|member| member["Status"].clone())
    };
    assert_eq!(status("leaves"), Some(3.into()));
    let pruned = server.client().put("/v1/agent/force-leave/leaves?prune", "").unwrap();
    assert_eq!((pruned.status, status("leaves")), (200, None));
}

#[test]
fn a_server_that_leaves_is_removed_and_the_others_continue() {
    let mut cluster = Cluster::of(3);
    let at = cluster.leader();
    let mut leaving = cluster.servers.remove(at);
    let response = leaving.client().put("/v1/agent/leave", "").unwrap();
    assert_eq!(response.status, 200, "{}", response.text());
    assert!(leaving.ended().success(), "{}", leaving.log());
    cluster.wait_voters(2);
    let other = &cluster.servers[0];
    assert!(!nodes(other).contains(&leaving.spec.name));
    assert_eq!(other.client().put("/v1/kv/a", "1").unwrap().text(), "true");
}

#[test]
fn a_single_server_that_leaves_stops_and_keeps_its_data() {
    let mut agent = Agent::start(AgentSpec::server("alone"));
    agent.client().put("/v1/kv/kept", "1").unwrap();
    agent.client().put("/v1/agent/service/register", r#"{"Name":"web"}"#).unwrap();
    assert_eq!(agent.client().put("/v1/agent/leave", "").unwrap().status, 200);
    assert!(agent.ended().success(), "{}", agent.log());
    agent.start_again();
    assert_eq!(agent.client().get("/v1/kv/kept?raw").unwrap().text(), "1");
    assert_eq!(services(&agent), ["web"]);
}

#[test]
fn a_reload_applies_changed_services() {
    let spec = AgentSpec::server("told");
    let agent = Agent::start(spec.with("services: [{ name: a }, { name: b, port: 1 }]"));
    let client = agent.client();
    client.put("/v1/agent/service/register", r#"{"Name":"by-api"}"#).unwrap();
    let file = agent.path("remora.yaml");
    let before = fs::read_to_string(&file).unwrap();
    let rewrite = |to: &str| {
        let text = before.replace("{ name: a }, { name: b, port: 1 }", to);
        fs::write(&file, text).unwrap();
    };
    rewrite("{ name: b, port: 2 }, { name: c, checks: [{ ttl: 1m }] }");
    let response = client.put("/v1/agent/reload", "").unwrap();
    assert_eq!((response.status, response.text().as_str()), (200, ""));
    assert_eq!(services(&agent), ["b", "by-api", "c"]);
    let b = client.get("/v1/catalog/service/b").unwrap().json();
    assert_eq!(b[0]["ServicePort"], 2);
    assert!(client.get("/v1/agent/checks").unwrap().text().contains("service:c"));
    // SIGHUP reloads the config, too. The status names changes that need a restart.
    rewrite(
        "{ name: c }]\nexec_checks: true\nmeta: { a: b }\nlocality: { region: r }\nupstreams: [",
    );
    agent.signal("-HUP");
    // The warning is the last step of a reload. The services change earlier.
    let warning = "meta, locality, exec_checks: changed, but needs a restart to take effect";
    eventually("the second reload has ended", TIMEOUT, || {
        let status = client.get("/status")?.text();
        if status.contains(warning) { Ok(()) } else { Err(status) }
    });
    assert_eq!(services(&agent), ["by-api", "c"]);
    assert_eq!(client.get("/v1/agent/checks").unwrap().text(), "{}");
    // An invalid config changes nothing.
    rewrite("{ name: c, port: nonsense }");
    let refused = client.put("/v1/agent/reload", "").unwrap();
    assert!(refused.status == 500 && refused.text().contains("port"), "{}", refused.text());
    assert_eq!(services(&agent), ["by-api", "c"]);
}

#[test]
fn a_reload_applies_upstreams_or_changes_nothing() {
    let spec = AgentSpec::server("proxies");
    let (ip, loopback) = (spec.loopback.0, spec.loopback);
    // The instance is the agent itself.
    let agent = Agent::start(spec.with("services: [{ name: web, port: 8500 }]"));
    let (client, file) = (agent.client(), agent.path("remora.yaml"));
    let before = fs::read_to_string(&file).unwrap();
    let reload = |text: String| {
        fs::write(&file, text).unwrap();
        let response = client.put("/v1/agent/reload", "").unwrap();
        (response.status, response.text())
    };
    let upstream = |port| format!("{{ service: web, listen: \"{ip}:{port}\", protocol: http }}");
    assert_eq!(reload(format!("{before}\nupstreams: [{}]\n", upstream(9001))).0, 200);
    let through = Client::new(&format!("{ip}:9001"));
    assert_eq!(through.get("/livez").unwrap().status, 200);
    assert!(client.get("/status").unwrap().text().contains(&format!("{ip}:9001")));
    let taken = loopback.http().rsplit_once(':').unwrap().1.to_owned();
    let renamed = before.replace("name: web", "name: other");
    let wrong = format!("{renamed}\nupstreams: [{}]\n", upstream(taken.parse().unwrap()));
    let (status, text) = reload(wrong);
    assert!(status == 500 && text.contains("upstreams[0].listen"), "{text}");
    agent.wait_for_log("cannot reload the config: the old one stays in use");
    assert_eq!(services(&agent), ["web"]);
    assert_eq!(through.get("/livez").unwrap().status, 200);
    assert_eq!(reload(before).0, 200);
    eventually("nobody listens any more", TIMEOUT, || match through.get("/livez") {
        Ok(answer) => Err(format!("{}: {}", answer.status, answer.text())),
        Err(_) => Ok(()),
    });
}

/// Restarts the agent and blocks its startup, as a long log would: a named pipe replaces its key
/// file. The agent continues once the key is written to the pipe. Returns the pipe and the key.
fn restart_blocked(agent: &mut Agent) -> (File, Vec<u8>) {
    assert!(agent.stop().success(), "{}", agent.log());
    let (path, saved_key) = (agent.path("data/agent.key"), agent.path("agent.key"));
    fs::rename(&path, &saved_key).unwrap();
    let made = Command::new("mkfifo").args(["-m", "600"]).arg(&path).status().unwrap();
    assert!(made.success());
    agent.launch_again();
    let pipe = eventually("the agent opens its key file", TIMEOUT, || {
        // With `O_NONBLOCK`, opening a pipe without a reader fails instead of blocking.
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        let opened = File::options().write(true).custom_flags(flags).open(&path);
        opened.map_err(|error| format!("{error}: {}", agent.log()))
    });
    fs::rename(&saved_key, &path).unwrap();
    (pipe, fs::read(&path).unwrap())
}

#[test]
fn a_stop_signal_during_startup_stops_the_agent() {
    let mut agent = Agent::start(AgentSpec::server("early"));
    let pipe = restart_blocked(&mut agent);
    assert!(agent.stop().success(), "{}", agent.log());
    drop(pipe);
}

#[test]
fn a_sighup_during_startup_reloads_the_config_afterwards() {
    let mut agent = Agent::start(AgentSpec::server("keen").with("services: [{ name: old }]"));
    let (mut pipe, key) = restart_blocked(&mut agent);
    let file = agent.path("remora.yaml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("name: old", "name: new")).unwrap();
    agent.signal("-HUP");
    pipe.write_all(&key).unwrap();
    drop(pipe);
    agent.wait_ready();
    eventually("the services of the new config", TIMEOUT, || {
        let now = services(&agent);
        if now == ["new"] { Ok(()) } else { Err(format!("{now:?}: {}", agent.log())) }
    });
}

#[test]
fn join_succeeds_only_for_an_address_of_the_same_cluster() {
    let server = Agent::start(AgentSpec::server("here"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    let stranger = Agent::start(AgentSpec::server("elsewhere"));
    let join = |from: &Agent, to: &str| {
        let response = from.client().put(&format!("/v1/agent/join/{to}"), "").unwrap();
        (response.status, response.text())
    };
    let peer = |agent: &Agent| agent.spec.loopback.peer();
    for from in [&server, &edge] {
        assert_eq!(join(from, &peer(&server)), (200, String::new()));
        let ip = server.spec.loopback.0.to_string();
        assert_eq!(join(from, &ip), (200, String::new()), "the port is optional");
        let (status, text) = join(from, &peer(&stranger));
        assert!(status == 500 && text.contains("* Failed to join"), "{text}");
        let (status, text) = join(from, &format!("{ip}:1"));
        let refused = format!("Failed to join {ip}: dial tcp {ip}:1: connect: connection refused");
        assert!(status == 500 && text.contains(&refused), "{text}");
    }
}

#[test]
fn the_log_is_streamed_at_the_requested_level() {
    let agent = Agent::start(AgentSpec::server("talks").with_args(&["--log", "warn"]));
    let target = "/v1/agent/monitor?loglevel=info".to_owned();
    let request = Sample { method: "GET", target, body: Vec::new() };
    let mut lines = BufReader::new(request.open(&agent.spec.loopback.http(), "")).lines();
    // The stream has only the lines that are logged after its response has begun.
    assert_eq!(lines.next().unwrap().unwrap(), "HTTP/1.1 200 OK");
    let _guest = Agent::start(AgentSpec::edge("guest", vec![agent.spec.loopback.peer()]));
    let line = lines.map_while(Result::ok).find(|line| line.contains("agent joined"));
    let line = line.expect("a line about the guest");
    let begin = "Z [INFO]  cluster.server.join_server: agent joined: ";
    assert!(line.contains(begin) && line.contains("name=guest"), "{line}");
    assert!(!agent.log().contains("agent joined"), "its own log is as quiet as before");
}

#[test]
fn a_reload_by_signal_fails_unless_the_whole_config_is_applied() {
    let runtime = tempfile::tempdir().unwrap();
    let variable = format!("RUNTIME_DIRECTORY={}", runtime.path().display());
    let spec = AgentSpec { before: format!("export {variable}"), ..AgentSpec::server("one") };
    let agent = Agent::start(spec);
    let path = agent.path("remora.yaml");
    let config = fs::read_to_string(&path).unwrap();
    for (line, expected) in [
        ("services: [{ name: db }]", "reloaded\nexit 0"),
        ("unknown: key", "unknown"),
        ("exec_checks: true", "needs a restart to take effect\nexit 1"),
    ] {
        fs::write(&path, format!("{config}\n{line}\n")).unwrap();
        let script = format!(
            "{variable} remora reload --pid {} 2>&1 && c=0 || c=$?; echo exit $c",
            agent.pid()
        );
        let output = remora_testkit::run_ok(&agent, &script);
        assert!(output.contains(expected), "{line}: {output}");
    }
}
