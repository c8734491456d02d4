//! Opens what earlier releases stored: a data directory and a backup of each release.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use remora_testkit::{Agent, AgentSpec, Client, paths, run, run_ok};

/// A release, and what only its fixtures hold.
struct Release {
    /// The directory of its fixtures.
    directory: &'static str,
    /// The session that holds `app/lock`.
    session: &'static str,
    /// The secret of the management token, if it has stored ACLs. They are turned off.
    management: Option<&'static str>,
}

const FIRST: Release = Release {
    directory: "released-1",
    session: "e93b56c8-382d-4f90-a46c-4802eae9420f",
    management: None,
};
const SECOND: Release = Release {
    directory: "released-22fc51b",
    session: "6637c6d5-f010-4487-916d-64f1e0f9ac90",
    management: Some("11111111-2222-4333-8444-555555555555"),
};
const THIRD: Release = Release {
    directory: "released-6c4e996",
    session: "03782ab1-9d22-4a10-9e8f-0a36f2d72f0d",
    management: Some("11111111-2222-4333-8444-555555555555"),
};
const FOURTH: Release = Release {
    directory: "released-cb3e433",
    session: "67f4858b-8564-4889-8f92-7461219c3d34",
    management: Some("11111111-2222-4333-8444-555555555555"),
};
const FIFTH: Release = Release {
    directory: "released-d08585b",
    session: "77589752-4a2b-4d58-a8dd-0c624674306a",
    management: Some("11111111-2222-4333-8444-555555555555"),
};
const SIXTH: Release = Release {
    directory: "released-213abc9",
    session: "354fed46-7718-4acd-9e4e-aa50cbefef1d",
    management: Some("11111111-2222-4333-8444-555555555555"),
};

fn fixture(release: &Release, name: &str) -> String {
    format!("{}/fixtures/{}/{name}", env!("CARGO_MANIFEST_DIR"), release.directory)
}

/// Unpacks the released data directory to `data` in `dir`.
fn unpack(release: &Release, dir: &Path) {
    let mut tar = Command::new("tar")
        .args(["-x", "-C"])
        .arg(dir)
        .stdin(Stdio::piped())
        .spawn()
        .expect("tar starts");
    let packed = File::open(fixture(release, "data.tar.zst")).unwrap();
    zstd::stream::copy_decode(packed, tar.stdin.take().unwrap()).unwrap();
    assert!(tar.wait().unwrap().success());
}

fn get(client: &Client, path: &str) -> Value {
    let answer = client.get(path).unwrap();
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    answer.json()
}

fn etcd(client: &Client, path: &str, request: &Value) -> Value {
    let answer = client.post(path, request.to_string()).unwrap();
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    answer.json()
}

/// Checks that `app/key-1` to `app/key-LAST` are there with their values. The seventh was deleted.
fn check_numbered_keys(client: &Client, last: u64) {
    let found = get(client, "/v1/kv/app/key-?recurse");
    let mut numbers = Vec::new();
    for key in found.as_array().unwrap() {
        let name = key["Key"].as_str().unwrap();
        let number: u64 = name.strip_prefix("app/key-").unwrap().parse().unwrap();
        let value = BASE64_STANDARD.decode(key["Value"].as_str().unwrap()).unwrap();
        assert_eq!(value, format!("value {number}").as_bytes(), "{name}");
        numbers.push(number);
    }
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=last).filter(|number| *number != 7).collect::<Vec<u64>>());
}

/// Checks the rows that the data directory and the backup have in common.
fn check_common_rows(client: &Client) {
    let colour = &get(client, "/v1/kv/app/colour")[0];
    assert_eq!(colour["Flags"], 42);
    assert_eq!((&colour["CreateIndex"], &colour["ModifyIndex"]), (&json!(202), &json!(204)));
    assert_eq!(client.get("/v1/kv/app/colour?raw").unwrap().text(), "colour 3");
    assert_eq!(get(client, "/v1/kv/app/lock")[0]["LockIndex"], 1);

    let query = &get(client, "/v1/query")[0];
    assert_eq!(
        (&query["Name"], &query["Service"]["Service"]),
        (&json!("find"), &json!("from-api"))
    );
    let node = &get(client, "/v1/catalog/service/legacy")[0];
    assert_eq!((&node["Node"], &node["Address"]), (&json!("outside"), &json!("10.9.8.7")));

    assert_eq!(etcd(client, "/v3/lease/leases", &json!({}))["leases"], json!([{ "ID": "77" }]));
    let lease = json!({ "ID": 77, "keys": true });
    let lease = etcd(client, "/v3/lease/timetolive", &lease);
    assert_eq!(lease["keys"], json!(["bGVhc2UvYQ=="]), "the key lease/a");
    assert_eq!(etcd(client, "/v3/auth/user/list", &json!({}))["users"], json!(["ann"]));
}

/// Turns ACLs on, checks what the release has stored of them, and turns them off again.
fn check_acls(agent: &Agent, release: &Release) {
    let Some(secret) = release.management else { return };
    run_ok(agent, "remora acl enable");
    assert_eq!(agent.client().get("/v1/acl/policies").unwrap().status, 403);
    let client = agent.client().with_token(secret);
    let column = |path: &str, field: &str| -> Value {
        get(&client, path).as_array().unwrap().iter().map(|row| row[field].clone()).collect()
    };
    let policies = json!(["global-management", "builtin/global-read-only", "web"]);
    assert_eq!(column("/v1/acl/policies", "Name"), policies);
    assert_eq!(column("/v1/acl/roles", "Name"), json!(["webs"]));
    assert_eq!(get(&client, "/v1/acl/role/name/webs")["Policies"][0]["Name"], "web");
    assert_eq!(column("/v1/acl/auth-methods", "Name"), json!(["jobs"]));
    assert_eq!(get(&client, "/v1/acl/auth-method/jobs")["Type"], "jwt");
    assert_eq!(column("/v1/acl/binding-rules", "Selector"), json!(["value.team == ops"]));
    assert_eq!(column("/v1/acl/binding-rules", "BindName"), json!(["webs"]));
    assert_eq!(get(&client, "/v1/acl/token/self")["SecretID"], secret);
    run_ok(agent, &format!("remora acl disable --token {secret}"));
}

fn check_data_directory(release: &Release) {
    let service = "services: [{ name: from-config, port: 80, tags: [v1] }]";
    let spec = AgentSpec::server("released-1").with(service);
    let mut agent = Agent::launch_on(spec, |dir| unpack(release, dir));
    // The second start also reads what this release has appended to the old log.
    for _ in 0..2 {
        agent.wait_ready();
        let client = agent.client();
        check_numbered_keys(&client, 260);
        check_common_rows(&client);

        let session = release.session;
        assert_eq!(get(&client, "/v1/kv/app/lock")[0]["Session"], session);
        assert_eq!(get(&client, &format!("/v1/session/info/{session}"))[0]["Name"], "holder");
        let services = json!({
            "consul": [], "from-api": ["blue", "v2"], "from-config": ["v1"], "legacy": [],
        });
        assert_eq!(get(&client, "/v1/catalog/services"), services);
        for (revision, version) in [(202, "1"), (203, "2"), (204, "3")] {
            let past = json!({ "key": "YXBwL2NvbG91cg==", "revision": revision });
            let past = etcd(&client, "/v3/kv/range", &past);
            assert_eq!(past["kvs"][0]["version"], version, "at revision {revision}");
        }
        assert_eq!(client.put("/v1/kv/written-later", "x").unwrap().text().trim(), "true");
        check_acls(&agent, release);
        agent.stop();
        agent.launch_again();
    }
}

fn check_backup(release: &Release) {
    let agent = Agent::start(AgentSpec::server("restored"));
    let program = paths::program();
    let (backup, address) = (fixture(release, "backup.snap"), agent.spec.loopback.http());
    let inspected = run(program, &["snapshot", "inspect", &backup, "--json"]).unwrap();
    let inspected: Value = serde_json::from_str(&inspected).unwrap();
    assert_eq!((&inspected["keys"], &inspected["checksum"]), (&json!(202), &json!("ok")));
    run(program, &["snapshot", "restore", &backup, "--http-addr", &address]).unwrap();

    let client = agent.client();
    check_numbered_keys(&client, 200);
    check_common_rows(&client);
    check_acls(&agent, release);
}

#[test]
fn a_data_directory_of_the_first_release_opens_whole() {
    check_data_directory(&FIRST);
}

#[test]
fn a_data_directory_of_the_second_release_opens_whole() {
    check_data_directory(&SECOND);
}

#[test]
fn a_data_directory_of_the_third_release_opens_whole() {
    check_data_directory(&THIRD);
}

#[test]
fn a_data_directory_of_the_fourth_release_opens_whole() {
    check_data_directory(&FOURTH);
}

#[test]
fn a_data_directory_of_the_fifth_release_opens_whole() {
    check_data_directory(&FIFTH);
}

#[test]
fn a_data_directory_of_the_sixth_release_opens_whole() {
    check_data_directory(&SIXTH);
}

#[test]
fn a_data_directory_of_the_sixth_release_keeps_its_join_token_and_its_excluded_name() {
    let agent = Agent::launch_on(AgentSpec::server("released-1"), |dir| unpack(&SIXTH, dir));
    agent.wait_ready();
    let names = |command: &str| -> Vec<Value> {
        let rows: Vec<Value> = serde_json::from_str(&run_ok(&agent, command)).unwrap();
        rows.iter().map(|row| row["name"].clone()).collect()
    };
    let tokens = names("remora join-token list --json");
    assert!(tokens.contains(&json!("edges")), "{tokens:?}");
    assert_eq!(names("remora revoke --list --json"), [json!("gone-1")]);
}

#[test]
fn a_backup_of_the_first_release_is_restored_whole() {
    check_backup(&FIRST);
}

#[test]
fn a_backup_of_the_second_release_is_restored_whole() {
    check_backup(&SECOND);
}

#[test]
fn a_backup_of_the_third_release_is_restored_whole() {
    check_backup(&THIRD);
}

#[test]
fn a_backup_of_the_fourth_release_is_restored_whole() {
    check_backup(&FOURTH);
}

#[test]
fn a_backup_of_the_fifth_release_is_restored_whole() {
    check_backup(&FIFTH);
}

#[test]
fn a_backup_of_the_sixth_release_is_restored_whole() {
    check_backup(&SIXTH);
}

/// Edges return to a cluster that has their cluster's id and CA. A join token has the CA's digest.
#[test]
fn a_backup_of_the_fourth_release_and_its_authority_continue_the_cluster() {
    let identity = |agent: &mut Agent| {
        agent.wait_ready();
        let token = run_ok(agent, "remora join-token | grep -oE 'rmr1-edge-[^-]+'");
        (get(&agent.client(), "/status")["cluster_id"].clone(), token)
    };
    let spec = || AgentSpec::server("released-1");
    let lost = identity(&mut Agent::launch_on(spec(), |dir| unpack(&FOURTH, dir)));
    let mut recovered = Agent::launch_on(spec(), |dir| {
        let recover = |key_of: &Release| {
            let copy = tempfile::tempdir().unwrap();
            unpack(key_of, copy.path());
            let arguments = [
                &format!("--data-dir={}/data", dir.display()),
                &format!("--key={}/data/authority", copy.path().display()),
                &format!("--backup={}", fixture(&FOURTH, "backup.snap")),
                "--node=released-1",
                "--yes",
            ];
            run(paths::program(), &[&["recover"], &arguments[..]].concat())
        };
        assert!(recover(&THIRD).is_err());
        recover(&FOURTH).unwrap();
    });
    assert_eq!(identity(&mut recovered), lost);
    check_numbered_keys(&recovered.client(), 200);
}
