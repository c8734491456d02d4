//! Servers bootstrap, are replaced, change address, and return without their log.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use remora_testkit::{Agent, AgentSpec, Client, Cluster, Load, Loopback, eventually, paths, run};

const TIMEOUT: Duration = Duration::from_secs(60);

fn status(client: &Client) -> Result<Value, String> {
    Ok(client.get("/status")?.json())
}

fn id(agent: &Agent) -> u64 {
    status(&agent.client()).unwrap()["id"].as_u64().unwrap()
}

fn voters(status: &Value) -> Vec<u64> {
    status["voters"].as_array().unwrap().iter().map(|id| id.as_u64().unwrap()).collect()
}

fn member(status: &Value, name: &str) -> Option<Value> {
    let members = status["members"].as_array().unwrap();
    members.iter().find(|member| member["name"] == name).cloned()
}

fn write(client: &Client, key: &str) {
    let answer = client.put(&format!("/v1/kv/{key}"), "v").unwrap();
    assert_eq!(answer.text().trim(), "true", "{key}");
}

fn has(client: &Client, key: &str) -> bool {
    client.get(&format!("/v1/kv/{key}?raw")).unwrap().status == 200
}

fn node_addresses(client: &Client) -> Result<Vec<(String, String)>, String> {
    let nodes = client.get("/v1/catalog/nodes")?.json();
    let nodes = nodes.as_array().ok_or("no list of nodes")?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut all: Vec<_> =
        nodes.iter().map(|node| (text(&node["Node"]), text(&node["Address"]))).collect();
    all.sort();
    Ok(all)
}

/// Waits until this server is alive and a standby: it has the log, but no vote.
fn wait_for_standby(client: &Client, name: &str) {
    eventually(&format!("{name} stands by"), TIMEOUT, || match member(&status(client)?, name) {
        Some(one) if one["raft"] == "standby" && one["alive"] == true => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

/// Starts a load and waits until 50 of its writes are acknowledged.
fn load_through(agents: &[String]) -> Load {
    let load = Load::start("load/", agents, 100);
    load.wait_for_writes(50);
    load
}

/// Checks that writes continue, stops the load, and checks that no acknowledged write is lost.
fn assert_nothing_lost(load: Load, client: &Client) {
    load.wait_for_writes(50);
    let tally = load.stop();
    let keys = client.get("/v1/kv/load/?keys").unwrap().json();
    let keys = keys.as_array().unwrap();
    let lost = |n: &&u64| !keys.iter().any(|key| *key == format!("load/{n}"));
    let lost: Vec<&u64> = tally.acknowledged.iter().filter(lost).collect();
    assert!(lost.is_empty(), "lost: {lost:?}");
    // Of the writes in flight during a stall of the machine, all may time out.
    let acknowledged = tally.acknowledged.len() as u64;
    assert!(acknowledged >= tally.sent / 2, "{acknowledged} of {}", tally.sent);
}

#[test]
fn servers_with_one_config_bootstrap_one_cluster_although_one_is_killed() {
    let candidate = |n| AgentSpec::server(&format!("same-{n}")).with_cluster("expect: 3");
    let mut specs: Vec<AgentSpec> = (0..3).map(candidate).collect();
    let join: Vec<String> = specs.iter().map(|spec| spec.loopback.peer()).collect();
    specs.iter_mut().for_each(|spec| spec.join.clone_from(&join));
    let last = specs.remove(1);
    let mut servers: Vec<Agent> = specs.into_iter().rev().map(Agent::launch).collect();
    let client = servers[0].client();
    eventually("the status lists the agents it has reached", TIMEOUT, || {
        let board = status(&client)?["board"].to_string();
        if board.contains("met 2 of 3 agents: same-0, same-2") { Ok(()) } else { Err(board) }
    });
    servers[0].kill();
    servers.push(Agent::launch(last));
    servers[0].launch_again();
    let cluster = Cluster { servers };
    cluster.servers.iter().for_each(Agent::wait_ready);
    cluster.wait_voters(3);
    let clusters: Vec<String> = cluster
        .servers
        .iter()
        .map(|server| status(&server.client()).unwrap()["cluster_id"].to_string())
        .collect();
    assert!(clusters.iter().all(|one| *one == clusters[0]), "{clusters:?}");
    write(&cluster.servers[2].client(), "k");
    assert!(has(&cluster.servers[0].client(), "k"));
}

#[test]
fn a_dead_voter_is_replaced_by_the_spare_while_writes_go_on() {
    let quick = |spec: AgentSpec| spec.with_cluster("replace_after: 5s");
    let mut cluster = Cluster::with(3, |_, spec| quick(spec));
    let spare = Agent::start(quick(AgentSpec::server("spare").joining(cluster.peers())));
    let leader = cluster.leader();
    let victim = (leader + 1) % 3;
    let victim_id = id(&cluster.servers[victim]);
    let client = cluster.servers[leader].client();
    wait_for_standby(&client, "spare");
    let spare_id = id(&spare);
    let load =
        load_through(&[cluster.servers[leader].spec.loopback.http(), spare.spec.loopback.http()]);
    cluster.servers[victim].kill();
    let first_after_kill = load.tally().sent + 1;
    let mut is_writable = false;
    eventually("the spare votes instead", TIMEOUT, || {
        let has_written = load.tally().acknowledged.last() >= Some(&first_after_kill);
        let voters = voters(&status(&client)?);
        is_writable |= has_written && voters.contains(&victim_id);
        let replaced = voters.contains(&spare_id) && !voters.contains(&victim_id);
        if replaced && voters.len() == 3 { Ok(()) } else { Err(format!("{voters:?}")) }
    });
    assert!(is_writable, "no write was acknowledged while the dead server was a voter");
    assert_nothing_lost(load, &client);

    // The leader sees the server as alive before that server answers on its own HTTP port.
    cluster.servers[victim].start_again();
    wait_for_standby(&client, &cluster.servers[victim].spec.name);
    assert_eq!(id(&cluster.servers[victim]), victim_id, "the server keeps its id");
    let now = voters(&status(&client).unwrap());
    assert!(now.contains(&spare_id) && !now.contains(&victim_id), "{now:?}");
}

/// Returns how many lines of an agent's log contain `what`.
fn count_log_lines(agent: &Agent, what: &str) -> usize {
    agent.log().lines().filter(|line| line.contains(what)).count()
}

#[test]
fn loss_and_return_of_the_quorum_are_reported_once() {
    let mut cluster = Cluster::of(3);
    let edge = Agent::start(AgentSpec::edge("edge", cluster.peers()));
    let last = cluster.servers.remove(cluster.leader());
    cluster.servers.iter_mut().for_each(Agent::kill);
    let remora = |agent: &Agent, what: &str| {
        let http = agent.spec.loopback.http();
        run(paths::program(), &[what, "--http-addr", &http])
    };
    let silent = |table: String| {
        let rows = table.lines().filter(|row| row.contains("unreachable"));
        let names: Vec<&str> = rows.filter_map(|row| row.split(' ').next()).collect();
        let dead: Vec<&str> = cluster.servers.iter().map(|one| &*one.spec.name).collect();
        let all = dead.iter().all(|name| names.contains(name)) && names.len() == dead.len();
        if all { Ok(()) } else { Err(table) }
    };
    eventually("the survivor reports the missing servers", TIMEOUT, || {
        silent(remora(&last, "members")?)?;
        silent(remora(&last, "servers")?)
    });
    eventually("an edge says so as well", TIMEOUT, || silent(remora(&edge, "members")?));
    eventually("it is in the log", TIMEOUT, || match count_log_lines(&last, "no quorum") {
        0 => Err(last.log()),
        _ => Ok(()),
    });
    cluster.servers.iter_mut().for_each(Agent::launch_again);
    eventually("a quorum is back", TIMEOUT, || match count_log_lines(&last, "quorum restored") {
        0 => Err(last.log()),
        _ => Ok(()),
    });
    assert_eq!(count_log_lines(&last, "no quorum"), 1, "{}", last.log());
    for server in &cluster.servers {
        let name = &*server.spec.name;
        eventually(&format!("{name} was silent and answers again"), TIMEOUT, || {
            let log = last.log();
            let of = |what| log.lines().any(|line| line.contains(what) && line.contains(name));
            if of("members are unreachable") && of("members are alive again") {
                Ok(())
            } else {
                Err(log)
            }
        });
    }
}

#[test]
fn all_servers_move_to_other_addresses_and_find_each_other() {
    let mut cluster = Cluster::of(3);
    write(&cluster.servers[1].client(), "kept");
    let ids: Vec<u64> = cluster.servers.iter().map(id).collect();
    cluster.servers.iter_mut().for_each(Agent::kill);
    for server in &mut cluster.servers {
        server.spec.loopback = Loopback::new();
    }
    let join = cluster.peers();
    for server in &mut cluster.servers {
        server.spec.join.clone_from(&join);
        server.launch_again();
    }
    cluster.servers.iter().for_each(Agent::wait_ready);
    cluster.wait_voters(3);
    assert_eq!(cluster.servers.iter().map(id).collect::<Vec<_>>(), ids);
    let expected: Vec<(String, String)> = cluster
        .servers
        .iter()
        .map(|server| (server.spec.name.clone(), server.spec.loopback.0.to_string()))
        .collect();
    for server in &cluster.servers {
        let client = server.client();
        assert!(has(&client, "kept"));
        eventually("every node is there once, where it is now", TIMEOUT, || match node_addresses(
            &client,
        )? {
            found if found == expected => Ok(()),
            found => Err(format!("{found:?}")),
        });
    }
}

#[test]
fn an_edge_that_restarts_elsewhere_with_nothing_on_disk_is_the_same_node() {
    let server = Agent::start(AgentSpec::server("only"));
    let client = server.client();
    let service =
        "services:\n  - { name: web, port: 80, checks: [{ ttl: 60s, initial: passing }] }";
    let join = vec![server.spec.loopback.peer()];
    let mut edge = Agent::start(AgentSpec::edge("box", join).with(service));
    for _ in 0..2 {
        edge.kill();
        edge.spec.loopback = Loopback::new();
        edge.launch_again();
        let loopback = edge.spec.loopback.0.to_string();
        eventually("it is there, where it is now", TIMEOUT, || {
            let nodes = node_addresses(&client)?;
            let boxes: Vec<_> = nodes.iter().filter(|(name, _)| name == "box").collect();
            assert!(boxes.len() <= 1, "{boxes:?}");
            let rows = client.get("/v1/health/service/web")?.json();
            let rows = rows.as_array().ok_or("no rows")?;
            assert!(rows.len() <= 1, "{rows:?}");
            let found = rows.first().map(|row| &row["Node"]["Address"]);
            let moved = boxes.iter().any(|(_, at)| *at == loopback);
            let moved = moved && found.is_some_and(|at| *at == loopback.as_str());
            if moved { Ok(()) } else { Err(format!("{boxes:?} {rows:?}")) }
        });
    }
    edge.wait_ready();
    let status = status(&client).unwrap();
    let members = status["members"].as_array().unwrap();
    assert_eq!(members.iter().filter(|member| member["name"] == "box").count(), 1, "{status}");
}

#[test]
fn an_agent_not_needed_as_a_server_becomes_an_edge_without_a_peer_port() {
    let founder = AgentSpec::server("enough").with_cluster("voters: 1\n  standbys: 0");
    let founder = Agent::start(founder);
    let mut spec = AgentSpec::server("extra").joining(vec![founder.spec.loopback.peer()]);
    spec.role = "auto";
    let extra = Agent::start(spec);
    let status = status(&extra.client()).unwrap();
    assert_eq!(status["role"], "edge", "{status}");
    let listeners = status["listeners"].as_array().unwrap();
    assert!(!listeners.is_empty(), "{status}");
    assert!(listeners.iter().all(|listener| listener["name"] != "cluster"), "{status}");
    let peer = extra.spec.loopback.peer();
    eventually("its port is closed", TIMEOUT, || match std::net::TcpStream::connect(&peer) {
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

/// A cluster of three servers, one of which is about to lose some of its data.
struct DataLossFixture {
    cluster: Cluster,
    leader: usize,
    lost: usize,
    /// The member id of that server before the loss.
    old_id: u64,
    term: u64,
}

impl DataLossFixture {
    fn prepare() -> DataLossFixture {
        let mut cluster = Cluster::of(3);
        write(&cluster.servers[0].client(), "kept");
        let leader = cluster.leader();
        let lost = (leader + 1) % 3;
        let old_id = id(&cluster.servers[lost]);
        // A server without data and without `join` would bootstrap a cluster of its own.
        cluster.servers[lost].spec.join = cluster.peers();
        let term = status(&cluster.servers[leader].client()).unwrap()["term"].as_u64().unwrap();
        DataLossFixture { cluster, leader, lost, old_id, term }
    }

    fn lost_server(&mut self) -> &mut Agent {
        &mut self.cluster.servers[self.lost]
    }

    fn load(&self) -> Load {
        let others = (0..3).filter(|i| *i != self.lost);
        let others: Vec<String> =
            others.map(|i| self.cluster.servers[i].spec.loopback.http()).collect();
        load_through(&others)
    }

    /// Checks that the server rejoins under its name with a new id, while the other servers keep
    /// their leader. The tested program is built with debug assertions, which must hold in the
    /// other servers.
    fn rejoins_as_new_server(&self, load: Load) {
        let lost_server = &self.cluster.servers[self.lost];
        let name = &lost_server.spec.name;
        let client = self.cluster.servers[self.leader].client();
        eventually("it votes under another id", TIMEOUT, || {
            let status = status(&client)?;
            let now = member(&status, name).ok_or("it is no member")?["id"].as_u64().unwrap();
            let voters = voters(&status);
            let known =
                status["members"].as_array().unwrap().iter().any(|m| m["id"] == self.old_id);
            let replaced = voters.contains(&now) && !voters.contains(&self.old_id) && !known;
            if now > self.old_id && replaced && voters.len() == 3 {
                Ok(())
            } else {
                Err(format!("{now} is member, {voters:?} vote\n{}", lost_server.log()))
            }
        });
        assert_nothing_lost(load, &client);
        lost_server.wait_ready();
        assert!(has(&lost_server.client(), "kept"));
        write(&lost_server.client(), "after");
        let now = status(&client).unwrap();
        assert_eq!((&now["raft"], &now["term"]), (&"leader".into(), &self.term.into()), "{now}");
        let nodes = node_addresses(&client).unwrap();
        assert_eq!(nodes.iter().filter(|(node, _)| node == name).count(), 1, "{nodes:?}");
    }
}

#[test]
fn a_server_without_its_log_comes_back_as_a_new_one() {
    let mut loss = DataLossFixture::prepare();
    let load = loss.load();
    loss.lost_server().kill();
    fs::remove_dir_all(loss.lost_server().path("data").join("wal")).unwrap();
    loss.lost_server().launch_again();
    loss.rejoins_as_new_server(load);
}

#[test]
fn a_server_whose_whole_data_dir_was_wiped_comes_back_as_a_new_one() {
    let mut loss = DataLossFixture::prepare();
    let load = loss.load();
    loss.lost_server().kill();
    fs::remove_dir_all(loss.lost_server().path("data")).unwrap();
    loss.lost_server().launch_again();
    loss.rejoins_as_new_server(load);
}

#[test]
fn a_server_removed_while_down_detects_it_and_rejoins_as_a_new_one() {
    let mut loss = DataLossFixture::prepare();
    let load = loss.load();
    loss.lost_server().pause();
    let leader = loss.cluster.servers[loss.leader].client();
    let removed = leader.delete(&format!("/admin/servers/{}", loss.old_id)).unwrap();
    assert_eq!(removed.status, 200, "{}", removed.text());
    loss.lost_server().resume();
    let ended = loss.lost_server().ended();
    let log = loss.lost_server().log();
    assert_eq!(ended.code(), Some(1), "{log}");
    assert!(log.contains("was removed from its cluster"), "{log}");
    loss.lost_server().launch_again();
    loss.lost_server().wait_for_log("revoke --undo");
    let undone = leader.delete(&format!("/admin/revoke/{}", loss.lost_server().spec.name)).unwrap();
    assert_eq!(undone.status, 200, "{}", undone.text());
    loss.rejoins_as_new_server(load);
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

#[test]
fn a_server_with_a_rolled_back_log_detects_it_and_rejoins_as_a_new_one() {
    let mut loss = DataLossFixture::prepare();
    let data = loss.lost_server().path("data");
    let (wal, backup) = (data.join("wal"), loss.lost_server().path("backup"));
    assert!(loss.lost_server().stop().success(), "{}", loss.lost_server().log());
    copy(&wal, &backup);
    loss.lost_server().start_again();
    let client = loss.lost_server().client();
    for n in 0..20 {
        write(&client, &format!("more/{n}"));
    }
    let load = loss.load();
    loss.lost_server().kill();
    fs::remove_dir_all(&wal).unwrap();
    copy(&backup, &wal);
    loss.lost_server().launch_again();
    let ended = loss.lost_server().ended();
    let log = loss.lost_server().log();
    assert_eq!(ended.code(), Some(1), "{log}");
    assert!(log.contains("has lost acknowledged entries"), "{log}");
    loss.lost_server().launch_again();
    loss.rejoins_as_new_server(load);
}

#[test]
fn a_server_that_lists_no_other_server_warns_once_it_has_peers() {
    let warns = |agent: &Agent| {
        remora_testkit::run_ok(agent, "remora status").contains("lists no other server")
    };
    for lists_itself in [true, false] {
        let spec = AgentSpec::server("first");
        let join = vec![spec.loopback.peer()];
        let mut first = Agent::start(if lists_itself { spec.joining(join.clone()) } else { spec });
        assert!(!warns(&first));
        let second = Agent::start(AgentSpec::server("second").joining(join));
        eventually("the warning", TIMEOUT, || warns(&first).then_some(()).ok_or(String::new()));
        assert!(!warns(&second));

        first.kill();
        fs::remove_dir_all(first.path("data")).unwrap();
        first.start_again();
        eventually("the warning of the second cluster", TIMEOUT, || {
            let status = remora_testkit::run_ok(&first, "remora status || true");
            status.contains("agents of another cluster").then_some(()).ok_or(status)
        });
    }
}
