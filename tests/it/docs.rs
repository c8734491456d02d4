//! Checks the documentation against the program: the tour, the commands.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, Process, eventually, paths, run, sandbox, send_signal};

fn readme() -> String {
    fs::read_to_string(paths::workspace().join("README.md")).unwrap()
}

#[test]
#[ignore = "needs namespaces, curl and dig"]
fn the_tour_that_dev_prints_works_when_pasted() {
    // The tour uses the default ports.
    if !sandbox::enter() {
        return;
    }
    let mut dev = Process::spawn(
        Command::new(paths::program()).args(["dev", "--log", "warn"]).stdout(Stdio::piped()),
    );
    let stdout = BufReader::new(dev.stdout.take().unwrap());
    let mut lines = stdout.lines().map(Result::unwrap);
    lines.find(|line| line.starts_with("Try")).expect("dev prints what to try");
    let tour: Vec<String> = lines.by_ref().take(5).map(|line| line.trim().to_owned()).collect();

    let readme = readme();
    for command in &tour {
        assert!(readme.contains(&format!("\n$ {command}\n")), "the README's tour lacks {command}");
    }

    let bin = Path::new(paths::program()).parent().unwrap();
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    let mut outputs = Vec::new();
    for line in &tour {
        let output = Command::new("sh").args(["-c", line]).env("PATH", &path).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        assert!(output.status.success(), "{line}: {text}");
        outputs.push(text);
    }
    assert!(outputs[1].contains(" 8080 "), "the service is found by DNS: {outputs:?}");
    assert_eq!(outputs[3], "blue", "the key is read back: {outputs:?}");
    assert!(outputs[4].contains("leader"), "status says who leads: {outputs:?}");

    send_signal("-TERM", dev.id()).unwrap();
    let status = eventually("dev stops", Duration::from_secs(60), || {
        dev.try_wait().unwrap().ok_or_else(|| "it still runs".to_owned())
    });
    assert!(status.success(), "{status}");
}

/// The command needs no agent, and agents accept the tokens that it prints.
#[test]
fn tokens_are_made_before_there_is_a_cluster() {
    let remora = paths::program();
    let stdout = run(remora, &["join-token", "--offline"]).unwrap();
    let tokens: Vec<&str> = stdout.lines().collect();
    assert_eq!(tokens.len(), 2, "{stdout}");
    assert!(tokens[0].starts_with("rmr1-server-") && tokens[1].starts_with("rmr1-edge-"));
    let digest = |token: &str| token.split('-').nth(2).unwrap().to_owned();
    assert_eq!(digest(tokens[0]), digest(tokens[1]));
    let json = run(remora, &["join-token", "--offline", "--role", "relay", "--json"]).unwrap();
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert!(json["relay"].as_str().unwrap().starts_with("rmr1-relay-"));

    let dir = tempfile::tempdir().unwrap();
    let (file, token) = (dir.path().join("remora.yaml"), dir.path().join("token"));
    let config = format!("data_dir: /nowhere\ncluster: {{ token_file: {} }}\n", token.display());
    fs::write(&file, config).unwrap();
    let check = || {
        let output = Command::new(remora).arg("check-config").arg(&file).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    fs::write(&token, tokens[0]).unwrap();
    assert_eq!(check().0, Some(0));
    let secret = tokens[0].rsplit('-').next().unwrap();
    fs::write(&token, &tokens[0][..tokens[0].len() - 1]).unwrap();
    let (code, stderr) = check();
    assert_eq!(code, Some(2));
    assert!(stderr.contains("cluster.token_file") && stderr.contains("part 5"), "{stderr}");
    assert!(!stderr.contains(&secret[..16]), "{stderr}");
}

#[test]
fn commands_print_tables_and_json_and_exit_as_documented() {
    let server = Agent::start(AgentSpec::server("told"));
    let address = server.spec.loopback.http();
    let run_remora = |args: &[&str]| {
        let mut all = vec!["--http-addr", &address];
        all.splice(0..0, args.iter().copied());
        Command::new(paths::program()).args(all).output().unwrap()
    };
    let run_ok = |args: &[&str]| {
        let output = run_remora(args);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{args:?}: {text}{output:?}");
        text
    };
    let json = |args: &[&str]| -> serde_json::Value {
        serde_json::from_str(&run_ok(args)).unwrap_or_else(|error| panic!("{args:?}: {error}"))
    };

    assert!(run_ok(&["members"]).contains("told"));
    assert!(json(&["members", "--json"]).to_string().contains("told"));
    assert!(run_ok(&["status"]).contains("leader"));
    assert!(json(&["status", "--json"])["leader"].is_u64());

    let file = server.path("service.yaml");
    fs::write(
        &file,
        "name: web\nport: 8080\ntags: [v1]\nchecks: [{ ttl: 60s, initial: passing }]\n",
    )
    .unwrap();
    run_ok(&["register", "-f", file.to_str().unwrap()]);
    assert!(run_ok(&["services"]).contains("web"));
    assert!(run_ok(&["services", "web"]).contains("8080"));
    assert!(run_ok(&["lookup", "web"]).contains("8080"));
    assert!(run_ok(&["lookup", "web", "--tag", "v1"]).contains("8080"));
    assert!(json(&["lookup", "web", "--json"]).to_string().contains("8080"));
    assert_eq!(run_remora(&["lookup", "absent"]).status.code(), Some(1));
    run_ok(&["deregister", "web"]);
    assert!(!run_ok(&["services"]).contains("web"));

    run_ok(&["kv", "put", "a/b", "one"]);
    run_ok(&["kv", "put", "a/c/d", "two"]);
    assert_eq!(run_ok(&["kv", "get", "a/b"]), "one");
    assert!(run_ok(&["kv", "ls", "a/"]).contains("a/c/"));
    assert!(run_ok(&["kv", "tree", "a/"]).contains("two"));
    run_ok(&["kv", "del", "a/b"]);
    assert_eq!(run_remora(&["kv", "get", "a/b"]).status.code(), Some(1));

    assert!(run_ok(&["servers"]).contains("leader"));
    assert!(json(&["servers", "--json"])["servers"][0]["id"].is_u64());
    assert!(run_ok(&["servers", "set", "--voters", "5"]).contains("5 vote"));
    assert_eq!(json(&["servers", "--json"])["voters"], 5);
    for refused in [
        &["servers", "remove", "told"][..],
        &["servers", "transfer-leader"],
        &["servers", "transfer-leader", "nobody"],
        &["revoke", "99"],
        &["revoke", "told"],
        &["join-token", "retire", "0123456789abcdef"],
    ] {
        let output = run_remora(refused);
        assert_eq!(output.status.code(), Some(1), "{refused:?}: {output:?}");
    }
    assert!(run_ok(&["revoke", "nobody"]).contains("no agent is called nobody"));
    assert!(run_ok(&["revoke", "--list"]).contains("nobody"));
    assert!(run_ok(&["join-token", "list"]).contains("USES LEFT"));
    assert!(json(&["join-token", "list", "--json"]).is_array());
    for usage in [
        &["join-token", "retire", "nonsense"][..],
        &["join-token", "--role", "voter"],
        &["join-token", "--offline", "--uses", "1"],
        &["servers", "set"],
    ] {
        assert_eq!(run_remora(usage).status.code(), Some(2), "{usage:?}");
    }

    assert_eq!(run_remora(&["kv", "nonsense"]).status.code(), Some(2));
    let nobody = Command::new(paths::program())
        .args(["status", "--http-addr", "127.0.0.1:1"])
        .output()
        .unwrap();
    assert_eq!(nobody.status.code(), Some(1));
    let stderr = String::from_utf8_lossy(&nobody.stderr).into_owned();
    assert!(stderr.contains("127.0.0.1:1"), "{stderr}");
}
