//! Written files with real programs: nginx and HAProxy under load, instances that flap, a killed
//! agent, a full disk.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use remora_testkit::{
    Agent, AgentSpec, Client, Haproxy, Loopback, Nginx, eventually, paths, run_ok, sandbox,
};

use crate::run_process::RunProcess;

const TIMEOUT: Duration = Duration::from_secs(60);
const RELOADS: usize = 10;

/// Clients that request `/` over new connections until they are stopped.
struct Requests {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<usize>>,
}

impl Requests {
    fn start(authority: &str) -> Requests {
        let stop = Arc::new(AtomicBool::new(false));
        let client = |_| {
            let (stop, client) = (stop.clone(), Client::new(authority));
            std::thread::spawn(move || {
                let mut count = 0;
                while !stop.load(Ordering::Relaxed) {
                    let answer = client.get("/").expect("an answer");
                    assert_eq!(answer.status, 200, "{}", answer.text());
                    count += 1;
                }
                count
            })
        };
        let clients = (0..3).map(client).collect();
        Requests { stop, clients }
    }

    /// Returns how many requests succeeded. Panics if any has failed.
    fn stop(self) -> usize {
        self.stop.store(true, Ordering::Relaxed);
        self.clients.into_iter().map(|client| client.join().expect("no request fails")).sum()
    }
}

fn agent(extra: &str) -> Agent {
    let spec = AgentSpec { in_memory: true, ..AgentSpec::server("writer") };
    Agent::start(spec.with(extra))
}

/// Changes the key `page` again and again. Each time, the program has to serve the new value.
/// `await_master` returns once the program takes the next signal.
fn reload_under_load(agent: &Agent, authority: &str, await_master: impl Fn()) {
    let (api, page) = (agent.client(), Client::new(authority));
    let is_served = |text: &str| {
        eventually("the page is served", TIMEOUT, || match page.get("/")?.text() {
            served if served == text => Ok(()),
            served => Err(format!("{served:?}\n{}", agent.log())),
        });
    };
    is_served("page 0");
    let requests = Requests::start(authority);
    for n in 1..=RELOADS {
        await_master();
        let text = format!("page {n}");
        assert_eq!(api.put("/v1/kv/page", &text).unwrap().status, 200);
        is_served(&text);
    }
    assert!(requests.stop() > RELOADS);
}

#[test]
#[ignore = "needs nginx"]
fn nginx_reloads_under_load_without_a_failed_request() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().display();
    let loopback = Loopback::new().0;
    let private = Nginx::private_paths(dir.path());
    let agent = agent(&format!(
        "templates:\n- destination: {path}/nginx.conf\n  contents: |\n    \
         pid {path}/pid;\n    error_log {path}/log;\n    events {{}}\n    http {{\n      \
         {private}\n      server {{\n        listen {loopback}:8080;\n        \
         location / {{ return 200 \"{{{{ key_or('page', 'page 0') }}}}\"; }}\n      }}\n    }}\n  \
         check: [nginx, -t, -c, '{{staged}}']\n  \
         reload: {{ signal: HUP, pid_file: {path}/pid }}\n"
    ));
    let _nginx = Nginx::start(&dir.path().join("nginx.conf"));
    reload_under_load(&agent, &format!("{loopback}:8080"), || {});
}

#[test]
#[ignore = "needs HAProxy"]
fn haproxy_reloads_under_load_without_a_failed_request() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().display();
    let loopback = Loopback::new().0;
    let agent = agent(&format!(
        "templates:\n- destination: {path}/haproxy.cfg\n  contents: |\n    \
         defaults\n      mode http\n      timeout client 9s\n      timeout server 9s\n      \
         timeout connect 9s\n    frontend web\n      bind {loopback}:8080\n      \
         http-request return status 200 content-type text/plain \
         string \"{{{{ key_or('page', 'page 0') }}}}\"\n  \
         check: [haproxy, -c, -q, -f, '{{staged}}']\n  \
         reload: {{ signal: USR2, pid_file: {path}/pid }}\n"
    ));
    let pid_file = dir.path().join("pid");
    let _haproxy = Haproxy::start_master(&dir.path().join("haproxy.cfg"), &pid_file);
    reload_under_load(&agent, &format!("{loopback}:8080"), || await_haproxy_master(&pid_file));
}

/// After it has started a worker, HAProxy's master executes itself again, and ignores SIGUSR2 until
/// it has done so.
fn await_haproxy_master(pid_file: &Path) {
    const SIGUSR2_BIT: u64 = 1 << 11;
    eventually("HAProxy's master waits for signals", TIMEOUT, || {
        let pid = fs::read_to_string(pid_file).unwrap_or_default();
        let read = |name| fs::read(format!("/proc/{}/{name}", pid.trim())).unwrap_or_default();
        let environment = String::from_utf8_lossy(&read("environ")).into_owned();
        let status = String::from_utf8_lossy(&read("status")).into_owned();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
        let caught = caught.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        let is_waiting = environment.contains("HAPROXY_MWORKER_WAIT_ONLY=")
            && caught.is_some_and(|mask| mask & SIGUSR2_BIT != 0);
        if is_waiting { Ok(()) } else { Err(status) }
    });
}

#[test]
fn a_new_file_without_a_mode_has_0644_less_the_umask() {
    let server = Agent::start(AgentSpec::server("server"));
    run_ok(&server, "remora kv put conf/a 1");
    let config = "run: { once: true }\nfiles: [{ prefix: conf/, directory: d }]\n\
                  templates: [{ contents: a, destination: new }, { contents: a, destination: old }, \
                  { contents: a, destination: set, mode: '0640' }]";
    for (umask, new) in [("077", "600"), ("027", "640"), ("022", "644"), ("000", "644")] {
        let script = format!(
            "echo b > old; chmod 604 old; umask {umask}; \"$0\" run \"$@\" && stat -c %a new d/a old set > modes"
        );
        let mut job =
            RunProcess::launch(&["sh", "-c", &script, paths::program()], &server, config, &[]);
        assert_eq!(job.code(), Some(0), "{}", job.read("log"));
        assert_eq!(job.read("modes"), format!("{new}\n{new}\n604\n640\n"), "{umask}");
    }
}

/// How long the instances flap. `tests/it/flap` sets it for a long run.
fn flap_time() -> Duration {
    let seconds = std::env::var("REMORA_FLAP_SECONDS").ok();
    Duration::from_secs(seconds.map_or(3, |seconds| seconds.parse().expect("a number")))
}

#[test]
fn instances_that_flap_cause_one_reload_per_interval() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().display();
    let agent = agent(&format!(
        "templates:\n- destination: {path}/out\n  reload: app\n  \
         contents: \"{{% for i in service('web') %}}{{{{ i.port }}}} {{% endfor %}}\"\n\
         reloads:\n  app:\n    min_interval: 1s\n    \
         command: [sh, -c, 'cp {path}/out {path}/seen; echo >> {path}/runs']\n"
    ));
    let (client, seed) = (agent.client(), rand::random::<u64>());
    println!("seed {seed}");
    let mut random = SmallRng::seed_from_u64(seed);
    let (start, mut up) = (Instant::now(), BTreeSet::new());
    while start.elapsed() < flap_time() {
        let port = random.random_range(10_000..10_050);
        let answer = if up.remove(&port) {
            client.put(&format!("/v1/agent/service/deregister/web-{port}"), "")
        } else {
            up.insert(port);
            let body = format!(r#"{{"ID": "web-{port}", "Name": "web", "Port": {port}}}"#);
            client.put("/v1/agent/service/register", body)
        };
        assert_eq!(answer.unwrap().status, 200);
    }
    let expected: String = up.iter().map(|port| format!("{port} ")).collect();
    for name in ["out", "seen"] {
        eventually(&format!("{name} is up to date"), TIMEOUT, || {
            let text = fs::read_to_string(dir.path().join(name)).unwrap_or_default();
            if text == expected { Ok(()) } else { Err(format!("{text:?}, not {expected:?}")) }
        });
    }
    let intervals = usize::try_from(start.elapsed().as_secs()).unwrap();
    let runs = fs::read_to_string(dir.path().join("runs")).unwrap().lines().count();
    // The first run is immediate, and one interval has just begun.
    assert!(runs <= intervals + 2, "{runs} reloads in {intervals} s");
}

#[test]
#[ignore = "needs namespaces"]
fn a_full_disk_keeps_the_old_file_and_says_so() {
    if !sandbox::enter() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().display();
    // The mount is in a namespace of the agent's, and ends with it.
    let before = format!(
        "exec unshare --mount sh -c 'mount -t tmpfs -o size=64k small {path} && exec \"$@\"' sh \
         \"$@\""
    );
    let spec = AgentSpec { in_memory: true, before, ..AgentSpec::server("writer") };
    let agent = Agent::start(spec.with(&format!(
        "templates: [{{ destination: {path}/out, contents: \"{{{{ key_or('k', 'old') }}}}\" }}]"
    )));
    let file = format!("/proc/{}/root{path}/out", agent.pid());
    let client = agent.client();
    client.put("/v1/kv/k", "x".repeat(200_000)).unwrap();
    eventually("status says why", TIMEOUT, || {
        let status = client.get("/status")?.text();
        let expected_error = format!("cannot write {path}/out: No space left on device");
        if status.contains(&expected_error) { Ok(()) } else { Err(status) }
    });
    assert_eq!(fs::read_to_string(&file).unwrap(), "old");
    client.put("/v1/kv/k", "new").unwrap();
    eventually("a text that fits is written", TIMEOUT, || {
        let text = fs::read_to_string(&file).unwrap();
        if text == "new" { Ok(()) } else { Err(text) }
    });
}
