//! Runs the scripts of `examples/coordination`.

use std::io::{BufRead as _, BufReader, Lines};
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, Cluster, Process, eventually, paths, run};

const TIMEOUT: Duration = Duration::from_secs(60);

/// One of the scripts of `examples/coordination`, killed when it is dropped.
struct Script {
    child: Process,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Script {
    fn start(agent: &Agent, args: &[&str]) -> Script {
        let dir = paths::workspace().join("examples/coordination");
        let mut command = Command::new("python3");
        command.arg("-B").args(args).current_dir(dir).stdout(Stdio::piped());
        command.env("REMORA_HTTP_ADDR", agent.spec.loopback.http());
        let mut child = Process::spawn(&mut command);
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Script { child, lines }
    }

    fn next(&mut self) -> String {
        self.lines.next().unwrap().unwrap()
    }
}

/// Runs a script to its end. Returns its output.
fn run_ok(agent: &Agent, args: &[&str]) -> String {
    let mut script = Script::start(agent, args);
    let lines: Vec<String> = script.lines.by_ref().map(Result::unwrap).collect();
    assert!(script.child.wait().unwrap().success(), "{args:?}");
    lines.join("\n")
}

#[test]
fn settings_are_published_to_subscribers() {
    let agent = Agent::start(AgentSpec::server("server"));
    run_ok(&agent, &["configuration.py", "publish", "shop", "timeout", "30s"]);
    let mut subscriber = Script::start(&agent, &["configuration.py", "subscribe", "shop"]);
    assert_eq!(subscriber.next(), "settings {'timeout': '30s'}");
    run_ok(&agent, &["configuration.py", "publish", "shop", "color", "red"]);
    assert_eq!(subscriber.next(), "settings {'timeout': '30s', 'color': 'red'}");
}

#[test]
fn a_report_is_removed_when_its_worker_dies() {
    let agent = Agent::start(AgentSpec::server("server"));
    let show = || run_ok(&agent, &["work_report.py", "show"]);
    let worker = Script::start(&agent, &["work_report.py", "work", "anna", "100"]);
    eventually("the worker reports", TIMEOUT, || match show() {
        report if report.starts_with("anna ") && report.ends_with("/100") => Ok(()),
        report => Err(report),
    });
    drop(worker);
    eventually("its report is gone", TIMEOUT, || match show() {
        report if report.is_empty() => Ok(()),
        report => Err(report),
    });
}

#[test]
fn a_worker_acts_once_for_each_change() {
    let agent = Agent::start(AgentSpec::server("server"));
    let mut workers =
        ["w1", "w2"].map(|name| Script::start(&agent, &["scheduling.py", "work", name]));
    workers.iter_mut().for_each(|worker| assert_eq!(worker.next(), "working"));
    for _ in 0..3 {
        let done = run_ok(&agent, &["scheduling.py", "run", "greet", "hello"]);
        assert!(["w1 HELLO", "w2 HELLO"].contains(&done.as_str()), "{done}");
    }
    let [first, second] = workers;
    drop(first);
    assert_eq!(run_ok(&agent, &["scheduling.py", "run", "greet", "again"]), "w2 AGAIN");
    drop(second);
}

#[test]
#[ignore = "needs curl"]
fn a_scheduler_learns_that_its_change_was_superseded() {
    let agent = Agent::start(AgentSpec::server("server"));
    let url = format!("http://{}/v1/kv/schedule/jobs/greet?raw", agent.spec.loopback.http());
    let mut runs = ["a", "b"].map(|argument| {
        let script = Script::start(&agent, &["scheduling.py", "run", "greet", argument]);
        eventually("it is scheduled", TIMEOUT, || match run("curl", &["-s", &url]) {
            Ok(output) if output == argument => Ok(()),
            output => Err(format!("{output:?}")),
        });
        script
    });
    let _worker = Script::start(&agent, &["scheduling.py", "work", "w1"]);
    let output = runs.each_mut().map(Script::next);
    assert_eq!(output, ["a newer change took its place", "w1 B"]);
}

#[test]
fn a_queue_is_processed_in_order_and_a_dead_workers_item_is_requeued() {
    let agent = Agent::start(AgentSpec::server("server"));
    run_ok(&agent, &["work_queue.py", "put", "mail", "a", "b", "c"]);
    assert_eq!(run_ok(&agent, &["work_queue.py", "list", "mail"]), "a b c");
    let mut slow = Script::start(&agent, &["work_queue.py", "work", "mail", "slow", "100"]);
    assert_eq!(slow.next(), "took a");
    let mut quick = Script::start(&agent, &["work_queue.py", "work", "mail", "quick", "0"]);
    let lines: Vec<String> = (0..4).map(|_| quick.next()).collect();
    assert_eq!(lines, ["took b", "did b", "took c", "did c"]);
    drop(slow);
    assert_eq!([quick.next(), quick.next()], ["took a", "did a"]);
    run_ok(&agent, &["work_queue.py", "put", "mail", "d"]);
    assert_eq!([quick.next(), quick.next()], ["took d", "did d"]);
    assert_eq!(run_ok(&agent, &["work_queue.py", "list", "mail"]), "");
}

#[test]
fn a_worker_that_cannot_renew_its_lease_ends_before_others_take_its_work() {
    let mut cluster = Cluster::of(3);
    let agent = cluster.servers.remove(0);
    run_ok(&agent, &["work_queue.py", "put", "mail", "a"]);
    let mut worker = Script::start(&agent, &["work_queue.py", "work", "mail", "w1", "1000"]);
    assert_eq!(worker.next(), "took a");
    // The agent still responds, but there is no leader to renew a lease.
    cluster.servers.iter_mut().for_each(Agent::kill);
    eventually("the worker ends", TIMEOUT, || match worker.child.try_wait().unwrap() {
        Some(status) if status.code() == Some(1) => Ok(()),
        status => Err(format!("{status:?}")),
    });
}

#[test]
fn a_monitor_reports_arrivals_and_departures() {
    let agent = Agent::start(AgentSpec::server("server"));
    let mut monitor = Script::start(&agent, &["monitoring.py", "monitor"]);
    assert_eq!(monitor.next(), "up:");
    let machine = Script::start(&agent, &["monitoring.py", "report", "web-1"]);
    assert!(monitor.next().starts_with("web-1 is there {\"load\": "));
    drop(machine);
    assert_eq!(monitor.next(), "web-1 is gone");
}

#[test]
fn a_script_prints_its_usage_on_wrong_arguments() {
    let dir = paths::workspace().join("examples/coordination");
    for call in ["configuration.py", "work_queue.py work mail"] {
        let line = format!("cd '{}' && exec python3 -B {call}", dir.display());
        let output = run("sh", &["-c", &line]).unwrap_err();
        assert!(output.contains("\n\n    ") && !output.contains("Traceback"), "{output}");
    }
}
