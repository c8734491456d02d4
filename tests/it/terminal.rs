//! The operator's commands and their output in a terminal.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use serde_json::Value;

use remora_testkit::{Agent, AgentSpec, Process, eventually, fails, paths, run_ok};

pub(crate) const IN_TERMINAL: &str = include_str!("terminal/in_terminal.py");

fn json(agent: &Agent, script: &str) -> Value {
    serde_json::from_str(&run_ok(agent, script)).unwrap()
}

fn server(name: &str) -> Agent {
    let agent = Agent::start(AgentSpec::server(name));
    fs::write(agent.path("in_terminal.py"), IN_TERMINAL).unwrap();
    agent
}

fn register(agent: &Agent) {
    let service = r#"{"Name":"web","Port":80,"Check":{"CheckID":"up","TTL":"10m"}}"#;
    assert_eq!(agent.client().put("/v1/agent/service/register", service).unwrap().status, 200);
}

#[test]
fn status_reports_problems_and_suggests_working_commands() {
    let server = server("told");
    let first = || run_ok(&server, "remora status | head -n 1");
    assert_eq!(first(), "PASSING   No problems\n");

    register(&server);
    server.client().put("/v1/agent/check/fail/up?note=no%20answer%0Afrom%20port%2080", "").unwrap();
    assert_eq!(first(), "CRITICAL  Service web: no healthy instance\n");
    let checks = run_ok(&server, "remora checks web");
    assert!(checks.starts_with("critical  web on told: "), "{checks}");
    assert!(checks.ends_with("\n    no answer\n    from port 80\n"), "{checks}");
    assert_eq!(run_ok(&server, "remora checks"), checks);
    assert_eq!(json(&server, "remora checks --json")[0]["CheckID"], "up");
    assert_eq!(fails(&server, "remora checks absent").0, Some(1));

    let services = run_ok(&server, "remora services");
    let rows: Vec<Vec<&str>> =
        services.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[1][..7], ["web", "critical", "0", "0", "1", "0", "1"], "worst first");
    assert_eq!(json(&server, "remora services --json")["web"], serde_json::json!([]));

    server.client().put("/v1/agent/check/pass/up", "").unwrap();
    assert!(first().starts_with("PASSING"), "{}", first());
    assert_eq!(run_ok(&server, "remora checks"), "no failing checks\n");
}

#[test]
fn maintenance_is_shown_with_its_reason_and_can_be_ended() {
    let server = server("mended");
    register(&server);
    server.client().put("/v1/agent/check/pass/up", "").unwrap();
    assert_eq!(run_ok(&server, "remora maint"), "nothing is in maintenance here\n");
    let on = run_ok(&server, "remora maint --enable --service web --reason 'a new disk'");
    assert!(on.lines().nth(1).unwrap().starts_with("mended") && on.contains("a new disk"), "{on}");
    assert!(
        run_ok(&server, "remora checks").contains("maintenance  web on mended\n    a new disk")
    );
    let instances = run_ok(&server, "remora services web");
    assert!(
        instances.contains(" maintenance ") && instances.ends_with(" a new disk\n"),
        "{instances}"
    );
    let (code, why) = fails(&server, "remora lookup web");
    assert!(code == Some(1) && why.contains("(1 in maintenance)"), "{why}");
    run_ok(&server, "remora maint --disable --service web && remora lookup web");
    let said = run_ok(&server, "remora maint --enable 2>&1");
    assert!(said.contains("maintenance is enabled for the node"), "{said}");
    let said = run_ok(&server, "remora maint --disable --service web");
    assert!(said.contains("in maintenance through its node"), "{said}");
    assert_eq!(fails(&server, "remora maint --service absent").0, Some(1));
    assert_eq!(json(&server, "remora maint --json")[0]["service_id"], "");
    run_ok(&server, "remora maint --disable && remora lookup web");
    assert_eq!(fails(&server, "remora maint --enable --service absent").0, Some(1));
    assert_eq!(fails(&server, "remora maint --reason why").0, Some(2));
}

#[test]
fn a_denied_watch_fails_and_a_restore_that_opens_the_cluster_warns() {
    let server = server("reopened");
    register(&server);
    run_ok(&server, "remora snapshot save open.snap && remora acl enable --default-policy allow");
    run_ok(&server, "remora acl bootstrap > secret");
    let said = run_ok(&server, "remora acl enable --token-file secret 2>&1");
    assert!(said.contains("changed from allow to deny"), "{said}");
    let (_, why) = fails(&server, "remora acl policy create --name web --rules web.hcl");
    assert!(why.contains("@web.hcl"), "{why}");
    let (_, why) = fails(&server, "remora acl token update -id 1 -append-policy-name web");
    assert!(why.contains("replaces each list"), "{why}");
    run_ok(&server, "remora acl token create --node-identity n --token-file secret > weak");
    let (_, why) = fails(&server, "remora lock --token-file weak job -- true");
    assert!(why.contains("key_prefix \"job/\" write"), "{why}");
    let (_, why) = fails(&server, "remora watch service web -- false");
    assert!(why.contains("no instance of \"web\" is shown"), "{why}");
    let restore = "remora snapshot restore open.snap --token-file secret";
    run_ok(&server, restore);
    assert_eq!(fails(&server, "remora kv put anonymous 1").0, Some(1));
    let said = run_ok(&server, &format!("{restore} --allow-open 2>&1"));
    assert!(said.contains("OPEN") && said.contains("remora acl enable"), "{said}");
}

#[test]
fn tokens_policies_and_roles_are_managed() {
    let server = server("guarded");
    run_ok(&server, "remora acl enable; remora acl bootstrap --json > first");
    let first = fs::read(server.path("first")).unwrap();
    let first: Value = serde_json::from_slice(&first).unwrap();
    let secret = first["SecretID"].as_str().unwrap().to_owned();
    let acl = |script: &str| run_ok(&server, &format!("export REMORA_TOKEN={secret}; {script}"));
    let created = |script: &str| -> Value { serde_json::from_str(&acl(script)).unwrap() };

    fs::write(server.path("shop.hcl"), "key_prefix \"shop/\" { policy = \"write\" }\n").unwrap();
    acl("remora acl policy create --name shop --description 'keys of the shop' --rules @shop.hcl");
    acl("remora acl role create --name seller --policy-name shop --service-identity shop");
    let token = created("remora acl token create --role-name seller --expires-ttl 1h --json");
    let (id, own) = (token["AccessorID"].as_str().unwrap(), token["SecretID"].as_str().unwrap());
    run_ok(&server, &format!("remora kv put shop/a 1 --token {own}"));
    assert_eq!(fails(&server, &format!("remora kv put other 1 --token {own}")).0, Some(1));
    let printed = run_ok(&server, &format!("remora acl token read --self --token {own}"));
    assert!(printed.contains(id) && printed.contains("seller"), "{printed}");

    // What an update does not name stays.
    acl("echo 'key_prefix \"shop/\" { policy = \"read\" }' | \
         remora acl policy update --name shop --rules -");
    assert_eq!(fails(&server, &format!("remora kv put shop/a 2 --token {own}")).0, Some(1));
    let policy = acl("remora acl policy read --name shop");
    assert!(policy.contains("keys of the shop") && policy.contains("\"read\""), "{policy}");
    let begin = &id[..8];
    let copy = created(&format!("remora acl token clone --accessor-id {begin} --json"));
    assert_eq!(copy["Roles"][0]["Name"], "seller");
    acl(&format!(
        "remora acl token update --accessor-id {begin} --description till --node-identity n"
    ));
    let tokens = acl("remora acl token list");
    assert!(tokens.lines().any(|line| line.contains(id) && line.contains("till")), "{tokens}");
    assert!(!tokens.contains(own), "{tokens}");

    acl(&format!("remora acl token delete --accessor-id {id}"));
    assert_eq!(fails(&server, &format!("remora kv get shop/a --token {own}")).0, Some(1));
    acl(
        "remora acl role update --name seller --description old && remora acl role delete --name seller",
    );
    assert_eq!(created("remora acl role list --json"), serde_json::json!([]));
    let absent = format!("REMORA_TOKEN={secret} remora acl policy read --name absent");
    let (code, why) = fails(&server, &absent);
    assert!(code == Some(1) && why.contains("there is no policy \"absent\""), "{why}");
    let (code, why) = fails(&server, "remora acl policy read --name shop --token x");
    assert!(code == Some(1) && why.contains("token is invalid"), "{why}");
}

#[test]
fn a_live_view_ends_with_a_key_and_is_text_in_a_pipe() {
    let server = server("watched");
    register(&server);
    let text = run_ok(&server, "remora top --interval 100ms");
    assert!(text.starts_with("watched at ") && !text.contains('\u{1b}'), "{text}");
    let view = json(&server, "remora top --interval 100ms --json");
    assert_eq!(view["services"][0]["name"], "web", "worst first: {view}");
    assert_eq!(view["servers"][0]["name"], "watched");

    let live = run_ok(&server, "python3 in_terminal.py SERVICE q -- remora top --interval 100ms");
    let (enter, leave) = ("\u{1b}[?1049h", "\u{1b}[?1049l");
    assert!(live.starts_with(enter) && live.ends_with(leave), "{live:?}");
    assert!(live.contains("web: no healthy instance") && live.contains("q quit"), "{live:?}");
}

#[test]
fn long_commands_show_progress_in_a_terminal() {
    let server = server("busy");
    run_ok(&server, "remora kv put a b; remora snapshot save backup; remora kv export > keys");
    let restored = run_ok(&server, "python3 in_terminal.py -- remora snapshot restore backup");
    let (progress, done) = restored.rsplit_once("\r\u{1b}[K").unwrap();
    assert!(progress.contains("restoring: 0.0 MiB sent, waiting for the cluster"), "{restored:?}");
    assert!(done.starts_with("restored backup: 1 key,"), "{restored:?}");
    let imported = run_ok(&server, "python3 in_terminal.py -- remora kv import keys");
    assert!(imported.contains("importing: 100 %, 1 of 1 keys"), "{imported:?}");
    let quiet = run_ok(&server, "remora snapshot restore backup 2>&1");
    assert!(quiet.starts_with("The restore changes no data.\n\nrestored backup"), "{quiet:?}");
}

#[test]
fn the_log_is_followed_until_nobody_reads_it_and_a_wrong_config_is_refused() {
    let server = server("logged");
    let config = server.path("remora.yaml");
    let right = fs::read_to_string(&config).unwrap();
    fs::write(&config, "nonsense: 1").unwrap();
    let address = server.spec.loopback.http();
    let mut monitor = Process::spawn(
        Command::new(paths::program())
            .args(["monitor", "--json", "--log-level", "error", "--http-addr", &address])
            .stdout(Stdio::piped()),
    );
    let output = monitor.stdout.take().unwrap();
    // Reads one line, and closes the pipe.
    let reader = thread::spawn(|| BufReader::new(output).lines().next().unwrap().unwrap());
    let status = eventually("the monitor ends", Duration::from_secs(60), || {
        // The agent logs each refusal.
        let (code, why) = fails(&server, "remora reload");
        assert!(code == Some(1) && why.contains("nonsense"), "{why}");
        monitor.try_wait().unwrap().ok_or_else(|| "it still runs".to_owned())
    });
    assert!(status.success(), "{status}");
    let line: Value = serde_json::from_str(&reader.join().unwrap()).unwrap();
    assert!(line.to_string().contains("cannot reload the config"), "{line}");
    fs::write(&config, right).unwrap();
    assert!(run_ok(&server, "remora reload").ends_with("(0 added, 0 changed, 0 removed)\n"));
}
