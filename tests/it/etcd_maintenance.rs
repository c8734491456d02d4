//! Members and maintenance with etcd's own client, on one server and on three.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use remora_testkit::{Agent, AgentSpec, Cluster, eventually, paths, run, run_with};

const TIMEOUT: Duration = Duration::from_secs(60);

fn etcdctl(agent: &Agent, args: &[&str]) -> Result<String, String> {
    let endpoint = format!("--endpoints={}", agent.spec.loopback.http());
    run("etcdctl", &[&[&*endpoint, "--command-timeout=60s"], args].concat())
}

fn etcdctl_ok(agent: &Agent, args: &[&str]) -> String {
    etcdctl(agent, args).unwrap_or_else(|error| panic!("{args:?}: {error}"))
}

fn refused(agent: &Agent, args: &[&str]) -> String {
    etcdctl(agent, args).expect_err(&format!("{args:?}"))
}

/// Runs etcdctl with JSON output against one endpoint.
fn json(agent: &Agent, args: &[&str]) -> Value {
    let output = etcdctl_ok(agent, &[args, &["-w=json"]].concat());
    serde_json::from_str::<Value>(&output).unwrap()
}

fn status(agent: &Agent) -> Value {
    json(agent, &["endpoint", "status"])[0]["Status"].clone()
}

fn hash(agent: &Agent, revision: i64) -> Value {
    let revision = format!("--rev={revision}");
    json(agent, &["endpoint", "hashkv", &revision])[0]["HashKV"].clone()
}

fn gateway(agent: &Agent, call: &str, body: &Value) -> Value {
    agent.client().post(&format!("/v3/{call}"), body.to_string()).unwrap().json()
}

#[test]
#[ignore = "needs etcdctl"]
fn a_single_server_reports_its_status_and_hashes() {
    let server = Agent::start(AgentSpec::server("server"));
    let empty = status(&server);
    for n in 0..20 {
        etcdctl_ok(&server, &["put", &format!("k{n:02}"), "value"]);
    }
    let full = status(&server);
    // etcdctl omits fields that are 0.
    assert_eq!((&empty["dbSize"], &full["dbSize"]), (&Value::Null, &json!(20 * (128 + 3 + 5))));
    assert_eq!(full["raftIndex"], full["raftAppliedIndex"]);
    assert!(full["raftIndex"].as_i64() >= empty["raftIndex"].as_i64().map(|index| index + 20));
    assert_eq!(full["leader"], full["header"]["member_id"]);
    etcdctl_ok(&server, &["endpoint", "health"]);
    assert!(etcdctl_ok(&server, &["defrag"]).starts_with("Finished defragmenting"));

    let (now, past) = (hash(&server, 0), hash(&server, 5));
    assert_ne!(now["hash"], past["hash"]);
    assert_eq!(now["compact_revision"], -1);
    etcdctl_ok(&server, &["compaction", "10"]);
    assert_eq!(hash(&server, 0)["hash"], now["hash"]);
    assert_eq!(hash(&server, 0)["compact_revision"], 10);
    assert!(refused(&server, &["endpoint", "hashkv", "--rev=5"]).contains("has been compacted"));
    assert!(refused(&server, &["move-leader", "77"]).contains("bad leader transferee"));
}

#[test]
#[ignore = "needs etcdctl"]
fn alarms_are_listed_and_disarmed() {
    let server = Agent::start(AgentSpec::server("server"));
    assert_eq!(etcdctl_ok(&server, &["alarm", "list"]), "");
    let on = json!({"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": "7"});
    gateway(&server, "maintenance/alarm", &on);
    assert_eq!(etcdctl_ok(&server, &["alarm", "list"]), "memberID:7 alarm:NOSPACE \n");
    assert!(refused(&server, &["put", "k", "v"]).contains("database space exceeded"));
    let refused = server.client().put("/v1/kv/k", "v").unwrap();
    assert!(refused.status == 500 && refused.text().starts_with("no space"), "{}", refused.text());
    let health = server.client().get("/health").unwrap();
    assert_eq!(health.status, 503);
    assert_eq!(health.text(), "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n");
    assert_eq!(server.client().get("/readyz").unwrap().status, 200);
    assert_eq!(etcdctl_ok(&server, &["alarm", "disarm"]), "memberID:7 alarm:NOSPACE \n");
    assert_eq!(etcdctl_ok(&server, &["put", "k", "v"]), "OK\n");
}

/// History is compacted before any write is rejected. The alarm that the quota raises clears
/// itself.
#[test]
#[ignore = "needs etcdctl"]
fn a_quota_that_is_reached_says_so_and_recovers() {
    let spec = AgentSpec::server("server").with("limits: { quota: 1MiB }\n");
    let server = Agent::start(spec);
    let client = server.client();
    let value = "x".repeat(10_000);
    for n in 0..300 {
        let put = client.put("/v1/kv/same", format!("{n}{value}")).unwrap();
        assert_eq!(put.text().trim(), "true");
    }
    let quota = 1024 * 1024;
    let size = status(&server)["dbSize"].as_i64().unwrap();
    assert!(size < quota + quota / 16 && size > quota / 2, "{size} of {quota}");
    let mut fitted = 0;
    while client.put(&format!("/v1/kv/k{fitted}"), &value).unwrap().status == 200 {
        fitted += 1;
        assert!(fitted < 200, "the quota is never reached");
    }
    assert!(fitted > 90, "{fitted}: compaction has freed space");
    let raised = etcdctl_ok(&server, &["alarm", "list"]);
    assert!(raised.contains("alarm:NOSPACE"), "{raised}");
    let error = status(&server)["errors"][0].as_str().unwrap().to_owned();
    assert!(error.contains("NOSPACE"), "{error}");
    assert!(refused(&server, &["lease", "grant", "60"]).contains("database space exceeded"));
    assert_eq!(etcdctl_ok(&server, &["del", "--prefix", "k1"]), format!("{}\n", deleted(fitted)));
    assert_eq!(etcdctl_ok(&server, &["alarm", "list"]), "");
    assert_eq!(etcdctl_ok(&server, &["put", "again", "v"]), "OK\n");
    // The quota can be changed without a restart.
    let raise = client.post("/admin/servers/set", r#"{"quota": 4194304}"#).unwrap();
    assert_eq!(raise.status, 200, "{}", raise.text());
    for n in 0..200 {
        assert_eq!(client.put(&format!("/v1/kv/more{n}"), &value).unwrap().status, 200, "{n}");
    }
    // The config file still contains the old quota, which the status reports.
    let printed = client.get("/status").unwrap().text();
    let differs = format!("limits.quota is {quota} bytes in the config file, and 4194304 in");
    assert!(printed.contains(&differs), "{printed}");
}

/// Returns how many of `k0` to `k<count - 1>` begin with `k1`.
fn deleted(count: usize) -> usize {
    (0..count).filter(|n| n.to_string().starts_with('1')).count()
}

#[test]
#[ignore = "needs etcdctl"]
fn remora_restores_a_snapshot_saved_by_etcdctl() {
    let server = Agent::start(AgentSpec::server("server"));
    for n in 0..300 {
        let value = format!("{n}").repeat(500);
        server.client().put(&format!("/v1/kv/k{n}"), value).unwrap();
    }
    let file = server.path("etcd.snap");
    let file = file.to_str().unwrap();
    let text = etcdctl_ok(&server, &["snapshot", "save", file]);
    assert!(text.contains("Snapshot saved"), "{text}");
    assert_eq!(
        std::fs::metadata(file).unwrap().len() % 512,
        32,
        "the checksum that newer clients verify"
    );
    let remora = |args: &[&str]| {
        let output = Command::new(paths::program()).args(args).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        (output.status.success(), text + &String::from_utf8_lossy(&output.stderr))
    };
    let (good, text) = remora(&["snapshot", "inspect", file]);
    assert!(good && text.contains("300"), "{text}");
    let other = Agent::start(AgentSpec::server("other"));
    let address = other.spec.loopback.http();
    let (good, text) = remora(&["snapshot", "restore", file, "--http-addr", &address]);
    assert!(good && text.contains("300 keys"), "{text}");
    assert_eq!(etcdctl_ok(&other, &["get", "k7", "--print-value-only"]).trim(), "7".repeat(500));
    let mut bytes = std::fs::read(file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(file, bytes).unwrap();
    let (good, text) = remora(&["snapshot", "inspect", file]);
    assert!(!good && text.contains("checksum"), "{text}");
}

#[test]
#[ignore = "needs etcdctl"]
fn three_servers_agree_and_members_change() {
    let cluster = Cluster::of(3);
    cluster.wait_voters(3);
    let agents = &cluster.servers;
    let leader = cluster.leader();
    etcdctl_ok(&agents[leader], &["put", "k", "v"]);
    etcdctl_ok(&agents[leader], &["put", "k", "w"]);
    for agent in agents {
        // A linearizable read returns once this server has applied both writes.
        etcdctl_ok(agent, &["get", "k"]);
        let (theirs, ours) = (hash(agent, 3), hash(&agents[leader], 3));
        assert_eq!((&theirs["hash"], &theirs["compact_revision"]), (&ours["hash"], &json!(-1)));
    }
    let id = |agent: &Agent| status(agent)["header"]["member_id"].as_u64().unwrap();
    let ids: Vec<u64> = agents.iter().map(id).collect();
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
    let hex = |id: u64| format!("{id:x}");

    // An alarm that one server raises applies to all.
    let on = json!({"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": ids[first].to_string()});
    gateway(&agents[leader], "maintenance/alarm", &on);
    assert!(refused(&agents[second], &["put", "k", "v"]).contains("database space exceeded"));
    etcdctl_ok(&agents[first], &["alarm", "disarm"]);
    etcdctl_ok(&agents[second], &["put", "k", "x"]);

    let to = json!({"targetID": ids[first].to_string()});
    let not_leader = gateway(&agents[first], "maintenance/transfer-leadership", &to);
    assert_eq!(not_leader["message"], "etcdserver: not leader");
    let output = etcdctl_ok(&agents[leader], &["move-leader", &hex(ids[first])]);
    assert!(output.contains("Leadership transferred"), "{output}");
    eventually("the other one leads", TIMEOUT, || {
        match status(&agents[first])["leader"].as_u64() {
            Some(leader) if leader == ids[first] => Ok(()),
            other => Err(format!("{other:?} leads")),
        }
    });

    // With one voter left, etcd's clients see the standbys as learners, and can promote them.
    let fewer = agents[first].client().post("/admin/servers/set", r#"{"voters": 1}"#).unwrap();
    assert_eq!(fewer.status, 200, "{}", fewer.text());
    eventually("one votes", TIMEOUT, || {
        let list = etcdctl_ok(&agents[first], &["member", "list"]);
        if list.matches("true").count() == 2 { Ok(()) } else { Err(list) }
    });
    eventually("it is promoted", TIMEOUT, || {
        etcdctl(&agents[first], &["member", "promote", &hex(ids[second])])
    });
    eventually("two vote", TIMEOUT, || {
        let list = etcdctl_ok(&agents[second], &["member", "list"]);
        if list.matches("true").count() == 1 { Ok(()) } else { Err(list) }
    });
    let twice = refused(&agents[first], &["member", "promote", &hex(ids[second])]);
    assert!(twice.contains("can only promote a learner member"), "{twice}");

    let remaining = json(&agents[first], &["member", "remove", &hex(ids[leader])]);
    let remaining = remaining["members"].as_array().unwrap();
    assert!(remaining.iter().all(|member| member["ID"] != ids[leader]), "{remaining:?}");
    let gone = refused(&agents[first], &["member", "remove", &hex(ids[leader])]);
    assert!(gone.contains("member not found"), "{gone}");
}

#[test]
#[ignore = "needs etcdctl"]
fn an_edge_reports_its_own_status_and_forwards_other_calls() {
    let server = Agent::start(AgentSpec::server("server"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    let (ours, theirs) = (status(&edge), status(&server));
    assert_ne!(ours["header"]["member_id"], theirs["header"]["member_id"]);
    assert_eq!(ours["leader"], theirs["header"]["member_id"]);
    assert_eq!(ours["raftTerm"], theirs["raftTerm"]);
    etcdctl_ok(&server, &["put", "key", "value"]);
    eventually("the edge has heard of it", TIMEOUT, || {
        let got = etcdctl_ok(&edge, &["get", "key", "--consistency=s"]);
        if got.contains("value") { Ok(()) } else { Err(got) }
    });
    let hash = |agent: &Agent| {
        let output = etcdctl_ok(agent, &["endpoint", "hashkv"]);
        output.rsplit_once(", ").unwrap().1.to_owned()
    };
    assert_eq!(hash(&edge), hash(&server));

    let file = edge.path("etcd.snap");
    let file = file.to_str().unwrap();
    let output = etcdctl_ok(&edge, &["snapshot", "save", file]);
    assert!(output.contains("Snapshot saved"), "{output}");
    let mut inspect = Command::new(paths::program());
    assert!(inspect.args(["snapshot", "inspect", file]).output().unwrap().status.success());

    let raise = r#"{"action":"ACTIVATE","memberID":"7","alarm":"CORRUPT"}"#;
    assert_eq!(edge.client().post("/v3/maintenance/alarm", raise).unwrap().status, 200);
    let raised = "memberID:7 alarm:CORRUPT \n";
    assert_eq!(etcdctl_ok(&server, &["alarm", "list"]), raised);
    assert!(refused(&server, &["put", "key", "other"]).contains("corrupt cluster"));
    assert_eq!(etcdctl_ok(&edge, &["alarm", "disarm"]), raised);
    assert_eq!(etcdctl_ok(&server, &["alarm", "list"]), "");
    let id = format!("{:x}", theirs["header"]["member_id"].as_u64().unwrap());
    let remove = refused(&edge, &["member", "remove", &id]);
    assert!(remove.contains("this agent is not a server: ask server"), "{remove}");
    // 1 is the server's id in `remora servers`. etcd's API uses other ids.
    assert!(refused(&server, &["member", "remove", "1"]).contains("member not found"));
    // An edge returns its own address as the leader's client URL. So a client that takes its
    // endpoints from the member list stays at the edge.
    let members = json(&edge, &["member", "list"])["members"].clone();
    let here = format!("http://{}", edge.spec.loopback.http());
    assert_eq!((&members[0]["ID"], &members[0]["clientURLs"]), (&theirs["leader"], &json!([here])));
}

#[test]
fn an_edge_lists_its_advertised_url_for_clients_on_the_network() {
    const URL: &str = "http://edge.example:2379";
    let server = Agent::start(AgentSpec::server("server"));
    let mut spec = AgentSpec::edge("edge", vec![server.spec.loopback.peer()]);
    let local = spec.loopback.http();
    spec.http =
        format!(r#"listen: ["{local}", "0.0.0.0:0"], insecure: true, advertise: ["{URL}"]"#);
    let edge = Agent::start(spec);
    let status = edge.client().get("/status").unwrap().json();
    let mut listeners = status["listeners"].as_array().unwrap().iter();
    let on_network = listeners.find(|it| it["name"] == "http" && it["insecure"] == true).unwrap();
    let address = on_network["address"].as_str().unwrap().replace("0.0.0.0", "127.0.0.1");
    let list = edge.client().at(&address).post("/v3/cluster/member/list", "{}").unwrap().json();
    assert_eq!(list["members"][0]["clientURLs"], json!([URL]), "{list}");
}

#[test]
#[ignore = "needs etcdctl"]
fn metrics_for_alerts_have_etcds_names() {
    let server = Agent::start(AgentSpec::server("server"));
    let number = |name: &str| -> f64 {
        let page = server.client().get("/metrics").unwrap().text();
        let line = page.lines().find(|line| line.starts_with(&format!("{name} ")));
        let line = line.unwrap_or_else(|| panic!("no {name} in {page}"));
        line.rsplit_once(' ').unwrap().1.parse().unwrap()
    };
    assert_eq!(number("etcd_server_has_leader"), 1.0);
    assert_eq!(number("etcd_server_is_leader"), 1.0);
    assert_eq!(number("etcd_server_leader_changes_seen_total"), 1.0);
    let (size, applied) =
        (number("etcd_mvcc_db_total_size_in_bytes"), number("etcd_server_proposals_applied_total"));
    let syncs = number("etcd_disk_wal_fsync_duration_seconds_count");
    etcdctl_ok(&server, &["put", "key", "value"]);
    assert_eq!(number("etcd_mvcc_db_total_size_in_bytes"), size + 128.0 + 8.0);
    eventually("the write is counted", TIMEOUT, || {
        let now = number("etcd_server_proposals_applied_total");
        if now > applied { Ok(()) } else { Err(now.to_string()) }
    });
    assert!(number("etcd_disk_wal_fsync_duration_seconds_count") > syncs && syncs > 0.0);
    assert_eq!(number("etcd_debugging_mvcc_keys_total"), 1.0);
    assert_eq!(number("etcd_debugging_mvcc_current_revision"), 2.0);

    let names = ["mvcc_range", "mvcc_put", "mvcc_delete", "mvcc_txn", "debugging_lease_granted"];
    let done = || names.map(|name| number(&format!("etcd_{name}_total")));
    assert_eq!(done(), [0.0, 1.0, 0.0, 0.0, 0.0]);
    etcdctl_ok(&server, &["get", "key"]);
    etcdctl_ok(&server, &["del", "key"]);
    etcdctl_ok(&server, &["lease", "grant", "60"]);
    let url = format!("--endpoints=http://{}", server.spec.loopback.http());
    run_with("etcdctl", &[&url, "txn"], "\nput a 1\nput b 2\nget a\n\n\n").unwrap();
    assert_eq!(done(), [2.0, 3.0, 1.0, 1.0, 1.0]);
    assert_eq!(number("etcd_server_proposals_pending"), 0.0);
    assert_eq!(number("etcd_debugging_mvcc_watcher_total"), 0.0);
}

#[test]
#[ignore = "needs curl"]
fn grpc_health_is_served_and_unknown_methods_are_named() {
    let server = Agent::start(AgentSpec::server("server"));
    let empty = server.path("empty");
    std::fs::write(&empty, [0; 5]).unwrap();
    let data = format!("@{}", empty.display());
    let call = |path: &str| {
        let url = format!("http://{}{path}", server.spec.loopback.http());
        let kind = "content-type: application/grpc";
        let args =
            ["-si", "--http2-prior-knowledge", "-H", kind, "-H", "te: trailers", "--data-binary"];
        let answer = Command::new("curl").args(args).args([&data, &url]).output().unwrap();
        assert!(answer.status.success(), "{}", answer.status);
        String::from_utf8_lossy(&answer.stdout).into_owned()
    };
    let health = call("/grpc.health.v1.Health/Check");
    assert!(health.contains("grpc-status: 0") && health.contains("\u{8}\u{1}"), "{health:?}");
    let refusals = [
        ("/no.Such/Call", "grpc-message: unknown service no.Such"),
        ("/etcdserverpb.KV/No", "grpc-message: unknown method No for service etcdserverpb.KV"),
    ];
    // The calls are repeated because an error that was sent before the request was read was
    // sometimes lost.
    for (path, text) in refusals.repeat(20) {
        let response = call(path).replace("%20", " ");
        assert!(response.contains("grpc-status: 12") && response.contains(text), "{response}");
    }
}
