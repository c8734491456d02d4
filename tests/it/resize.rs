//! Servers as the pods of a StatefulSet: `remora servers resize`, and old volumes.

use std::collections::BTreeSet;
use std::process::{Command, Output};
use std::time::Duration;

use serde_json::Value;

use remora_testkit::{Agent, AgentSpec, Loopback, OfflineTokens, eventually, paths};

const TIMEOUT: Duration = Duration::from_secs(60);

fn remora(address: &str, args: &str) -> Output {
    let mut command = Command::new(paths::program());
    command.args(args.split(' ')).args(["--http-addr", address]).output().unwrap()
}

fn run_ok(agent: &Agent, args: &str) -> String {
    let output = remora(&agent.spec.loopback.http(), args);
    assert!(output.status.success(), "{args}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn resize(agent: &Agent, args: &str) {
    run_ok(agent, &format!("servers resize --prefix r- {args}"));
}

fn pod(ordinal: usize, first: Option<&Agent>) -> Agent {
    let join = first.map(|first| first.spec.loopback.peer()).into_iter().collect();
    let spec = AgentSpec::server(&format!("r-{ordinal}")).joining(join);
    Agent::start(AgentSpec { in_memory: true, ..spec })
}

fn list(agent: &Agent) -> Value {
    assert_eq!(agent.client().get("/readyz/linearizable_read").unwrap().status, 200);
    agent.client().get("/admin/servers").unwrap().json()
}

fn names(agent: &Agent, filter: impl Fn(&Value) -> bool) -> String {
    let list = list(agent);
    let servers = list["servers"].as_array().unwrap().iter().filter(|server| filter(server));
    let names: BTreeSet<&str> = servers.map(|server| server["name"].as_str().unwrap()).collect();
    Vec::from_iter(names).join(" ")
}

fn voters(agent: &Agent) -> String {
    names(agent, |server| server["raft"] != "standby")
}

fn members(agent: &Agent) -> String {
    names(agent, |_| true)
}

#[test]
fn voters_follow_the_replicas_up_and_down() {
    let r0 = pod(0, None);
    resize(&r0, "--replicas 1 --prune");
    run_ok(&r0, "kv put color blue");

    resize(&r0, "--from 1 --replicas 3");
    assert_eq!(list(&r0)["voters"], 3);
    let mut r1 = pod(1, Some(&r0));
    let mut r2 = pod(2, Some(&r0));
    resize(&r2, "--replicas 3 --prune");
    assert_eq!(voters(&r0), "r-0 r-1 r-2");

    let mut r3 = pod(3, Some(&r0));
    let mut r4 = pod(4, Some(&r0));
    resize(&r4, "--replicas 5 --prune");
    assert_eq!(voters(&r0), "r-0 r-1 r-2 r-3 r-4");

    // The server that is asked leads, and has to go.
    run_ok(&r0, "servers transfer-leader r-4");
    resize(&r4, "--from 5 --replicas 3");
    r3.kill();
    r4.kill();
    assert_eq!(voters(&r0), "r-0 r-1 r-2");
    resize(&r1, "--replicas 3 --prune");
    assert_eq!(members(&r0), "r-0 r-1 r-2");

    resize(&r2, "--from 3 --replicas 1");
    r1.kill();
    r2.kill();
    run_ok(&r0, "kv put size one");
    resize(&r0, "--replicas 1 --prune");
    assert_eq!(members(&r0), "r-0");
    assert_eq!(run_ok(&r0, "kv get color").trim(), "blue");
}

#[test]
fn a_shrink_removes_an_older_voter_and_refuses_while_a_kept_server_is_down() {
    let r0 = pod(0, None);
    let mut r2 = pod(2, Some(&r0));
    let mut r1 = pod(1, Some(&r0));
    resize(&r0, "--replicas 3 --prune");

    r1.kill();
    eventually("r-1 is down", TIMEOUT, || match names(&r0, |server| server["alive"] == false) {
        down if down == "r-1" => Ok(()),
        down => Err(down),
    });
    let shrink = "servers resize --prefix r- --from 3 --replicas 2 --timeout 0s";
    let refused = remora(&r0.spec.loopback.http(), shrink);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("r-1 has to stay"), "{refused:?}");
    assert_eq!(list(&r0)["voters"], 3);
    assert_eq!(voters(&r0), "r-0 r-1 r-2");

    // The leader by itself would demote r-1, which joined last.
    r1.start_again();
    run_ok(&r0, "servers transfer-leader r-0");
    resize(&r0, "--from 3 --replicas 2");
    assert_eq!(voters(&r0), "r-0 r-1");
    r2.ended();
    r2.start_again();
    assert_eq!(members(&r0), "r-0 r-1 r-2");
    assert_eq!(voters(&r0), "r-0 r-1");
}

#[test]
fn removed_servers_join_again_from_old_volumes_after_all_addresses_changed() {
    let mut r0 = pod(0, None);
    resize(&r0, "--replicas 1 --prune");
    let mut stale = [pod(1, Some(&r0)), pod(2, Some(&r0))];
    stale.iter_mut().for_each(Agent::kill);
    resize(&r0, "--replicas 1 --prune");
    run_ok(&r0, "kv put color green");
    r0.kill();
    r0.spec.loopback = Loopback::new();
    r0.start_again();

    for server in &mut stale {
        server.spec.loopback = Loopback::new();
        server.spec.join = vec![r0.spec.loopback.peer()];
        server.launch_again();
    }
    for server in &mut stale {
        server.ended();
        server.start_again();
        assert_eq!(server.client().get("/v1/kv/color?raw").unwrap().text(), "green");
    }
    assert_eq!(members(&r0), "r-0 r-1 r-2");
}

#[test]
fn only_a_shrink_needs_a_cluster() {
    let nobody = Loopback::new().http();
    for (args, code) in [("--from 3", 0), ("--from 1", 0), ("--from 5", 1), ("--from 1 --prune", 1)]
    {
        let args = format!("servers resize --prefix r- --replicas 3 --timeout 0s {args}");
        assert_eq!(remora(&nobody, &args).status.code(), Some(code), "{args}");
    }
}

#[test]
fn a_server_reports_a_config_and_a_token_that_do_not_fit_its_data() {
    let spec = AgentSpec::server("r-0").with("limits: { quota: 64MiB }");
    let mut server = Agent::start(AgentSpec { in_memory: true, ..spec });
    let status = |server: &Agent| {
        String::from_utf8(remora(&server.spec.loopback.http(), "status").stdout).unwrap()
    };
    assert_eq!(list(&server)["quota"], 64_u64 << 20);
    run_ok(&server, "servers set --voters 1");
    server.stop();
    server.start_again();
    assert!(status(&server).starts_with("PASSING"), "{}", status(&server));

    server.stop();
    server.spec.cluster = "voters: 3".to_owned();
    server.spec.token = OfflineTokens::generate().server;
    server.start_again();
    let foreign = "the join token is of another cluster";
    server.wait_for_log(foreign);
    eventually("both problems are reported", TIMEOUT, || match status(&server) {
        text if text.contains(foreign) && text.contains("servers set --voters 3") => Ok(()),
        text => Err(text),
    });
}
