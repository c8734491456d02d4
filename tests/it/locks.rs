//! `remora lock` and `remora elect` with real agents and real commands.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use remora_testkit::{Agent, AgentSpec, Process, eventually, paths, run, send_signal, wait_until};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Long enough that a busy machine renews in time. A holder checks its key every third of it.
const TTL: &str = "12s";
/// For a holder whose lease has to expire.
const SHORT_TTL: &str = "4s";

struct Fixture {
    server: Agent,
    dir: TempDir,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture { server: Agent::start(AgentSpec::server("server")), dir: TempDir::new().unwrap() }
    }

    /// Starts `remora VERB... -- sh -c SCRIPT` through an agent.
    fn start(&self, agent: &Agent, verb: &[&str], script: &str) -> Process {
        self.start_for(TTL, agent, verb, script)
    }

    fn start_for(&self, ttl: &str, agent: &Agent, verb: &[&str], script: &str) -> Process {
        let address = agent.spec.loopback.http();
        let mut command = Command::new(paths::program());
        command.args(verb).args(["--http-addr", &address, "--ttl", ttl, "--", "sh", "-c", script]);
        Process::spawn(command.current_dir(self.dir.path()).stderr(Stdio::piped()))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn etcdctl(&self, args: &[&str]) -> String {
        let endpoint = format!("--endpoints=http://{}", self.server.spec.loopback.http());
        run("etcdctl", &[&[&*endpoint], args].concat()).unwrap()
    }

    /// Waits until the queue of a lock has `count` entries.
    fn wait_for_queue(&self, name: &str, count: usize) {
        let prefix = format!("{name}/");
        eventually("the queue is that long", TIMEOUT, || {
            let keys = self.etcdctl(&["get", "--prefix", "--keys-only", &prefix]);
            let keys = keys.lines().filter(|line| !line.is_empty()).count();
            if keys == count { Ok(()) } else { Err(keys.to_string()) }
        });
    }
}

fn wait_for_file(file: &Path) {
    eventually("the file is there", TIMEOUT, || fs::metadata(file).map_err(|e| e.to_string()));
}

fn read_pid(file: &Path) -> u32 {
    fs::read_to_string(file).unwrap().trim().parse().unwrap()
}

fn wait_for_output(mut child: Process) -> (Option<i32>, String) {
    let stderr = child.stderr.take().map(|stderr| std::io::read_to_string(stderr).unwrap());
    (child.wait().unwrap().code(), stderr.unwrap_or_default())
}

#[test]
#[ignore = "needs etcdctl"]
fn a_lock_has_one_holder_at_a_time_and_rising_fencing_tokens() {
    let fixture = Fixture::new();
    let edge = Agent::start(AgentSpec::edge("edge", vec![fixture.server.spec.loopback.peer()]));
    let script = "echo in $REMORA_FENCE >> log; sleep 0.2; echo out $REMORA_FENCE >> log";
    let agents = [&fixture.server, &edge, &fixture.server, &edge];
    let all = agents.map(|agent| fixture.start(agent, &["lock", "a/job"], script));
    for child in all {
        assert_eq!(wait_for_output(child).0, Some(0));
    }
    let log = fs::read_to_string(fixture.file("log")).unwrap();
    let lines: Vec<&str> = log.lines().collect();
    let mut fence = 0;
    assert_eq!(lines.len(), 8, "{log}");
    for pair in lines.chunks(2) {
        let token = pair[0].strip_prefix("in ").expect(&log);
        assert_eq!(pair[1].strip_prefix("out "), Some(token), "two at a time: {log}");
        let token: u64 = token.parse().unwrap();
        assert!(token > fence, "{log}");
        fence = token;
    }
    fixture.wait_for_queue("a/job", 0);
}

#[test]
#[ignore = "needs etcdctl"]
fn a_semaphore_admits_no_more_holders_than_its_limit() {
    let fixture = Fixture::new();
    let until_released = "touch in.$REMORA_FENCE; while [ ! -e go ]; do sleep 0.05; done";
    let verb = ["lock", "gate", "--slots", "2"];
    let first = [(); 2].map(|()| fixture.start(&fixture.server, &verb, until_released));
    let inside = || {
        let names =
            fs::read_dir(fixture.dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
        names.filter(|name| name.to_string_lossy().starts_with("in.")).count()
    };
    eventually("two are in", TIMEOUT, || {
        let count = inside();
        if count == 2 { Ok(()) } else { Err(count.to_string()) }
    });
    let third = fixture.start(&fixture.server, &verb, "touch in.third");
    fixture.wait_for_queue("gate", 3);
    assert_eq!(inside(), 2);
    fs::write(fixture.file("go"), "").unwrap();
    first.into_iter().for_each(|child| assert_eq!(wait_for_output(child).0, Some(0)));
    assert_eq!(wait_for_output(third).0, Some(0));
    assert_eq!(inside(), 3);
}

#[test]
fn a_release_that_fails_is_repeated() {
    let fixture = Fixture::new();
    let script = "touch begun; while [ ! -e go ]; do sleep 0.05; done";
    let mut holder = fixture.start_for("60s", &fixture.server, &["lock", "job"], script);
    wait_for_file(&fixture.file("begun"));
    fixture.server.pause();
    fs::write(fixture.file("go"), "").unwrap();
    let mut stderr = BufReader::new(holder.stderr.take().unwrap()).lines();
    assert_eq!(stderr.next().unwrap().unwrap(), "remora: the release has failed; trying again");
    fixture.server.resume();
    assert!(holder.wait().unwrap().success());
    let next = fixture.start(&fixture.server, &["lock", "job", "--try"], "true");
    assert_eq!(wait_for_output(next), (Some(0), String::new()));
}

#[test]
#[ignore = "needs etcdctl"]
fn a_lost_lease_stops_the_command_and_a_commands_own_exit_is_reported() {
    let fixture = Fixture::new();
    let failing = fixture.start(&fixture.server, &["lock", "job"], "exit 7");
    let (code, stderr) = wait_for_output(failing);
    assert_eq!((code, &*stderr), (Some(7), "remora: the command ended with exit status: 7\n"));
    let stubborn = "trap 'touch told; exit' TERM; touch begun; while :; do sleep 0.05; done";
    let holder = fixture.start(&fixture.server, &["lock", "job"], stubborn);
    wait_for_file(&fixture.file("begun"));
    let key = fixture.etcdctl(&["get", "--prefix", "--keys-only", "job/"]);
    let lease = key.trim().strip_prefix("job/").unwrap().to_owned();
    fixture.etcdctl(&["lease", "revoke", &lease]);
    let (code, stderr) = wait_for_output(holder);
    assert_eq!(code, Some(1));
    assert!(stderr.contains("the lease was lost"), "{stderr}");
    assert!(fixture.file("told").exists(), "it was asked to end");
}

#[test]
#[ignore = "needs etcdctl"]
fn a_dead_holders_lock_is_released() {
    let fixture = Fixture::new();
    let mut holder = fixture.start(
        &fixture.server,
        &["elect", "boss", "--value", "one", "--grace", "1s"],
        "touch one; exec sleep 600",
    );
    wait_for_file(&fixture.file("one"));
    assert_eq!(fixture.etcdctl(&["get", "--prefix", "--print-value-only", "boss/"]), "one\n");
    let next = fixture.start(&fixture.server, &["elect", "boss"], "touch two");
    fixture.wait_for_queue("boss", 2);
    holder.kill().unwrap();
    holder.wait().unwrap();
    assert_eq!(wait_for_output(next).0, Some(0));
    assert!(fixture.file("two").exists());
}

/// Waits until the process whose id is in `file` has ended.
fn wait_for_exit(file: &Path) {
    let pid = fs::read_to_string(file).unwrap();
    let stat = Path::new("/proc").join(pid.trim()).join("stat");
    eventually("the process is gone", TIMEOUT, || match fs::read_to_string(&stat) {
        // A zombie has ended too: its parent may not have reaped it yet.
        Ok(stat) if !stat.contains(") Z ") => Err(stat),
        _ => Ok(()),
    });
}

/// Starts a process that ignores SIGTERM, and waits for it.
const IGNORES_SIGTERM: &str = "(trap '' TERM; while :; do sleep 0.05; done) & \
                        echo $! > pid; touch begun; wait";

#[test]
fn no_process_of_a_command_outlives_the_lock_holder() {
    let fixture = Fixture::new();
    let mut holder = fixture.start(&fixture.server, &["lock", "job"], IGNORES_SIGTERM);
    wait_for_file(&fixture.file("begun"));
    holder.kill().unwrap();
    wait_for_exit(&fixture.file("pid"));
    holder.wait().unwrap();
}

#[test]
#[ignore = "needs etcdctl"]
fn no_process_of_a_command_outlives_its_lease() {
    let fixture = Fixture::new();
    let holder = fixture.start(&fixture.server, &["lock", "job", "--grace", "1s"], IGNORES_SIGTERM);
    wait_for_file(&fixture.file("begun"));
    let key = fixture.etcdctl(&["get", "--prefix", "--keys-only", "job/"]);
    fixture.etcdctl(&["lease", "revoke", key.trim().strip_prefix("job/").unwrap()]);
    assert_eq!(wait_for_output(holder).0, Some(1));
    wait_for_exit(&fixture.file("pid"));
}

#[test]
#[ignore = "needs etcdctl"]
fn the_next_holder_waits_for_all_processes_of_a_terminated_command() {
    let fixture = Fixture::new();
    let slow = "(trap 'sleep 1; echo out >> log; exit' TERM; touch begun; \
                while :; do sleep 0.05; done) & wait";
    let holder = fixture.start(&fixture.server, &["lock", "job"], slow);
    wait_for_file(&fixture.file("begun"));
    let next = fixture.start(&fixture.server, &["lock", "job"], "echo in >> log");
    fixture.wait_for_queue("job", 2);
    send_signal("-TERM", holder.id()).unwrap();
    assert_eq!(wait_for_output(next).0, Some(0));
    assert_eq!(fs::read_to_string(fixture.file("log")).unwrap(), "out\nin\n");
    assert_eq!(wait_for_output(holder).0, Some(128 + 15));
}

#[test]
#[ignore = "needs etcdctl"]
fn a_daemon_left_by_a_finished_command_does_not_keep_the_lock() {
    let fixture = Fixture::new();
    let daemon = "sleep 60 > /dev/null 2>&1 & echo $! > pid";
    assert_eq!(
        wait_for_output(fixture.start(&fixture.server, &["lock", "job"], daemon)).0,
        Some(0)
    );
    fixture.wait_for_queue("job", 0);
    // `kill` succeeds only if the process is still alive.
    let pid = fs::read_to_string(fixture.file("pid")).unwrap();
    send_signal("-KILL", pid.trim()).unwrap();
}

#[test]
#[ignore = "needs etcdctl"]
fn an_interrupted_waiter_leaves_the_queue() {
    let fixture = Fixture::new();
    let holder =
        fixture.start(&fixture.server, &["lock", "job"], "while [ ! -e go ]; do sleep 0.05; done");
    fixture.wait_for_queue("job", 1);
    for (signal, code) in [("-TERM", 143), ("-INT", 130)] {
        let mut waits = fixture.start(&fixture.server, &["lock", "job"], "touch never");
        let mut stderr = BufReader::new(waits.stderr.take().unwrap());
        // The command enters the queue before it has found out who holds the lock.
        let mut waiting = String::new();
        stderr.read_line(&mut waiting).unwrap();
        let own = format!(", process {} has it\n", holder.id());
        assert!(waiting.starts_with("remora: waiting for the lock \"job\": "), "{waiting}");
        assert!(waiting.ends_with(&own), "{waiting}");
        send_signal(signal, waits.id()).unwrap();
        let mut end = String::new();
        stderr.read_to_string(&mut end).unwrap();
        assert_eq!(end, "remora: interrupted while waiting for the lock \"job\"\n");
        assert_eq!(waits.wait().unwrap().code(), Some(code));
        fixture.wait_for_queue("job", 1);
    }
    fs::write(fixture.file("go"), "").unwrap();
    assert_eq!(wait_for_output(holder).0, Some(0));
    assert!(!fixture.file("never").exists());
}

#[test]
#[ignore = "needs etcdctl"]
fn a_waiter_keeps_its_place_while_its_agent_restarts() {
    let fixture = Fixture::new();
    let mut edge = Agent::start(AgentSpec::edge("edge", vec![fixture.server.spec.loopback.peer()]));
    let holder =
        fixture.start(&fixture.server, &["lock", "job"], "while [ ! -e go ]; do sleep 0.05; done");
    fixture.wait_for_queue("job", 1);
    let mut waits = fixture.start_for("60s", &edge, &["lock", "job"], "touch came");
    fixture.wait_for_queue("job", 2);
    edge.kill();
    let mut stderr = BufReader::new(waits.stderr.take().unwrap());
    let mut lines = stderr.by_ref().lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("cannot connect to the agent at ")));
    edge.start_again();
    fs::write(fixture.file("go"), "").unwrap();
    assert_eq!(wait_for_output(holder).0, Some(0));
    assert_eq!(wait_for_output(waits).0, Some(0));
    assert!(fixture.file("came").exists());
}

/// Runs `remora lock job -- sh job.sh` in a pseudo-terminal, which gets the child's standard input.
fn at_terminal(fixture: &Fixture, script: &str) -> Process {
    fs::write(fixture.file("job.sh"), script).unwrap();
    let (remora, address) = (paths::program(), fixture.server.spec.loopback.http());
    let line = format!("{remora} lock job --http-addr {address} --ttl {TTL} -- sh job.sh");
    let mut terminal = Command::new("script");
    terminal.args(["-q", "-e", "-c", &line, "/dev/null"]).current_dir(fixture.dir.path());
    Process::spawn(terminal.stdin(Stdio::piped()).stdout(Stdio::null()))
}

#[test]
fn a_command_reads_from_the_terminal() {
    let fixture = Fixture::new();
    let mut holder = at_terminal(&fixture, "read word; echo \"$word\" > heard");
    holder.stdin.as_mut().unwrap().write_all(b"hello\n").unwrap();
    eventually("the command has ended", TIMEOUT, || match holder.try_wait().unwrap() {
        Some(status) if status.success() => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert_eq!(fs::read_to_string(fixture.file("heard")).unwrap(), "hello\n");
}

#[test]
#[ignore = "needs etcdctl"]
fn ctrl_c_reaches_a_command_once_and_the_next_holder_waits_for_its_exit() {
    let fixture = Fixture::new();
    let slow = "sh -c \"trap 'echo told >> log; sleep 1; echo out >> log; exit' INT; \
                touch begun; while :; do sleep 0.05; done\"; touch never";
    let mut holder = at_terminal(&fixture, slow);
    wait_for_file(&fixture.file("begun"));
    let next = fixture.start(&fixture.server, &["lock", "job"], "echo in >> log");
    fixture.wait_for_queue("job", 2);
    holder.stdin.as_mut().unwrap().write_all(b"\x03").unwrap();
    assert_eq!(wait_for_output(next).0, Some(0));
    assert_eq!(fs::read_to_string(fixture.file("log")).unwrap(), "told\nout\nin\n");
    assert!(!fixture.file("never").exists());
    holder.wait().unwrap();
}

/// A signal to a process group reaches the holder and its command together. Here the holder is paused,
/// so that it learns of the signal and of the command's exit at once.
#[test]
fn a_signal_that_comes_with_the_commands_exit_still_ends_its_children() {
    let fixture = Fixture::new();
    let script = "trap 'exit 0' TERM; sleep 600 2>&- & echo $! > child; echo $$ > shell.new; \
                  mv shell.new shell; wait";
    let proc_dir = |name| format!("/proc/{}", read_pid(&fixture.file(name)));
    // The order in which the holder notices two events is random, unless it enforces one.
    for _ in 0..8 {
        let holder = fixture.start_for("10m", &fixture.server, &["lock", "job"], script);
        wait_for_file(&fixture.file("shell"));
        send_signal("-STOP", holder.id()).unwrap();
        send_signal("-TERM", holder.id()).unwrap();
        send_signal("-TERM", read_pid(&fixture.file("shell"))).unwrap();
        wait_until("the shell has exited", || !Path::new(&proc_dir("shell")).exists());
        send_signal("-CONT", holder.id()).unwrap();
        assert_eq!(wait_for_output(holder).0, Some(0));
        assert!(!Path::new(&proc_dir("child")).exists(), "the child outlives the lock");
        fs::remove_file(fixture.file("shell")).unwrap();
    }
}

#[test]
fn a_name_with_dot_segments_is_rejected_at_once() {
    for verb in ["lock", "elect"] {
        let mut command = Command::new(paths::program());
        command.args([verb, "./backup.sh", "--", "true"]).stderr(Stdio::piped());
        let (code, why) = wait_for_output(Process::spawn(&mut command));
        assert_eq!(code, Some(2), "{why}");
        assert!(why.contains("\"./backup.sh\": a name must not have a part . or .."), "{why}");
    }
}

#[test]
#[ignore = "needs etcdctl"]
fn try_and_timeout_give_up_with_the_conflict_exit_code() {
    let fixture = Fixture::new();
    let until_released = "touch begun; while [ ! -e go ]; do sleep 0.05; done";
    let holder = fixture.start(&fixture.server, &["lock", "job"], until_released);
    wait_for_file(&fixture.file("begun"));
    for (verb, code) in [
        (&["lock", "job", "--try"][..], 1),
        (&["elect", "job", "--try", "--conflict-exit-code", "9"], 9),
    ] {
        let (exit_code, stderr) =
            wait_for_output(fixture.start(&fixture.server, verb, "touch never"));
        assert_eq!(exit_code, Some(code), "{verb:?}: {stderr}");
        assert!(stderr.contains(&format!("process {} has it", holder.id())), "{verb:?}: {stderr}");
    }
    // A timeout that ends before the queue is read cannot report the holder.
    let reports_holder = ["200ms", "1s", "5s", "25s"].into_iter().any(|timeout| {
        let verb = ["lock", "job", "--timeout", timeout];
        let (code, stderr) = wait_for_output(fixture.start(&fixture.server, &verb, "touch never"));
        assert_eq!(code, Some(1), "{stderr}");
        let (_, reason) = stderr.split_once(&format!(" within {timeout}: ")).expect(&stderr);
        reason.contains(&format!("process {} has it", holder.id()))
    });
    assert!(reports_holder);
    fixture.wait_for_queue("job", 1);
    fs::write(fixture.file("go"), "").unwrap();
    assert_eq!(wait_for_output(holder).0, Some(0));
    let free = fixture.start(&fixture.server, &["lock", "job", "--try"], "exit 3");
    assert_eq!(wait_for_output(free).0, Some(3));
    assert!(!fixture.file("never").exists());
}

#[test]
#[ignore = "needs etcdctl"]
fn unrelated_keys_below_a_locks_name_do_not_block_it() {
    let fixture = Fixture::new();
    fixture.etcdctl(&["put", "shop/color", "blue"]);
    let other = fixture.start(&fixture.server, &["lock", "shop/eu"], "touch begun; exec sleep 600");
    wait_for_file(&fixture.file("begun"));
    for verb in ["lock", "elect"] {
        let taken = fixture.start(&fixture.server, &[verb, "shop", "--try"], "exit 3");
        assert_eq!(wait_for_output(taken).0, Some(3), "{verb}");
    }
    send_signal("-TERM", other.id()).unwrap();
    assert_eq!(wait_for_output(other).0, Some(128 + 15));
}

/// Logs its start and its end in `log`. After SIGTERM it needs a second to end.
const SLOW: &str = "trap 'sleep 1; echo out >> log; exit' TERM; echo in >> log; touch begun; \
                    while :; do sleep 0.05; done";

/// Checks that the first holder's command ends before the second's begins, even though `fault`
/// disturbs the first.
fn assert_exclusive(fixture: &Fixture, ttl: &str, agent: &Agent, fault: impl FnOnce(u32)) {
    let holder = fixture.start_for(ttl, agent, &["lock", "job", "--grace", "8s"], SLOW);
    wait_for_file(&fixture.file("begun"));
    let next = fixture.start(&fixture.server, &["lock", "job"], "echo next >> log");
    fixture.wait_for_queue("job", 2);
    fault(holder.id());
    assert_eq!(wait_for_output(next).0, Some(0));
    assert_eq!(fs::read_to_string(fixture.file("log")).unwrap(), "in\nout\nnext\n");
    assert_eq!(wait_for_output(holder).0, Some(1));
}

#[test]
#[ignore = "needs etcdctl"]
fn a_command_whose_agent_is_paused_ends_before_the_next_begins() {
    let fixture = Fixture::new();
    let edge = Agent::start(AgentSpec::edge("edge", vec![fixture.server.spec.loopback.peer()]));
    assert_exclusive(&fixture, SHORT_TTL, &edge, |_| edge.pause());
    edge.resume();
}

#[test]
#[ignore = "needs etcdctl"]
fn a_command_whose_key_was_deleted_is_over_before_the_next_begins() {
    let fixture = Fixture::new();
    assert_exclusive(&fixture, TTL, &fixture.server, |_| {
        fixture.etcdctl(&["del", "--prefix", "job/"]);
    });
}

/// The holder is stopped by SIGSTOP, so it can't end its command itself.
#[test]
#[ignore = "needs etcdctl"]
fn a_command_whose_holder_is_paused_is_killed_before_the_next_begins() {
    let fixture = Fixture::new();
    let work = "touch begun; while :; do date +%s%N > last; sleep 0.01; done";
    let holder =
        fixture.start_for(SHORT_TTL, &fixture.server, &["lock", "job", "--grace", "0s"], work);
    wait_for_file(&fixture.file("begun"));
    let next =
        fixture.start(&fixture.server, &["lock", "job"], "cp last then; sleep 0.2; cp last now");
    fixture.wait_for_queue("job", 2);
    send_signal("-STOP", holder.id()).unwrap();
    assert_eq!(wait_for_output(next).0, Some(0));
    let read = |name: &str| fs::read_to_string(fixture.file(name)).unwrap();
    assert_eq!(read("then"), read("now"), "it still works");
    send_signal("-CONT", holder.id()).unwrap();
    let (code, stderr) = wait_for_output(holder);
    assert_eq!(code, Some(1));
    assert!(stderr.contains("the lease was lost"), "{stderr}");
}

/// All holders of a lock use one id for their guard lease.
#[test]
#[ignore = "needs etcdctl"]
fn a_holder_that_resumes_too_late_leaves_the_next_holders_leases_alone() {
    let fixture = Fixture::new();
    let verb = ["lock", "job", "--grace", "0s"];
    let late = fixture.start_for(SHORT_TTL, &fixture.server, &verb, "touch begun; exec sleep 600");
    wait_for_file(&fixture.file("begun"));
    send_signal("-STOP", late.id()).unwrap();
    let work = "touch next; while [ ! -e go ]; do sleep 0.05; done";
    let next = fixture.start_for("120s", &fixture.server, &["lock", "job"], work);
    wait_for_file(&fixture.file("next"));
    // Stopped, the next holder cannot hide a revocation by granting its guard again.
    send_signal("-STOP", next.id()).unwrap();
    send_signal("-CONT", late.id()).unwrap();
    assert_eq!(wait_for_output(late).0, Some(1));
    let leases = fixture.etcdctl(&["lease", "list"]);
    send_signal("-CONT", next.id()).unwrap();
    assert!(leases.starts_with("found 2 leases"), "{leases}");
    fs::write(fixture.file("go"), "").unwrap();
    assert_eq!(wait_for_output(next).0, Some(0));
}

#[test]
#[ignore = "needs etcdctl"]
fn a_lock_outlives_a_backup_that_is_restored() {
    let fixture = Fixture::new();
    let (address, file) = (fixture.server.spec.loopback.http(), fixture.file("backup"));
    let snapshot = |verb: &str| {
        let args = ["snapshot", verb, file.to_str().unwrap(), "--http-addr", &address];
        run(paths::program(), &args).unwrap()
    };
    snapshot("save");
    let work =
        "echo in >> log; touch begun; while [ ! -e go ]; do sleep 0.05; done; echo out >> log";
    let holder = fixture.start(&fixture.server, &["lock", "job"], work);
    wait_for_file(&fixture.file("begun"));
    snapshot("restore");
    let next = fixture.start(&fixture.server, &["lock", "job"], "echo next >> log");
    fixture.wait_for_queue("job", 2);
    fs::write(fixture.file("go"), "").unwrap();
    assert_eq!((wait_for_output(holder).0, wait_for_output(next).0), (Some(0), Some(0)));
    assert_eq!(fs::read_to_string(fixture.file("log")).unwrap(), "in\nout\nnext\n");
}

#[test]
fn a_lock_fails_if_the_responses_are_not_those_of_an_agent() {
    for (grant, other) in [("{}", "{}"), (r#"{"ID":"7","TTL":"60"}"#, "<html>")] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut start = [0; 20];
                let is_grant =
                    stream.read_exact(&mut start).is_ok() && &start == b"POST /v3/lease/grant";
                let body = if is_grant { grant } else { other };
                let head = format!("Connection: close\r\nContent-Length: {}", body.len());
                let _ = write!(stream, "HTTP/1.1 200 OK\r\n{head}\r\n\r\n{body}");
                // Closing with unread data would reset the connection.
                let _ = std::io::copy(&mut stream, &mut std::io::sink());
            }
        });
        let mut command = Command::new(paths::program());
        command.args(["lock", "name", "--http-addr", &address, "--", "true"]);
        let (code, stderr) = wait_for_output(Process::spawn(command.stderr(Stdio::piped())));
        assert_eq!(code, Some(1), "{stderr}");
        assert!(stderr.contains("unexpected response"), "{stderr}");
    }
}
