//! Faults of the servers: they do not fail the apps, and `status` names them.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use remora_testkit::{
    Agent, AgentSpec, Cluster, Load, Loopback, OfflineTokens, Process, eventually, fails, tokens,
    wait_until,
};

use crate::edge_policies::RestrictedCluster;

const TIMEOUT: Duration = Duration::from_secs(60);
const SERVICE: &str = "services: [{ name: web, port: 80 }]";

fn status(agent: &Agent) -> Result<Value, String> {
    Ok(agent.client().get("/status")?.json())
}

fn wait_for_instances(agent: &Agent, count: usize) {
    eventually(&format!("{count} healthy instances"), TIMEOUT, || {
        let rows = agent.client().get("/v1/health/service/web?passing&stale")?.json();
        if rows.as_array().map(Vec::len) == Some(count) { Ok(()) } else { Err(rows.to_string()) }
    });
}

fn wait_for_paused_expiries(agent: &Agent, count: u64) {
    eventually(&format!("{count} paused expiries"), TIMEOUT, || {
        let status = status(agent)?;
        if status["paused_expiries"] == count { Ok(()) } else { Err(status.to_string()) }
    });
}

pub fn start_relay(cluster: &Cluster) -> Agent {
    let spec = AgentSpec::server("relay").joining(cluster.peers());
    Agent::start(AgentSpec { role: "relay", token: tokens().relay.clone(), ..spec })
}

fn start_app(name: &str, join: Vec<String>) -> Agent {
    Agent::start(AgentSpec::edge(name, join).with(SERVICE))
}

#[test]
fn agents_that_fall_silent_together_keep_their_instances() {
    let cluster = Cluster::of(2);
    let follower = &cluster.servers[1 - cluster.leader()];
    let mut edges = ["a", "b", "c"].map(|name| start_app(name, cluster.peers()));
    Agent::pause_all(&edges);
    wait_for_paused_expiries(follower, 3);
    wait_for_instances(follower, 3);
    let (code, report) = fails(follower, "remora status --check >&2");
    assert!(code == Some(1) && report.contains("expiry of nodes is paused"), "{report}");

    edges[0].kill();
    edges[1..].iter().for_each(Agent::resume);
    wait_for_instances(follower, 2);
    wait_for_paused_expiries(&edges[1], 0);
}

#[test]
fn the_pause_of_expiry_is_bounded() {
    let cluster = Cluster::with(1, |_, spec| spec.with_cluster("max_expiry_pause: 2s"));
    let mut edges = ["a", "b"].map(|name| start_app(name, cluster.peers()));
    edges.iter_mut().for_each(Agent::kill);
    cluster.servers[0].wait_for_log("expiry of nodes paused");
    wait_for_instances(&cluster.servers[0], 0);
}

#[test]
fn an_agent_that_has_not_found_the_moved_servers_keeps_its_instance() {
    let mut cluster = Cluster::of(1);
    let new = Loopback::new();
    let _late = start_app("late", cluster.peers());
    let both = [cluster.peers(), vec![new.peer()]].concat();
    let [mut dying, informed] = ["dying", "informed"].map(|name| start_app(name, both.clone()));
    let server = &mut cluster.servers[0];
    assert!(server.stop().success());
    server.spec.loopback = new;
    server.start_again();
    wait_for_paused_expiries(&informed, 1);
    wait_for_instances(&informed, 3);

    dying.kill();
    wait_for_instances(server, 2);
    wait_for_paused_expiries(server, 1);
}

#[test]
fn an_edge_whose_servers_were_installed_again_is_not_ready_and_says_why() {
    let other_tokens = OfflineTokens::generate();
    for token in [&tokens().server, &other_tokens.server] {
        let mut cluster = Cluster::of(1);
        let relay = start_relay(&cluster);
        let edge = start_app("edge", vec![relay.spec.loopback.peer()]);
        let old = &mut cluster.servers[0];
        old.kill();
        let mut new = Agent::start(AgentSpec { token: token.clone(), ..old.spec.clone() });
        eventually("the edge is not ready", TIMEOUT, || {
            let text = edge.client().get("/readyz?exclude=linearizable_read")?.text();
            if text.contains("different cluster") { Ok(()) } else { Err(text) }
        });
        let (_, report) = fails(&edge, "remora status --check >&2");
        assert!(report.contains("servers were replaced"), "{report}");

        new.kill();
        old.start_again();
        edge.wait_ready();
    }
}

/// Makes the server's fsync calls hang until the result is dropped.
fn hang_disk(server: &Agent) -> Process {
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e"]);
    strace.args(["inject=fsync,fdatasync:delay_enter=600s", "-p", &server.pid().to_string()]);
    Process::spawn(&mut strace)
}

#[test]
#[ignore = "needs strace"]
fn a_server_with_a_hung_disk_is_reported_and_does_not_lead() {
    let cluster = Cluster::with(3, |_, spec| spec.with(SERVICE));
    let leader = cluster.leader();
    let (hung, other) = (&cluster.servers[leader], &cluster.servers[(leader + 1) % 3]);
    let edge = start_app("edge", cluster.peers());
    let load = Load::start("load/", &[other.spec.loopback.http()], 20);
    let _strace = hang_disk(hung);
    eventually("another server leads", TIMEOUT, || {
        let status = status(other)?;
        let members = status["members"].as_array().cloned().unwrap_or_default();
        let is_replaced = |it: &Value| it["raft"] == "leader" && it["name"] != *hung.spec.name;
        if members.iter().any(is_replaced) { Ok(()) } else { Err(status.to_string()) }
    });
    eventually("the former leader knows", TIMEOUT, || {
        let status = status(hung)?;
        if status["raft"] == "voter" { Ok(()) } else { Err(status.to_string()) }
    });
    load.wait_for_writes(10);
    for agent in [other, &edge] {
        eventually("the status names the disk", TIMEOUT, || {
            let (_, report) = fails(agent, "remora status >&2; false");
            let expected = ["its disk does not complete writes", "failure tolerance 0"];
            if expected.iter().all(|text| report.contains(text)) { Ok(()) } else { Err(report) }
        });
    }
    let health = other.client().get("/v1/operator/autopilot/health").unwrap();
    assert_eq!((health.status, &health.json()["FailureTolerance"]), (429, &0.into()));
    let transfer = format!("remora servers transfer-leader {}", hung.spec.name);
    assert!(fails(other, &transfer).1.contains("cannot become the leader"));
    wait_for_instances(other, 4);
}

#[test]
fn a_deregistration_that_arrives_late_does_not_undo_the_next_registration() {
    let cluster = Cluster::of(1);
    let relay = start_relay(&cluster);
    let edge = Agent::start(AgentSpec::edge("edge", vec![relay.spec.loopback.peer()]));
    let register = || match edge.client().put("/v1/agent/service/register", r#"{"Name":"web"}"#)? {
        answer if answer.status == 200 => Ok(()),
        answer => Err(answer.text()),
    };
    let applied = || status(&cluster.servers[0]).unwrap()["applied"].clone();
    register().unwrap();
    relay.pause();
    let kept = edge.client().put("/v1/agent/service/deregister/web", "").unwrap();
    assert_eq!(kept.status, 200, "{}", kept.text());
    register().unwrap();
    wait_until("nothing is pending", || {
        !status(&edge).unwrap().to_string().contains("pending changes")
    });
    let before = applied();
    relay.resume();
    eventually("the relay passes the deregistration on", TIMEOUT, || {
        if applied() == before { Err("nothing was applied".to_owned()) } else { Ok(()) }
    });
    assert_eq!(relay.client().put("/v1/kv/after", "it").unwrap().status, 200);
    let rows = cluster.servers[0].client().get("/v1/catalog/service/web").unwrap().json();
    assert_eq!(rows.as_array().map(Vec::len), Some(1), "{rows}");
}

#[test]
fn an_agent_whose_own_token_is_gone_says_so() {
    let agents = RestrictedCluster::start_with(|spec| spec);
    let token = json!({ "Token": agents.app }).to_string();
    let edge = agents.edge.client().with_token(&agents.manager);
    assert_eq!(edge.put("/v1/agent/token/default", token).unwrap().status, 200);
    let own = agents.server.client().with_token(&agents.app).get("/v1/acl/token/self").unwrap();
    let path = format!("/v1/acl/token/{}", own.json()["AccessorID"].as_str().unwrap());
    assert_eq!(agents.manager().delete(&path).unwrap().status, 200);
    eventually("a problem", TIMEOUT, || {
        let problems = edge.get("/status/problems")?.text();
        if problems.contains("default ACL token does not exist") { Ok(()) } else { Err(problems) }
    });
}
