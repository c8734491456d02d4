//! etcd's own client on real agents: keys over gRPC, on a server and through an edge.

use std::io::{BufRead as _, BufReader, Lines, Read as _};
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use serde_json::{Deserializer, Value, json};

use remora_testkit::{Agent, AgentSpec, Process, eventually, run, run_with};

fn etcdctl(agent: &Agent, args: &[&str]) -> Result<String, String> {
    let endpoint = format!("--endpoints=http://{}", agent.spec.loopback.http());
    let mut all = vec![endpoint.as_str(), "--command-timeout=60s"];
    all.extend(args);
    run("etcdctl", &all)
}

/// A running `etcdctl watch`, which is killed when this is dropped.
struct WatchProcess {
    child: Process,
    lines: Lines<BufReader<ChildStdout>>,
}

impl WatchProcess {
    fn start(agent: &Agent, args: &[&str]) -> WatchProcess {
        let endpoint = format!("--endpoints=http://{}", agent.spec.loopback.http());
        let mut command = Command::new("etcdctl");
        command.args([&*endpoint, "watch"]).args(args);
        let mut child = Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        WatchProcess { child, lines }
    }

    /// Reads the next `count` lines.
    fn next(&mut self, count: usize) -> Vec<String> {
        self.lines.by_ref().take(count).map(Result::unwrap).collect()
    }

    /// Waits until etcdctl ends by itself. Returns its standard error.
    fn wait_for_stderr(mut self) -> String {
        let mut stderr = String::new();
        self.child.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
        stderr
    }
}

#[test]
#[ignore = "needs etcdctl"]
fn etcdctl_puts_gets_and_deletes_through_any_agent() {
    let server = Agent::start(AgentSpec::server("server"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    assert_eq!(etcdctl(&server, &["put", "app/a", "one"]).unwrap(), "OK\n");
    assert_eq!(etcdctl(&edge, &["put", "app/b", "two"]).unwrap(), "OK\n");
    let both = etcdctl(&server, &["get", "--prefix", "app/"]).unwrap();
    assert_eq!(both, "app/a\none\napp/b\ntwo\n");
    assert_eq!(etcdctl(&edge, &["get", "--print-value-only", "app/a"]).unwrap(), "one\n");
    let backwards = etcdctl(&edge, &["get", "--keys-only", "--prefix", "app/", "--order=DESCEND"]);
    assert_eq!(backwards.unwrap(), "app/b\n\napp/a\n\n");
    let before = etcdctl(&server, &["put", "--prev-kv", "app/a", "three"]).unwrap();
    assert_eq!(before, "OK\napp/a\none\n");
    assert_eq!(etcdctl(&server, &["del", "--prefix", "app/"]).unwrap(), "2\n");
    assert_eq!(etcdctl(&edge, &["get", "--prefix", "app/"]).unwrap(), "");
    let raw = server.client().get("/v1/kv/app/a?raw").unwrap();
    assert_eq!(raw.status, 404, "one store behind both APIs");
}

#[test]
#[ignore = "needs etcdctl"]
fn etcdctl_grants_leases_that_end_when_nobody_renews_them() {
    let server = Agent::start(AgentSpec::server("server"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    let granted = etcdctl(&edge, &["lease", "grant", "15"]).unwrap();
    let id = granted.split_whitespace().nth(1).unwrap().to_owned();
    assert_eq!(granted, format!("lease {id} granted with TTL(15s)\n"));
    let lease = format!("--lease={id}");
    assert_eq!(etcdctl(&server, &["put", "app/lock", "held", &lease]).unwrap(), "OK\n");
    let left = etcdctl(&edge, &["lease", "timetolive", "--keys", &id]).unwrap();
    assert!(left.starts_with(&format!("lease {id} granted with TTL(15s), remaining(")), "{left}");
    assert!(left.ends_with("attached keys([app/lock])\n"), "{left}");
    let once = etcdctl(&server, &["lease", "keep-alive", "--once", &id]).unwrap();
    assert_eq!(once, format!("lease {id} keepalived with TTL(15)\n"));
    assert!(etcdctl(&server, &["lease", "list"]).unwrap().contains(&id));
    eventually("the lease has ended", Duration::from_secs(60), || {
        let key = server.client().get("/v1/kv/app/lock")?;
        if key.status == 404 { Ok(()) } else { Err(key.text()) }
    });
    let left = etcdctl(&edge, &["lease", "timetolive", &id]).unwrap();
    assert!(left.contains("already expired"), "{left}");
    let gone = etcdctl(&server, &["lease", "revoke", &id]).unwrap_err();
    assert!(gone.contains("requested lease not found"), "{gone}");
}

fn txn(agent: &Agent, script: &str) -> String {
    let endpoint = format!("--endpoints=http://{}", agent.spec.loopback.http());
    run_with("etcdctl", &[&endpoint, "txn"], script).unwrap()
}

#[test]
#[ignore = "needs etcdctl"]
fn etcdctl_compares_and_swaps_and_compacts() {
    let server = Agent::start(AgentSpec::server("server"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    let swap = "value(\"app/owner\") = \"\"\n\nput app/owner a\nget app/owner\n\nput app/owner b\nget app/owner\n\n";
    let create =
        "create(\"app/owner\") = \"0\"\n\nput app/owner a\nget app/owner\n\nget app/owner\n\n";
    assert_eq!(txn(&edge, create), "SUCCESS\n\nOK\n\napp/owner\na\n");
    assert_eq!(txn(&server, create), "FAILURE\n\napp/owner\na\n");
    assert_eq!(txn(&edge, swap), "FAILURE\n\nOK\n\napp/owner\nb\n");
    assert_eq!(
        etcdctl(&server, &["get", "app/owner", "--rev=2", "--print-value-only"]).unwrap(),
        "a\n"
    );
    assert_eq!(etcdctl(&edge, &["compaction", "3"]).unwrap(), "compacted revision 3\n");
    let past = etcdctl(&server, &["get", "app/owner", "--rev=2"]).unwrap_err();
    assert!(past.contains("required revision has been compacted"), "{past}");
}

#[test]
#[ignore = "needs etcdctl"]
fn etcdctl_watches_past_and_future_events() {
    let server = Agent::start(AgentSpec::server("server"));
    etcdctl(&server, &["put", "app/a", "old"]).unwrap();
    let mut watch = WatchProcess::start(&server, &["--prefix", "app/", "--rev=2"]);
    assert_eq!(watch.next(3), ["PUT", "app/a", "old"]);
    etcdctl(&server, &["put", "app/b", "new"]).unwrap();
    assert_eq!(watch.next(3), ["PUT", "app/b", "new"]);
    etcdctl(&server, &["del", "app/a"]).unwrap();
    assert_eq!(watch.next(2), ["DELETE", "app/a"]);
}

/// An edge keeps only the newest revisions. It forwards reads of older ones to a server.
#[test]
#[ignore = "needs etcdctl"]
fn an_edge_serves_old_revisions() {
    let server = Agent::start(AgentSpec::server("server"));
    for n in 2..=5 {
        etcdctl(&server, &["put", "app/a", &format!("v{n}")]).unwrap();
    }
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    assert_eq!(etcdctl(&edge, &["get", "app/a", "--rev=3"]).unwrap(), "app/a\nv3\n");
    let past = etcdctl(&edge, &["get", "--prefix", "app/", "--rev=4", "-w=fields"]);
    assert!(past.unwrap().contains("\"Count\" : 1"));
    assert_eq!(txn(&edge, "\nget app/a --rev=2\n\n\n"), "SUCCESS\n\napp/a\nv2\n");

    // The edge fetches history in pages. These values need several, but a small limit only the
    // first.
    let endpoint = format!("--endpoints=http://{}", server.spec.loopback.http());
    for key in ["app/b", "app/c", "app/d"] {
        run_with("etcdctl", &[&endpoint, "put", key], &"x".repeat(700_000)).unwrap();
    }
    etcdctl(&server, &["del", "app/d"]).unwrap();
    let range = |more: &[&str]| {
        let range = ["get", "--prefix", "app/", "--rev=8", "-w=fields"];
        etcdctl(&edge, &[&range, more].concat()).unwrap()
    };
    for (limit, has_more) in [("1", "true"), ("3", "true"), ("4", "false"), ("0", "false")] {
        let page = range(&["--limit", limit, "--keys-only"]);
        let keys = page.matches("\"Key\"").count();
        assert_eq!(keys, if limit == "0" { 4 } else { limit.parse().unwrap() }, "{page}");
        assert!(page.contains(&format!("\"More\" : {has_more}\n\"Count\" : 4")), "{page}");
    }
    // All keys from `app/` on.
    let all = r#"{"key":"YXBwLw==","range_end":"AA==","revision":8,"count_only":true}"#;
    let counted = edge.client().post("/v3/kv/range", all).unwrap().json();
    assert_eq!((&counted["count"], &counted["kvs"]), (&json!("4"), &Value::Null), "{counted}");

    let mut watch = WatchProcess::start(&edge, &["app/a", "--rev=2", "--prev-kv"]);
    assert_eq!(watch.next(3), ["PUT", "app/a", "v2"]);
    assert_eq!(watch.next(5), ["PUT", "app/a", "v2", "app/a", "v3"]);
    assert_eq!(watch.next(10)[..5], ["PUT", "app/a", "v3", "app/a", "v4"]);
    etcdctl(&edge, &["del", "app/a"]).unwrap();
    assert_eq!(watch.next(4), ["DELETE", "app/a", "v5", "app/a"]);

    etcdctl(&edge, &["compaction", "5"]).unwrap();
    let gone = etcdctl(&edge, &["get", "app/a", "--rev=4"]).unwrap_err();
    assert!(gone.contains("mvcc: required revision has been compacted"), "{gone}");
    let late = WatchProcess::start(&edge, &["app/a", "--rev=3"]);
    let stderr = late.wait_for_stderr();
    assert!(stderr.contains("compacted"), "{stderr}");
}

#[test]
#[ignore = "needs etcdctl"]
fn etcdctl_locks_elects_and_lists_the_members() {
    let server = Agent::start(AgentSpec::server("server"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    let held = ["lock", "job", "--", "sh", "-c", "echo $ETCD_LOCK_KEY is held at $ETCD_LOCK_REV"];
    let first = etcdctl(&server, &held).unwrap();
    assert!(first.starts_with("job/") && first.contains(" is held at "), "{first}");
    assert_eq!(etcdctl(&server, &["get", "--prefix", "job/"]).unwrap(), "", "it is unlocked");
    for agent in [&server, &edge] {
        let members = etcdctl(agent, &["member", "list"]).unwrap();
        let (id, member) = members.split_once(", ").unwrap();
        assert!(id.len() > 10, "as long as etcd's: {members}");
        let line = format!("started, server, https://{}, ", server.spec.loopback.peer());
        assert!(member.starts_with(&line), "{members}");
        assert!(members.ends_with(", false\n"), "{members}");
    }
}

/// Debian's etcdctl sends the whole URL as the `:authority` of these requests.
#[test]
#[ignore = "needs etcdctl"]
fn etcdctl_asks_one_endpoint_by_its_url() {
    let server = Agent::start(AgentSpec::server("server"));
    let url = format!("http://{}", server.spec.loopback.http());
    let status = etcdctl(&server, &["endpoint", "status"]).unwrap();
    assert!(status.starts_with(&format!("{url}, ")), "{status}");
    let empty = etcdctl(&server, &["endpoint", "hashkv"]).unwrap();
    assert!(empty.starts_with(&format!("{url}, ")), "{empty}");
    etcdctl(&server, &["put", "app/a", "one"]).unwrap();
    assert_ne!(etcdctl(&server, &["endpoint", "hashkv"]).unwrap(), empty);
}

#[test]
#[ignore = "needs curl and etcdctl"]
fn curl_watches_line_by_line() {
    let server = Agent::start(AgentSpec::server("server"));
    etcdctl(&server, &["put", "a", "1"]).unwrap();
    let url = format!("http://{}/v3/watch", server.spec.loopback.http());
    let body = r#"{"create_request":{"key":"YQ==","start_revision":"2"}}"#;
    let mut curl = Command::new("curl");
    curl.args(["-sN", "-d", body, &url]).stdout(Stdio::piped());
    let mut curl = Process::spawn(&mut curl);
    let mut lines = BufReader::new(curl.stdout.take().unwrap()).lines();
    let mut next = || -> Value { serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap() };
    assert_eq!(next()["result"]["created"], true);
    assert_eq!(next()["result"]["events"][0]["kv"]["value"], "MQ==");
    etcdctl(&server, &["del", "a"]).unwrap();
    assert_eq!(next()["result"]["events"][0]["type"], "DELETE");
}

#[test]
#[ignore = "needs etcdctl"]
fn errors_have_etcds_code_and_text() {
    let server = Agent::start(AgentSpec::server("server"));
    let past = etcdctl(&server, &["get", "a", "--rev=99"]).unwrap_err();
    assert!(past.contains("mvcc: required revision is a future revision"), "{past}");
    let lease = etcdctl(&server, &["put", "a", "b", "--lease=1234"]).unwrap_err();
    assert!(lease.contains("requested lease not found"), "{lease}");
}

/// etcd's Go client does this too. It gives up a lease if a keep-alive response is late.
#[test]
#[ignore = "needs curl"]
fn hundreds_of_leases_are_kept_alive_on_one_stream() {
    let server = Agent::start(AgentSpec::server("server"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    let many = format!("http://{}/v3/lease/grant?[1-400]", edge.spec.loopback.http());
    let granted = run("curl", &["-sS", "-d", r#"{"TTL":"600"}"#, &many]).unwrap();
    let granted = Deserializer::from_str(&granted).into_iter::<Value>();
    let leases: Vec<Value> = granted.map(|lease| json!({"ID": lease.unwrap()["ID"]})).collect();
    assert_eq!(leases.len(), 400);
    let body: String = leases.iter().map(Value::to_string).collect();
    let kept = edge.client().post("/v3/lease/keepalive", body).unwrap().text();
    let kept = kept.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let kept = kept.map(|line| (line["result"]["ID"].clone(), line["result"]["TTL"].clone()));
    let expected = leases.iter().map(|lease| (lease["ID"].clone(), json!("600")));
    assert_eq!(kept.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
}

#[test]
fn a_request_may_be_as_large_as_the_config_says() {
    let server = Agent::start(AgentSpec::server("server").with("limits: { request: 4MiB }"));
    let put = |bytes: usize| {
        let body = json!({"key": "YQ==", "value": "AAAA".repeat(bytes / 3)});
        server.client().post("/v3/kv/put", body.to_string()).unwrap()
    };
    assert_eq!(put(3_900_000).status, 200);
    let over = put(4_300_000);
    assert!(over.text().contains("etcdserver: request is too large"), "{}", over.text());
    let far_over = put(6_000_000);
    assert!(far_over.text().contains("received message larger than max"), "{}", far_over.text());
}

/// Reads at a revision that another agent has returned. `concurrency.NewSTM` of etcd's Go client
/// does this, because it sends its requests to the agents in turn.
#[test]
fn a_revision_from_one_agent_is_readable_at_another() {
    let server = Agent::start(AgentSpec::server("server"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    let post = |agent: &Agent, call: &str, body: Value| {
        agent.client().post(&format!("/v3/kv/{call}"), body.to_string()).unwrap().json()
    };
    let put = || {
        let put = post(&server, "put", json!({"key": "YQ==", "value": "YQ=="}));
        put["header"]["revision"].clone()
    };
    let at = |revision: &Value| json!({"key": "YQ==", "revision": revision, "serializable": true});
    // In some iterations the edge lags behind the server.
    for _ in 0..100 {
        let revision = put();
        let read = post(&edge, "range", at(&revision));
        assert_eq!(read["kvs"][0]["mod_revision"], revision, "{read}");
        let revision = put();
        let read = post(&edge, "txn", json!({"success": [{"request_range": at(&revision)}]}));
        let range = &read["responses"][0]["response_range"];
        assert_eq!(range["kvs"][0]["mod_revision"], revision, "{read}");
    }
}
