//! Operators' tasks on real agents: tokens, backups, recovery from one server, revoking an agent.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::chown;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;

use remora_testkit::{Agent, AgentSpec, Client, Cluster, JoinToken, eventually, paths, run};

const TIMEOUT: Duration = Duration::from_secs(60);

fn remora(args: &[&str]) -> Output {
    let mut command = Command::new(paths::program());
    command.args(args).stdin(Stdio::null()).output().unwrap()
}

/// Runs a command against an agent, which must succeed. Returns its standard output.
fn run_ok(agent: &Agent, args: &[&str]) -> String {
    let output = run_remora(agent, args);
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{args:?}: {stdout}{output:?}");
    stdout
}

/// Runs a command against an agent, which must fail. Returns its standard error.
fn refused(agent: &Agent, args: &[&str]) -> String {
    let output = run_remora(agent, args);
    assert_eq!(output.status.code(), Some(1), "{args:?}: {output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn run_remora(agent: &Agent, args: &[&str]) -> Output {
    let address = agent.spec.loopback.http();
    remora(&[args, &["--http-addr", &address]].concat())
}

/// Creates a join token with `remora join-token`.
fn token(agent: &Agent, args: &[&str]) -> JoinToken {
    JoinToken::parse(&run_ok(agent, &[&["join-token"], args].concat()))
}

/// Returns the token's entry in `join-token list --json`.
fn listed(agent: &Agent, token: &JoinToken) -> Value {
    let all: Value =
        serde_json::from_str(&run_ok(agent, &["join-token", "list", "--json"])).unwrap();
    let id = token.id();
    let found = all.as_array().unwrap().iter().find(|row| row["id"] == id);
    found.unwrap_or_else(|| panic!("{id} is not in {all}")).clone()
}

fn with_token(token: &JoinToken, spec: AgentSpec) -> AgentSpec {
    AgentSpec { token: token.clone(), ..spec }
}

fn status(client: &Client) -> Result<Value, String> {
    Ok(client.get("/status")?.json())
}

fn members(agent: &Agent) -> Vec<String> {
    let status = status(&agent.client()).unwrap();
    let members = status["members"].as_array().unwrap().iter();
    members.map(|member| member["name"].as_str().unwrap().to_owned()).collect()
}

/// Waits until the agent's status contains `what` and names `remora join-token` as the remedy.
fn wait_for_join_error(agent: &Agent, what: &str) {
    eventually(what, TIMEOUT, || match agent.client().get("/status")?.text() {
        page if page.contains(what) && page.contains("remora join-token") => Ok(()),
        page => Err(page),
    });
}

fn write(agent: &Agent, key: &str, value: &str) {
    let answer = agent.client().put(&format!("/v1/kv/{key}"), value).unwrap();
    assert_eq!(answer.text().trim(), "true", "{key}");
}

/// Reads a key from the agent's own replica.
fn value(agent: &Agent, key: &str) -> Result<Option<String>, String> {
    let answer = agent.client().get(&format!("/v1/kv/{key}?raw&stale"))?;
    Ok((answer.status == 200).then(|| answer.text()))
}

fn wait_for_value(agent: &Agent, key: &str, expected: Option<&str>) {
    eventually(&format!("{key} at {}", agent.spec.name), TIMEOUT, || match value(agent, key)? {
        found if found.as_deref() == expected => Ok(()),
        found => Err(format!("{found:?} is not {expected:?}")),
    });
}

#[test]
fn join_tokens_enforce_their_role_and_number_of_uses() {
    let first = Agent::start(AgentSpec::server("first"));
    let join = vec![first.spec.loopback.peer()];
    let servers = token(&first, &["--role", "server", "--ttl", "1h", "--uses", "1"]);
    let row = listed(&first, &servers);
    assert_eq!((&row["role"], &row["uses_left"]), (&"server".into(), &1.into()), "{row}");
    assert!((3000..=3600).contains(&row["expires_in_s"].as_u64().unwrap()), "{row}");

    let spec = |name: &str| AgentSpec::server(name).joining(join.clone());
    let second = Agent::start(with_token(&servers, spec("second")));
    assert_eq!(status(&second.client()).unwrap()["role"], "server");
    assert_eq!(listed(&first, &servers)["uses_left"], 0);
    let third = Agent::launch(with_token(&servers, spec("third")));
    wait_for_join_error(&third, "used up");

    let edges = token(&first, &["--ttl", "1h", "--uses", "2"]);
    let edge = Agent::start(with_token(&edges, AgentSpec::edge("edge", join.clone())));
    write(&edge, "k", "through the edge");
    wait_for_value(&second, "k", Some("through the edge"));
    assert_eq!(listed(&first, &edges)["uses_left"], 1);
    // A configured role that the token doesn't permit is rejected, not lowered.
    let mut spec = with_token(&edges, spec("upstart"));
    spec.role = "server";
    let mut would_be_server = Agent::launch(spec);
    assert_ne!(would_be_server.ended().code(), Some(0));
    assert!(
        would_be_server.log().contains("role: server needs a server's token"),
        "{}",
        would_be_server.log()
    );
    assert_eq!(members(&first), ["first", "second", "edge"]);
}

#[test]
fn retired_and_expired_join_tokens_are_rejected_with_a_hint() {
    let server = Agent::start(AgentSpec::server("keeper"));
    let join = vec![server.spec.loopback.peer()];
    let (good, bad) = (token(&server, &[]), token(&server, &[]));
    let brief = token(&server, &["--ttl", "1s"]);
    // A token can be named by its id or by its whole text.
    run_ok(&server, &["join-token", "retire", bad.id()]);
    let list = run_ok(&server, &["join-token", "list"]);
    assert!(list.contains(good.id()), "{list}");
    assert!(!list.contains(bad.id()), "{list}");
    let again = refused(&server, &["join-token", "retire", bad.as_str()]);
    assert!(again.contains("there is no join token"), "{again}");
    assert!(!again.contains(bad.secret()), "{again}");
    eventually("the brief one expires", TIMEOUT, || match listed(&server, &brief) {
        row if row["expires_in_s"] == 0 => Ok(()),
        row => Err(row.to_string()),
    });

    let edge = |name: &str| AgentSpec::edge(name, join.clone());
    let late = Agent::launch(with_token(&bad, edge("late")));
    wait_for_join_error(&late, "retired");
    let slow = Agent::launch(with_token(&brief, edge("slow")));
    wait_for_join_error(&slow, "expired");
    let _accepted = Agent::start(with_token(&good, edge("welcome")));
    assert_eq!(members(&server), ["keeper", "welcome"]);
}

#[test]
fn an_edge_rejects_operator_commands_and_names_a_server() {
    let server = Agent::start(AgentSpec::server("operated"));
    let edge = Agent::start(AgentSpec::edge("guest", vec![server.spec.loopback.peer()]));
    let file = edge.path("backup.snap");
    run_ok(&server, &["snapshot", "save", file.to_str().unwrap()]);
    for args in [
        &["join-token", "--role", "server"][..],
        &["join-token", "list"],
        &["join-token", "retire", "0123456789abcdef"],
        &["servers"],
        &["servers", "set", "--voters", "1"],
        &["servers", "transfer-leader"],
        &["servers", "remove", "operated"],
        &["revoke", "operated"],
        &["acl", "enable"],
        &["snapshot", "save", "/dev/null"],
        &["snapshot", "restore", file.to_str().unwrap()],
    ] {
        let stderr = refused(&edge, args);
        let command = format!("`remora {} --http-addr http://", args.join(" "));
        assert!(stderr.contains("; operated listens") && stderr.contains(&command), "{stderr}");
    }
    let advice = refused(&edge, &["servers"]);
    let url = advice.trim_end().trim_end_matches('`').rsplit(' ').next().unwrap();
    let listed = remora(&["servers", "--http-addr", url]);
    assert!(String::from_utf8_lossy(&listed.stdout).contains("operated"), "{advice}: {listed:?}");
    assert_eq!(members(&server), ["operated", "guest"]);
}

#[test]
fn an_edge_refers_operators_to_a_server_that_is_alive() {
    let mut cluster = Cluster::of(3);
    let edge = Agent::start(AgentSpec::edge("edge", cluster.peers()));
    let refers_to =
        |advice: &str, server: &Agent| advice.contains(&format!("; {} listens", server.spec.name));
    let advice = refused(&edge, &["servers"]);
    let first = cluster.servers.iter().position(|server| refers_to(&advice, server));
    cluster.servers.remove(first.expect(&advice)).kill();
    eventually("the edge refers to another server", TIMEOUT, || {
        let advice = refused(&edge, &["servers"]);
        let is_alive = cluster.servers.iter().any(|server| refers_to(&advice, server));
        if is_alive { Ok(()) } else { Err(advice) }
    });
}

#[test]
fn a_backup_is_restored_over_the_cluster_that_made_it_and_into_another() {
    let cluster = Cluster::of(3);
    let edge = Agent::start(AgentSpec::edge("edge", cluster.peers()));
    let leader = &cluster.servers[cluster.leader()];
    write(leader, "color", "blue");
    let file = edge.path("backup.snap");
    let file = file.to_str().unwrap();
    let saved = run_ok(&cluster.servers[1], &["snapshot", "save", file]);
    assert!(saved.contains("1 key,"), "{saved}");
    let inspected = remora(&["snapshot", "inspect", file, "--json"]);
    let inspected: Value = serde_json::from_slice(&inspected.stdout).unwrap();
    let id = |agent: &Agent| status(&agent.client()).unwrap()["cluster_id"].clone();
    assert_eq!(
        (&inspected["keys"], &inspected["cluster"]),
        (&1.into(), &id(leader)),
        "{inspected}"
    );

    write(leader, "color", "red");
    write(leader, "later", "too");
    wait_for_value(&edge, "later", Some("too"));
    let restored = run_ok(leader, &["snapshot", "restore", file]);
    assert!(restored.contains("1 key,"), "{restored}");
    for agent in cluster.servers.iter().chain([&edge]) {
        wait_for_value(agent, "color", Some("blue"));
        wait_for_value(agent, "later", None);
    }
    write(&edge, "after", "goes on");

    let other = Agent::start(AgentSpec::server("elsewhere"));
    let follower = Agent::start(AgentSpec::edge("follower", vec![other.spec.loopback.peer()]));
    write(&other, "own", "is replaced");
    wait_for_value(&follower, "own", Some("is replaced"));
    let before = id(&other);
    assert_ne!(before, id(leader));
    run_ok(&other, &["snapshot", "restore", file]);
    for agent in [&other, &follower] {
        wait_for_value(agent, "color", Some("blue"));
        wait_for_value(agent, "own", None);
        assert_eq!(id(agent), before, "the cluster id is unchanged");
    }
    write(&follower, "own", "anew");
    wait_for_value(&other, "own", Some("anew"));

    // A truncated backup is rejected and changes nothing.
    let whole = fs::read(file).unwrap();
    fs::write(file, &whole[..whole.len() - 10]).unwrap();
    refused(&other, &["snapshot", "restore", file]);
    assert_ne!(remora(&["snapshot", "inspect", file]).status.code(), Some(0));
    wait_for_value(&other, "own", Some("anew"));
}

/// A standby serves all requests, so it reports that it is ready. Otherwise an orchestrator would
/// wait for it forever.
#[test]
fn servers_demoted_by_a_lower_voter_count_stay_ready() {
    let cluster = Cluster::of(3);
    run_ok(&cluster.servers[1], &["servers", "set", "--voters", "1"]);
    cluster.wait_voters(1);
    let leader = cluster.leader();
    let table = run_ok(&cluster.servers[leader], &["servers"]);
    assert_eq!(table.matches("standby  ").count(), 2, "{table}");
    write(&cluster.servers[leader], "k", "v");
    for server in &cluster.servers {
        server.wait_ready();
        let learner = server.client().get("/readyz/non_learner").unwrap();
        assert_eq!(learner.status, 200, "{}", learner.text());
        wait_for_value(server, "k", Some("v"));
        write(server, "through", &server.spec.name);
    }
}

/// Returns the arguments of a command in `docs/reference/backups.md`, with `data_dir` instead of the
/// directory in the example.
fn documented(command: &str, example: &str, data_dir: &Path) -> Vec<String> {
    let docs = paths::workspace().join("docs/reference/backups.md");
    let docs = fs::read_to_string(docs).unwrap();
    let quoted = docs.split('`').find(|part| part.starts_with(command) && part.contains(example));
    let quoted = quoted.unwrap_or_else(|| panic!("the docs name no `{command} ... {example}`"));
    let words = quoted.split(' ').skip(1);
    words
        .map(|word| if word == example { data_dir.display().to_string() } else { word.into() })
        .collect()
}

#[test]
fn the_last_of_three_servers_goes_on_alone_as_the_docs_say() {
    let mut cluster = Cluster::of(3);
    let edge = Agent::start(AgentSpec::edge("edge", cluster.peers()));
    write(&cluster.servers[0], "kept", "v");
    for server in &cluster.servers {
        wait_for_value(server, "kept", Some("v"));
    }
    let mut survivor = cluster.servers.remove(0);
    for lost in &mut cluster.servers {
        lost.kill();
    }
    let data = survivor.path("data");
    let words = documented("remora recover", "/var/lib/remora", &data);
    let args: Vec<&str> = words.iter().map(String::as_str).collect();
    let busy = remora(&[&args[..], &["--yes"]].concat());
    let stderr = String::from_utf8_lossy(&busy.stderr).into_owned();
    assert!(!busy.status.success() && stderr.contains("another process uses it"), "{busy:?}");
    assert!(survivor.stop().success(), "{}", survivor.log());

    // Without an answer on standard input the command describes the consequences and changes
    // nothing.
    let dry_run = remora(&args);
    assert_eq!(dry_run.status.code(), Some(2), "{dry_run:?}");
    let text = String::from_utf8_lossy(&dry_run.stdout).into_owned();
    assert!(text.contains("server-0") && text.contains("is LOST"), "{text}");
    // Root can recover the data directory of an agent that runs as another user. All files keep one
    // owner.
    let _ = chown(&data, Some(65534), Some(65534));
    let recovered = remora(&[&args[..], &["--yes"]].concat());
    assert!(recovered.status.success(), "{recovered:?}");
    let owners = run("find", &[data.to_str().unwrap(), "-printf", "%U\n"]).unwrap();
    let owners: BTreeSet<&str> = owners.lines().collect();
    assert_eq!(owners.len(), 1, "files are of {owners:?}");
    survivor.start_again();
    wait_for_value(&survivor, "kept", Some("v"));
    write(&survivor, "alone", "v");
    wait_for_value(&edge, "alone", Some("v"));

    // The others come back as new servers, with empty data directories.
    let peer = survivor.spec.loopback.peer();
    for lost in &mut cluster.servers {
        fs::remove_dir_all(lost.path("data")).unwrap();
        lost.spec.join = vec![peer.clone()];
        lost.launch_again();
    }
    cluster.servers.push(survivor);
    cluster.servers.iter().for_each(Agent::wait_ready);
    cluster.wait_voters(3);
    for server in &cluster.servers {
        wait_for_value(server, "alone", Some("v"));
    }
}

#[test]
fn a_revoked_agent_is_cut_off_whether_it_is_an_edge_or_a_server() {
    let cluster = Cluster::of(3);
    let leader = &cluster.servers[cluster.leader()];
    let join = vec![leader.spec.loopback.peer()];
    let guests = token(leader, &[]);
    let edge = Agent::start(with_token(&guests, AgentSpec::edge("guest", join)));
    let error = refused(leader, &["revoke", &edge.spec.loopback.0.to_string()]);
    assert!(error.contains("guest has that address"), "{error}");
    run_ok(leader, &["join-token", "retire", guests.id()]);
    run_ok(leader, &["revoke", "guest"]);
    eventually("the edge has no upstream", TIMEOUT, || match status(&edge.client())? {
        status if status["upstream"].is_null() => Ok(()),
        status => Err(status.to_string()),
    });
    write(leader, "secret", "v");
    wait_for_join_error(&edge, "retired");
    assert_eq!(value(&edge, "secret").unwrap(), None, "it receives no more changes");

    let victim = (cluster.leader() + 1) % 3;
    let name = &cluster.servers[victim].spec.name;
    // It is revoked all the same, but has the token that the servers share.
    let error = refused(leader, &["revoke", name]);
    assert!(error.contains("join-token retire") && error.contains("--keep-token"), "{error}");
    let client = leader.client();
    eventually("two vote", TIMEOUT, || match status(&client)? {
        status if status["voters"].as_array().map_or(0, Vec::len) == 2 => Ok(()),
        status => Err(status.to_string()),
    });
    write(leader, "secret", "changed");
    assert!(!members(leader).contains(name));
    let error = refused(leader, &["revoke", name]);
    assert!(error.contains("join-token retire"), "a retry must not hide the token: {error}");
}
