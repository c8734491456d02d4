//! Bad configs, bad requests and garbage: each gets a clear error, without data loss or a crash.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::process::{Command, Stdio};
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, Loopback, OfflineTokens, dig, paths, tokens};

/// Runs the agent with a config that must not start. Returns its exit code and its standard error.
fn run_agent(yaml: &str) -> (i32, String) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let config = dir.path().join("remora.yaml");
    fs::write(&config, yaml).unwrap();
    let output = Command::new("timeout")
        .args(["20", paths::program(), "agent", "-c"])
        .arg(&config)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    (output.status.code().unwrap_or(-1), stderr)
}

#[test]
fn check_config_refuses_what_the_agent_would_refuse() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let config = dir.path().join("remora.yaml");
    for (yaml, word) in [
        ("services: [{ name: a }, { name: a }]\n", "services[a]"),
        ("templates: [{ contents: \"{{ x\", destination: /tmp/x }]\n", "contents for /tmp/x"),
        ("templates: [{ source: /nowhere.j2, destination: /tmp/x }]\n", "/nowhere.j2"),
        ("dns: { domains: [a..b] }\n", "dns.domains"),
        ("dns: { listen: [\"0.0.0.0:53\"] }\n", "dns.listen"),
    ] {
        fs::write(&config, format!("data_dir: /nowhere\n{yaml}")).unwrap();
        let mut check = Command::new(paths::program());
        let output = check.arg("check-config").arg(&config).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(2), "{yaml}{stderr}");
        assert!(stderr.contains("remora.yaml") && stderr.contains(word), "{yaml}{stderr}");
    }
}

#[test]
#[ignore = "needs namespaces"]
fn check_config_needs_no_default_route() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let config = dir.path().join("remora.yaml");
    let token = dir.path().join("token");
    let offline = OfflineTokens::generate();
    fs::write(&token, offline.edge.as_str()).unwrap();
    let yaml = format!("cluster: {{ join: ['s1.example:8300'], token_file: {token:?} }}\n");
    fs::write(&config, yaml).unwrap();
    let output = Command::new("unshare")
        .args(["--map-root-user", "--net", paths::program(), "check-config"])
        .arg(&config)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("no default route"), "{output:?}");
}

#[test]
fn a_bad_config_is_refused_with_the_line_and_the_key() {
    let cases: [(&str, &[&str]); 18] = [
        ("nodee: x\n", &["remora.yaml:1:", "nodee"]),
        ("node: a\ndns:\n  listn: []\n", &["remora.yaml:3:", "listn"]),
        ("services:\n  - name: web\n    port: eighty\n", &["remora.yaml:3:", "services[0].port"]),
        ("services:\n  - { name: web, port: 99999 }\n", &["remora.yaml:2:", "services[0].port"]),
        ("services:\n  - { port: 80 }\n", &["remora.yaml:2:", "services[0]", "name"]),
        (
            "services:\n  - name: web\n    checks:\n      - { interval: 5s }\n",
            &[
                "remora.yaml:4:",
                "services[0].checks[0]",
                "http, tcp, udp, grpc, h2ping, exec, alias and ttl",
            ],
        ),
        (
            "services:\n  - name: web\n    checks: [{ ttl: 15 }]\n",
            &["remora.yaml:3:", "services[0].checks[0]", "duration"],
        ),
        ("node: 'a b'\n", &["remora.yaml:1:", "node", "' '"]),
        ("upstreams: [{ service: x, listen: nowhere }]\n", &["upstreams[0].listen", "nowhere"]),
        ("http: { listen: [\"0.0.0.0:8500\"] }\n", &["http.listen", "http.insecure"]),
        ("http: { metrics_listen: ['*:8502'] }\n", &["http.metrics_listen", "http.insecure"]),
        ("http: { listen: [\"https://0.0.0.0:1\"] }\n", &["http.listen[0]", "needs http.tls"]),
        ("http: { tls: { cert: a, key: b } }\n", &["http.tls", "https://"]),
        (
            "data_dir: d\nhttp: { listen: [\"https://127.0.0.1:1\"], tls: { cert: a } }\n",
            &["http.tls", "key"],
        ),
        ("http: { listen: [\"unix:x\"] }\n", &["remora.yaml:1:", "http.listen[0]", "unix:/"]),
        ("dns: { listen: [\"0.0.0.0:8600\"] }\n", &["dns.listen", "dns.insecure"]),
        ("cluster: { insecure: true }\n", &["remora.yaml:1:", "insecure"]),
        (
            "data_dir: /nowhere\ncluster: { certificate_ttl: 1s }\n",
            &["cluster.certificate_ttl", "5s"],
        ),
    ];
    for (yaml, expected) in cases {
        let (code, stderr) = run_agent(yaml);
        assert_eq!(code, 2, "{yaml}: {stderr}");
        for part in expected {
            assert!(stderr.contains(part), "{yaml}: {part:?} is not in: {stderr}");
        }
    }
}

/// systemd restarts the agent after exit code 1, but not after 2, which reports an invalid config.
#[test]
fn a_missing_interface_is_not_a_config_error() {
    let (code, stderr) = run_agent("data_dir: /nowhere\ncluster: { advertise: later0 }\n");
    assert_eq!(code, 1, "{stderr}");
    assert!(stderr.contains("cluster.advertise") && stderr.contains("later0"), "{stderr}");
}

/// Secrets are often written after the agent was started.
#[test]
fn a_missing_file_is_not_a_config_error() {
    for (section, key) in [("cluster", "cluster.token_file"), ("acl", "acl.token_file")] {
        let yaml = format!("data_dir: /nowhere\n{section}: {{ token_file: /none }}\n");
        let (code, stderr) = run_agent(&yaml);
        assert_eq!(code, 1, "{stderr}");
        assert!(stderr.contains(key) && stderr.contains("/none"), "{stderr}");
    }
}

#[test]
fn a_missing_or_wrong_kind_of_join_token_is_a_config_error() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let token = dir.path().join("token");
    fs::write(&token, tokens().edge.as_str()).unwrap();
    let data = dir.path().join("data");
    let config = |token: &str| {
        let ip = Loopback::new().0;
        format!(
            "role: server\ndata_dir: {}\nhttp: {{ listen: [\"{ip}:8500\"] }}\n\
             cluster: {{ join: [\"{ip}:8301\"]{token} }}\n",
            data.display()
        )
    };
    for yaml in [config(""), config(&format!(", token_file: {}", token.display()))] {
        let (code, stderr) = run_agent(&yaml);
        assert_eq!(code, 2, "{stderr}");
        assert!(stderr.contains("cluster.token_file"), "{stderr}");
    }
}

#[test]
fn servers_that_bootstrap_together_need_the_offline_server_token() {
    let loopback = Loopback::new();
    let ip = loopback.0;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (data, token) = (dir.path().join("data"), dir.path().join("token"));
    let config = |token: &str| {
        format!(
            "node: one\ndata_dir: {}\ncluster:\n  bind: {ip}:8300\n  expect: 3\n  \
             join: [\"{ip}:8301\"]\n{token}http: {{ listen: [\"{ip}:8500\"] }}\n\
             dns: {{ listen: [\"{ip}:8600\"] }}\n",
            data.display()
        )
    };
    let (code, stderr) = run_agent(&config(""));
    assert_eq!(code, 2, "{stderr}");
    assert!(stderr.contains("cluster.token_file") && stderr.contains("join token"), "{stderr}");
    fs::write(&token, tokens().edge.as_str()).unwrap();
    let (code, stderr) = run_agent(&config(&format!("  token_file: {}\n", token.display())));
    assert_eq!(code, 2, "{stderr}");
    assert!(stderr.contains("cluster.expect"), "{stderr}");
    assert!(stderr.contains("remora join-token --offline"), "{stderr}");
    assert!(!data.join("identity").exists(), "nothing was begun");
}

#[test]
fn a_config_that_is_not_there_or_not_yaml_is_refused() {
    let absent = Command::new(paths::program())
        .args(["agent", "-c", "/nonexistent/remora.yaml"])
        .output()
        .unwrap();
    assert_eq!(absent.status.code(), Some(1), "it may come later");
    let stderr = String::from_utf8_lossy(&absent.stderr).into_owned();
    assert!(stderr.contains("/nonexistent/remora.yaml"), "{stderr}");
    let (code, stderr) = run_agent("{ [ not yaml");
    assert_eq!(code, 2, "{stderr}");
    assert!(stderr.contains("remora.yaml:1:"), "{stderr}");
}

#[test]
fn a_taken_port_and_an_unwritable_data_dir_are_named() {
    let loopback = Loopback::new();
    let taken = std::net::TcpListener::bind(loopback.http()).unwrap();
    let ip = loopback.0;
    let rest = format!(
        "cluster: {{ bind: \"{ip}:8300\" }}\nhttp: {{ listen: [\"{ip}:8500\"] }}\n\
         dns: {{ listen: [\"{ip}:8600\"] }}\n"
    );
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (code, stderr) =
        run_agent(&format!("data_dir: {}\n{rest}", dir.path().join("data").display()));
    assert_eq!(code, 1, "{stderr}");
    assert!(stderr.contains("http.listen") && stderr.contains("in use"), "{stderr}");
    drop(taken);

    // Root may write to any directory, so a file blocks the path.
    let file = dir.path().join("file");
    fs::write(&file, "").unwrap();
    let blocked = file.join("data");
    let (code, stderr) = run_agent(&format!("data_dir: {}\n{rest}", blocked.display()));
    assert_eq!(code, 1, "{stderr}");
    assert!(stderr.contains(blocked.to_str().unwrap()), "{stderr}");
}

#[test]
fn two_agents_cannot_share_a_data_dir() {
    let server = Agent::start(AgentSpec::server("first"));
    let loopback = Loopback::new();
    let ip = loopback.0;
    let (code, stderr) = run_agent(&format!(
        "node: first\ndata_dir: {}\ncluster: {{ bind: \"{ip}:8300\" }}\nhttp: {{ listen: [\"{ip}:8500\"] }}\n\
         dns: {{ listen: [\"{ip}:8600\"] }}\n",
        server.path("data").display()
    ));
    assert_eq!(code, 1, "{stderr}");
    assert!(stderr.contains("another"), "{stderr}");
    assert_eq!(server.client().get("/livez").unwrap().status, 200);
}

#[test]
fn bad_requests_get_a_status_and_a_reason() {
    let server = Agent::start(AgentSpec::server("asked"));
    let client = server.client();
    let register = "/v1/agent/service/register";
    let big = "x".repeat(512 * 1024 + 1);
    let cases: [(&str, &str, &str, u16, &str); 11] = [
        ("PUT", register, "", 400, "Request decode failed: EOF"),
        ("PUT", register, "{", 400, "unexpected EOF"),
        ("PUT", register, "{}", 400, "Missing service name"),
        ("PUT", register, r#"{"Name":"x","Nope":1}"#, 400, "unknown field \"Nope\""),
        ("PUT", register, r#"{"Name":"x","Port":"80"}"#, 400, "Port"),
        ("PUT", "/v1/agent/check/pass/none", "", 500, "none"),
        ("PUT", "/v1/kv/", "x", 400, "Missing key name"),
        ("PUT", "/v1/kv/big", &big, 413, "too large"),
        ("GET", "/v1/kv/a?index=x", "", 400, "Invalid index"),
        ("GET", "/v1/nothing", "", 404, "Invalid URL path"),
        ("POST", "/v3/kv/put", "{}", 400, "key is not provided"),
    ];
    for (method, path, body, status, part) in cases {
        let answer = match method {
            "PUT" => client.put(path, body),
            "POST" => client.post(path, body),
            _ => client.get(path),
        };
        let answer = answer.unwrap_or_else(|error| panic!("{method} {path}: {error}"));
        assert_eq!(answer.status, status, "{method} {path}: {}", answer.text());
        assert!(answer.text().contains(part), "{method} {path}: {}", answer.text());
    }
    assert_eq!(client.get("/v1/kv/big").unwrap().status, 404, "nothing of it was kept");
    assert_eq!(client.get("/livez").unwrap().status, 200);
}

/// Returns pseudo-random bytes, which are the same in every run.
fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut x = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut next = || {
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        x.to_le_bytes()[3]
    };
    (0..len).map(|_| next()).collect()
}

#[test]
#[ignore = "needs dig"]
fn garbage_on_every_port_crashes_nothing() {
    let server = Agent::start(AgentSpec::server("sturdy"));
    let loopback = server.spec.loopback;
    let socket = UdpSocket::bind((loopback.0, 0)).unwrap();
    for seed in 0..300 {
        let len = usize::try_from(seed).unwrap() % 700;
        socket.send_to(&noise(seed, len), (loopback.0, 8600)).unwrap();
    }
    for port in [8600, 8500, 8300] {
        for seed in 0..30 {
            let mut stream = TcpStream::connect((loopback.0, port)).unwrap();
            stream.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
            // The agent may close the connection at any byte.
            let _ = stream.write_all(&noise(seed, 2000));
            let _ = stream.read(&mut [0; 64]);
        }
    }
    let client = server.client();
    assert_eq!(client.get("/livez").unwrap().status, 200);
    assert_eq!(client.put("/v1/kv/alive", "yes").unwrap().text().trim(), "true");
    assert_eq!(dig(loopback.0, "consul.service.remora", "A"), [loopback.0.to_string()]);
    assert!(!server.log().contains("panicked"), "{}", server.log());
}
