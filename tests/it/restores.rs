//! What protects an operator in a restore or a recovery: the summary, the restore of keys alone, the
//! search for live servers, and the age of the last backup.

use std::time::Duration;

use serde_json::{Value, json};

use remora_testkit::{Agent, AgentSpec, Cluster, eventually, fails, run_ok, wait_until};

const TIMEOUT: Duration = Duration::from_secs(60);

fn as_admin(script: &str) -> String {
    format!("set -e; export REMORA_TOKEN_FILE=management; {script}")
}

fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part}: {text}");
    }
}

fn value(agent: &Agent, key: &str) -> Option<String> {
    let response = agent.client().get(&format!("/v1/kv/{key}?raw")).unwrap();
    (response.status == 200).then(|| response.text())
}

#[test]
fn a_server_whose_clock_is_behind_the_backup_restores_only_keys() {
    let server = Agent::start(AgentSpec::server("server"));
    run_ok(&server, "set -e; remora kv put a old; remora snapshot save b.snap");
    run_ok(&server, "set -e; remora kv put a new; touch -d '1 hour' b.snap");
    for flags in ["", "--dry-run"] {
        let (code, error) = fails(&server, &format!("remora snapshot restore b.snap {flags}"));
        assert_eq!(code, Some(1), "{error}");
        assert_has(&error, &["nothing was restored", "clock is behind", "`touch`"]);
        assert_eq!(value(&server, "a").as_deref(), Some("new"));
    }
    for restore in [
        "remora snapshot restore b.snap --keys-only",
        "touch b.snap; remora snapshot restore b.snap",
    ] {
        run_ok(&server, &format!("set -e; remora kv put a new; {restore}"));
        assert_eq!(value(&server, "a").as_deref(), Some("old"), "{restore}");
    }
}

#[test]
fn keys_that_exceed_the_quota_are_refused_before_the_first_change() {
    let server = Agent::start(AgentSpec::server("server").with("limits: { quota: 1MiB }"));
    let fill = |prefix: &str| {
        for number in 0..6 {
            let path = format!("/v1/kv/{prefix}/{number}");
            assert_eq!(server.client().put(&path, "x".repeat(100_000)).unwrap().status, 200);
        }
    };
    fill("web");
    run_ok(&server, "remora snapshot save b.snap");
    assert_eq!(server.client().delete("/v1/kv/web/?recurse").unwrap().status, 200);
    run_ok(&server, "remora kv put web/new current");
    fill("other");
    for flags in ["--dry-run", ""] {
        let (_, error) =
            fails(&server, &format!("remora snapshot restore b.snap --prefix web/ {flags}"));
        assert_has(&error, &["nothing was restored", "quota of 1 MiB"]);
        assert_eq!(value(&server, "web/new").as_deref(), Some("current"));
    }
    run_ok(&server, "remora snapshot restore b.snap --prefix web/1");
    // The deletions of a restore make room for its writes.
    run_ok(&server, "remora snapshot restore b.snap --keys-only");
    assert!(value(&server, "web/5").is_some() && value(&server, "other/0").is_none());
}

#[test]
fn keys_that_fit_the_quota_are_restored_into_a_full_store() {
    let server = Agent::start(AgentSpec::server("server").with("limits: { quota: 1MiB }"));
    let put = |key: &str, len: usize| {
        server.client().put(&format!("/v1/kv/{key}"), "x".repeat(len)).unwrap().status == 200
    };
    let length = |key: &str| value(&server, key).map(|value| value.len());
    assert!(put("a", 300_000) && put("z", 1) && put("web/color", 10_000));
    let count = (0..).take_while(|number| put(&format!("other/{number}"), 20_000)).count();
    assert!(count > 0);
    run_ok(&server, "remora snapshot save b.snap");

    // The alarm of the quota outlasts a small deletion.
    run_ok(&server, "remora kv del web/color");
    assert!(!put("web/color", 10_000));
    run_ok(&server, "remora snapshot restore b.snap --prefix web/ --dry-run");
    run_ok(&server, "remora snapshot restore b.snap --prefix web/");
    assert_eq!(length("web/color"), Some(10_000));

    // The key that grows again sorts before the one that makes room for it.
    assert!(put("a", 1) && put("z", 300_000));
    run_ok(&server, "remora snapshot restore b.snap --keys-only");
    assert_eq!([length("a"), length("z")], [Some(300_000), Some(1)]);
}

#[test]
fn a_restore_names_revived_credentials_and_the_apps_that_it_harms() {
    const OLD: &str = "00000000-0000-4000-8000-00000000000a";
    const NEW: &str = "00000000-0000-4000-8000-00000000000b";
    let server = Agent::start(AgentSpec::server("server").with("acl: { enabled: true }"));
    run_ok(&server, "remora acl bootstrap > management");
    let rules = r#"service "web" { policy = "write" } key_prefix "web/" { policy = "read" }"#;
    let setup = format!(
        "remora kv put web/color blue; remora kv put other/a 1
        remora acl policy create --name web --rules '{rules}'
        remora acl token create --accessor {OLD} --policy-name global-management --description leaked
        remora snapshot save backup
        remora acl token delete --accessor-id {OLD}
        remora acl token create --accessor {NEW} --policy-name web
        remora acl policy update --name web --rules '{rules} service \"db\" {{ policy = \"read\" }}'
        remora kv put web/color red; remora kv put web/size 5; remora kv del other/a"
    );
    run_ok(&server, &as_admin(&setup));
    let token = run_ok(&server, &as_admin("remora join-token --policy web"));
    let spec = AgentSpec::edge("web1", vec![server.spec.loopback.peer()]);
    let token = remora_testkit::JoinToken::parse(token.trim());
    let _edge = Agent::start(AgentSpec { token, ..spec }.with("services: [{ name: web }]"));

    let revision = as_admin("remora status --json | grep '\"revision\"'");
    let before = run_ok(&server, &revision);
    let kept = run_ok(&server, &as_admin("remora snapshot restore --dry-run backup"));
    assert!(kept.contains("--with-access restores") && !kept.contains("valid again"), "{kept}");
    let summary =
        run_ok(&server, &as_admin("remora snapshot restore --with-access --dry-run backup"));
    assert_eq!(run_ok(&server, &revision), before);
    assert_has(
        &summary,
        &[
            "Appear:\n  keys: other/a",
            "Change:\n  keys: web/color\n  policies: web",
            "Vanish:\n  keys: web/size",
            &format!("valid again:\n  management token {OLD} (leaked)"),
            "web on web1: loses the keys web/size",
            "web on web1: gets other values of web/color",
            "web on web1: gets the former rules of policy web",
            "web on web1: may no longer look up db",
            &format!("the clients with token {NEW}: lose their token"),
        ],
    );

    let output = run_ok(&server, &as_admin("remora snapshot restore --with-access backup 2> said"));
    assert!(
        output.starts_with("restored backup: 2 keys") && output.lines().count() == 1,
        "{output}"
    );
    let said = run_ok(&server, "cat said");
    assert!(
        said.starts_with(summary.trim_end_matches("Dry run: nothing was changed.\n")),
        "{said}"
    );
    let again = run_ok(&server, &as_admin("remora snapshot restore --dry-run backup"));
    assert!(again.starts_with("The restore changes no data.\n\nDry run"), "{again}");
}

#[test]
fn a_restore_names_every_change_of_rights_and_what_it_keeps() {
    const TOKEN: &str = "00000000-0000-4000-8000-00000000000a";
    let server = Agent::start(AgentSpec::server("server").with("acl: { enabled: true }"));
    run_ok(&server, "remora acl bootstrap > management");
    let setup = format!(
        r#"remora acl policy create --name a --rules 'key "a" {{ policy = "read" }}'
        remora acl policy create --name b --rules '' 2>&1 | grep 'the rules are empty'
        remora acl token create --accessor {TOKEN} --policy-name a --policy-name global-management
        remora snapshot save closed"#
    );
    run_ok(&server, &as_admin(&setup));
    let update = format!("remora acl token update --accessor-id {TOKEN} --policy-name a");
    for (change, expected) in [
        (update.clone(), format!("again:\n  policy global-management of token {TOKEN}")),
        (format!("{update} --policy-name b"), format!("token {TOKEN}: lose policy b")),
        (
            "remora acl policy update --name a --rules 'acl = \"read\"'".to_owned(),
            format!("token {TOKEN}: get the former rules of policy a"),
        ),
        (
            "remora acl policy update --name a --rules ''".to_owned(),
            "again:\n  key:read on \"a\" in policy a".to_owned(),
        ),
        (
            format!(
                r#"remora acl policy create --name block --rules 'key "a" {{ policy = "deny" }}'
                {update} --policy-name global-management --policy-name block"#
            ),
            format!("again:\n  key:read on \"a\" of token {TOKEN}"),
        ),
        (
            "remora acl enable --default-policy allow; remora snapshot save open".to_owned(),
            "clients without a token: are denied".to_owned(),
        ),
    ] {
        let said = run_ok(
            &server,
            &as_admin(&format!("{change}; remora snapshot restore --with-access closed 2>&1")),
        );
        assert_has(&said, &[&expected]);
    }
    let said = run_ok(&server, &as_admin("remora snapshot restore --with-access --dry-run open"));
    assert_has(&said, &["Not restored:\n  the default policy: deny, but allow in the backup"]);
}

#[test]
fn an_agent_without_policies_is_affected_by_the_keys_that_its_files_read() {
    let dir = tempfile::tempdir().unwrap();
    let template =
        json!({ "contents": "{{ key_or('a', '') }}", "destination": dir.path().join("out") });
    let server =
        Agent::start(AgentSpec::server("server").with(&format!("templates: [{template}]")));
    run_ok(&server, "remora snapshot save backup && remora kv put a 1 && remora kv put ab 1");
    let summary = run_ok(&server, "remora snapshot restore --dry-run backup");
    assert_has(&summary, &["the agent on server: loses the keys a\n"]);

    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    assert_eq!(run_ok(&server, "remora snapshot restore --dry-run backup"), summary);
    edge.pause();
    let summary = run_ok(&server, "remora snapshot restore --dry-run backup");
    assert_has(&summary, &["the agents on edge: have not reported"]);
}

#[test]
fn a_restore_of_keys_touches_nothing_else() {
    let server = Agent::start(AgentSpec::server("server"));
    let client = server.client();
    let put = |path: &str, body: &str| {
        let response = client.put(path, body).unwrap();
        assert_eq!(response.status, 200, "{path}: {}", response.text());
        response
    };
    for key in ["web/changed?flags=7", "web/deleted", "web/same", "web/locked", "webs", "db/a"] {
        put(&format!("/v1/kv/{key}"), "old");
    }
    run_ok(&server, "remora snapshot save backup && remora kv del web/deleted");
    for key in ["web/changed", "web/added", "webs", "db/a"] {
        put(&format!("/v1/kv/{key}"), "new");
    }
    let session = put("/v1/session/create", "{}").json()["ID"].as_str().unwrap().to_owned();
    put(&format!("/v1/kv/web/locked?acquire={session}"), "new");
    put("/v1/catalog/register", r#"{"Node": "external", "Address": "192.0.2.1"}"#);
    let untouched = || {
        let history = client.get("/status").unwrap().json()["history_id"].clone();
        let paths = ["/v1/kv/web/same", "/v1/kv/web/locked", "/v1/catalog/node/external"];
        json!([history, paths.map(|path| client.get(path).unwrap().json())])
    };
    let before = untouched();

    for expected in ["2 written, 1 deleted", "0 written, 0 deleted"] {
        let said = run_ok(&server, "remora snapshot restore --prefix web/ backup 2>&1");
        assert_has(&said, &[expected, "Not restored:\n  the keys of locks and leases: web/locked"]);
    }
    let values = ["web/changed", "web/deleted", "web/added", "webs", "db/a"];
    let values = || values.map(|key| value(&server, key).unwrap_or_default()).join(",");
    assert_eq!(values(), "old,old,,new,new");
    assert_eq!(client.get("/v1/kv/web/changed").unwrap().json()[0]["Flags"], 7);
    run_ok(&server, "gzip -c backup | gunzip | remora snapshot restore --keys-only -");
    assert_eq!(values(), "old,old,,old,old");
    assert_eq!(untouched(), before);

    // Writes and deletions after the summary stay.
    let backup = std::fs::read(server.path("backup")).unwrap();
    let preview = client.request("PUT", "/admin/snapshot/preview?prefix=", Some(&backup)).unwrap();
    run_ok(&server, "remora kv put web/added late && remora kv del db/a");
    let path = format!("/admin/snapshot/keys?prefix=&since={}", preview.json()["revision"]);
    let result = client.request("PUT", &path, Some(&backup)).unwrap().json();
    assert_eq!(result, json!({ "written": 0, "deleted": 0, "skipped": 2 }));

    // An unset variable or a misspelled parameter must not restore more than was meant.
    assert_eq!(fails(&server, "remora snapshot restore --prefix '' backup").0, Some(2));
    assert!(fails(&server, "remora snapshot restore --prefix wbe/ backup").1.contains("neither"));
    for query in ["", "?prefixx=web/", "?prefix=web/&dry_run"] {
        let response = client.put(&format!("/admin/snapshot/keys{query}"), "").unwrap();
        assert!(response.status == 400 && response.text().contains("field"), "{}", response.text());
    }
}

#[test]
fn no_form_of_recover_runs_beside_a_live_server() {
    let mut cluster = Cluster::of(3);
    let [first, second, third] = &mut cluster.servers[..] else { unreachable!() };
    run_ok(first, "remora snapshot save backup");
    first.stop();
    let backup =
        "remora recover --data-dir empty --backup backup --key data/authority --node server-0";
    let forms = [
        "remora recover --data-dir data --yes".to_owned(),
        "echo server-0 | remora recover --data-dir data".to_owned(),
        backup.to_owned(),
        format!("{backup} --yes"),
    ];
    let refuses = |first: &Agent, running: &str| {
        for form in &forms {
            let (code, error) = fails(first, &format!("{form} > /dev/null"));
            assert!(code == Some(1) && error.contains(running), "{form}: {error}");
        }
    };
    refuses(first, "(server-1), ");
    first.start_again();
    assert_eq!(
        first.client().get("/status").unwrap().json()["voters"].as_array().unwrap().len(),
        3
    );

    // A server that hangs without a quorum may get one later.
    first.stop();
    second.kill();
    third.pause();
    refuses(first, "(server-2), and");
    third.kill();
    let moved = Agent::start(AgentSpec::server("moved"));
    let (_, error) =
        fails(first, &format!("{} --join {} > /dev/null", forms[0], moved.spec.loopback.0));
    assert_has(&error, &["split the cluster"]);
    run_ok(first, &forms[0]);
}

fn backup_age(server: &Agent) -> Value {
    server.client().get("/status").unwrap().json()["backup_age_s"].clone()
}

#[test]
fn only_a_stored_backup_counts_and_every_server_remembers_it() {
    let mut cluster = Cluster::of(3);
    let first = &cluster.servers[0];
    assert_eq!(fails(first, "remora snapshot save /dev/full").0, Some(1));
    assert_eq!(fails(first, "remora snapshot restore --if-empty missing").0, Some(2));
    run_ok(first, "remora kv put a 1");
    assert_eq!(backup_age(first), Value::Null);
    assert!(!first.client().get("/metrics").unwrap().text().contains("remora_backup_age"));

    run_ok(first, "remora snapshot save backup && remora snapshot restore backup");
    cluster.servers[2].stop();
    cluster.servers[2].start_again();
    for server in &cluster.servers {
        wait_until("the server knows the backup", || backup_age(server).is_u64());
        assert_has(&run_ok(server, "remora status"), &["last saved"]);
        assert_has(
            &server.client().get("/metrics").unwrap().text(),
            &["remora_backup_age_seconds "],
        );
    }
}

#[test]
fn a_backup_of_another_client_counts_once_it_is_downloaded() {
    for (method, path, at_edge) in [
        ("GET", "/admin/snapshot", false),
        ("GET", "/v1/snapshot", false),
        ("GET", "/v1/snapshot", true),
        ("POST", "/v3/maintenance/snapshot", true),
    ] {
        let server = Agent::start(AgentSpec::server("server"));
        let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
        let client = if at_edge { edge.client() } else { server.client() };
        assert_eq!(client.request(method, path, None).unwrap().status, 200, "{path}");
        eventually(path, TIMEOUT, || backup_age(&server).as_u64().ok_or("no backup".to_owned()));
    }
}

#[test]
fn a_command_with_several_addresses_survives_the_loss_of_any_server() {
    let mut cluster = Cluster::of(3);
    let addresses: Vec<String> = cluster.servers.iter().map(|it| it.spec.loopback.http()).collect();
    let addresses = addresses.join(",");
    let save = format!("remora snapshot save backup --http-addr {addresses}");
    let saves = |server: &Agent| {
        wait_until("the others have a leader", || {
            server.client().get("/readyz").unwrap().status == 200
        });
        run_ok(server, &save);
    };
    cluster.servers[0].pause();
    saves(&cluster.servers[1]);
    cluster.servers[0].kill();
    saves(&cluster.servers[1]);

    // Without a quorum, the server that responds can tell why.
    cluster.servers[1].kill();
    let status =
        run_ok(&cluster.servers[2], &format!("remora status --json --http-addr {addresses}"));
    assert_has(&status, &[r#""node": "server-2""#]);
}

#[test]
fn after_a_recovery_only_the_keys_of_a_newer_backup_need_no_consent() {
    let mut server = Agent::start(AgentSpec::server("server").with("acl: { enabled: true }"));
    run_ok(&server, "remora acl bootstrap > management");
    server.stop();
    run_ok(&server, "cp -a data earlier");
    server.start_again();
    let change = "remora acl policy create --name later --rules ''; remora kv put a 1";
    run_ok(&server, &as_admin(&format!("{change}; remora snapshot save backup")));
    server.stop();
    run_ok(&server, "rm -r data; mv earlier data; remora recover --data-dir data --yes");
    server.start_again();
    let refusal =
        run_ok(&server, &as_admin("if remora snapshot restore backup 2>&1; then false; fi"));
    assert!(refusal.contains("--with-access"), "{refusal}");
    run_ok(&server, &as_admin("remora snapshot restore --keys-only backup; remora kv get a"));
    assert!(!run_ok(&server, &as_admin("remora acl policy list")).contains("later"));
}

#[test]
fn no_client_undoes_a_revocation_by_restoring_another_clusters_backup_again() {
    const LEAKED: &str = "00000000-0000-4000-8000-00000000000a";
    let start = |name| Agent::start(AgentSpec::server(name).with("acl: { enabled: true }"));
    let (lost, rebuilt) = (start("lost"), start("rebuilt"));
    let bootstrap = |agent: &Agent| {
        let created = agent.client().put("/v1/acl/bootstrap", "").unwrap().json();
        created["SecretID"].as_str().unwrap().to_owned()
    };
    let manager = bootstrap(&lost);
    let save = format!("remora acl token create --accessor {LEAKED}; remora snapshot save backup");
    run_ok(&lost, &format!("set -e; export REMORA_TOKEN={manager}; {save}"));
    let backup = std::fs::read(lost.path("backup")).unwrap();
    let restore =
        |token: &str, path| rebuilt.client().with_token(token).put(path, &backup).unwrap();
    assert_eq!(restore(&bootstrap(&rebuilt), "/v1/snapshot").status, 200);

    let admin = rebuilt.client().with_token(&manager);
    let token = format!("/v1/acl/token/{LEAKED}");
    assert_eq!(admin.delete(&token).unwrap().status, 200);
    for path in ["/v1/snapshot", "/admin/snapshot"] {
        assert_has(&restore(&manager, path).text(), &["--with-access"]);
        assert_ne!(admin.get(&token).unwrap().status, 200);
    }
    assert_eq!(restore(&manager, "/v1/snapshot?with_access").status, 200);
    assert_eq!(admin.get(&token).unwrap().status, 200);
}

#[test]
fn a_backup_that_was_repaired_in_another_cluster_undoes_no_revocation() {
    const LEAKED: &str = "00000000-0000-4000-8000-00000000000a";
    let start = |name| {
        let agent = Agent::start(AgentSpec::server(name).with("acl: { enabled: true }"));
        let created = agent.client().put("/v1/acl/bootstrap", "").unwrap().json();
        let secret = created["SecretID"].as_str().unwrap().to_owned();
        (agent, secret)
    };
    let ((live, manager), (scratch, scratch_manager)) = (start("live"), start("scratch"));
    let run_as = |agent: &Agent, token: &str, script: &str| {
        run_ok(agent, &format!("set -e; export REMORA_TOKEN={token}; {script}"))
    };
    let create = format!("remora acl token create --accessor {LEAKED}; remora snapshot save first");
    run_as(&live, &manager, &create);
    let restore = format!("remora snapshot restore {}", live.path("first").display());
    run_as(&scratch, &scratch_manager, &restore);
    run_as(&scratch, &manager, "remora kv put a repaired; remora snapshot save second");

    let (admin, token) = (live.client().with_token(&manager), format!("/v1/acl/token/{LEAKED}"));
    assert_eq!(admin.delete(&token).unwrap().status, 200);
    let second = scratch.path("second");
    let refusal = admin.put("/v1/snapshot", std::fs::read(&second).unwrap()).unwrap().text();
    assert_has(&refusal, &["a copy of this cluster", "--with-access"]);
    let restore = format!("remora snapshot restore --keys-only {}", second.display());
    assert_has(&run_as(&live, &manager, &format!("{restore}; remora kv get a")), &["repaired"]);
    assert_ne!(admin.get(&token).unwrap().status, 200);
}
