//! `remora kv` with real agents: binary values, watches, export and import.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use remora_testkit::{Agent, AgentSpec, Process, eventually, paths, run};

const TIMEOUT: Duration = Duration::from_secs(60);

fn kv(agent: &Agent) -> Command {
    let mut command = Command::new(paths::program());
    command.env("REMORA_HTTP_ADDR", agent.spec.loopback.http()).arg("kv");
    command
}

/// Runs `remora kv ARGS` with `input` on its standard input.
fn run_kv(agent: &Agent, args: &[&str], input: &[u8]) -> Output {
    let mut command = kv(agent);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    child.wait_with_output().unwrap()
}

fn kv_ok(agent: &Agent, args: &[&str]) -> String {
    let output = run_kv(agent, args, b"");
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn kv_fails(agent: &Agent, args: &[&str]) -> (Option<i32>, String) {
    let output = run_kv(agent, args, b"");
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[test]
#[ignore = "needs curl and etcdctl"]
fn export_and_import_preserve_every_byte() {
    let (from, to) =
        (Agent::start(AgentSpec::server("from")), Agent::start(AgentSpec::server("to")));
    let bytes: Vec<u8> = (0..=255).collect();
    assert!(run_kv(&from, &["put", "app/bytes", "-"], &bytes).status.success());
    kv_ok(&from, &["put", "app/empty", ""]);
    let url = format!("http://{}/v1/kv/app/flags?flags=42", from.spec.loopback.http());
    run("curl", &["-sf", "-X", "PUT", "-d", "x", &url]).unwrap();
    let endpoint = format!("--endpoints=http://{}", from.spec.loopback.http());
    run("etcdctl", &[&*endpoint, "put", "other", "y"]).unwrap();
    // The first key isn't valid UTF-8. The second is `app/..`, which no URL can name.
    let post = |agent: &Agent, call: &str, body: Value| -> Value {
        let url = format!("http://{}/v3/kv/{call}", agent.spec.loopback.http());
        serde_json::from_str(&run("curl", &["-s", "-d", &body.to_string(), &url]).unwrap()).unwrap()
    };
    post(&from, "put", json!({"key": "YXBwL/8=", "value": "eg=="}));
    post(&from, "put", json!({"key": "YXBwLy4u", "value": "eg=="}));

    let dir = TempDir::new().unwrap();
    let file = dir.path().join("keys.json");
    let exported = kv_ok(&from, &["export", "app/"]);
    fs::write(&file, &exported).unwrap();
    let imported = kv_ok(&to, &["import", file.to_str().unwrap(), "--prefix", "copy/"]);
    assert_eq!(imported, "imported 5 keys\n");
    assert_eq!(run_kv(&to, &["get", "copy/app/bytes"], b"").stdout, bytes);
    let back = kv_ok(&to, &["export", "copy/"]);
    let entries = |text: &str| serde_json::from_str::<Vec<Value>>(text).unwrap();
    let keys = |text: &str| -> Vec<Value> {
        entries(text).iter().map(|entry| json!([entry["value"], entry["flags"]])).collect()
    };
    assert_eq!(keys(&back), keys(&exported));
    let listed = run_kv(&from, &["ls", "app/"], b"");
    let warned = String::from_utf8(listed.stderr).unwrap();
    assert!(warned.starts_with("not listed: 1 key with a binary name"), "{warned}");
    assert!(entries(&exported).iter().any(|entry| entry["key64"] == "YXBwL/8="), "{exported}");
    assert!(
        entries(&exported).contains(&json!({"key": "app/flags", "flags": 42, "value": "eA=="}))
    );

    let bad =
        run_kv(&to, &["import", "-"], br#"[{"key":"a","value":"eA=="},{"key":"b","value":"*"}]"#);
    let why = String::from_utf8(bad.stderr).unwrap();
    assert_eq!(bad.status.code(), Some(2));
    assert!(why.contains("entry 2: value is not base64"), "{why}");
    assert_eq!(kv_fails(&to, &["get", "a"]).0, Some(1), "nothing of it was written");
}

#[test]
#[ignore = "needs etcdctl"]
fn a_watch_prints_events_and_resumes_after_a_restart() {
    let mut agent = Agent::start(AgentSpec::server("server"));
    kv_ok(&agent, &["put", "app/a", "one"]);
    let mut command = kv(&agent);
    command.args(["watch", "--prefix", "app/", "--rev", "2"]).stdout(Stdio::piped());
    let mut watch = Process::spawn(command.stderr(Stdio::null()));
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut next = || lines.next().unwrap().unwrap();
    assert_eq!(next(), "PUT app/a 2 one");
    kv_ok(&agent, &["put", "elsewhere", "x"]);
    kv_ok(&agent, &["del", "app/a"]);
    assert_eq!(next(), "DELETE app/a 4 ");
    agent.kill();
    agent.start_again();
    eventually("it takes writes again", TIMEOUT, || {
        let put = run_kv(&agent, &["put", "app/b", "two"], b"");
        if put.status.success() { Ok(()) } else { Err(put.status.to_string()) }
    });
    assert_eq!(next(), "PUT app/b 5 two");
    drop(watch);

    run(
        "etcdctl",
        &[&format!("--endpoints=http://{}", agent.spec.loopback.http()), "compaction", "5"],
    )
    .unwrap();
    let (code, why) = kv_fails(&agent, &["watch", "app/a", "--rev", "3"]);
    assert_eq!(code, Some(1));
    assert!(why.contains("revision 3 has been compacted: history begins at 5"), "{why}");
}

/// Restoring a backup creates no events, so `remora kv watch` compares the keys themselves.
#[test]
fn a_watch_prints_the_changes_of_a_restored_backup() {
    let agent = Agent::start(AgentSpec::server("server"));
    kv_ok(&agent, &["put", "conf/a", "one"]);
    kv_ok(&agent, &["put", "conf/gone", "x"]);
    let endpoint = agent.spec.loopback.http();
    let file = agent.path("backup");
    let snapshot = |verb: &str| {
        let args = ["snapshot", verb, file.to_str().unwrap(), "--http-addr", &endpoint];
        run(paths::program(), &args).unwrap()
    };
    snapshot("save");
    kv_ok(&agent, &["del", "conf/gone"]);
    let mut command = kv(&agent);
    command.args(["watch", "--prefix", "conf/"]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut watch = Process::spawn(&mut command);
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut next = || lines.next().unwrap().unwrap();
    eventually("it watches", TIMEOUT, || {
        let page = agent.client().get("/metrics").unwrap().text();
        let watches = page.contains("etcd_debugging_mvcc_watcher_total 1");
        if watches { Ok(()) } else { Err("nobody watches yet".to_owned()) }
    });
    kv_ok(&agent, &["put", "conf/a", "two"]);
    kv_ok(&agent, &["put", "conf/new", "y"]);
    assert_eq!([next(), next()], ["PUT conf/a 5 two", "PUT conf/new 6 y"]);
    snapshot("restore");
    let deletion = next();
    let revision: i64 = deletion.strip_prefix("DELETE conf/new ").unwrap().trim().parse().unwrap();
    assert_eq!([next(), next()], ["PUT conf/a 2 one", "PUT conf/gone 3 x"]);
    kv_ok(&agent, &["put", "conf/a", "three"]);
    assert_eq!(next(), format!("PUT conf/a {} three", revision + 1));
    watch.kill().unwrap();
    let stderr = std::io::read_to_string(watch.stderr.take().unwrap()).unwrap();
    assert!(stderr.contains("a backup was restored"), "{stderr}");
}

#[test]
fn a_command_runs_for_each_event() {
    let agent = Agent::start(AgentSpec::server("server"));
    kv_ok(&agent, &["put", "job", "one"]);
    kv_ok(&agent, &["put", "job", "stop"]);
    let script = "read -r value; echo $REMORA_EVENT $REMORA_KEY $REMORA_REVISION $value; \
                  [ $value != stop ] || exit 7";
    let watch = ["watch", "job", "--rev", "2", "--", "sh", "-c", script];
    let output = run_kv(&agent, &watch, b"");
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "PUT job 2 one\nPUT job 3 stop\n");
    assert_eq!(output.status.code(), Some(7), "the command's own");
}

#[test]
fn a_value_is_imported_that_is_too_long_for_consuls_api() {
    let agent = Agent::start(AgentSpec::server("server"));
    // Four characters of base64 are three bytes of the value.
    let value = "eHh4".repeat(700 * 1024 / 3);
    let import = |flags: u64| {
        let entries = json!([{"key": "app/large", "flags": flags, "value": value}]).to_string();
        run_kv(&agent, &["import", "-"], entries.as_bytes())
    };
    let flagged = import(42);
    let why = String::from_utf8(flagged.stderr).unwrap();
    assert_eq!(flagged.status.code(), Some(1));
    assert!(why.contains("`limits.value`"), "{why}");
    let plain = import(0);
    assert!(plain.status.success(), "{}", String::from_utf8_lossy(&plain.stderr));
    let exported: Value = serde_json::from_str(&kv_ok(&agent, &["export"])).unwrap();
    assert_eq!(exported, json!([{"key": "app/large", "flags": 0, "value": value}]));
}

/// An edge keeps no full history, so it has to find out where the server's history begins.
#[test]
#[ignore = "needs etcdctl"]
fn history_is_compacted_repeatedly_through_an_edge() {
    let server = Agent::start(AgentSpec::server("server"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    let entries: Vec<Value> = (0..1100).map(|n| json!({"key": format!("k{n}")})).collect();
    let entries = json!(entries).to_string();
    assert!(run_kv(&edge, &["import", "-"], entries.as_bytes()).status.success());
    let endpoint = format!("--endpoints=http://{}", edge.spec.loopback.http());
    let compact = |revision| run("etcdctl", &[&*endpoint, "compaction", revision]);
    for revision in ["1090", "1095"] {
        assert_eq!(compact(revision).unwrap().trim(), format!("compacted revision {revision}"));
    }
    for (revision, why) in [
        ("1095", "required revision has been compacted"),
        ("1094", "required revision has been compacted"),
        ("9999", "required revision is a future revision"),
    ] {
        let error = compact(revision).unwrap_err();
        assert!(error.contains(why), "{revision}: {error}");
    }
    let since = |revision: &str| kv_fails(&server, &["watch", "k0", "--rev", revision]).1;
    assert!(since("1094").contains("history begins at 1095"), "{}", since("1094"));
}
