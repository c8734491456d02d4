//! A server as Kubernetes runs it: at changing addresses, with IPv6 only, on a volume of root.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use remora_testkit::{
    Agent, AgentSpec, Client, Cluster, Loopback, Process, dig, eventually, fails, paths, run,
    sandbox, send_signal, tokens,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const USER: u32 = 65534;

fn wait_for_probe(client: &Client, path: &str) {
    eventually(path, TIMEOUT, || {
        let answer = client.get(path)?;
        if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
    });
}

#[test]
#[ignore = "needs dig"]
fn a_server_fails_its_readiness_probe_and_serves_on_during_its_shutdown_delay() {
    let mut server = Agent::start(AgentSpec::server("delayed").with("shutdown_delay: 1h"));
    let beside_an_app =
        "REMORA_CONFIG_YAML='shutdown_delay: 1s' remora run --join 127.0.0.1:1 -- true";
    assert!(fails(&server, beside_an_app).1.contains("cannot be combined with an app"));
    let client = server.client();
    server.signal("-TERM");
    server.wait_for_log("stopping in");
    eventually("the probe fails", TIMEOUT, || {
        let text = client.get("/readyz?exclude=linearizable_read")?.text();
        if text.contains("the agent is stopping") { Ok(()) } else { Err(text) }
    });
    assert_eq!(client.get("/readyz").unwrap().status, 503);
    assert_eq!(client.get("/livez").unwrap().status, 200);
    assert_eq!(client.put("/v1/kv/late", "yes").unwrap().status, 200);
    assert_eq!(dig(server.spec.loopback.0, "consul.service.remora", "A").len(), 1);
    assert_eq!(client.put("/v1/agent/reload", "").unwrap().status, 200);
    // A second signal ends the delay.
    assert!(server.stop().success());

    server.start_again();
    assert_eq!(server.client().put("/v1/agent/leave", "").unwrap().status, 200);
    assert!(server.ended().success(), "an agent that has left has nothing to serve");
}

#[test]
fn a_server_without_a_quorum_is_ready_for_lookups_at_a_new_address() {
    let mut cluster = Cluster::of(2);
    cluster.servers.iter_mut().for_each(Agent::kill);
    cluster.servers[0].spec.loopback = Loopback::new();
    cluster.servers[0].launch_again();
    let client = cluster.servers[0].client();
    wait_for_probe(&client, "/readyz?exclude=linearizable_read");
    assert!(fails(&cluster.servers[0], "remora ready").1.contains("registered failed"));
    cluster.servers[1].launch_again();
    wait_for_probe(&client, "/readyz/registered");
    wait_for_probe(&client, "/readyz?startup");
}

#[test]
#[ignore = "needs namespaces and dig"]
fn agents_find_each_other_with_ipv6_only() {
    if !sandbox::enter() {
        return;
    }
    let network = "ip link add eth0 type veth peer name node && ip link set eth0 up && \
                   ip link set node up && ip address add fd00::2/64 dev eth0 nodad && \
                   ip -6 route add default via fd00::1";
    run("sh", &["-c", network]).unwrap();
    let dir = tempfile::tempdir_in(paths::tmp_dir()).unwrap();
    let start = |arguments: &str, config: &str| {
        let mut command = Command::new(paths::program());
        command.arg("agent").args(arguments.split(' ')).current_dir(dir.path());
        command.env("REMORA_CONFIG_YAML", config);
        Process::spawn(command.env("REMORA_JOIN_TOKEN", tokens().server.as_str()))
    };
    let _server = start(
        "--node server --data-dir data --http *:8500 --dns *:8600",
        "{ http: { insecure: true }, dns: { insecure: true } }",
    );
    let _edge = start(
        "--node pod.shop --join [fd00::2]:8300 --http 127.0.0.1:8510 --dns 127.0.0.1:8610",
        "services: [{ name: web, port: 1 }]",
    );
    for address in ["[fd00::2]:8500", "127.0.0.1:8500", "127.0.0.1:8510"] {
        wait_for_probe(&Client::new(address), "/readyz");
    }
    for server in ["@fd00::2", "@127.0.0.1"] {
        let query = [server, "-p", "8600", "+short", "+time=30", "web.service.remora", "AAAA"];
        assert_eq!(run("dig", &query).unwrap(), "fd00::2\n");
    }
}

/// Returns a command that runs the program as `user`, who may lack access to its directory.
fn remora_as(user: u32, arguments: &str, volume: &Path) -> Command {
    let mut command = Command::new("setpriv");
    command.args([format!("--reuid={user}"), format!("--regid={user}")]);
    command.args(["--clear-groups", "/proc/self/fd/0"]).args(arguments.split(' '));
    command.arg("--data-dir").arg(volume).stdin(File::open(paths::program()).unwrap());
    command
}

#[test]
#[ignore = "needs root"]
fn a_volume_of_root_needs_a_group_and_is_recovered_by_root_or_by_the_agents_user() {
    assert!(rustix::process::geteuid().is_root(), "this test changes its user, which needs root");
    let volume = tempfile::tempdir().unwrap();
    let volume = volume.path();
    let lost_and_found = volume.join("lost+found");
    fs::create_dir(&lost_and_found).unwrap();
    fs::set_permissions(&lost_and_found, Permissions::from_mode(0o700)).unwrap();
    let loopback = Loopback::new();
    let ip = loopback.0;
    let agent = format!("agent --node server --bind {ip}:8300 --http {ip}:8500 --dns {ip}:8600");
    let error_as = |user| {
        let output = remora_as(user, &agent, volume).output().unwrap();
        String::from_utf8(output.stderr).unwrap()
    };
    fs::set_permissions(volume, Permissions::from_mode(0o755)).unwrap();
    let error = error_as(USER);
    assert!(error.contains("belongs to user 0") && error.contains("fsGroup"), "{error}");

    chown(volume, None, Some(USER)).unwrap();
    fs::set_permissions(volume, Permissions::from_mode(0o2777)).unwrap();
    let run_agent = || {
        let mut agent = Process::spawn(&mut remora_as(USER, &agent, volume));
        wait_for_probe(&Client::new(&loopback.http()), "/readyz");
        send_signal("-TERM", agent.id()).unwrap();
        assert!(agent.wait().unwrap().success());
    };
    run_agent();
    for user in [USER, 0] {
        let output = remora_as(user, "recover --yes", volume).output().unwrap();
        assert!(output.status.success(), "as {user}: {output:?}");
        let path = volume.to_str().unwrap();
        let others = run("find", &[path, "-mindepth", "1", "!", "-uid", &USER.to_string()]);
        assert_eq!(others.unwrap().trim(), lost_and_found.to_str().unwrap(), "as {user}");
        run_agent();
    }
    assert_eq!(fs::metadata(volume).unwrap().uid(), 0);
    let error = error_as(USER - 1);
    assert!(error.contains(&format!("belong to user {USER}")), "{error}");
}
