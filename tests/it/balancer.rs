//! The local balancer with real servers and real clients, under load and fault.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use remora_testkit::{
    Agent, AgentSpec, App, Calls, Client, Nginx, Process, eventually, paths, run, send_signal,
};

use crate::socket_store::with_service_manager;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Registers an instance without a health check, so that only failed requests can reveal its state.
fn register(agent: &Agent, service: &str, id: &str, port: u16) {
    let ip = agent.spec.loopback.0;
    let body = format!(
        "{{\"Name\": \"{service}\", \"ID\": \"{id}\", \"Address\": \"{ip}\", \"Port\": {port}}}"
    );
    let answer = agent.client().put("/v1/agent/service/register", body).unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
}

/// Waits until the upstreams have this many instances, ejected or not.
fn wait_for_instances(agent: &Agent, count: usize) {
    eventually("the instances are known", TIMEOUT, || {
        let status = agent.client().get("/status")?.json();
        let rows = status["upstreams"].as_array().cloned().unwrap_or_default();
        let known = rows.iter().filter(|row| row["state"] != "none").count();
        if known == count { Ok(()) } else { Err(status["upstreams"].to_string()) }
    });
}

#[test]
fn calls_without_an_instance_appear_in_the_status_and_the_command() {
    let spec = AgentSpec::server("one");
    let ip = spec.loopback.0;
    let yaml = format!(
        "upstreams:\n\
         - {{ service: db, listen: \"{ip}:9001\", connect_timeout: 100ms }}\n\
         - {{ service: pay, listen: \"{ip}:9002\", connect_timeout: 100ms, protocol: http }}"
    );
    let agent = Agent::start(spec.with(&yaml));
    for _ in 0..3 {
        // The connection is reset, possibly before `connect` returns.
        let _ = TcpStream::connect((ip, 9001));
        assert_eq!(Client::new(&format!("{ip}:9002")).get("/").unwrap().status, 503);
    }
    eventually("the calls are counted", TIMEOUT, || {
        let status = agent.client().get("/status")?.json();
        let totals = &status["upstream_totals"];
        let is_counted = totals[0]["recent_errors"] == 3 && totals[1]["recent_errors"] == 3;
        if is_counted { Ok(()) } else { Err(totals.to_string()) }
    });
    let address = agent.spec.loopback.http();
    let table = run(paths::program(), &["upstreams", "--http-addr", &address]).unwrap();
    assert_eq!(table.matches("3 calls got no instance").count(), 2, "{table}");
}

#[test]
fn a_dead_instance_hardly_affects_calls() {
    let spec = AgentSpec::server("one");
    let ip = spec.loopback.0;
    let yaml = format!("upstreams: [{{ service: web, listen: \"{ip}:9001\", protocol: http }}]");
    let agent = Agent::start(spec.with(&yaml));
    let mut apps: Vec<App> =
        (0..3).map(|n| App::start(&format!("web-{n}"), ip, 8080 + n)).collect();
    (0..3).for_each(|n| register(&agent, "web", &format!("web-{n}"), 8080 + n));
    wait_for_instances(&agent, 3);
    let clients = 16;
    let calls = Calls::start(&format!("http://{ip}:9001/who"), clients);
    calls.wait_for_answers(200);
    let address = agent.spec.loopback.http();
    let count_ejected = || {
        let table = run(paths::program(), &["upstreams", "--http-addr", &address]);
        table.unwrap().matches("ejected").count()
    };

    apps[0].kill();
    eventually("the instance is ejected", TIMEOUT, || {
        if count_ejected() == 1 { Ok(()) } else { Err("it is not".to_owned()) }
    });
    calls.wait_for_answers(100);
    let failed = calls.failed();
    assert!(failed.len() <= clients, "only the requests in flight may fail: {failed:?}");
}

#[test]
fn no_call_is_lost_while_instances_and_the_agent_are_replaced() {
    let spec = AgentSpec::server("one");
    let ip = spec.loopback.0;
    let yaml = format!(
        "upstreams: [{{ service: web, listen: \"{ip}:9001\", protocol: http, drain: 1s }}]"
    );
    let dir = tempfile::tempdir().unwrap();
    let pidfile = dir.path().join("pid");
    let mut agent = Agent::start(with_service_manager(spec.with(&yaml), &pidfile));
    let pid = || fs::read_to_string(&pidfile).unwrap();
    let mut old = App::start("old", ip, 8080);
    register(&agent, "web", "old", 8080);
    wait_for_instances(&agent, 1);
    let calls = Calls::start(&format!("http://{ip}:9001/who"), 8);
    let begun = Instant::now();
    let happened = |what: &str| println!("{:?}: {what}", begun.elapsed());

    // The instances are replaced: a new one is registered, the old one is withdrawn, then it ends.
    let _new = App::start("new", ip, 8081);
    register(&agent, "web", "new", 8081);
    wait_for_instances(&agent, 2);
    let answer = agent.client().put("/v1/agent/service/deregister/old", "").unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
    wait_for_instances(&agent, 1);
    // An app ends once it has answered its requests in flight.
    calls.wait_for_requests_in_flight();
    old.kill();
    happened("the old instance has ended");

    // The agent is replaced, twice: the second time with a socket that it has inherited.
    for _ in 0..2 {
        let (running, answered) = (pid(), calls.answered());
        happened("the agent is told to stop");
        send_signal("-TERM", &running).unwrap();
        eventually("another process runs", TIMEOUT, || {
            if pid() == running { Err("the old one runs".to_owned()) } else { Ok(()) }
        });
        agent.wait_ready();
        eventually("calls are answered", TIMEOUT, || {
            if calls.answered() > answered + 100 { Ok(()) } else { Err(agent.log()) }
        });
    }
    let (answered, failed) = calls.stop();
    let failed: Vec<_> = failed.into_iter().map(|(at, why)| (at - begun, why)).collect();
    assert!(failed.is_empty(), "{answered} answered, failed: {failed:?}");
    assert!(agent.stop().success());
}

#[test]
fn a_cluster_outage_does_not_affect_calls() {
    let mut server = Agent::start(AgentSpec::server("server"));
    let edge = AgentSpec::edge("edge", vec![server.spec.loopback.peer()]);
    let ip = edge.loopback.0;
    let yaml = format!("upstreams: [{{ service: web, listen: \"{ip}:9001\", protocol: http }}]");
    let edge = Agent::start(edge.with(&yaml));
    let _app = App::start("web", ip, 8080);
    register(&edge, "web", "web", 8080);
    wait_for_instances(&edge, 1);
    let calls = Calls::start(&format!("http://{ip}:9001/who"), 4);
    server.kill();
    // Longer than the heartbeat TTL, after which the cluster considers an agent dead.
    std::thread::sleep(Duration::from_secs(6));
    calls.wait_for_answers(100);
    let (answered, failed) = calls.stop();
    assert!(failed.is_empty(), "{answered}, {failed:?}");
}

/// An etcd server, which speaks gRPC.
fn start_etcd(dir: &std::path::Path, address: &str, peer: &str) -> Process {
    let (client, peer) = (format!("http://{address}"), format!("http://{peer}"));
    Process::spawn(
        Command::new("etcd")
            .arg("--data-dir")
            .arg(dir.join(address))
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &format!("default={peer}")])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null()),
    )
}

#[test]
#[ignore = "needs etcd and etcdctl"]
fn grpc_is_balanced_per_call() {
    let agent = AgentSpec::server("one");
    let ip = agent.loopback.0;
    let yaml = format!(
        "upstreams: [{{ service: etcd, listen: \"{ip}:9001\", protocol: http, balance: round_robin }}]"
    );
    let agent = Agent::start(agent.with(&yaml));
    let dir = tempfile::tempdir_in(Agent::memory()).unwrap();
    // Two independent etcd servers, so that each response shows which one sent it.
    let _servers = [2379, 3379].map(|port| {
        let server = start_etcd(dir.path(), &format!("{ip}:{port}"), &format!("{ip}:{}", port + 1));
        let own = format!("--endpoints=http://{ip}:{port}");
        eventually("etcd serves", TIMEOUT, || {
            run("etcdctl", &[&own, "put", "who", &port.to_string()]).map(|_| ())
        });
        register(&agent, "etcd", &port.to_string(), port);
        server
    });
    wait_for_instances(&agent, 2);
    let through = format!("--endpoints=http://{ip}:9001");
    let etcdctl = |args: &[&str]| run("etcdctl", &[&[&*through], args].concat());
    let seen: BTreeSet<String> =
        (0..4).map(|_| etcdctl(&["get", "who", "--print-value-only"]).unwrap()).collect();
    assert_eq!(seen.len(), 2, "{seen:?}");
    // A watch is a bidirectional stream, which stays open as long as the client wants.
    let mut watch = Process::spawn(
        Command::new("etcdctl")
            .args([&*through, "watch", "key", "--", "sh", "-c", "kill $PPID"])
            .stdout(Stdio::null()),
    );
    eventually("the watch hears of a change", TIMEOUT, || {
        for port in [2379, 3379] {
            run("etcdctl", &[&format!("--endpoints=http://{ip}:{port}"), "put", "key", "x"])?;
        }
        match watch.try_wait().map_err(|error| error.to_string())? {
            Some(_) => Ok(()),
            None => Err("it runs".to_owned()),
        }
    });
    let metrics = agent.client().get("/metrics").unwrap().text();
    let counted = metrics.lines().find(|line| {
        line.starts_with("remora_proxy_grpc_calls_total") && line.contains("code=\"OK\"")
    });
    assert!(counted.is_some(), "{metrics}");
}

#[test]
#[ignore = "needs curl and nginx"]
fn clients_of_http2_and_websockets_are_served_by_common_servers() {
    let agent = AgentSpec::server("one");
    let ip = agent.loopback.0;
    let yaml = format!(
        "upstreams:\n  - {{ service: web, listen: \"{ip}:9001\", protocol: http }}\n  \
         - {{ service: \"*\", listen: \"{ip}:9002\", protocol: http }}"
    );
    let agent = Agent::start(agent.with(&yaml));
    let dir = tempfile::tempdir().unwrap();
    let conf = dir.path().join("nginx.conf");
    let private = Nginx::private_paths(dir.path());
    let path = dir.path().display();
    let text = format!(
        "pid {path}/pid;\nerror_log {path}/log;\nevents {{}}\nhttp {{\n  {private}\n  \
         server {{ listen {ip}:8080 http2; location / {{ return 200 \"two $server_protocol\"; }} }}\n  \
         server {{ listen {ip}:8081; location / {{ return 200 \"one $server_protocol\"; }} }}\n}}\n"
    );
    fs::write(&conf, text).unwrap();
    let _nginx = Nginx::start(&conf);
    // nginx with HTTP/2 in clear speaks nothing else, so each kind has a service of its own.
    for (service, port) in [("web", 8080), ("old", 8081)] {
        eventually("nginx serves", TIMEOUT, || {
            run("curl", &["-sS", "--http2-prior-knowledge", &format!("http://{ip}:{port}/")])
                .or_else(|_| run("curl", &["-sS", &format!("http://{ip}:{port}/")]))
        });
        register(&agent, service, service, port);
    }
    wait_for_instances(&agent, 1);
    let curl = |args: &[&str]| run("curl", &[&["-sS"], args].concat()).unwrap();
    let web = format!("http://{ip}:9001/");
    assert_eq!(curl(&["--http2-prior-knowledge", &web]), "two HTTP/2.0");
    // By name, as a forward proxy: an instance of HTTP/1 serves clients of both versions.
    let proxy = format!("http://{ip}:9002");
    assert_eq!(curl(&["-x", &proxy, "http://old.service.remora/"]), "one HTTP/1.1");
    let named = ["--http2-prior-knowledge", "-H", "Host: old", &proxy];
    assert_eq!(curl(&named), "one HTTP/1.1");
    assert_eq!(curl(&["-p", "-x", &proxy, "http://old.service.remora/"]), "one HTTP/1.1");
    let unknown = Client::new(&format!("{ip}:9002")).get("/").unwrap();
    assert_eq!(unknown.status, 404, "{}", unknown.text());
    assert!(unknown.header("proxy-status").unwrap().contains("error=destination_not_found"));

    let echo = concat!(env!("CARGO_MANIFEST_DIR"), "/it/clients/websocket.py");
    let _server = start_server("python3", &[echo, "server", &ip.to_string(), "8082"]);
    register(&agent, "chat", "chat", 8082);
    eventually("the websocket client hears its echo", TIMEOUT, || {
        run("python3", &[echo, "client", &ip.to_string(), "9002", "chat.service.remora"])
    });
}

#[test]
#[ignore = "needs curl and nginx"]
fn tls_on_both_sides_brings_large_bodies_to_slow_clients() {
    let mut spec = AgentSpec::server("one");
    let ip = spec.loopback.0;
    spec.http = format!("listen: [\"{ip}:8500\"], tls: {{ cert: s.crt, key: s.key }}");
    spec.before = "cd \"$(dirname \"$4\")\"".to_owned();
    let spec = spec.with(&format!(
        "upstreams:\n  - {{ service: web, listen: \"https://{ip}:9001\", protocol: http, \
         tls: {{ ca: s.crt, server_name: localhost }} }}"
    ));
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().display();
    let agent = Agent::launch_on(spec, |agent_dir| {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        for dir in [agent_dir, dir.path()] {
            fs::write(dir.join("s.crt"), made.cert.pem()).unwrap();
            fs::write(dir.join("s.key"), made.signing_key.serialize_pem()).unwrap();
            run("chmod", &["600", dir.join("s.key").to_str().unwrap()]).unwrap();
        }
    });
    agent.wait_ready();
    fs::write(dir.path().join("large"), vec![7; 8 << 20]).unwrap();
    run("chmod", &["-R", "a+rX", &path.to_string()]).unwrap();
    let conf = dir.path().join("nginx.conf");
    let private = Nginx::private_paths(dir.path());
    let text = format!(
        "pid {path}/pid;\nerror_log {path}/log;\nevents {{}}\nhttp {{\n  {private}\n  \
         server {{ listen {ip}:8443 ssl; ssl_certificate {path}/s.crt; \
         ssl_certificate_key {path}/s.key; root {path}; }}\n}}\n"
    );
    fs::write(&conf, text).unwrap();
    let _nginx = Nginx::start(&conf);
    register(&agent, "web", "web", 8443);
    wait_for_instances(&agent, 1);
    let url = format!("https://{ip}:9001/large");
    for version in ["--http1.1", "--http2"] {
        let mut args = vec!["-sSk", version, "--limit-rate", "8M", "--max-time", "50"];
        args.extend(["-o", "/dev/null", "-w", "%{http_code} %{size_download}", &url]);
        eventually("the file arrives", TIMEOUT, || {
            let curl_output = run("curl", &args)?;
            if curl_output == "200 8388608" { Ok(()) } else { Err(curl_output) }
        });
    }
}

/// Starts a server in a language that apps are written in.
fn start_server(program: &str, args: &[&str]) -> Process {
    Process::spawn(Command::new(program).args(args).stdin(Stdio::null()))
}

#[test]
#[ignore = "needs curl and Node.js"]
fn clients_reach_a_node_server_as_if_they_called_it_directly() {
    let spec = AgentSpec::server("one");
    let ip = spec.loopback.0;
    let yaml = format!("upstreams: [{{ service: web, listen: \"{ip}:9001\", protocol: http }}]");
    let agent = Agent::start(spec.with(&yaml));
    let clients = concat!(env!("CARGO_MANIFEST_DIR"), "/it/clients");
    let (script, host) = (format!("{clients}/server.js"), ip.to_string());
    let _server = start_server("node", &[&script, &host, "8080"]);
    let direct = format!("http://{ip}:8080/connection");
    eventually("the server serves", TIMEOUT, || run("curl", &["-sS", &direct]));
    register(&agent, "web", "web", 8080);
    wait_for_instances(&agent, 1);
    let url = |path: &str| format!("http://{ip}:9001/{path}");
    let curl = |args: &[&str]| run("curl", &[&["-sS", "--max-time", "50"], args].concat()).unwrap();

    // The connection to the instance outlives those of the clients.
    assert_eq!(curl(&[&url("connection")]), curl(&[&url("connection")]));

    for version in ["--http1.1", "--http2-prior-knowledge"] {
        let hinted = curl(&[version, "-i", &url("hints")]).to_lowercase();
        let (interim, response) = hinted.split_once("\r\n\r\n").unwrap();
        assert!(interim.contains(" 103 ") || interim.ends_with("rel=preload"), "{hinted}");
        assert!(response.ends_with("\r\n\r\nhinted"), "{hinted}");
        // Without `100 Continue`, curl would wait for longer than it may take.
        let upload = ["--expect100-timeout", "60", "-H", "Expect: 100-continue", "-d", "body"];
        assert_eq!(curl(&[&[version, &url("")], &upload[..]].concat()), "body");
        let sent = ["-w", "%{http_code} %{size_upload}", &url("refuse")];
        assert_eq!(curl(&[&[version], &upload[..], &sent].concat()), "413 0", "{version}");
    }

    let websocket = format!("{clients}/websocket.py");
    run("python3", &[&websocket, "client", &host, "9001", "web"]).unwrap();

    let mut stream = TcpStream::connect((ip, 9001)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(b"GET /events HTTP/1.1\r\nHost: web\r\n\r\n").unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "HTTP/1.1 200 OK");
    // The second event is sent only once the first one has arrived.
    for event in ["first", "second"] {
        curl(&["-d", event, &url("events")]);
        let expected = format!("data: {event}");
        assert!(lines.any(|line| line == expected));
    }
}

#[test]
fn a_stopping_agent_prefers_other_instances_to_its_own() {
    let spec = AgentSpec::server("one");
    let ip = spec.loopback.0;
    let [own, other] = [8001, 8002].map(|port| std::net::TcpListener::bind((ip, port)).unwrap());
    let agent = Agent::start(spec.with(&format!(
        "services: [{{ name: web, port: 8001 }}]\n\
         upstreams: [{{ service: web, listen: '{ip}:9000', drain: 60s, fallback: [{{ service: spare }}] }}]"
    )));
    let spare = serde_json::json!({ "Node": "two", "Address": ip, "Service": { "Service": "spare", "Port": 8002 } });
    agent.client().put("/v1/catalog/register", spare.to_string()).unwrap();
    let connect = || TcpStream::connect((ip, 9000)).unwrap();
    let _open = (connect(), own.accept().unwrap());
    agent.client().post("/admin/agent/drain", "").unwrap();
    agent.signal("-TERM");
    agent.wait_for_log("uses a fallback");
    let _new = (connect(), other.accept().unwrap());
}
