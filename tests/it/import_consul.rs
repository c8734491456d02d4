//! `remora import consul` against the real Consul, with TLS and default-deny ACLs.

mod credentials;
mod verdict;

use std::time::Duration;

use serde_json::{Value, json};

use remora_testkit::{Client, eventually, run};

use crate::follow_consul::setup::{Setup, TOKEN, put, value};

const ANONYMOUS: &str = "/v1/acl/token/00000000-0000-0000-0000-000000000002";

fn import(setup: &Setup, args: &[&str]) -> Result<String, String> {
    setup.import(TOKEN, args).finish()
}

fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part}: {text}");
    }
}

fn get(client: &Client, path: &str) -> Value {
    let answer = client.get(path).unwrap();
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    answer.json()
}

/// Returns the name, value and flags of every key.
fn keys(client: &Client) -> Vec<Value> {
    let rows = get(client, "/v1/kv/?recurse");
    let content = |row: &Value| json!([row["Key"], row["Value"], row["Flags"]]);
    rows.as_array().unwrap().iter().map(content).collect()
}

fn create_token(setup: &Setup, fields: Value) -> String {
    put(&setup.consul, "/v1/acl/token", fields)["SecretID"].as_str().unwrap().to_owned()
}

fn lock(client: &Client, key: &str, behavior: &str) {
    let session = put(client, "/v1/session/create", json!({ "Behavior": behavior }));
    let path = format!("/v1/kv/{key}?acquire={}", session["ID"].as_str().unwrap());
    assert_eq!(put(client, &path, "holder"), true);
}

#[test]
#[ignore = "needs Consul"]
fn keys_are_copied_and_nothing_is_overwritten_without_force() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let set = |key: &str| json!({ "KV": { "Verb": "set", "Key": key, "Value": "AP8=", "Flags": u64::MAX } });
    put(consul, "/v1/txn", json!(["a/../b", "/c", "d//e/", "ü ?#%\n\"", r"\ufffd"].map(set)));
    for batch in 0..5 {
        put(consul, "/v1/txn", (0..60).map(|n| set(&format!("{batch}/{n}"))).collect::<Value>());
    }
    put(consul, "/v1/kv/largest?flags=7", "x".repeat(512 * 1024));
    put(consul, "/v1/kv/empty", "");
    lock(consul, "leader", "release");
    let expected = keys(consul);
    lock(consul, "ephemeral", "delete");

    setup.create_policy("partial", r#"acl = "write" key_prefix "0/" { policy = "read" }"#);
    setup.create_policy("agent", r#"agent_prefix "" { policy = "read" }"#);
    let partial =
        create_token(&setup, json!({ "Policies": [{ "Name": "partial" }, { "Name": "agent" }] }));
    assert_has(&setup.import(&partial, &[]).finish().unwrap_err(), &["read access to every key"]);
    assert_has(&setup.import("", &[]).finish().unwrap_err(), &["management token"]);
    assert_has(
        &import(&setup, &["--dry-run"]).unwrap_err(),
        &["nothing was changed", "--accept sessions"],
    );
    let import = |setup, args: &[&str]| import(setup, &[args, &["--accept", "sessions"]].concat());
    assert_eq!(value(remora, "empty"), None);

    let report = import(&setup, &["--from-server-name", "server.dc1.consul"]).unwrap();
    assert_has(&report, &["lock on leader", "key ephemeral", "session ", "no differences"]);
    assert!(keys(remora) == expected);
    let unchanged = get(remora, "/v1/kv/empty");
    import(&setup, &[]).unwrap();
    assert_eq!(get(remora, "/v1/kv/empty"), unchanged);

    put(remora, "/v1/kv/empty", "ours");
    put(remora, "/v1/kv/extra", "ours");
    put(consul, "/v1/kv/new", "theirs");
    assert_has(&import(&setup, &[]).unwrap_err(), &["--force", "key empty"]);
    assert_eq!(value(remora, "new"), None);
    assert_has(&import(&setup, &["--force"]).unwrap(), &["Only Remora has 1 key"]);
    assert_eq!(value(remora, "empty").as_deref(), Some(""));
    import(&setup, &["--force", "--prune"]).unwrap();
    assert_eq!(value(remora, "extra"), None);

    let set_quota = |bytes: u64| {
        let answer = remora.post("/admin/servers/set", json!({ "quota": bytes }).to_string());
        assert_eq!(answer.unwrap().status, 200);
    };
    set_quota(1 << 20);
    put(consul, "/v1/kv/second", "x".repeat(512 * 1024));
    assert_has(&import(&setup, &["--force"]).unwrap_err(), &["nothing was imported", "quota"]);
    set_quota(1 << 30);

    lock(remora, "leader", "release");
    lock(remora, "new", "release");
    assert_has(&import(&setup, &["--force"]).unwrap_err(), &["key new is locked in Remora"]);
}

/// Returns which of a set of requests a token may make.
fn rights(client: &Client, secret: &str) -> Vec<bool> {
    let client = client.with_token(secret);
    let mut answers = vec![client.get("/v1/acl/policies"), client.get("/v1/kv/app/?recurse")];
    for key in ["app/k", "app/secret", "other"] {
        answers.push(client.get(&format!("/v1/kv/{key}")));
        answers.push(client.put(&format!("/v1/kv/{key}"), "v"));
    }
    answers.push(client.put("/v1/agent/service/register", r#"{ "Name": "web" }"#));
    let register = json!({ "ID": "victim", "Name": "victim" });
    put(&client.with_token(TOKEN), "/v1/agent/service/register", register);
    answers.push(client.put("/v1/agent/service/deregister/victim", ""));
    let absent = json!([{ "KV": { "Verb": "check-not-exists", "Key": "app/absent" } }]);
    answers.push(client.put("/v1/txn", absent.to_string()));
    answers.into_iter().map(|answer| ![403, 409].contains(&answer.unwrap().status)).collect()
}

#[test]
#[ignore = "needs Consul"]
fn tokens_keep_their_secrets_and_expiry_and_gain_no_right() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let all = r#"key_prefix "" { policy = "write" }"#;
    let app = setup.create_policy("app", r#"key_prefix "app/" { policy = "write" }"#);
    setup.create_policy("guard", r#"key "app/secret" { policy = "deny" }"#);
    setup.create_policy("public", r#"key "other" { policy = "read" }"#);
    setup.create_policy("unknown", r#"key "app/k" { policy = "deny" x = "y" }"#);
    for datacenter in ["dc1", "dc2"] {
        put(
            consul,
            "/v1/acl/policy",
            json!({ "Name": datacenter, "Rules": all, "Datacenters": [datacenter] }),
        );
    }
    let links =
        |names: &[&str]| names.iter().map(|name| json!({ "Name": name })).collect::<Value>();
    put(consul, "/v1/acl/role", json!({ "Name": "guarded", "Policies": links(&["app", "guard"]) }));
    put(consul, ANONYMOUS, json!({ "Policies": links(&["public"]) }));
    let legacy =
        json!({ "ID": "legacy", "Type": "client", "Rules": r#"key "app/" { policy = "read" }"# });
    put(consul, "/v1/acl/create", legacy);
    eventually("Consul gives the legacy token an accessor", Duration::from_secs(60), || {
        let tokens = get(consul, "/v1/acl/tokens");
        let is_done = tokens.as_array().unwrap().iter().all(|token| token["AccessorID"] != "");
        if is_done { Ok(()) } else { Err(tokens.to_string()) }
    });
    let web = |datacenter| json!([{ "ServiceName": "web", "Datacenters": [datacenter] }]);
    let brief = create_token(&setup, json!({ "Policies": links(&["app"]), "ExpirationTTL": "1h" }));
    let mut secrets = [
        json!({ "Policies": links(&["app"]), "Local": true }),
        json!({ "Roles": links(&["guarded"]) }),
        json!({ "Policies": [{ "ID": setup.create_policy("nodes", r#"node_prefix "" { policy = "write" }"#) }] }),
        json!({ "Policies": links(&["dc1"]) }),
        json!({ "Policies": links(&["app", "dc2"]) }),
        json!({ "ServiceIdentities": web("dc1") }),
        json!({ "ServiceIdentities": web("dc2") }),
    ]
    .map(|fields| create_token(&setup, fields))
    .to_vec();
    secrets.extend([&brief, "legacy", "anonymous", TOKEN].map(String::from));
    let unenforceable = create_token(&setup, json!({ "Policies": links(&["app", "unknown"]) }));

    let key = run("sh", &["-c", "openssl ecparam -genkey -name prime256v1 | openssl pkey -pubout"]);
    let config =
        json!({ "JWTValidationPubKeys": [key.unwrap()], "ClaimMappings": { "sub": "name" } });
    put(
        consul,
        "/v1/acl/auth-method",
        json!({ "Name": "ci", "Type": "jwt", "MaxTokenTTL": "1h", "Config": config }),
    );
    let rule = json!({ "AuthMethod": "ci", "BindType": "role", "BindName": "guarded", "Selector": "value.name == a" });
    let rule = put(consul, "/v1/acl/binding-rule", rule);
    let template = json!({ "Type": "name_prefix_match", "Regexp": "^geo-(.*)$" });
    let query = json!({ "Name": "geo-", "Token": TOKEN, "Template": template, "Service": { "Service": "${match(1)}" } });
    let query = consul.post("/v1/query", query.to_string()).unwrap().json();

    let switch =
        |body: Value| assert_eq!(remora.post("/admin/acl", body.to_string()).unwrap().status, 200);
    for open in [json!({ "enabled": true, "default_policy": "allow" }), json!({ "enabled": false })]
    {
        switch(open);
        assert_has(
            &import(&setup, &["--force"]).unwrap_err(),
            &["would allow what Consul's ACLs deny"],
        );
    }
    switch(json!({ "enabled": true, "default_policy": "deny" }));
    put(remora, "/v1/acl/policy", json!({ "Name": "public", "Rules": all }));
    assert_has(&import(&setup, &[]).unwrap_err(), &["--force", "policy public"]);

    let report = import(&setup, &["--force"]).unwrap_err();
    assert_has(&report, &["policy dc2", "depends on the policy unknown", "incomplete: acls (2)"]);
    assert!(!report.contains(TOKEN) && !report.contains(&unenforceable), "{report}");
    import(&setup, &["--accept", "acls"]).unwrap();
    for secret in &secrets {
        assert_eq!(rights(remora, secret), rights(consul, secret), "{secret}");
    }
    assert!(!rights(remora, &unenforceable).contains(&true));
    let identity = |client: &Client| {
        let token = get(&client.with_token(&brief), "/v1/acl/token/self");
        let ends = token["ExpirationTime"].as_str().unwrap().parse::<jiff::Timestamp>();
        (token["AccessorID"].clone(), ends.unwrap())
    };
    assert_eq!(identity(remora), identity(consul));
    get(remora, &format!("/v1/acl/policy/{app}"));
    get(remora, &format!("/v1/acl/binding-rule/{}", rule["ID"].as_str().unwrap()));
    assert_eq!(get(remora, "/v1/query/geo-web/explain")["Query"]["ID"], query["ID"]);

    let unmapped = json!({ "AuthMethod": "ci", "BindType": "role", "BindName": "x", "Selector": "value.x == a" });
    put(consul, "/v1/acl/binding-rule", unmapped);
    assert_has(&import(&setup, &[]).unwrap_err(), &["maps no claim", "auth method ci"]);

    // Consul's bounds are configurable, and the time has run on since a token was created.
    let now = std::time::SystemTime::now();
    for seconds in [30, 30 * 24 * 3600] {
        let ends = now + Duration::from_secs(seconds);
        let ends = humantime::format_rfc3339_nanos(ends).to_string();
        let fields = json!({ "SecretID": ends, "ExpirationTime": ends, "AuthMethod": "ci" });
        let token = put(remora, "/v1/acl/token?import", fields);
        assert_eq!((&token["ExpirationTime"], &token["AuthMethod"]), (&json!(ends), &json!("ci")));
    }
    let copy = json!({ "ID": app, "Token": brief, "Service": { "Service": "web" } });
    assert_eq!(
        remora.with_token(&brief).post("/v1/query?import", copy.to_string()).unwrap().status,
        403
    );
}

#[test]
#[ignore = "needs Consul"]
fn what_consul_has_changed_and_remora_lacks_is_a_difference() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let policy = setup.create_policy("app", r#"key_prefix "" { policy = "write" }"#);
    let fields = json!({ "Policies": [{ "Name": "app" }] });
    let revoked = put(consul, "/v1/acl/token", &fields);
    let revoked = format!("/v1/acl/token/{}", revoked["AccessorID"].as_str().unwrap());
    put(consul, "/v1/kv/locked", "old");
    let follower = setup.follow(TOKEN);
    follower.wait_for("dns.token_file");
    let ours = put(remora, "/v1/acl/token", &fields);
    consul.delete(&revoked).unwrap();
    put(consul, &format!("/v1/acl/policy/{policy}"), json!({ "Name": "app" }));
    let query = json!({ "Name": "new", "Service": { "Service": "web" } });
    consul.post("/v1/query", query.to_string()).unwrap();
    lock(remora, "locked", "release");
    put(consul, "/v1/kv/locked", "acknowledged");
    let drift = ["key locked", "1 difference"];
    assert_has(&follower.stop().unwrap_err(), &drift);
    assert_has(&setup.follow(TOKEN).stop().unwrap_err(), &drift);
    assert_ne!(remora.get(&revoked).unwrap().status, 200);
    get(remora, &format!("/v1/acl/token/{}", ours["AccessorID"].as_str().unwrap()));
    put(remora, "/v1/kv/locked", "acknowledged");

    let snapshot = remora.get("/v1/snapshot").unwrap().body;
    let follower = setup.follow(TOKEN);
    put(consul, "/v1/kv/after", "1");
    assert_has(&follower.stop().unwrap(), &["key changes while following  1", "no differences"]);
    assert_eq!(remora.put("/v1/snapshot", snapshot).unwrap().status, 200);
    assert_has(&setup.follow(TOKEN).stop().unwrap_err(), &["was restored", "key after"]);

    import(&setup, &[]).unwrap();
    consul.delete("/v1/kv/after").unwrap();
    assert_has(&import(&setup, &[]).unwrap_err(), &["deleted there", "key after"]);
    let elsewhere = import(&setup, &["--only-acls", "--state", "other"]).unwrap_err();
    assert_has(&elsewhere, &["record of the earlier import is missing"]);
}

#[test]
#[ignore = "needs Consul"]
fn neither_a_reused_name_nor_pruning_lifts_a_denial() {
    let setup = Setup::new();
    let _consul = setup.start_consul();
    let Setup { consul, remora, .. } = &setup;
    let denial = r#"key "app/secret" { policy = "deny" }"#;
    setup.create_policy("all", r#"key_prefix "" { policy = "write" }"#);
    let guard = format!("/v1/acl/policy/{}", setup.create_policy("guard", denial));
    let fields = json!({ "Policies": [{ "Name": "all" }, { "Name": "guard" }] });
    let theirs = create_token(&setup, fields.clone());
    let role = put(consul, "/v1/acl/role", json!({ "Name": "r", "Policies": fields["Policies"] }));
    import(&setup, &[]).unwrap();
    let ours = put(remora, "/v1/acl/token", json!({ "Roles": [{ "Name": "r" }] }));
    let secret = ours["SecretID"].as_str().unwrap();
    let accessor = ours["AccessorID"].as_str().unwrap();
    let is_denied =
        |secret: &str| remora.with_token(secret).get("/v1/kv/app/secret").unwrap().status == 403;
    let prune = || import(&setup, &["--only-acls", "--force", "--prune"]);

    put(consul, &guard, json!({ "Name": "old", "Rules": denial }));
    setup.create_policy("guard", r#"key "other" { policy = "deny" }"#);
    assert_has(&prune().unwrap_err(), &["nothing was imported", "give policy guard"]);
    assert!(is_denied(&theirs) && is_denied(secret));
    put(remora, &guard, json!({ "Name": "unused", "Rules": denial }));
    prune().unwrap();
    assert!(is_denied(&theirs) && is_denied(secret));

    consul.delete(&format!("/v1/acl/role/{}", role["ID"].as_str().unwrap())).unwrap();
    consul.delete(&guard).unwrap();
    let holder = format!("role r, linked by token {accessor}");
    assert_has(&prune().unwrap_err(), &[&holder, "policy old, linked by role r", "2 differences"]);
    assert!(is_denied(secret));
    remora.delete(&format!("/v1/acl/token/{accessor}")).unwrap();
    prune().unwrap();
    assert_ne!(remora.get(&guard).unwrap().status, 200);
}
