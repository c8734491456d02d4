//! `consul snapshot save` and `restore` against Remora, and files of other programs.

use std::path::{Path, PathBuf};

use remora_testkit::{Agent, AgentSpec, fails, paths, run_ok};

fn repository_path(path: &str) -> PathBuf {
    paths::workspace().join(path)
}

/// Returns the command line of `consul snapshot VERB` for an agent.
fn consul_snapshot(agent: &Agent, verb: &str) -> String {
    let program = repository_path("target/peers/consul");
    format!("{} snapshot {verb} -http-addr {}", program.display(), agent.spec.loopback.http())
}

/// Returns the status and text of the response to an upload.
fn upload(agent: &Agent, route: &str, file: &Path) -> (u16, String) {
    let response = agent.client().put(route, std::fs::read(file).unwrap()).unwrap();
    (response.status, response.text())
}

#[test]
#[ignore = "needs Consul and curl"]
fn every_way_to_restore_takes_every_form_of_a_backup() {
    let server = Agent::start(AgentSpec::server("forms"));
    run_ok(&server, "head -c 300000 /dev/urandom | base64 | remora kv put large -");
    run_ok(&server, "remora kv put color blue; remora snapshot save plain");
    run_ok(&server, &format!("{} archive", consul_snapshot(&server, "save")));
    run_ok(&server, &format!("{} -stale stale", consul_snapshot(&server, "save")));
    run_ok(&server, "zcat < stale > tar; tar -xf tar state.bin");
    let address = server.spec.loopback.http();
    let ways = [
        consul_snapshot(&server, "restore"),
        "remora snapshot restore".to_owned(),
        format!("curl -fsS http://{address}/admin/snapshot -T"),
    ];
    for file in ["archive", "tar", "plain", "state.bin"] {
        run_ok(&server, &format!("remora snapshot inspect {file}"));
        for way in &ways {
            let script = format!("remora kv put color red && {way} {file} && remora kv get color");
            assert!(run_ok(&server, &script).ends_with("blue"), "{way} {file}");
        }
    }
    for release in ["1", "22fc51b", "6c4e996", "cb3e433", "d08585b", "213abc9"] {
        let backup = repository_path(&format!("tests/fixtures/released-{release}/backup.snap"));
        let agent = Agent::start(AgentSpec::server("new"));
        assert_eq!(upload(&agent, "/v1/snapshot", &backup), (200, String::new()), "{release}");
    }
}

#[test]
#[ignore = "needs Consul and curl"]
fn foreign_files_are_named_by_every_way_to_restore() {
    let server = Agent::start(AgentSpec::server("foreign"));
    run_ok(&server, "remora kv put color blue; remora kv export > keys");
    let state = r"printf '\201\251LastIndex\011' > state.bin; echo {} > meta.json";
    run_ok(&server, &format!("{state}; tar -cf consul meta.json state.bin; gzip -k consul"));
    let address = server.spec.loopback.http();
    for (file, advice) in [
        ("consul", "remora import consul --from"),
        ("consul.gz", "remora import consul --from"),
        ("keys", "remora kv import"),
    ] {
        for way in [
            consul_snapshot(&server, "restore"),
            "remora snapshot restore".to_owned(),
            "remora snapshot inspect".to_owned(),
            format!("curl -s --fail-with-body http://{address}/admin/snapshot >&2 -T"),
        ] {
            let (_, error) = fails(&server, &format!("{way} {file}"));
            assert!(error.contains(advice), "{way} {file}: {error}");
        }
    }
    assert_eq!(run_ok(&server, "remora kv get color"), "blue");
}

#[test]
#[ignore = "needs Consul"]
fn an_edge_passes_a_restore_on_only_with_a_management_token() {
    let server = Agent::start(AgentSpec::server("server"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    let save = consul_snapshot(&edge, "save");
    let restore = consul_snapshot(&edge, "restore");
    run_ok(&edge, &format!("remora kv put color blue; {save} open"));
    let (_, error) = fails(&edge, &format!("{restore} open"));
    assert!(error.contains("421"), "{error}");

    let client = server.client();
    client.post("/admin/acl", r#"{"enabled": true, "default_policy": "allow"}"#).unwrap();
    let bootstrap = client.put("/v1/acl/bootstrap", "").unwrap().json();
    let token = bootstrap["SecretID"].as_str().unwrap();
    run_ok(&edge, &format!("remora kv put color green; {save} -token {token} closed"));
    run_ok(&edge, "remora kv put color red");
    let (_, error) = fails(&edge, &format!("{restore} closed"));
    assert!(error.contains("403"), "{error}");
    run_ok(&edge, &format!("{restore} -token {token} closed"));
    assert_eq!(run_ok(&server, "remora kv get color"), "green");
}
