//! Service discovery from end to end: three servers, a sidecar, two apps, nginx and dig, through a
//! leader's crash and a restore.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use remora_testkit::{
    Agent, AgentSpec, App, Calls, Client, Cluster, Loopback, Nginx, dig, dig_tcp, eventually,
    run_ok,
};

const INTERVAL: &str = "200ms";
/// A dead app refuses connections at once. A slow one must not fail its check.
const TIMEOUT: &str = "30s";
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

fn nginx_template(loopback: Loopback, dir: &Path) -> String {
    format!(
        "pid {dir}/nginx.pid;\nerror_log {dir}/nginx.log;\nevents {{}}\nhttp {{\n  \
         {private}\n  upstream web {{\n\
         {{%- for i in service(\"web\") %}}\n    \
         server {{{{ i.address }}}}:{{{{ i.port }}}} max_fails=0;\n\
         {{%- endfor %}}\n  }}\n  \
         server {{\n    listen {ip}:8080;\n    location / {{ proxy_pass http://web; }}\n  }}\n}}\n",
        dir = dir.display(),
        private = Nginx::private_paths(dir),
        ip = loopback.0,
    )
}

fn edge(join: Vec<String>, dir: &Path) -> AgentSpec {
    let spec = AgentSpec::edge("edge", join).with_args(&["--sidecar"]);
    let ip = spec.loopback.0;
    let source = dir.join("nginx.conf.j2");
    fs::write(&source, nginx_template(spec.loopback, dir)).unwrap();
    let conf = dir.join("nginx.conf");
    let check = |port| {
        format!(
            "[{{ http: \"http://{ip}:{port}/who\", interval: {INTERVAL}, timeout: {TIMEOUT} }}]"
        )
    };
    let reload = format!(
        "test ! -s {dir}/nginx.pid || nginx -s reload -c {dir}/nginx.conf",
        dir = dir.display()
    );
    spec.with(&format!(
        "services:\n  \
         - {{ name: web, id: web-1, port: 8081, tags: [one], checks: {one} }}\n  \
         - {{ name: web, id: web-2, port: 8082, tags: [two], checks: {two} }}\n\
         upstreams:\n  \
         - {{ service: web, listen: \"{ip}:9001\", protocol: http }}\n  \
         - {{ service: web, listen: \"{ip}:9002\", protocol: tcp }}\n\
         templates:\n  \
         - source: {source}\n    destination: {conf}\n    \
         check: [\"nginx\", \"-t\", \"-c\", \"{{staged}}\"]\n    \
         reload: [\"sh\", \"-c\", \"{reload}\"]",
        one = check(8081),
        two = check(8082),
        source = source.display(),
        conf = conf.display(),
    ))
}

/// Returns the names of the apps that respond within a number of calls.
fn answering(client: &Client, calls: usize) -> Result<BTreeSet<String>, String> {
    let mut seen = BTreeSet::new();
    for _ in 0..calls {
        let answer = client.get("/who")?;
        if answer.status != 200 {
            return Err(format!("{}: {}", answer.status, answer.text()));
        }
        seen.insert(answer.text());
    }
    Ok(seen)
}

fn expect_set(seen: BTreeSet<String>, expected: &[&str]) -> Result<(), String> {
    let expected: BTreeSet<String> = expected.iter().map(|name| (*name).to_owned()).collect();
    if seen == expected { Ok(()) } else { Err(format!("{seen:?} instead of {expected:?}")) }
}

fn passing_ids(client: &Client) -> Result<BTreeSet<String>, String> {
    let rows = client.get("/v1/health/service/web?passing")?.json();
    let ids = rows.as_array().ok_or("no array")?.iter();
    Ok(ids.map(|row| row["Service"]["ID"].as_str().unwrap().to_owned()).collect())
}

/// Checks that DNS, HTTP, the file, both upstreams and nginx each have exactly these apps.
fn check_apps(edge: &Agent, conf: &Path, apps: &[&str]) -> Result<(), String> {
    let ip = edge.spec.loopback.0;
    let records = dig(ip, "web.service.remora", "SRV").join(";");
    let ids = passing_ids(&edge.client())?;
    let file = fs::read_to_string(conf).map_err(|error| error.to_string())?;
    for (app, id, port) in [("one", "web-1", 8081), ("two", "web-2", 8082)] {
        let found = [
            records.contains(&format!(" {port} ")),
            ids.contains(id),
            file.contains(&format!(":{port}")),
        ];
        if found != [apps.contains(&app); 3] {
            return Err(format!("app {app} in DNS, HTTP and the file: {found:?}"));
        }
    }
    for port in [9001, 9002, 8080] {
        answering(&Client::new(&format!("{ip}:{port}")), 30)
            .and_then(|seen| expect_set(seen, apps))
            .map_err(|why| format!("port {port}: {why}"))?;
    }
    Ok(())
}

fn wait_for_apps(what: &str, edge: &Agent, conf: &Path, apps: &[&str]) {
    eventually(what, WAIT_TIMEOUT, || check_apps(edge, conf, apps));
}

/// Asserts that no call through the HTTP upstream fails during `work`, or just after it.
fn assert_calls_succeed(edge: &Agent, work: impl FnOnce()) {
    let calls = Calls::start(&format!("http://{}:9001/who", edge.spec.loopback.0), 2);
    calls.wait_for_answers(10);
    work();
    calls.wait_for_answers(10);
    let (_, failed) = calls.stop();
    assert!(failed.is_empty(), "{failed:?}");
}

fn wait_for_color(client: &Client, expected: &str) {
    eventually(&format!("the color is {expected}"), WAIT_TIMEOUT, || {
        let color = client.get("/v1/kv/color?raw")?.text();
        if color == expected { Ok(()) } else { Err(color) }
    });
}

fn set_color(client: &Client, color: &str) {
    eventually("a write succeeds", WAIT_TIMEOUT, || {
        let answer = client.put("/v1/kv/color", color)?;
        if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
    });
}

#[test]
#[ignore = "needs dig and nginx"]
fn an_app_is_found_balanced_and_written_to_a_file_through_a_leaders_crash_and_a_restore() {
    let mut cluster = Cluster::of(3);
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let spec = edge(cluster.peers(), dir.path());
    let ip = spec.loopback.0;
    let mut one = App::start("one", ip, 8081);
    let _two = App::start("two", ip, 8082);
    let edge = Agent::start(spec);
    let client = edge.client();

    // Both instances are found by DNS and HTTP, on the edge and on every server.
    let servers = cluster.servers.iter().map(|server| server.spec.loopback.0);
    for server in servers.chain([ip]) {
        eventually("both in SRV", WAIT_TIMEOUT, || {
            let found = dig(server, "web.service.remora", "SRV").len();
            if found == 2 { Ok(()) } else { Err(format!("{found} records at {server}")) }
        });
        let found = dig(server, "web.service.consul", "A");
        assert_eq!(found, [ip.to_string()], "equal addresses are one record");
        assert_eq!(dig_tcp(server, "web.service.remora", "SRV").len(), 2);
        let tagged = dig_tcp(server, "_web._two.service.remora", "SRV");
        assert!(tagged.len() == 1 && tagged[0].contains(" 8082 "), "{tagged:?}");
        assert_eq!(dig(server, "one.web.service.remora", "SRV").len(), 1);
        assert_eq!(dig(server, "absent.service.remora", "A").len(), 0);
    }
    let services = client.get("/v1/catalog/services").unwrap().json();
    assert_eq!(services["web"].as_array().map(Vec::len), Some(2), "{services}");
    eventually("both passing", WAIT_TIMEOUT, || {
        expect_set(passing_ids(&client)?, &["web-1", "web-2"])
    });

    // Requests are balanced over both instances: by the HTTP upstream, by the TCP upstream, and by
    // nginx with the rendered file.
    let http = Client::new(&format!("{ip}:9001"));
    let conf = dir.path().join("nginx.conf");
    eventually("both in the file", WAIT_TIMEOUT, || {
        let text = fs::read_to_string(&conf).map_err(|error| error.to_string())?;
        if text.contains(":8081") && text.contains(":8082") { Ok(()) } else { Err(text) }
    });
    let _nginx = Nginx::start(&conf);
    wait_for_apps("both are found", &edge, &conf, &["one", "two"]);

    // The leader crashes. The sidecar's calls continue, and its writes resume.
    let crashed = cluster.leader();
    let survivor = (crashed + 1) % 3;
    set_color(&client, "blue");
    run_ok(&cluster.servers[survivor], "remora snapshot save backup.snap");
    assert_calls_succeed(&edge, || {
        cluster.servers[crashed].kill();
        set_color(&client, "green");
    });
    wait_for_apps("both are found after the crash", &edge, &conf, &["one", "two"]);

    // A killed instance disappears everywhere, and no client of the HTTP upstream notices.
    one.kill();
    eventually("gone from health", WAIT_TIMEOUT, || {
        assert!(http.get("/who").unwrap().status == 200, "the upstream hides the gap");
        expect_set(passing_ids(&client)?, &["web-2"])
    });
    wait_for_apps("one is gone", &edge, &conf, &["two"]);

    // The backup has both instances. Its restore brings back the key, but not the dead instance.
    cluster.servers[crashed].start_again();
    assert_calls_succeed(&edge, || {
        run_ok(&cluster.servers[survivor], "remora snapshot restore backup.snap");
        wait_for_color(&client, "blue");
    });
    assert_eq!(check_apps(&edge, &conf, &["two"]), Ok(()));

    // The instance returns.
    let _one = App::start("one", ip, 8081);
    wait_for_apps("both are found after the restore", &edge, &conf, &["one", "two"]);
}
