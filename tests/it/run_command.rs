//! `remora run` with a real app: rendered files, registration, signals and exit codes.

use std::fs;
use std::time::Duration;

use remora_testkit::{
    Agent, AgentSpec, App, Calls, Client, Loopback, eventually, paths, run, sandbox, send_signal,
};

use crate::run_process::{RunDir, RunProcess, TIMEOUT};

#[test]
fn a_job_gets_its_files_and_variables_and_its_exit_code_is_returned() {
    let server = Agent::start(AgentSpec::server("server"));
    server.client().put("/v1/kv/app/db-host", "db.internal").unwrap();
    let config = "templates: [{ contents: \"{{ key('app/name') }}\", destination: name }]";
    let script = "cat name; echo \" $DB_HOST\"; exit 7";
    let options = ["--env", "app/", "--wait-for", "db"];
    let mut job = RunProcess::start(&server, config, &options, &["sh", "-c", script]);
    let client = Client::new(&job.http());
    eventually("the agent waits for the key", TIMEOUT, || {
        let answer = client.get("/status")?;
        let text = answer.text();
        if text.contains("app/name") { Ok(()) } else { Err(text) }
    });
    let address = ["--http-addr".to_owned(), job.http()];
    let ready = |more: &[&str]| {
        let address = address.each_ref().map(String::as_str);
        run(paths::program(), &[&["ready"], &address[..], more].concat())
    };
    assert!(ready(&[]).unwrap_err().contains("name: not written"));
    server.client().put("/v1/kv/app/name", "shop").unwrap();
    ready(&["--wait", "60s"]).unwrap();
    assert_eq!(job.read("out"), "", "it waits for a service");
    let db = "{\"Name\": \"db\", \"Port\": 5432}";
    server.client().put("/v1/agent/service/register", db).unwrap();
    assert_eq!(job.code(), Some(7), "{}", job.read("log"));
    assert_eq!(job.read("out"), "shop db.internal\n");
}

#[test]
#[ignore = "needs curl"]
fn an_app_is_withdrawn_first_and_keeps_its_upstreams_until_it_exits() {
    let server = Agent::start(AgentSpec::server("server"));
    let ip = server.spec.loopback.0;
    let back = App::start("back", ip, 8080);
    let register = format!("{{\"Name\": \"back\", \"Address\": \"{ip}\", \"Port\": 8080}}");
    server.client().put("/v1/agent/service/register", register).unwrap();
    let config = "services: [{ name: web, port: 80 }]\n\
                  upstreams: [{ service: back, listen: \"unix:SOCKET\", protocol: http }]";
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("back.sock").display().to_string();
    let config = config.replace("SOCKET", &socket);
    // On shutdown the app checks whether clients still find it, and whether it reaches other
    // services.
    let url = format!("http://{}/v1/health/service/web?passing", server.spec.loopback.http());
    let script = format!(
        "trap 'curl -s {url}; curl -s --unix-socket {socket} http://back/who; exit 3' TERM; \
         echo started; while :; do sleep 0.1; done"
    );
    let options = ["--wait-for", "back"];
    let mut app = RunProcess::start(&server, &config, &options, &["sh", "-c", &script]);
    eventually("it is registered", TIMEOUT, || {
        let rows = server.client().get("/v1/catalog/service/web")?.json();
        let known = rows.as_array().is_some_and(|rows| rows.len() == 1);
        if known && app.read("out") == "started\n" { Ok(()) } else { Err(app.read("log")) }
    });
    app.signal("-TERM");
    assert_eq!(app.code(), Some(3), "{}", app.read("log"));
    assert_eq!(app.read("out"), "started\n[]back");
    drop(back);
}

#[test]
fn the_app_keeps_its_huge_pages() {
    let server = Agent::start(AgentSpec::server("server"));
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let own = status.lines().find(|line| line.starts_with("THP_enabled")).unwrap();
    let mut app =
        RunProcess::start(&server, "", &[], &["grep", "THP_enabled", "/proc/self/status"]);
    assert_eq!(app.code(), Some(0), "{}", app.read("log"));
    assert_eq!(app.read("out").trim(), own);
}

#[test]
fn only_the_app_gets_those_variables_of_systemd_that_are_valid_for_it() {
    let list = "env | grep -E '^(LISTEN_|NOTIFY_|WATCHDOG_|FDSTORE)' | sort | xargs";
    let server = Agent::start(AgentSpec::server("server"));
    let script = format!(
        "export NOTIFY_SOCKET=@none WATCHDOG_PID=$$ WATCHDOG_USEC=9 FDSTORE=1 LISTEN_FDNAMES=a \
         LISTEN_PIDFDID=7
         exec remora run -c remora.yaml --before \"echo step; {list}\" -- sh -c \"{list}\""
    );
    let mut job = RunDir::new(&server, "").spawn(&["sh", "-c", &script]);
    assert_eq!(job.code(), Some(0), "{}", job.read("log"));
    assert_eq!(job.read("out"), "step\n\nNOTIFY_SOCKET=@none WATCHDOG_USEC=9\n");
}

#[test]
fn a_changed_variable_restarts_the_app() {
    let server = Agent::start(AgentSpec::server("server"));
    server.client().put("/v1/kv/app/mode", "one").unwrap();
    let options = ["--env", "app/", "--on-change", "restart"];
    let script = "echo $MODE; exec sleep 600";
    let mut app = RunProcess::start(&server, "", &options, &["sh", "-c", script]);
    let wait_for_output = |app: &RunProcess, text: &str| {
        eventually("it has started", TIMEOUT, || {
            if app.read("out") == text { Ok(()) } else { Err(app.read("log")) }
        });
    };
    wait_for_output(&app, "one\n");
    server.client().put("/v1/kv/app/mode", "two").unwrap();
    wait_for_output(&app, "one\ntwo\n");
    app.signal("-INT");
    assert_eq!(app.code(), Some(128 + 15));
}

/// A web server that writes the number of requests that came after SIGTERM, and ends half a second
/// later.
const SERVER: &str = "
import http.server as h, os, signal, sys, threading, time
late, told = [], threading.Event()
class H(h.BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'
    def log_message(self, *a): pass
    def do_GET(self):
        if told.is_set(): late.append(1)
        self.send_response(200)
        self.send_header('Content-Length', '2')
        self.end_headers()
        self.wfile.write(b'ok')
# Python runs a handler in the main thread, but does not wake it if another thread gets the signal.
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
server = h.ThreadingHTTPServer((sys.argv[1], 8080), H)
threading.Thread(target=server.serve_forever, daemon=True).start()
print('serves', flush=True)
signal.sigwait([signal.SIGTERM])
told.set()
time.sleep(0.5)
print('late:', len(late), flush=True)
os._exit(4)
";

/// Starts an instance of the service `web`. The shell command `prelude` runs before it listens. A
/// check that has passed once stays passing, so only a drain takes the instance out of service.
pub(crate) fn start_web(server: &Agent, options: &[&str], prelude: &str) -> RunProcess {
    let ip = Loopback::new().0;
    let config = format!(
        "services: [{{ name: web, id: \"{ip}\", address: \"{ip}\", port: 8080, \
         checks: [{{ tcp: \"{ip}:8080\", interval: 200ms, timeout: 10s, fall: 1000 }}] }}]"
    );
    let script = format!("{prelude}\nexec python3 -c \"$0\" {ip}");
    RunProcess::start(server, &config, options, &["sh", "-c", &script, SERVER])
}

/// Starts an edge with an upstream for `web`. Returns it and the upstream's URL.
pub(crate) fn start_caller(server: &Agent) -> (Agent, String) {
    let caller = AgentSpec::edge("caller", vec![server.spec.loopback.peer()]);
    let listen = format!("{}:9001", caller.loopback.0);
    let upstream = format!("upstreams: [{{ service: web, listen: \"{listen}\", protocol: http }}]");
    (Agent::start(caller.with(&upstream)), format!("http://{listen}/"))
}

/// Returns the number of passing instances of `web`.
pub(crate) fn count_web(agent: &Agent) -> usize {
    let rows = agent.client().get("/v1/health/service/web?passing").unwrap().json();
    rows.as_array().unwrap().len()
}

pub(crate) fn wait_for_web(agent: &Agent, expected: usize) {
    eventually("the instances are listed", TIMEOUT, || {
        let count = count_web(agent);
        if count == expected { Ok(()) } else { Err(format!("{count} of {expected}")) }
    });
}

#[test]
fn an_app_that_is_stopped_under_load_gets_no_more_requests() {
    let server = Agent::start(AgentSpec::server("server"));
    let (caller, url) = start_caller(&server);
    let mut apps = [start_web(&server, &[], ""), start_web(&server, &[], "")];
    wait_for_web(&caller, 2);
    let calls = Calls::start(&url, 8);
    calls.wait_for_answers(100);
    apps[0].signal("-TERM");
    assert_eq!(apps[0].code(), Some(4), "{}", apps[0].read("log"));
    let log = apps[0].read("log");
    assert_eq!(apps[0].read("out"), "serves\nlate: 0\n", "{log}");
    assert!(!log.contains("not every agent has confirmed"), "{log}");
    calls.wait_for_answers(100);
    let (_, failed) = calls.stop();
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
#[ignore = "needs namespaces and pgrep"]
fn as_pid_1_the_agent_reaps_orphans_and_forwards_signals_and_exit_codes() {
    if !sandbox::enter() {
        return;
    }
    let server = Agent::start(AgentSpec::server("server"));
    let own =
        ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child", paths::program(), "run"];
    // Each subshell leaves an orphan that ends at once.
    let script = "trap 'echo usr1' USR1; trap 'exit 9' TERM; \
                  for i in 1 2 3; do (sleep 0 &); done; echo started; \
                  while :; do grep -l '^State:.Z' /proc/[0-9]*/status | wc -l; sleep 0.1; done";
    let arguments = ["--signal-group", "--", "sh", "-c", script];
    let mut app = RunProcess::launch(&own, &server, "", &arguments);
    app.wait_for_output("started\n");
    // No zombie is left.
    app.wait_for_output("\n0\n");
    let first = run("pgrep", &["-P", &app.child.id().to_string()]).unwrap();
    send_signal("-USR1", first.trim()).unwrap();
    app.wait_for_output("usr1\n");
    send_signal("-TERM", first.trim()).unwrap();
    assert_eq!(app.code(), Some(9), "{}", app.read("log"));
}

#[test]
#[ignore = "needs namespaces and pgrep"]
fn a_sidecar_that_is_stopped_with_its_app_serves_until_that_has_ended() {
    if !sandbox::enter() {
        return;
    }
    let server = Agent::start(AgentSpec::server("server"));
    let ip = server.spec.loopback.0;
    let _back = App::start("back", ip, 8080);
    let register = format!("{{\"Name\": \"back\", \"Address\": \"{ip}\", \"Port\": 8080}}");
    server.client().put("/v1/agent/service/register", register).unwrap();
    // The agent looks for this port on all addresses of its network namespace.
    let mut app = App::start("web", ip, 18473);
    let loopback = Loopback::new();
    let config = format!(
        "services: [{{ name: web, port: 18473 }}]\n\
         upstreams: [{{ service: back, listen: \"{}:9001\", protocol: http, drain: 10m }}]",
        loopback.0
    );
    let own =
        ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child", paths::program(), "agent"];
    let mut agent = RunProcess::launch(&own, &server, &config, &[]);
    let upstream = Client::new(&format!("{}:9001", loopback.0));
    let call = || upstream.get("/who").map(|answer| answer.text());
    eventually("the upstream works", TIMEOUT, || match call()?.as_str() {
        "back" => Ok(()),
        other => Err(other.to_owned()),
    });
    eventually("the app is registered", TIMEOUT, || {
        // A stopping agent takes the app's ports from its own replica.
        let instances = Client::new(&agent.http()).get("/v1/catalog/service/web?stale")?.text();
        if instances.contains("18473") { Ok(()) } else { Err(instances) }
    });
    let first = run("pgrep", &["-P", &agent.child.id().to_string()]).unwrap();
    send_signal("-TERM", first.trim()).unwrap();
    // Longer than a stopping agent keeps running if its upstreams are idle.
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(call().as_deref(), Ok("back"), "{}", agent.read("log"));
    app.kill();
    assert_eq!(agent.code(), Some(0), "{}", agent.read("log"));
}

#[test]
fn a_command_that_ignores_sigterm_is_killed() {
    let server = Agent::start(AgentSpec::server("server"));
    let script = "trap '' TERM; echo started; while :; do sleep 0.1; done";
    let mut app = RunProcess::start(&server, "", &["--grace", "300ms"], &["sh", "-c", script]);
    app.wait_for_output("started\n");
    app.signal("-TERM");
    assert_eq!(app.code(), Some(128 + 9));
    assert!(
        app.read("log").contains("killing the processes that have not exited"),
        "{}",
        app.read("log")
    );
}

#[test]
fn missing_dependencies_are_reported_after_the_timeout() {
    let server = Agent::start(AgentSpec::server("server"));
    let config = "templates: [{ contents: \"{{ key('app/name') }}\", destination: name }]";
    let address = format!("{}:1", server.spec.loopback.0);
    let waits = [
        (config, vec![], "is not written yet: name: waiting for the key \"app/name\""),
        ("", vec!["--wait-for", "db"], "service db has no healthy instance"),
        ("", vec!["--wait-for", &address], "accepts no connection"),
    ];
    let start = |(config, options, expected): (&str, Vec<&str>, &'static str)| {
        let options = [&["--wait-timeout", "20s"], &options[..]].concat();
        (RunProcess::start(&server, config, &options, &["true"]), expected)
    };
    for (mut app, expected) in waits.map(start) {
        assert_eq!(app.code(), Some(1));
        let log = app.read("log");
        assert!(log.contains(expected) && log.contains(" after 20s"), "{log}");
    }
}

#[test]
fn the_before_step_runs_under_a_lock_and_must_succeed() {
    let server = Agent::start(AgentSpec::server("server"));
    let options = ["--before", "echo migrates; exec sleep 600", "--lock", "migrations"];
    let mut first = RunProcess::start(&server, "", &options, &["echo", "app"]);
    first.wait_for_output("migrates\n");
    let options = ["--before", "echo migrated", "--lock", "migrations", "--after", "echo cleaned"];
    let mut second = RunProcess::start(&server, "", &options, &["echo", "app"]);
    eventually("the second one waits", TIMEOUT, || {
        let log = second.read("log");
        if log.contains("waiting for the lock \"migrations\"") { Ok(()) } else { Err(log) }
    });
    assert_eq!(second.read("out"), "");
    // The first host loses the lock: the test deletes its key, which is the oldest.
    let queue = server.client().get("/v1/kv/migrations/?recurse").unwrap().json();
    let oldest = queue.as_array().unwrap().iter().min_by_key(|row| row["CreateIndex"].as_u64());
    let key = oldest.unwrap()["Key"].as_str().unwrap();
    server.client().delete(&format!("/v1/kv/{key}")).unwrap();
    assert_ne!(first.code(), Some(0));
    assert_eq!(first.read("out"), "migrates\n", "the app was not started");
    assert!(first.read("log").contains("the lease was lost"), "{}", first.read("log"));
    assert_eq!(second.code(), Some(0), "{}", second.read("log"));
    assert_eq!(second.read("out"), "migrated\napp\ncleaned\n");
}

#[test]
fn the_log_has_the_number_of_a_failed_step_but_not_its_arguments() {
    let server = Agent::start(AgentSpec::server("server"));
    for phase in ["before", "after"] {
        let flag = format!("--{phase}");
        let options = [flag.as_str(), "true hunter2; exit 3"];
        let mut job = RunProcess::start(&server, "", &options, &["true"]);
        assert_eq!(job.code(), Some(3), "{}", job.read("log"));
        let log = job.read("log");
        assert!(log.contains(&format!("step 1 of `{phase}` has failed")), "{log}");
        assert!(!log.contains("hunter2"), "{log}");
    }
}

#[test]
fn an_instance_without_a_check_is_listed_only_once_its_app_has_started() {
    let server = Agent::start(AgentSpec::server("server"));
    let config = "services: [{ name: web, port: 80 }]";
    let options = ["--before", "echo migrates; while ! test -e migrated; do sleep 0.1; done"];
    let app = RunProcess::start(&server, config, &options, &["sleep", "600"]);
    app.wait_for_output("migrates\n");
    let count = |path: &str| server.client().get(path).unwrap().json().as_array().unwrap().len();
    assert_eq!(count("/v1/health/service/web"), 1);
    let status = server.client().at(&app.http()).get("/status").unwrap().text();
    assert!(status.contains("step 1 of `before`") && !status.contains("migrates"), "{status}");
    fs::write(app.path("migrated"), "").unwrap();
    eventually("it is listed", TIMEOUT, || {
        if count("/v1/health/service/web?passing") == 1 { Ok(()) } else { Err(app.read("log")) }
    });
}

#[test]
fn an_app_starts_although_it_needs_instances_of_its_own_agent() {
    let server = Agent::start(AgentSpec::server("server"));
    let config = "services: [{ name: db, port: 5432 }, { name: peer, port: 7000 }]\n\
                  templates: [{ contents: \"{{ service('peer') | length }}\", destination: peers, \
                  min_instances: 1 }]";
    let mut job = RunProcess::start(&server, config, &["--wait-for", "db"], &["cat", "peers"]);
    assert_eq!(job.code(), Some(0), "{}", job.read("log"));
    assert_eq!(job.read("out"), "1");
}

#[test]
fn an_app_that_lists_itself_starts_with_its_final_file() {
    let server = Agent::start(AgentSpec::server("server"));
    let of_all =
        "{% for s in services() if s.name == 'all' %}{{ service(s.name) | length }}{% endfor %}";
    for (name, text) in [("peer", "{{ service('peer') | length }}"), ("all", of_all)] {
        let config = format!(
            "services: [{{ name: {name}, port: 7000 }}]\n\
             templates: [{{ contents: \"{text}\", destination: peers }}]"
        );
        let mut job =
            RunProcess::start(&server, &config, &["--on-change", "hup"], &["cat", "peers"]);
        assert_eq!(job.code(), Some(0), "{}", job.read("log"));
        assert_eq!(job.read("out"), "1");
    }
}

#[test]
fn an_app_that_lists_itself_does_not_wait_out_the_delay_of_its_template() {
    let server = Agent::start(AgentSpec::server("server"));
    let config = "services: [{ name: peer, port: 7000 }]\n\
                  templates: [{ contents: \"{{ service('peer') | length }}\", destination: peers, \
                  wait: { min: 1h, max: 1h } }]";
    let job = RunProcess::start(&server, config, &["--wait-timeout", "1h"], &["echo", "started"]);
    job.wait_for_output("started");
}

#[test]
fn a_job_ends_although_its_agent_has_lost_the_cluster() {
    let mut server = Agent::start(AgentSpec::server("server"));
    let config = "services: [{ name: job }]";
    let script = "echo started; while ! test -e end; do sleep 0.1; done; exit 5";
    let mut job = RunProcess::start(&server, config, &[], &["sh", "-c", script]);
    job.wait_for_output("started\n");
    server.kill();
    fs::write(job.path("end"), "").unwrap();
    assert_eq!(job.code(), Some(5), "{}", job.read("log"));
}

#[test]
fn the_config_file_can_replace_the_flags() {
    let server = Agent::start(AgentSpec::server("server"));
    server.client().put("/v1/kv/app/mode", "one").unwrap();
    let config = "run:\n  env: app/\n  command: [sh, -c, 'echo $MODE; exit 3']\n  \
                  before: [{ command: [echo, first] }]\n  after: [{ command: [echo, last] }]\n";
    let mut app = RunProcess::launch(&[paths::program(), "agent"], &server, config, &[]);
    assert_eq!(app.code(), Some(3), "{}", app.read("log"));
    assert_eq!(app.read("out"), "first\none\nlast\n");
    let config = "templates: [{ contents: \"{{ key('app/mode') }}\", destination: mode }]\n\
                  run: { once: true }";
    let mut files = RunProcess::launch(&[paths::program(), "agent"], &server, config, &[]);
    assert_eq!(files.code(), Some(0), "{}", files.read("log"));
    assert_eq!(files.read("mode"), "one");
}

#[test]
fn a_watch_command_runs_on_service_changes_until_the_agent_leaves() {
    let server = Agent::start(AgentSpec::server("server"));
    let config = "run: { watch: [{ service: db, command: [sh, -c, \
                  'echo \"[$REMORA_INSTANCES]\"; cat; echo'] }] }";
    let mut app = RunProcess::launch(&[paths::program(), "agent"], &server, config, &[]);
    app.wait_for_output("[]\n[]\n");
    let db = "{\"Name\": \"db\", \"Address\": \"10.0.0.5\", \"Port\": 5432}";
    server.client().put("/v1/agent/service/register", db).unwrap();
    app.wait_for_output("[10.0.0.5:5432]\n[{\"address\":\"10.0.0.5:5432\"");
    run(paths::program(), &["leave", "--http-addr", &app.http()]).unwrap();
    assert_eq!(app.code(), Some(0), "{}", app.read("log"));
    let nodes = server.client().get("/v1/catalog/nodes").unwrap().text();
    assert!(!nodes.contains("\"app-"), "{nodes}");
}

#[test]
fn render_takes_keys_from_a_file_or_from_the_cluster() {
    let server = Agent::start(AgentSpec::server("server"));
    server.client().put("/v1/kv/app/name", "shop").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    fs::write(path("t.j2"), "name = {{ key('app/name') }}\n").unwrap();
    fs::write(path("keys.json"), r#"{"app/name": "test"}"#).unwrap();
    fs::write(path("none.json"), "{}").unwrap();
    let render =
        |more: &[&str]| run(paths::program(), &[&["render", &path("t.j2")], more].concat());
    assert_eq!(render(&["--data", &path("keys.json")]).unwrap(), "name = test\n");
    let error = render(&["--data", &path("none.json")]).unwrap_err();
    assert!(error.contains("missing keys: app/name"), "{error}");
    let cluster = ["--http-addr", &server.spec.loopback.http()];
    assert_eq!(render(&cluster).unwrap(), "name = shop\n");
    fs::write(path("out"), "name = old\n").unwrap();
    let error = render(&[&cluster[..], &["--diff", &path("out")]].concat()).unwrap_err();
    assert!(error.contains("-name = old\n+name = shop\n"), "{error}");
    fs::write(path("out"), "name = shop\n").unwrap();
    assert_eq!(render(&[&cluster[..], &["--diff", &path("out")]].concat()).unwrap(), "");
}

#[test]
fn activated_sockets_reach_the_app_unless_an_upstream_listens_on_them() {
    let server = Agent::start(AgentSpec::server("server"));
    let ip = server.spec.loopback.0;
    let manager = format!(
        "import os, sys, socket as s
sockets = [s.create_server(('{ip}', 9001)), s.create_server(('{ip}', 9002)), s.socket(type=s.SOCK_DGRAM)]
sockets[2].bind(('{ip}', 9001))
for one in sockets: one.set_inheritable(True)
os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_FDS='3', LISTEN_FDNAMES='db:web:stats')
os.execvp('remora', ['remora', 'run', '-c', 'remora.yaml', '--', *sys.argv[1:]])"
    );
    let app = "import os, socket
assert os.environ['LISTEN_PID'] == str(os.getpid()) and os.environ['LISTEN_FDS'] == '2'
print(os.environ['LISTEN_FDNAMES'], *(socket.socket(fileno=n).getsockname()[1] for n in (3, 4)))";
    let config = format!("upstreams: [{{ service: db, listen: '{ip}:9001' }}]");
    for (program, code, output) in [("python3", 0, "web:stats 9002 9001\n"), ("missing", 127, "")] {
        let mut job =
            RunDir::new(&server, &config).spawn(&["python3", "-c", &manager, program, "-c", app]);
        assert_eq!(job.code(), Some(code), "{}", job.read("log"));
        assert_eq!(job.read("out"), output);
    }
}
