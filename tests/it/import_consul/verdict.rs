//! The verdict of an import, the rights that it must not widen, and the way back.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use serde_json::{Value, json};

use remora_testkit::{Client, run_ok, wait_until};

use super::{assert_has, create_token, import, keys, lock};
use crate::follow_consul::setup::{Setup, TOKEN, put};

fn may_read(client: &Client, secret: &str, key: &str) -> bool {
    client.with_token(secret).get(&format!("/v1/kv/{key}")).unwrap().status != 403
}

fn reads(prefix: &str) -> String {
    format!(r#"key_prefix "{prefix}" {{ policy = "read" }}"#)
}

fn path_of(token: &Value) -> String {
    format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap())
}

#[test]
#[ignore = "needs Consul"]
fn a_token_that_would_gain_is_in_the_verdict_of_every_run() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let full: Value = (0..64).map(|n| (format!("k{n}"), "v")).collect();
    let service = json!({ "Service": "Vault", "Meta": full });
    put(
        &setup.consul,
        "/v1/catalog/register",
        json!({ "Node": "n", "Address": "192.0.2.1", "Service": service }),
    );
    let token = put(
        &setup.consul,
        "/v1/acl/token",
        json!({ "ServiceIdentities": [{ "ServiceName": "vault" }] }),
    );
    let name = format!("token {}", token["AccessorID"].as_str().unwrap());
    for report in [
        import(&setup, &["--dry-run"]),
        import(&setup, &[]),
        import(&setup, &["--accept", "sessions", "--accept", "token"]),
        setup.follow(TOKEN).stop(),
        setup.follow(TOKEN).stop(),
        import(&setup, &["--follow", "--dry-run"]),
    ] {
        let report = report.unwrap_err();
        assert_has(
            &report,
            &[&name, r#"would gain service:write on "Vault""#, "incomplete: acls (1);"],
        );
        assert!(!report.contains("difference"), "{report}");
    }
    assert_has(
        &import(&setup, &["--json"]).unwrap_err(),
        &[r#""complete": false"#, r#""kind": "acls""#],
    );
    assert_has(
        &import(&setup, &["--accept", &name]).unwrap(),
        &["Accepted omissions: acls (1)", "history"],
    );
    assert_ne!(setup.remora.get(&path_of(&token)).unwrap().status, 200);
}

#[test]
#[ignore = "needs Consul"]
fn an_auth_method_exists_only_while_its_logins_gain_nothing() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let key =
        run_ok(&setup.server, "openssl ecparam -genkey -name prime256v1 | openssl pkey -pubout");
    let config = json!({ "JWTValidationPubKeys": [key], "ClaimMappings": { "team": "team" } });
    put(consul, "/v1/acl/auth-method", json!({ "Name": "ci", "Type": "jwt", "Config": config }));
    let mut rule = Value::Null;
    for (name, rules) in [("all", reads("")), ("guard", reads("secret/").replace("read", "deny"))] {
        setup.create_policy(name, &rules);
        put(consul, "/v1/acl/role", json!({ "Name": name, "Policies": [{ "Name": name }] }));
        let fields = json!({ "AuthMethod": "ci", "BindType": "role", "BindName": name });
        rule = put(consul, "/v1/acl/binding-rule", fields);
    }
    let mut guard_if = |selector: &str| {
        rule["Selector"] = selector.into();
        put(consul, &format!("/v1/acl/binding-rule/{}", rule["ID"].as_str().unwrap()), &rule);
        // A change of tokens wakes the follower.
        create_token(&setup, json!({}));
    };
    let rules = || super::get(remora, "/v1/acl/binding-rules").as_array().map_or(0, Vec::len);
    let verdict = ["auth method ci", r#"a login would gain key:read on "secret/""#];

    guard_if("value.team != ops");
    assert_has(&import(&setup, &[]).unwrap_err(), &verdict);
    assert_eq!(rules(), 0);
    let follower = setup.follow(TOKEN);
    for _ in 0..2 {
        guard_if("team not in value or value.team != ops");
        wait_until("the method is copied", || rules() == 2);
        guard_if("value.team != ops");
        wait_until("the method is deleted", || rules() == 0);
    }
    assert_has(&follower.stop().unwrap_err(), &verdict);
}

#[test]
#[ignore = "needs Consul"]
fn no_import_brings_back_a_deleted_way_to_log_in() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let key =
        run_ok(&setup.server, "openssl ecparam -genkey -name prime256v1 | openssl pkey -pubout");
    let config = json!({ "JWTValidationPubKeys": [key] });
    put(consul, "/v1/acl/auth-method", json!({ "Name": "ci", "Type": "jwt", "Config": config }));
    let fields = json!({ "AuthMethod": "ci", "BindType": "role", "BindName": "deploy" });
    let rule = put(consul, "/v1/acl/binding-rule", fields);
    import(&setup, &[]).unwrap();
    let rule = format!("/v1/acl/binding-rule/{}", rule["ID"].as_str().unwrap());
    for path in [&*rule, "/v1/acl/auth-method/ci"] {
        assert_eq!(remora.delete(path).unwrap().status, 200);
        assert_has(&import(&setup, &["--force"]).unwrap_err(), &["revoked in Remora"]);
        assert_eq!(remora.get(path).unwrap().status, 404);
    }
}

#[test]
#[ignore = "needs Consul"]
fn no_import_brings_back_a_deleted_policy_role_or_lent_token() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let [deleted, ..] = ["a", "b", "c"].map(|name| setup.create_policy(name, &reads(name)));
    let policy = format!("/v1/acl/policy/{deleted}");
    let role = put(consul, "/v1/acl/role", json!({ "Name": "r", "Policies": [{ "Name": "b" }] }));
    let role = format!("/v1/acl/role/{}", role["ID"].as_str().unwrap());
    let query = json!({ "Name": "q", "Token": TOKEN, "Service": { "Service": "web" } });
    let query = consul.post("/v1/query", query.to_string()).unwrap().json();
    let query = format!("/v1/query/{}", query["ID"].as_str().unwrap());
    let mut links =
        json!({ "Policies": [{ "Name": "a" }, { "Name": "c" }], "Roles": [{ "Name": "r" }] });
    let token = put(consul, "/v1/acl/token", &links);
    let rights =
        || ["a", "b", "c"].map(|key| may_read(remora, token["SecretID"].as_str().unwrap(), key));
    import(&setup, &[]).unwrap();
    for path in [&policy, &role, &query] {
        assert_eq!(remora.delete(path).unwrap().status, 200);
    }
    let verdict = ["revoked in Remora", "policy a", "role r", "prepared query q", "3 differences"];
    assert_has(&import(&setup, &["--force"]).unwrap_err(), &verdict);
    assert_eq!(rights(), [false, false, true]);

    // A narrowing arrives although the token still links what was deleted.
    let follower = setup.follow(TOKEN);
    put(consul, &policy, json!({ "Name": "a", "Rules": reads("") }));
    put(consul, &role, json!({ "Name": "r", "Policies": [{ "Name": "c" }] }));
    links["Policies"] = json!([{ "Name": "a" }]);
    put(consul, &path_of(&token), &links);
    wait_until("the token is narrowed", || rights() == [false; 3]);
    assert_has(&follower.stop().unwrap_err(), &verdict);
    for path in [&policy, &role, &query] {
        assert_ne!(remora.get(path).unwrap().status, 200, "{path}");
    }
}

#[test]
#[ignore = "needs Consul"]
fn an_import_without_its_record_revives_nothing_unless_asked() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let [deleted, narrowed] = ["deleted", "narrowed"]
        .map(|name| format!("/v1/acl/policy/{}", setup.create_policy(name, &reads("a"))));
    import(&setup, &[]).unwrap();
    let elsewhere = |state: &str, flags: &[&str]| {
        let state = setup.dir.path().join(state);
        import(&setup, &[&["--force", "--state", state.to_str().unwrap()], flags].concat())
    };
    put(consul, &narrowed, json!({ "Name": "narrowed", "Rules": reads("aa") }));
    let token = put(consul, "/v1/acl/token", json!({ "Policies": [{ "Name": "narrowed" }] }));
    let query = json!({ "Name": "q", "Service": { "Service": "web" } });
    assert_eq!(consul.post("/v1/query", query.to_string()).unwrap().status, 200);
    elsewhere("first", &[]).expect("a narrowing and a new token need no record");

    // A record of only keys and queries is none of the ACLs.
    assert_eq!(remora.delete(&path_of(&token)).unwrap().status, 200);
    for state in ["without-acls", "second"] {
        elsewhere(state, &["--no-acls"]).unwrap();
    }
    assert_has(&elsewhere("without-acls", &[]).unwrap_err(), &["revoked"]);
    assert_ne!(remora.get(&path_of(&token)).unwrap().status, 200);
    assert_eq!(consul.delete(&path_of(&token)).unwrap().status, 200);

    assert_eq!(remora.delete(&deleted).unwrap().status, 200);
    put(remora, &narrowed, json!({ "Name": "narrowed", "Rules": reads("aaa") }));
    for _ in 0..2 {
        let refusal = elsewhere("second", &[]).unwrap_err();
        assert_has(&refusal, &["policy deleted", "policy narrowed", "--state", "--with-access"]);
        assert_ne!(remora.get(&deleted).unwrap().status, 200);
    }
    elsewhere("second", &["--with-access"]).unwrap();
    assert_eq!(remora.get(&deleted).unwrap().status, 200);
}

#[test]
#[ignore = "needs Consul"]
fn an_outdated_record_revives_nothing_that_another_import_has_brought() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let with_record = |name: &str, flags: &[&str]| {
        let state = setup.dir.path().join(name);
        import(&setup, &[&["--force", "--state", state.to_str().unwrap()], flags].concat())
    };
    let origins = |name: &str| setup.dir.path().join(format!("{name}.origins"));
    for name in ["first", "second"] {
        setup.create_policy(name, &reads(name));
        with_record("old", &[]).expect("the only record is complete");
    }
    std::fs::copy(origins("old"), origins("new")).unwrap();
    let policy = format!("/v1/acl/policy/{}", setup.create_policy("third", &reads("a")));
    let query = json!({ "Name": "q", "Token": TOKEN, "Service": { "Service": "web" } });
    let created = consul.post("/v1/query", query.to_string()).unwrap().json();
    let query = format!("/v1/query/{}", created["ID"].as_str().unwrap());
    with_record("new", &[]).expect("a copy of the record is complete too");

    assert_eq!(remora.delete(&policy).unwrap().status, 200);
    assert_eq!(remora.delete(&query).unwrap().status, 200);
    assert_has(&with_record("old", &["--no-acls"]).unwrap_err(), &["query q", "--with-access"]);
    assert_ne!(remora.get(&query).unwrap().status, 200);
    assert_eq!(consul.delete(&query).unwrap().status, 200);
    with_record("old", &["--no-acls"]).unwrap();
    assert_has(&with_record("old", &[]).unwrap_err(), &["policy third", "--with-access"]);
    assert_ne!(remora.get(&policy).unwrap().status, 200);

    // Once both sides are equal, the record is complete again.
    assert_eq!(consul.delete(&policy).unwrap().status, 200);
    with_record("old", &[]).unwrap();
    setup.create_policy("fourth", &reads("b"));
    with_record("old", &[]).unwrap();
}

#[test]
#[ignore = "needs Consul"]
fn a_follower_with_an_outdated_record_revives_nothing_and_still_revokes() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let token = path_of(&put(consul, "/v1/acl/token", json!({})));
    setup.follow(TOKEN).stop().unwrap();
    let policy = format!("/v1/acl/policy/{}", setup.create_policy("later", &reads("a")));
    import(&setup, &["--force", "--with-access", "--state", "elsewhere"]).unwrap();
    assert_eq!(remora.delete(&policy).unwrap().status, 200);

    let follower = setup.import(TOKEN, &["--follow"]);
    follower.wait_for("policy later");
    assert_eq!(consul.delete(&token).unwrap().status, 200);
    wait_until("the token is revoked", || remora.get(&token).unwrap().status != 200);
    assert_ne!(remora.get(&policy).unwrap().status, 200);
}

#[test]
#[ignore = "needs Consul"]
fn a_query_gets_consuls_token_again_only_if_consul_alone_changes_it() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let query = json!({ "Name": "q", "Token": TOKEN, "Service": { "Service": "web" } });
    let created = consul.post("/v1/query", query.to_string()).unwrap().json();
    let path = format!("/v1/query/{}", created["ID"].as_str().unwrap());
    let modified = || remora.get(&path).unwrap().json()[0]["ModifyIndex"].as_u64().unwrap();
    import(&setup, &[]).unwrap();
    let imported = modified();
    import(&setup, &["--force"]).unwrap();
    assert_eq!(modified(), imported);

    let mut rotated = query;
    rotated["Token"] = create_token(&setup, json!({})).into();
    assert_eq!(consul.put(&path, rotated.to_string()).unwrap().status, 200);
    assert_has(&import(&setup, &[]).unwrap_err(), &["prepared query q", "--force"]);
    import(&setup, &["--force"]).unwrap();
    assert!(modified() > imported);

    rotated["Token"] = create_token(&setup, json!({})).into();
    assert_eq!(remora.put(&path, rotated.to_string()).unwrap().status, 200);
    let narrowed = modified();
    import(&setup, &["--force", "--with-access"]).unwrap();
    rotated["DNS"] = json!({ "TTL": "5s" });
    assert_eq!(consul.put(&path, rotated.to_string()).unwrap().status, 200);
    assert_has(&import(&setup, &["--force"]).unwrap_err(), &["could undo a revocation"]);
    assert_eq!(modified(), narrowed);
    import(&setup, &["--force", "--with-access"]).unwrap();
    assert!(modified() > narrowed);
}

#[test]
#[ignore = "needs Consul"]
fn no_import_undoes_a_narrowing_in_remora() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let policy = format!("/v1/acl/policy/{}", setup.create_policy("app", &reads("aaa")));
    let secret = create_token(&setup, json!({ "Policies": [{ "Name": "app" }] }));
    let allow = |side: &Client, prefix: &str| {
        put(side, &policy, json!({ "Name": "app", "Rules": reads(prefix) }));
    };
    import(&setup, &[]).unwrap();
    // The import's own update is no edit in Remora.
    for prefix in ["aa", "a"] {
        allow(consul, prefix);
        import(&setup, &["--force"]).unwrap();
    }
    allow(remora, "aa");
    let verdict = ["policy app", "could undo a revocation"];
    assert_has(&import(&setup, &["--force"]).unwrap_err(), &verdict);
    let follower = setup.follow(TOKEN);
    allow(consul, "");
    assert_has(&follower.stop().unwrap_err(), &verdict);
    assert!(!may_read(remora, &secret, "a"));

    allow(consul, "aaa");
    import(&setup, &["--force"]).unwrap();
    assert!(!may_read(remora, &secret, "aa"));
}

#[test]
#[ignore = "needs Consul"]
fn a_token_that_loses_a_right_is_copied_and_reported() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    setup.create_policy(
        "p",
        r#"service "web" { policy = "write" } service "Web" { policy = "deny" }"#,
    );
    let token = put(&setup.consul, "/v1/acl/token", json!({ "Policies": [{ "Name": "p" }] }));
    let name = format!("token {}", token["AccessorID"].as_str().unwrap());
    let report = import(&setup, &[]).unwrap_err();
    assert_has(&report, &[r#"it loses service:write on "web""#, &name, "--accept access"]);
    import(&setup, &["--accept", &name]).unwrap();
    super::get(&setup.remora, &path_of(&token));
}

#[test]
#[ignore = "needs Consul"]
fn the_clients_of_an_open_consul_are_named_until_remora_is_open_too() {
    let setup = Setup { consul_has_acls: false, ..Setup::new() };
    let _consul = setup.start_consul();
    let follow = || {
        let follower = setup.import(TOKEN, &["--follow"]);
        follower.wait_for("following Consul");
        follower.stop()
    };
    for report in [import(&setup, &["--dry-run"]), import(&setup, &[]), follow(), follow()] {
        let parts = ["Would lose access:", "the clients on consul", "--default-policy allow"];
        assert_has(&report.unwrap_err(), &parts);
    }
    import(&setup, &["--accept", "access"]).unwrap();

    // The verdict of a follower is about the time at which it ends.
    for policy in ["allow", "deny"] {
        let follower = setup.import(TOKEN, &["--follow"]);
        follower.wait_for("following Consul");
        let settings = json!({ "enabled": true, "default_policy": policy });
        setup.remora.post("/admin/acl", settings.to_string()).unwrap();
        match (policy, follower.stop()) {
            ("allow", report) => assert_has(&report.unwrap(), &["http.require_token"]),
            (_, report) => assert_has(&report.unwrap_err(), &["the clients on consul"]),
        }
    }

    // etcd's authentication closes the keys, whatever the default policy.
    for (path, body) in [
        ("/admin/acl", json!({ "enabled": true, "default_policy": "allow" })),
        ("/v3/auth/user/add", json!({ "name": "root", "password": "secret" })),
        ("/v3/auth/user/grant", json!({ "user": "root", "role": "root" })),
        ("/v3/auth/enable", json!({})),
    ] {
        assert_eq!(setup.remora.post(path, body.to_string()).unwrap().status, 200, "{path}");
    }
    assert_has(&import(&setup, &["--dry-run"]).unwrap_err(), &["the clients of Consul's keys"]);
}

#[test]
#[ignore = "needs Consul"]
fn a_follower_copies_revocations_and_undoes_none() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let policy = setup.create_policy("app", &reads(""));
    let tokens =
        [(); 4].map(|()| put(consul, "/v1/acl/token", json!({ "Policies": [{ "Name": "app" }] })));
    let [there, here, narrowed, unlinked] =
        tokens.each_ref().map(|token| token["SecretID"].as_str().unwrap());
    let follower = setup.follow(TOKEN);
    remora.delete(&path_of(&tokens[1])).unwrap();
    put(remora, &path_of(&tokens[3]), "{}");
    put(consul, &format!("/v1/acl/policy/{policy}"), json!({ "Name": "new", "Rules": reads("a") }));
    consul.delete(&path_of(&tokens[0])).unwrap();
    wait_until("the changes arrive", || {
        !may_read(remora, there, "a") && !may_read(remora, narrowed, "b")
    });
    assert_has(&follower.stop().unwrap_err(), &["2 differences"]);
    assert!(!may_read(remora, unlinked, "a"));
    assert!(may_read(remora, narrowed, "a") && !may_read(remora, here, "a"));
}

#[test]
#[ignore = "needs Consul"]
fn neither_a_refused_change_nor_a_restore_stops_a_narrowing() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let links = |name: &str| json!({ "Policies": [{ "Name": name }] });
    let [loosened, narrowed] = ["a", "b"].map(|name| setup.create_policy(name, &reads(name)));
    let both = json!({ "Policies": [{ "Name": "a" }, { "Name": "b" }] });
    let [moved, unlinked] = [(); 2].map(|()| put(consul, "/v1/acl/token", &both));
    import(&setup, &[]).unwrap();
    setup.follow(TOKEN).stop().unwrap();
    put(remora, &path_of(&unlinked), "{}");
    let own = put(remora, "/v1/acl/token", links("a"));
    let token = remora.get("/v1/acl/token/self").unwrap().json()["SecretID"].clone();
    run_ok(&setup.server, &format!("remora snapshot save --token {token} old.snap"));
    put(consul, &path_of(&moved), links("b"));
    for (id, name, prefix) in [(loosened, "a", ""), (narrowed, "b", "bb")] {
        put(
            consul,
            &format!("/v1/acl/policy/{id}"),
            json!({ "Name": name, "Rules": reads(prefix) }),
        );
    }
    let rights = |token: &Value| {
        ["a", "b", "bb"].map(|key| may_read(remora, token["SecretID"].as_str().unwrap(), key))
    };
    for _ in 0..2 {
        assert_has(&setup.follow(TOKEN).stop().unwrap_err(), &["policy a"]);
        assert_eq!([rights(&moved), rights(&own)], [[false, false, true], [true, false, false]]);
        assert_eq!(rights(&unlinked), [false; 3]);
        let url = format!("http://{}/v1/snapshot", setup.server.spec.loopback.http());
        run_ok(&setup.server, &format!("curl -fT old.snap -H X-Consul-Token:{token} {url}"));
    }
    assert_has(&import(&setup, &["--roll-back"]).unwrap_err(), &["restored since"]);
}

#[test]
#[ignore = "needs Consul"]
fn a_follower_keeps_the_key_list_policy_enabled() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let _follower = setup.follow(TOKEN);
    let settings = json!({ "enabled": true, "default_policy": "deny", "key_list_policy": false });
    assert_eq!(setup.remora.post("/admin/acl", settings.to_string()).unwrap().status, 200);
    create_token(&setup, json!({}));
    wait_until("the policy is enabled", || {
        setup.remora.get("/admin/acl").unwrap().json()["key_list_policy"] == true
    });
}

#[test]
#[ignore = "needs Consul"]
fn force_loosens_no_policy_of_a_token_that_must_not_gain() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let policy = setup.create_policy("app", &reads("a"));
    let links = json!({ "Policies": [{ "Name": "app" }] });
    let [revoked, unlinked] = [(); 2].map(|()| put(consul, "/v1/acl/token", &links));
    let kept = create_token(&setup, links);
    import(&setup, &[]).unwrap();
    consul.delete(&path_of(&revoked)).unwrap();
    put(consul, &path_of(&unlinked), "{}");
    put(consul, &format!("/v1/acl/policy/{policy}"), json!({ "Name": "app", "Rules": reads("") }));
    let accessor = revoked["AccessorID"].as_str().unwrap();
    assert_has(
        &import(&setup, &["--force"]).unwrap_err(),
        &[&format!("{accessor} would gain key:read")],
    );
    assert!(!may_read(remora, &kept, "b"));
    let created = || remora.get(&path_of(&unlinked)).unwrap().json()["CreateIndex"].clone();
    let before = created();
    import(&setup, &["--force", "--prune"]).unwrap();
    assert!(may_read(remora, &kept, "b"));
    assert_ne!(created(), before, "the token was present while its old policy was loosened");
}

#[test]
#[ignore = "needs Consul"]
fn a_rollback_makes_consuls_keys_equal_and_names_the_rest() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    put(consul, "/v1/kv/old", "1");
    assert_has(&import(&setup, &["--roll-back"]).unwrap_err(), &["no complete import"]);
    import(&setup, &[]).unwrap();
    remora.delete("/v1/kv/old").unwrap();
    let names = (0..100).map(|n| n.to_string()).chain(["/a", "b//c", "d/../é\n"].map(String::from));
    let set =
        |key| json!({ "KV": { "Verb": "set", "Key": key, "Value": "AP8=", "Flags": u64::MAX } });
    put(remora, "/v1/txn", names.map(set).collect::<Value>());
    put(remora, "/v1/kv/large/value?flags=7", "x".repeat(512 * 1024));
    put(consul, "/v1/kv/late", "1");
    assert_has(&import(&setup, &["--roll-back"]).unwrap_err(), &["later writes to 1 key"]);
    consul.delete("/v1/kv/late").unwrap();
    import(&setup, &["--roll-back", "--dry-run"]).unwrap();
    assert_eq!(keys(consul).len(), 1);
    import(&setup, &["--roll-back"]).unwrap();
    assert!(keys(consul) == keys(remora));
    put(remora, "/v1/acl/policy", json!({ "Name": "later" }));
    lock(remora, "leader", "release");
    assert_has(&import(&setup, &["--roll-back"]).unwrap_err(), &["policy later", "lock on leader"]);
}

#[test]
#[ignore = "needs Consul"]
fn a_rollback_changes_nothing_in_another_consul() {
    let setup = Setup::new();
    let consul = setup.start_consul();
    import(&setup, &[]).unwrap();
    put(&setup.remora, "/v1/kv/new", "1");
    import(&setup, &["--roll-back", "--dry-run"]).unwrap();
    drop(consul);
    let _other = setup.start_consul();
    assert_has(&import(&setup, &["--roll-back"]).unwrap_err(), &["no complete import"]);
    assert_eq!(setup.consul.get("/v1/kv/new").unwrap().status, 404);
}

#[test]
#[ignore = "needs Consul"]
fn a_rollback_needs_every_right_and_a_follower_that_has_ended() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let rules = r#"acl = "write" operator = "read" agent_prefix "" { policy = "read" }
        key_prefix "" { policy = "write" } key "0" { policy = "read" }
        node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }
        session_prefix "" { policy = "read" } query_prefix "" { policy = "read" }"#;
    setup.create_policy("partial", rules);
    let token = create_token(&setup, json!({ "Policies": [{ "Name": "partial" }] }));
    import(&setup, &[]).unwrap();
    drop(setup.follow(TOKEN));
    assert_has(&import(&setup, &["--roll-back"]).unwrap_err(), &["no complete import"]);
    let set = |key: u8| json!({ "KV": { "Verb": "set", "Key": key.to_string() } });
    put(&setup.remora, "/v1/txn", (0..100).map(set).collect::<Value>());
    for flag in ["--dry-run", "--json"] {
        let error = setup.import(&token, &["--roll-back", "--force", flag]).finish();
        assert_has(&error.unwrap_err(), &["nothing was changed", "Permission denied"]);
    }
    assert_eq!(setup.consul.get("/v1/kv/?keys").unwrap().text().trim(), "[]");
}

#[test]
#[ignore = "needs Consul"]
fn an_import_outlasts_a_429_or_a_500_on_each_route() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    put(&setup.consul, "/v1/kv/a", "1");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let consul = setup.consul.with_token(TOKEN);
    std::thread::spawn(move || {
        let mut seen = std::collections::BTreeSet::new();
        for mut stream in listener.incoming().flatten() {
            let head: Vec<_> = BufReader::new(&stream)
                .lines()
                .map(Result::unwrap)
                .take_while(|line| !line.is_empty())
                .collect();
            let path = head[0].split(' ').nth(1).unwrap();
            let (status, body) = if seen.insert(path.to_owned()) {
                ([429, 500][seen.len() % 2], String::new())
            } else {
                consul.get(path).map(|response| (response.status, response.text())).unwrap()
            };
            write!(stream, "HTTP/1.0 {status} X\r\n\r\n{body}").unwrap();
        }
    });
    let token = setup.remora.get("/v1/acl/token/self").unwrap().json()["SecretID"].clone();
    run_ok(&setup.server, &format!("remora import consul --from {address} --token {token}"));
    assert_eq!(keys(&setup.remora), keys(&setup.consul));
}

#[test]
#[ignore = "needs Consul"]
fn a_gain_on_a_name_that_only_remora_has_is_found() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let entry = json!({ "Node": "db1", "Address": "127.0.0.1", "Service": { "Service": "pay" } });
    put(&setup.remora, "/v1/catalog/register", entry);
    for (resource, name) in [("service", "Pay"), ("node", "DB1")] {
        setup.create_policy(resource, &format!(r#"{resource} "{name}" {{ policy = "write" }}"#));
        create_token(&setup, json!({ "Policies": [{ "Name": resource }] }));
    }
    let report = import(&setup, &["--only-acls", "--force"]).unwrap_err();
    assert_has(&report, &[r#"gain service:write on "pay""#, r#"gain node:write on "db1""#]);
}
