//! The parts of a secured deployment. The deployment guide, with `tests/hosts/`, tests the whole.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use remora_testkit::{Agent, AgentSpec, JoinToken, dig, eventually, fails, run_ok};

const TIMEOUT: Duration = Duration::from_secs(30);

fn secured(spec: AgentSpec) -> Agent {
    let server = Agent::start(spec.with("acl: { enabled: true }"));
    run_ok(&server, "remora acl bootstrap > management");
    server
}

fn as_admin(script: &str) -> String {
    format!("set -e; export REMORA_TOKEN_FILE=management; {script}")
}

#[test]
fn init_keeps_its_secrets_and_never_overwrites() {
    let agent = Agent::start(AgentSpec::server("shell"));
    let output = run_ok(&agent, "umask 0; remora init a b=10.0.0.2 fd00::3 --dns 0.0.0.0:53 2>&1");
    for file in ["join-token", "management-token"] {
        let secret = fs::read_to_string(agent.path("cluster/a").join(file)).unwrap();
        assert!(!output.contains(secret.trim()), "{output}");
    }
    assert_eq!(run_ok(&agent, "find cluster -perm /077"), "");
    let contents = "find cluster -type f | sort | xargs sha256sum";
    let before = run_ok(&agent, contents);
    assert!(fails(&agent, "remora init x y z").1.contains("never overwritten"));
    assert_eq!(run_ok(&agent, contents), before);
    run_ok(
        &agent,
        "mkdir one && (cd one && remora init --dir . a && ls a) && remora init --dir five a b c d e",
    );
    for dir in ["cluster/a", "cluster/b", "cluster/fd00--3", "one/a", "five/e"] {
        run_ok(
            &agent,
            &format!("cd {dir} && sed s,/etc/remora/,, remora.yaml > c && remora check-config c"),
        );
    }
}

#[test]
#[ignore = "needs OpenSSL"]
fn every_server_renews_its_certificate_under_one_authority() {
    let with_tls = |spec: AgentSpec| {
        let (plain, secure) = (spec.loopback.http(), format!("https://{}:8501", spec.loopback.0));
        let spec = spec
            .with_cluster("certificate_ttl: 20s")
            .with_args(&["--http", &plain, "--http", &secure]);
        AgentSpec { http: "tls: { auto: true }".to_owned(), ..spec }
    };
    let first = Agent::start(with_tls(AgentSpec::server("first")));
    let join = vec![first.spec.loopback.peer()];
    let second = Agent::start(with_tls(AgentSpec::server("second").joining(join.clone())));
    run_ok(&first, "remora ca > ca.crt");
    let address = format!("{}:8501", second.spec.loopback.0);
    let request = format!(
        "remora kv put a b --http-addr https://{address} --ca-file ca.crt && openssl s_client -connect {address} \
         -CAfile ca.crt -x509_strict -verify_return_error < /dev/null | openssl x509 -noout -serial"
    );
    let mut serials = BTreeSet::new();
    eventually("a renewal", TIMEOUT, || {
        serials.insert(run_ok(&first, &request));
        if serials.len() > 1 { Ok(()) } else { Err(format!("{serials:?}")) }
    });
    let mut edge = Agent::launch(with_tls(AgentSpec::edge("edge", join)));
    assert_eq!(edge.ended().code(), Some(2));
    assert!(edge.log().contains("http.tls.auto: needs `role: server`"), "{}", edge.log());
}

#[test]
#[ignore = "needs curl and etcdctl"]
fn each_preset_allows_its_job_and_nothing_else() {
    let server = secured(AgentSpec::server("server").with("services: [{ name: web, port: 80 }]"));
    run_ok(&server, &as_admin("remora kv put a b; remora snapshot save saved"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    let through_edge = format!(
        "etcdctl --endpoints {} --user token:$REMORA_TOKEN snapshot save e",
        edge.spec.loopback.http()
    );
    let table = [
        ("remora lookup web", "operator monitoring"),
        ("remora status --check", "operator monitoring"),
        ("remora servers", "operator"),
        ("remora join-token list", "operator"),
        ("remora acl token list", "operator"),
        ("remora snapshot save new", "backup"),
        ("curl -f $REMORA_HTTP_ADDR/v1/snapshot?token=$REMORA_TOKEN", "backup"),
        (&through_edge, "backup"),
        ("curl -f -T saved $REMORA_HTTP_ADDR/v1/snapshot?token=$REMORA_TOKEN", ""),
        ("remora kv get a", ""),
        ("remora join-token", ""),
        ("remora reload", ""),
        ("remora maint --enable", ""),
    ];
    for preset in ["operator", "monitoring", "backup", "monitoring"] {
        let create =
            format!("remora acl token create --preset {preset} | awk '/^SecretID/ {{ print $2 }}'");
        let token = run_ok(&server, &as_admin(&create));
        eventually("the token at the edge", TIMEOUT, || {
            let response = edge.client().with_token(token.trim()).get("/v1/acl/token/self")?;
            if response.status == 200 { Ok(()) } else { Err(response.text()) }
        });
        for (command, allowed) in table {
            let script = format!(
                "export REMORA_TOKEN={token}{command} 2>&1 > /dev/null && echo allowed || true"
            );
            let output = run_ok(&server, &script);
            assert_eq!(
                output.ends_with("allowed\n"),
                allowed.contains(preset),
                "{preset}: {command}: {output}"
            );
        }
    }
    run_ok(
        &server,
        &as_admin(r#"remora acl policy update --name remora-backup --rules 'acl = "write"'"#),
    );
    let (_, error) = fails(&server, &as_admin("remora acl token create --preset backup"));
    assert!(error.contains("other rules than the preset"), "{error}");
}

#[test]
#[ignore = "needs dig"]
fn the_host_of_an_app_has_its_current_rights_and_no_more() {
    let server = secured(AgentSpec::server("server").with("services: [{ name: db, port: 1 }]"));
    run_ok(
        &server,
        &as_admin("remora kv put web/a 1; remora kv put other/a 2; remora app web --keys web"),
    );
    let token = fs::read_to_string(server.path("app-web/join-token")).unwrap();
    let socket = server.path("control.sock");
    let spec = AgentSpec::edge("edge", vec![server.spec.loopback.peer()]);
    let spec = AgentSpec {
        token: JoinToken::parse(&token),
        http: format!("listen: [{:?}], control_socket: {socket:?}", spec.loopback.http()),
        ..spec
    };
    let edge = Agent::start(spec.with_dns("ignore_acls: true").with("services: [{ name: web }]"));
    let on_host = |command: &str| format!("remora {command} --http-addr unix:{}", socket.display());
    run_ok(&edge, r#"for n in web other; do echo "{{ key('$n/a') }}" > $n.j2; done"#);
    assert_eq!(run_ok(&edge, &on_host("render web.j2")).trim(), "1");
    for command in ["status --check", "reload", "maint --enable", "maint --disable"] {
        run_ok(&edge, &on_host(command));
    }
    for command in [
        "render other.j2",
        "kv get other/a",
        "kv put web/a 3",
        "register --name db",
        "acl token list",
        "join-token",
        "force-leave server",
    ] {
        assert_eq!(fails(&edge, &on_host(command)).0, Some(1), "{command}");
    }
    for command in ["remora reload", "remora render web.j2", "remora maint --enable"] {
        assert_eq!(fails(&edge, command).0, Some(1), "{command}");
    }
    let lookup = || dig(edge.spec.loopback.0, "db.service.remora", "A");
    assert!(lookup().is_empty());

    run_ok(&server, &as_admin("remora app web --keys other/ --lookup db --yes"));
    assert_eq!(fs::read_to_string(server.path("app-web/join-token")).unwrap(), token);
    eventually("the new rights", TIMEOUT, || lookup().pop().ok_or("no answer".to_owned()));
    assert_eq!(run_ok(&edge, &on_host("render other.j2")).trim(), "2");
    assert_eq!(fails(&edge, &on_host("render web.j2")).0, Some(1));
}

/// Starts the server `s1` with the secrets of the directory `cluster`, and writes a second directory
/// with the same names, `other`.
fn initialized(shell: &Agent, issues_certificates: bool) -> Agent {
    run_ok(shell, "remora init s1 && remora init s1 --dir other");
    let file = |name: &str| shell.path("cluster/s1").join(name);
    let token = JoinToken::parse(&fs::read_to_string(file("join-token")).unwrap());
    let mut spec = AgentSpec { token, ..AgentSpec::server("s1") };
    if issues_certificates {
        spec.http = format!(
            r#"listen: ["{}", "https://{}:8501"], tls: {{ auto: true, ca_key: "{}" }}"#,
            spec.loopback.http(),
            spec.loopback.0,
            file("api-ca.key").display()
        );
    }
    let server = Agent::start(spec.with(&format!(
        r#"acl: {{ enabled: true, management_token_file: "{}" }}"#,
        file("management-token").display()
    )));
    let from = shell.path("").display().to_string();
    run_ok(&server, &format!("cp -a '{from}'/{{cluster,other}} ."));
    run_ok(&server, "cp cluster/admin/management-token management");
    server
}

#[test]
fn servers_add_leaves_one_short_lived_token() {
    let shell = Agent::start(AgentSpec::server("shell"));
    let server = initialized(&shell, false);
    for host in ["s1", "s2", "s1", "s2"] {
        run_ok(&server, &as_admin(&format!("remora servers add {host}")));
    }
    let list = run_ok(&server, &as_admin("remora join-token list --json"));
    let list: Vec<Value> = serde_json::from_str(&list).unwrap();
    assert_eq!(list.len(), 2, "the token of `init` is retired too: {list:?}");
    for (host, members) in [("s1", json!(["s1"])), ("s2", json!([]))] {
        let token = JoinToken::parse(&run_ok(&server, &format!("cat cluster/{host}/join-token")));
        let row = list.iter().find(|row| row["id"] == token.id()).unwrap();
        assert_eq!(row["name"], format!("servers-add-{host}"));
        assert_eq!((&row["members"], &row["uses_left"]), (&members, &json!(1)));
        assert!(row["expires_in_s"].as_u64().is_some_and(|left| left <= 86_400), "{row}");
    }
}

#[test]
fn servers_add_gives_a_sole_server_the_address_of_the_new_one() {
    let shell = Agent::start(AgentSpec::server("shell"));
    let server = initialized(&shell, false);
    let add = as_admin("remora servers add s2");
    let output = run_ok(&server, &add);
    assert!(output.contains("s2/install") && output.contains("s1/install"), "{output}");
    let config = run_ok(&server, "cat cluster/s1/remora.yaml");
    assert!(config.contains("s2:8300"), "{config}");
    assert!(!run_ok(&server, &add).contains("s1/install"));
    assert_eq!(run_ok(&server, "cat cluster/s1/remora.yaml"), config);
}

#[test]
fn an_interrupted_rotation_of_the_management_token_is_completed_by_the_next() {
    let shell = Agent::start(AgentSpec::server("shell"));
    let server = initialized(&shell, false);
    let with_dir = |script: &str| {
        format!("set -e; export REMORA_TOKEN=$(cat cluster/admin/management-token); {script}")
    };
    let managers = with_dir("remora acl token list | grep -c global-management");
    run_ok(&server, &with_dir("remora servers add s2"));
    // A file cannot replace a directory, so the run ends after it has written some files.
    for blocked in ["cluster/s1", "cluster/s2"] {
        let file = format!("{blocked}/management-token");
        run_ok(&server, &format!("cp cluster/admin/management-token old; rm {file}; mkdir {file}"));
        assert!(fails(&server, &with_dir("remora acl rotate")).1.contains("cannot write"));
        run_ok(&server, &with_dir(&format!("rmdir {file}; remora acl rotate")));
        assert_eq!(run_ok(&server, &managers), "1\n");
        assert_eq!(run_ok(&server, "sort -u cluster/*/management-token | wc -l"), "1\n");
        assert!(fails(&server, "remora kv put a 1 --token-file old").1.contains("deleted"));
    }
    let before = run_ok(&server, "cat other/*/management-token");
    assert!(
        fails(&server, &with_dir("remora acl rotate --dir other")).1.contains("another cluster")
    );
    assert_eq!(run_ok(&server, "cat other/*/management-token"), before);
}

#[test]
fn servers_add_needs_the_directory_of_the_cluster_that_it_calls() {
    let new_key = "cp other/s1/api-ca.key copy/s1/";
    let stale_token = "cp other/s1/management-token copy/s1/; cp other/admin/m* copy/admin/";
    let same_token = "cp other/s1/api-ca.key copy/s1/; cp other/admin/ca.crt copy/admin/";
    // Whether the copy is accepted with the server's own certificate or none, and with an issued one.
    let table = [
        ("true", [true, true]),
        ("cp -a other/. copy", [false, false]),
        ("cp other/s1/join-token copy/s1/", [true, true]),
        ("sed -i s/dc1/dc2/ copy/s1/remora.yaml", [false, false]),
        (new_key, [true, true]),
        (stale_token, [false, true]),
        (same_token, [true, false]),
    ];
    for issues_certificates in [false, true] {
        let shell = Agent::start(AgentSpec::server("shell"));
        let server = initialized(&shell, issues_certificates);
        let effects = as_admin(
            "find copy -type f | sort | xargs sha256sum; remora join-token list | cut -c -16",
        );
        for (change, is_accepted) in table {
            run_ok(&server, &format!("set -e; rm -rf copy; cp -a cluster copy; {change}"));
            let add = as_admin("remora servers add s2 --dir copy");
            if is_accepted[usize::from(issues_certificates)] {
                run_ok(&server, &add);
                continue;
            }
            let before = run_ok(&server, &effects);
            let (code, error) = fails(&server, &add);
            assert!(code == Some(1) && error.contains("another cluster"), "{change}: {error}");
            assert_eq!(run_ok(&server, &effects), before, "{change}");
        }
    }
}

#[test]
fn app_replaces_nothing_that_it_has_not_written() {
    let server = secured(AgentSpec::server("server"));
    run_ok(&server, &as_admin("remora app web:80; echo 'meta: { a: b }' >> app-web/remora.yaml"));
    run_ok(
        &server,
        &as_admin(
            "remora app web:81; grep meta: app-web/remora.yaml; grep 'port: 81' app-web/*.new",
        ),
    );
    assert!(
        run_ok(&server, &as_admin("remora join-token list --json"))
            .contains(r#""name": "app-web""#)
    );
    run_ok(&server, &as_admin("remora acl policy create --name app-db"));
    for (command, expected) in [
        ("remora app db", "was not created by `remora app`"),
        ("remora app api --dir app-web", "not limited to the policy app-api"),
        ("remora app api --dir .", "choose another --dir"),
        ("remora app api --template missing:/etc/a", "cannot read missing"),
        ("remora app api --upstream db:8500", "8500"),
        ("remora app api --join nonsense", "is not host:port"),
        ("echo '{{ x' > t.j2; remora app api --template t.j2:/etc/a/b", "t.j2"),
        ("remora app api --template t.j2:/run/a/b", "cannot keep files there"),
    ] {
        let (_, error) = fails(&server, &as_admin(command));
        assert!(error.contains(expected), "{command}: {error}");
    }
    assert!(!run_ok(&server, &as_admin("remora acl policy list")).contains("app-api"));
}

#[test]
fn app_lets_no_stranger_read_a_file_with_keys() {
    let server = secured(AgentSpec::server("server"));
    let app = "remora app web --template t.j2:/etc/web/a";
    run_ok(&server, "echo text > t.j2");
    let (code, error) = fails(&server, &as_admin(&format!("{app} --keys web/")));
    assert!(code == Some(2) && error.contains("--group") && error.contains("--mode"), "{error}");
    assert!(!run_ok(&server, &as_admin("remora acl policy list")).contains("app-web"));

    // An edited config is kept, and has no mode.
    run_ok(&server, &as_admin(&format!("{app}; echo 'meta: {{ a: b }}' >> app-web/remora.yaml")));
    let with_group = format!("{app} --keys web/ --group www-data");
    let (_, error) = fails(&server, &as_admin(&format!("{with_group} > /dev/null")));
    assert!(error.contains("lets every user of the host read /etc/web/a"), "{error}");
    assert!(!run_ok(&server, &as_admin("remora acl policy read --name app-web")).contains("web/"));
    run_ok(&server, &as_admin(&format!("rm app-web/remora.yaml; {with_group}")));
    let config = run_ok(&server, "cat app-web/remora.yaml");
    assert!(config.contains("group: www-data") && config.contains("0640"), "{config}");

    // The same holds for the entries that an edit has added.
    let add_files =
        "echo 'files: [{ prefix: web/, directory: /etc/web/keys }]' >> app-web/remora.yaml";
    let (_, error) = fails(&server, &as_admin(&format!("{add_files}; {with_group} > /dev/null")));
    assert!(error.contains("lets every user of the host read /etc/web/keys"), "{error}");
    let add_mode = "sed -i 's|/etc/web/keys|&, mode: \"0644\"|' app-web/remora.yaml";
    run_ok(&server, &as_admin(&format!("{add_mode}; {with_group}")));

    // An edited config must not keep the file readable for those who have lost their access.
    for access in ["--group other", "--group root", "--mode 0600"] {
        let narrow = format!("{app} --keys web/ {access} > /dev/null");
        let (_, error) = fails(&server, &as_admin(&narrow));
        assert!(error.contains("lets others read /etc/web/a"), "{access}: {error}");
    }
    run_ok(&server, &as_admin(&format!("{app} --keys web/ --mode 0644")));

    // The arguments apply to the files that have neither key.
    let files = "echo '{ service: a, keys: [a/], template: [\"t.j2:/etc/a/a\"] }' > a.yaml; \
                 echo '{ service: b, group: own, template: [\"t.j2:/etc/b/b\"] }' > b.yaml; \
                 remora app --file a.yaml --file b.yaml --group common";
    run_ok(&server, &as_admin(files));
    let (_, error) = fails(&server, &as_admin("remora app --file b.yaml --mode 0600"));
    assert!(error.contains("edit the file"), "{error}");
    let groups = run_ok(&server, "grep -o 'group: .*' app-a+b/remora.yaml");
    assert_eq!(groups, "group: common\ngroup: own\n");
}
