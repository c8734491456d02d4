//! The command line in a shell: arguments, pipes, tokens and files.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use remora_testkit::{
    Agent, AgentSpec, Loopback, Process, eventually, fails, paths, run, run_ok, send_signal,
};

#[test]
#[ignore = "needs etcdctl"]
fn a_leading_slash_resolves_to_an_existing_key_but_not_to_another_prefix() {
    let server = Agent::start(AgentSpec::server("slashes"));
    run_ok(&server, "remora kv put shop/color blue");
    assert_eq!(run_ok(&server, "remora kv put /shop/color red"), "written shop/color\n");
    for prefix in ["/shop/", "/"] {
        run_ok(&server, &format!("remora kv put /shop/size 1; remora kv del --recurse {prefix}"));
        let why = fails(&server, &format!("remora kv del --recurse {prefix}")).1;
        assert!(why.contains("were kept"), "{why}");
    }
    assert_eq!(run_ok(&server, "remora kv get shop/color; remora kv get /shop/color"), "redred");
    for write in ["put --cas 0 shop/color x", "del --cas 999 shop/color"] {
        let why = fails(&server, &format!("remora kv {write}")).1;
        assert!(why.contains("its current revision is"), "{why}");
    }
    assert_eq!(run_ok(&server, "remora kv del /shop/color"), "deleted shop/color\n");
    assert_eq!(fails(&server, "remora kv get /shop/color").0, Some(1));
    // etcd's clients can create keys that begin with a slash.
    let endpoint = format!("--endpoints=http://{}", server.spec.loopback.http());
    run("etcdctl", &[&endpoint, "put", "/app/a", "1"]).unwrap();
    run_ok(&server, "remora kv put /app/a 2; remora kv put /app/b 3");
    assert_eq!(run("etcdctl", &[&endpoint, "get", "/app/a"]).unwrap(), "/app/a\n2\n");
    assert_eq!(run("etcdctl", &[&endpoint, "get", "/app/b"]).unwrap(), "/app/b\n3\n");
    assert_eq!(
        run_ok(&server, "remora kv del --recurse /app"),
        "deleted 2 keys with the prefix \"/app\"\n"
    );
    assert_eq!(run_ok(&server, "remora kv export"), "[]\n");
}

#[test]
fn a_closed_standard_error_does_not_change_the_exit_code() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = Command::new(paths::program());
    let status = command.args(["kv", "put", "no-value"]).stderr(writer).status().unwrap();
    assert_eq!(status.code(), Some(2));
}

#[test]
fn an_export_that_windows_saved_is_imported() {
    let server = Agent::start(AgentSpec::server("windows"));
    run_ok(&server, "remora kv put a/b 'gr\u{fc}n'; remora kv export > plain; remora kv del a/b");
    let text = fs::read_to_string(server.path("plain")).unwrap();
    fs::write(server.path("marked"), format!("\u{feff}{text}")).unwrap();
    let wide = format!("\u{feff}{text}").replace('\n', "\r\n");
    let wide: Vec<u8> = wide.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(server.path("wide"), wide).unwrap();
    for file in ["marked", "wide"] {
        assert_eq!(run_ok(&server, &format!("remora kv import {file}")), "imported 1 key\n");
        assert_eq!(
            run_ok(&server, "remora kv get a/b; remora kv del a/b > /dev/null"),
            "gr\u{fc}n"
        );
    }
}

#[test]
fn list_commands_report_a_missing_or_unknown_token() {
    let server = Agent::start(AgentSpec::server("guarded"));
    run_ok(&server, "remora kv put a/b c; remora acl enable; remora acl bootstrap --json > first");
    let first: serde_json::Value =
        serde_json::from_slice(&fs::read(server.path("first")).unwrap()).unwrap();
    let token = first["SecretID"].as_str().unwrap();
    let lists = [
        "kv export",
        "kv ls",
        "kv tree",
        "services",
        "services consul",
        "lookup consul",
        "members",
    ];
    for list in lists {
        let (code, why) = fails(&server, &format!("remora {list}"));
        assert!(code == Some(1) && why.contains("no token was given"), "{list}: {why}");
        let unknown = "REMORA_TOKEN=11111111-1111-1111-1111-111111111111";
        let (code, why) = fails(&server, &format!("{unknown} remora {list}"));
        assert!(code == Some(1) && why.contains("token is invalid"), "{list}: {why}");
        // Tokens from files may have a byte order mark, a line break or quotes around them.
        fs::write(server.path("token"), format!("\u{feff}{token}\r\n")).unwrap();
        run_ok(&server, &format!("CONSUL_HTTP_TOKEN='\"{token}\"\n' remora {list}"));
        run_ok(&server, &format!("remora {list} --token-file token"));
    }
    let none = format!("remora kv export none/ --token {token}");
    assert_eq!(run_ok(&server, &none), "[]\n", "there are none, and that is no error");
}

#[test]
fn list_commands_warn_if_acls_hide_rows() {
    let server = Agent::start(AgentSpec::server("filtered"));
    for (path, body) in [
        ("/v1/agent/service/register", r#"{"Name": "web", "Port": 1}"#),
        ("/v1/agent/service/register", r#"{"Name": "db", "Port": 2}"#),
        ("/v1/agent/service/maintenance/db?enable=true", ""),
        (
            "/v1/catalog/register",
            r#"{"Node": "far", "Address": "::1", "Service": {"Service": "web"}}"#,
        ),
        ("/v1/kv/open", "1"),
        ("/v1/kv/secret", "1"),
    ] {
        assert_eq!(server.client().put(path, body).unwrap().status, 200, "{path}");
    }
    let rules = r#"service "db" { policy = "deny" } node "far" { policy = "deny" }
        key "secret" { policy = "deny" }"#;
    fs::write(server.path("rules"), rules).unwrap();
    run_ok(
        &server,
        "set -e; remora acl enable --default-policy allow; remora acl bootstrap > root
         export REMORA_TOKEN_FILE=root
         remora acl policy create --name limited --rules @rules
         remora acl token create --policy-name limited > limited
         remora acl token update --accessor-id 00000000-0000-0000-0000-000000000002 --policy-name limited",
    );
    let stderr = |command: &str, caller: &str| {
        run_ok(&server, &format!("REMORA_TOKEN_FILE={caller} remora {command} 2>&1 > out || true"))
    };
    // The flag says whether the command also detects the anonymous token's rules.
    for (command, warns_anonymous) in [
        ("maint", true),
        ("maint --json", true),
        ("maint --service db", true),
        ("services", true),
        ("services --json", true),
        ("services web", true),
        ("services db", true),
        ("lookup web", true),
        ("checks", true),
        ("checks web", true),
        ("members", true),
        ("upstreams", true),
        ("status --json", true),
        ("watch service web -- false", false),
        ("kv ls", false),
        ("kv tree", false),
        ("kv export", false),
        ("kv get --recurse", false),
    ] {
        let output = stderr(command, "limited");
        assert_eq!(output.matches("lacks permission").count(), 1, "{command}: {output}");
        let output = stderr(command, "root");
        assert!(!output.contains("lacks permission"), "{command}: {output}");
        let output = stderr(command, "");
        assert_eq!(output.contains("no token was given"), warns_anonymous, "{command}: {output}");
    }
    assert_eq!(run_ok(&server, "remora maint --token-file limited"), "no maintenance is visible\n");
    assert_eq!(stderr("maint --service web", "limited"), "");
}

#[test]
fn a_backup_is_saved_and_restored_through_pipes() {
    let server = Agent::start(AgentSpec::server("piped"));
    run_ok(&server, "remora kv put stock 7; remora snapshot save - | gzip > backup.gz");
    run_ok(
        &server,
        "remora snapshot save /dev/stdout | cat > backup; remora snapshot inspect backup",
    );
    run_ok(&server, "mkfifo pipe; cat pipe > read & remora snapshot save pipe; wait; test -p pipe");
    run_ok(&server, "remora snapshot inspect - < read");
    let restored = run_ok(
        &server,
        "remora kv put stock 8; zcat backup.gz | remora snapshot restore -; remora kv get stock",
    );
    assert!(restored.starts_with("written stock\nrestored standard input: 1 key,"), "{restored}");
    assert!(restored.ends_with("\n7"), "{restored}");
    let (code, why) = fails(&server, "remora snapshot inspect backup.gz");
    assert!(code == Some(1) && why.contains("packed with gzip"), "{why}");
    for (target, code, why) in [
        ("/dev/full", 1, "cannot write /dev/full: "),
        ("- > /dev/full", 1, "cannot write standard output: "),
        (".", 2, ". is a directory: specify a file in it"),
        ("none/backup", 1, "cannot write none/backup: "),
    ] {
        let (exit_code, stderr) = fails(&server, &format!("remora snapshot save {target}"));
        assert!(
            exit_code == Some(code) && stderr.contains(why),
            "{target}: {exit_code:?} {stderr}"
        );
    }
}

#[test]
fn dev_listens_on_the_given_addresses_and_prints_them_in_its_tour() {
    let loopback = Loopback::new();
    let (http, dns) = (loopback.http(), format!("{}:8600", loopback.0));
    let mut dev = Command::new(paths::program());
    dev.args(["dev", "--log", "warn", "--http", &http, "--dns", &dns, "--bind", &loopback.peer()]);
    let mut dev = Process::spawn(dev.stdout(Stdio::piped()));
    let lines = BufReader::new(dev.stdout.take().unwrap()).lines().map(Result::unwrap);
    let last = lines.skip_while(|line| !line.starts_with("Try")).nth(5).unwrap();
    assert_eq!(last.trim(), format!("remora status --http-addr {http}"));
    let output = run(paths::program(), &["status", "--http-addr", &http]).unwrap();
    assert!(output.contains("leader"), "{output}");
    send_signal("-TERM", dev.id()).unwrap();
    let status = eventually("dev stops", Duration::from_secs(60), || {
        dev.try_wait().unwrap().ok_or_else(|| "it still runs".to_owned())
    });
    assert!(status.success(), "{status}");
}
