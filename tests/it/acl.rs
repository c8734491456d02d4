//! Tokens and policies on real agents: through a server, an edge, both APIs and DNS.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, eventually, paths, run};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The status and the body of a response.
type Response = (u16, String);

/// Sends a request with curl. An empty `token` isn't sent.
fn request(agent: &Agent, token: &str, method: &str, path: &str, body: &str) -> Response {
    let url = format!("http://{}{path}", agent.spec.loopback.http());
    let header = format!("X-Consul-Token: {token}");
    let mut args = vec!["-sS", "-X", method, "-w", "\n%{http_code}", "--data-binary", body];
    if !token.is_empty() {
        args.extend(["-H", &header]);
    }
    args.push(&url);
    let output = run("curl", &args).unwrap();
    let (text, status) = output.rsplit_once('\n').unwrap();
    (status.parse().unwrap(), text.to_owned())
}

fn request_ok(agent: &Agent, token: &str, method: &str, path: &str, body: &str) -> String {
    let (status, text) = request(agent, token, method, path, body);
    assert_eq!(status, 200, "{method} {path} {body}: {text}");
    text
}

fn assert_denied(response: Response, lacks: &str) {
    let text = format!("lacks permission '{lacks}'");
    assert!(response.0 == 403 && response.1.contains(&text), "{lacks}: {response:?}");
}

/// Runs etcdctl. An ACL token is sent as the password of the user `token`.
fn etcdctl(agent: &Agent, user: &str, args: &[&str]) -> Result<String, String> {
    let endpoint = format!("--endpoints=http://{}", agent.spec.loopback.http());
    let user = format!("--user={user}");
    let mut all = vec![endpoint.as_str(), "--dial-timeout=60s", "--command-timeout=60s"];
    if user != "--user=" {
        all.push(&user);
    }
    all.extend(args);
    run("etcdctl", &all)
}

/// Returns the status and the answer section of a response, as dig prints them.
fn dig(agent: &Agent, name: &str, kind: &str) -> String {
    let server = format!("@{}", agent.spec.loopback.0);
    run("dig", &[&server, "-p", "8600", "+noall", "+comments", "+answer", name, kind]).unwrap()
}

fn remora(agent: &Agent, args: &[&str]) -> Result<String, String> {
    let address = agent.spec.loopback.http();
    run(paths::program(), &[args, &["--http-addr", &address]].concat())
}

struct Tokens {
    management: String,
    web: String,
    shop: String,
}

/// Enables ACLs with `examples/acl/enable.sh`. Returns the tokens that the script creates.
fn enable_acl(agent: &Agent) -> Tokens {
    let script = paths::workspace().join("examples/acl/enable.sh");
    let bin = Path::new(paths::program()).parent().unwrap().display();
    let path = format!("{bin}:{}", std::env::var("PATH").unwrap());
    let mut command = Command::new(script);
    command.env("REMORA_HTTP_ADDR", agent.spec.loopback.http()).env("PATH", path);
    let output = command.output().unwrap();
    let stdout = String::from_utf8(output.stdout.clone()).unwrap();
    assert!(output.status.success(), "{output:?}");
    let token = |name: &str| {
        let line = stdout.lines().find_map(|line| line.strip_prefix(&format!("{name} ")));
        line.filter(|token| token.len() == 36).unwrap_or_else(|| panic!("{stdout}")).to_owned()
    };
    Tokens { management: token("management"), web: token("web"), shop: token("shop") }
}

/// Starts a server, and an edge that replicates from it.
fn server_and_edge() -> [Agent; 2] {
    let server = Agent::start(AgentSpec::server("server"));
    let edge = Agent::start(AgentSpec::edge("edge", vec![server.spec.loopback.peer()]));
    [server, edge]
}

fn wait_for_token(agent: &Agent, token: &str) {
    eventually("the token is known", TIMEOUT, || {
        match request(agent, token, "GET", "/v1/acl/token/self", "") {
            (200, _) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

#[test]
#[ignore = "needs curl, dig and etcdctl"]
fn the_example_enables_acls_on_every_agent() {
    let agents = server_and_edge();
    request_ok(&agents[0], "", "PUT", "/v1/kv/secret", "s");
    let Tokens { management, web, shop } = enable_acl(&agents[0]);
    let b64 = |text: &str| run("sh", &["-c", &format!("printf %s {text} | base64")]).unwrap();
    for agent in &agents {
        wait_for_token(agent, &shop);
        let name = &agent.spec.name;
        // The token of a service can register only that service.
        let register = |service: &str| {
            let body = format!(r#"{{"ID": "{service}-{name}", "Name": "{service}", "Port": 80}}"#);
            request(agent, &web, "PUT", "/v1/agent/service/register", &body)
        };
        assert_eq!(register("web"), (200, String::new()));
        assert_denied(register("db"), "service:write");
        let body = r#"{"Node": "n9", "Address": "10.0.0.9", "Service": {"Service": "web"}}"#;
        assert_denied(request(agent, &web, "PUT", "/v1/catalog/register", body), "node:write");
        assert_denied(request(agent, &web, "PUT", "/v1/kv/shop/a", "1"), "key:write");
        // A client without a token may look up services, and nothing else.
        let found = request_ok(
            agent,
            "",
            "GET",
            &format!("/v1/catalog/service/web?filter=Node=={name}"),
            "",
        );
        assert!(found.contains(&format!("web-{name}")), "{found}");
        eventually("DNS has it", TIMEOUT, || {
            let dig_output = dig(agent, "web.service.consul", "A");
            let right = dig_output.contains("NOERROR") && dig_output.contains("\tA\t");
            if right { Ok(()) } else { Err(dig_output) }
        });
        assert_denied(
            request(agent, "", "PUT", "/v1/agent/service/register", r#"{"Name": "web"}"#),
            "service:write",
        );
        assert_denied(request(agent, "", "GET", "/v1/kv/shop/a", ""), "key:read");
        assert_denied(request(agent, "", "PUT", "/v1/event/fire/deploy", ""), "event:write");
        assert_eq!(
            request(agent, "nonsense", "GET", "/v1/kv/a", ""),
            (403, "ACL not found".into())
        );
        // Both APIs show the same keys.
        let user = format!("token:{shop}");
        assert_eq!(request_ok(agent, &shop, "PUT", &format!("/v1/kv/shop/{name}"), "1"), "true");
        let key = format!("shop/{name}");
        assert_eq!(etcdctl(agent, &user, &["get", &key]).unwrap(), format!("{key}\n1\n"));
        assert_eq!(etcdctl(agent, &user, &["put", &key, "2"]).unwrap(), "OK\n");
        for args in [
            &["put", "shop/secret/a", "1"][..],
            &["get", "secret"],
            // A range read is denied unless the token may read the whole range.
            &["get", "--prefix", ""],
            &["del", "--prefix", "shop/"],
            &["compaction", "2"],
            &["user", "list"],
        ] {
            let error = etcdctl(agent, &user, args).unwrap_err();
            assert!(error.contains("permission denied"), "{args:?}: {error}");
        }
        let error = etcdctl(agent, "", &["get", &key]).unwrap_err();
        assert!(error.contains("permission denied"), "{error}");
        let error = etcdctl(agent, "token:nonsense", &["get", &key]).unwrap_err();
        assert!(error.contains("authentication failed"), "{error}");
        assert_eq!(
            etcdctl(agent, &format!("token:{management}"), &["get", "secret"]).unwrap(),
            "secret\ns\n"
        );
        let range = |token: &str| {
            let url = format!("http://{}/v3/kv/range", agent.spec.loopback.http());
            let header = format!("Authorization: {token}");
            let body = format!(r#"{{"key": "{}"}}"#, b64(&key).trim());
            run("curl", &["-sS", "-H", &header, "-d", &body, &url]).unwrap()
        };
        assert!(range(&shop).contains(b64("2").trim()), "{}", range(&shop));
        assert!(range(&web).contains("permission denied"), "{}", range(&web));
        // A list contains only the keys that the token may read.
        let all = request_ok(agent, &shop, "GET", "/v1/kv/?keys", "");
        assert!(all.contains(&key) && !all.contains("\"secret\""), "{all}");
    }
}

#[test]
#[ignore = "needs curl"]
fn a_server_authorizes_writes_through_an_edge() {
    let [server, edge] = server_and_edge();
    let Tokens { management, shop, .. } = enable_acl(&server);
    wait_for_token(&edge, &shop);
    request_ok(&edge, &shop, "PUT", "/v1/kv/shop/a", "1");
    let mine = request_ok(&edge, &shop, "GET", "/v1/acl/token/self", "");
    let accessor = mine.split('"').skip_while(|part| *part != "AccessorID").nth(2).unwrap();
    // The server has deleted the token. It rejects these writes even if the edge still knows the
    // token.
    request_ok(&server, &management, "DELETE", &format!("/v1/acl/token/{accessor}"), "");
    let gone = (403, "ACL not found".to_owned());
    assert_eq!(request(&edge, &shop, "PUT", "/v1/kv/shop/a", "2"), gone);
    assert_eq!(request(&edge, &shop, "PUT", "/v1/kv/shop/b", "2"), gone);
    let read = request_ok(&server, &management, "GET", "/v1/kv/shop/?recurse", "");
    assert!(read.contains("\"MQ==\"") && !read.contains("shop/b"), "{read}");
    // Tokens can also be created through an edge. A token that may create others can read their
    // secrets.
    let made = request_ok(&edge, &management, "PUT", "/v1/acl/token", r#"{"Description": "made"}"#);
    let part = |name: &str| made.split('"').skip_while(|p| *p != name).nth(2).unwrap().to_owned();
    let path = format!("/v1/acl/token/{}", part("AccessorID"));
    for agent in [&server, &edge] {
        wait_for_token(agent, &part("SecretID"));
        assert!(request_ok(agent, &management, "GET", &path, "").contains(&part("SecretID")));
    }
    assert_denied(request(&edge, &part("SecretID"), "GET", &path, ""), "acl:read");
}

#[test]
#[ignore = "needs curl and dig"]
fn dns_answers_with_the_permissions_of_its_own_token() {
    let on = "acl: { enabled: true }";
    let server = Agent::start(AgentSpec::server("server").with(on));
    let peers = vec![server.spec.loopback.peer()];
    let management = "00000001-2222-3333-4444-555555555555";
    let secret = "00000002-2222-3333-4444-555555555555";
    let first = format!(r#"{{"BootstrapSecret": "{management}"}}"#);
    request_ok(&server, "", "PUT", "/v1/acl/bootstrap", &first);
    let put = |path: &str, body: &str| request_ok(&server, management, "PUT", path, body);
    put(
        "/v1/catalog/register",
        r#"{"Node": "n9", "Address": "10.0.0.9", "Service": {"Service": "web"}}"#,
    );
    let token =
        format!(r#"{{"SecretID": "{secret}", "ServiceIdentities": [{{"ServiceName": "web"}}]}}"#);
    put("/v1/acl/token", &token);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("dns-token");
    std::fs::write(&file, secret).unwrap();
    let dns = format!("token_file: {}", file.display());
    let edge = Agent::start(AgentSpec::edge("edge", peers).with_dns(&dns));
    let names =
        [("web.service.consul", "A"), ("n9.node.consul", "A"), ("web.service.consul", "SRV")];
    for (name, kind) in names {
        eventually("the token's permissions apply", TIMEOUT, || match dig(&edge, name, kind) {
            dig_output if dig_output.contains("NOERROR") && dig_output.contains(kind) => Ok(()),
            dig_output => Err(dig_output),
        });
        assert!(dig(&server, name, kind).contains("REFUSED"), "{name} by nobody");
    }
    assert!(dig(&server, "nope.service.consul", "A").contains("REFUSED"));
    assert!(dig(&edge, "nope.service.consul", "A").contains("NXDOMAIN"));
    // A reload reads the token file again.
    std::fs::write(&file, "of-nobody").unwrap();
    request_ok(&edge, management, "PUT", "/v1/agent/reload", "");
    assert!(!dig(&edge, "web.service.consul", "A").contains("10.0.0.9"));
    // The token can also be set through the API while the agent runs.
    let body = format!(r#"{{"Token": "{secret}"}}"#);
    assert_denied(request(&server, secret, "PUT", "/v1/agent/token/dns", &body), "agent:write");
    put("/v1/agent/token/dns", &body);
    assert!(dig(&server, "web.service.consul", "A").contains("10.0.0.9"));
    // An agent needs no token to register itself: its certificate authorizes it.
    let nodes = request_ok(&server, management, "GET", "/v1/catalog/nodes", "");
    assert!(nodes.contains("\"edge\"") && nodes.contains("\"server\""), "{nodes}");
}

#[test]
#[ignore = "needs curl and etcdctl"]
fn acls_and_etcd_auth_do_not_bypass_each_other() {
    let [server, edge] = server_and_edge();
    for args in [
        &["user", "add", "root:rpw"][..],
        &["user", "add", "bob:bpw"],
        &["role", "add", "app"],
        &["role", "grant-permission", "app", "readwrite", "--prefix", "app/"],
        &["user", "grant-role", "bob", "app"],
        &["role", "add", "root"],
        &["user", "grant-role", "root", "root"],
    ] {
        etcdctl(&server, "", args).unwrap();
    }
    let Tokens { management, web, shop } = enable_acl(&server);
    // ACLs are enabled, so only a management token may enable etcd's auth.
    let refused = etcdctl(&server, "", &["auth", "enable"]).unwrap_err();
    assert!(refused.contains("permission denied"), "{refused}");
    let manager = format!("token:{management}");
    assert_eq!(
        etcdctl(&server, &manager, &["auth", "enable"]).unwrap(),
        "Authentication Enabled\n"
    );
    for agent in [&server, &edge] {
        wait_for_token(agent, &shop);
        eventually("etcd's auth is enabled", TIMEOUT, || {
            match etcdctl(agent, "bob:bpw", &["put", "app/a", "1"]) {
                Ok(_) => Ok(()),
                Err(why) => Err(why),
            }
        });
        // A user has the permissions on keys that its roles grant. In the catalog it has those of a
        // client without a token.
        let error = etcdctl(agent, "bob:bpw", &["put", "shop/a", "1"]).unwrap_err();
        assert!(error.contains("permission denied"), "{error}");
        let login = r#"{"name": "bob", "password": "bpw"}"#;
        let bob = agent.client().post("/v3/auth/authenticate", login).unwrap().json();
        let bob = bob["token"].as_str().unwrap();
        assert_eq!(request_ok(agent, bob, "GET", "/v1/kv/app/a?raw", ""), "1");
        assert_eq!(request(agent, bob, "GET", "/v1/kv/shop/a", "").0, 403);
        assert!(request_ok(agent, bob, "GET", "/v1/catalog/services", "").contains("consul"));
        let body = r#"{"Name": "web"}"#;
        assert_denied(
            request(agent, bob, "PUT", "/v1/agent/service/register", body),
            "service:write",
        );
        assert_eq!(request(agent, bob, "GET", "/v1/acl/tokens", "").0, 403);
        // A token has the permissions of its policies, and none of etcd's users.
        assert_eq!(request_ok(agent, &shop, "PUT", "/v1/kv/shop/a", "1"), "true");
        assert_denied(request(agent, &shop, "GET", "/v1/kv/app/a", ""), "key:read");
        assert_eq!(request(agent, &web, "PUT", "/v1/agent/service/register", body).0, 200);
        // A management token and etcd's root user have all permissions in both APIs.
        assert_eq!(request_ok(agent, &management, "GET", "/v1/kv/app/a?raw", ""), "1");
        assert_eq!(etcdctl(agent, "root:rpw", &["get", "shop/a"]).unwrap(), "shop/a\n1\n");
        assert!(etcdctl(agent, &manager, &["user", "list"]).unwrap().contains("bob"));
        // A client without credentials has only what both systems permit: it may look up services.
        assert_eq!(request(agent, "", "GET", "/v1/kv/app/a", "").0, 403);
        request_ok(agent, "", "GET", "/v1/catalog/services", "");
    }
    for (token, code) in [("", 403), (&*web, 403), (&*management, 200)] {
        assert_eq!(request(&server, token, "GET", "/admin/servers", "").0, code, "{token}");
    }
    // Only a management token can disable ACLs. etcd's auth stays enabled.
    let off = ["acl", "disable", "--token"];
    assert!(remora(&server, &[&off[..], &[&web]].concat()).unwrap_err().contains("denied"));
    remora(&server, &[&off[..], &[&management]].concat()).unwrap();
    assert_eq!(request(&server, "", "GET", "/v1/kv/app/a", "").0, 403);
    assert_eq!(request(&server, "", "GET", "/v1/acl/tokens", "").0, 401);
}

#[test]
#[ignore = "needs curl"]
fn acl_bootstrap_is_reset_with_access_to_a_servers_data_dir() {
    let [server, edge] = server_and_edge();
    let Tokens { management, web, .. } = enable_acl(&server);
    wait_for_token(&edge, &web);
    let again = remora(&server, &["acl", "bootstrap"]).unwrap_err();
    assert!(again.contains("ACL bootstrap no longer allowed"), "{again}");
    // The only token that could create others is lost.
    let mine = request_ok(&server, &management, "GET", "/v1/acl/token/self", "");
    let accessor = mine.split('"').skip_while(|part| *part != "AccessorID").nth(2).unwrap();
    let data = server.path("data");
    let reset_file = data.join("acl-reset");
    let reset = |agent: &Agent, data: &Path| {
        remora(agent, &["acl", "reset", "--data-dir", &data.display().to_string()])
    };
    // The reset needs the data directory of a server, and must be sent to that server.
    let wrong = reset(&server, &edge.path("")).unwrap_err();
    assert!(wrong.contains("is not a server's data directory"), "{wrong}");
    let wrong = reset(&edge, &data).unwrap_err();
    assert!(wrong.contains("find the reset file") && !reset_file.exists(), "{wrong}");
    // The file with the secret must not be readable by other users, and the secret must match.
    let guess = r#"{"BootstrapSecret": "00000003-2222-3333-4444-555555555555"}"#;
    std::fs::write(&reset_file, "00000003-2222-3333-4444-555555555555").unwrap();
    assert_eq!(
        request(&server, "", "PUT", "/v1/acl/bootstrap", guess).0,
        403,
        "others can read it"
    );
    run("chmod", &["600", &reset_file.display().to_string()]).unwrap();
    let other = guess.replace("00000003", "00000004");
    assert_eq!(request(&server, "", "PUT", "/v1/acl/bootstrap", &other).0, 403);
    assert_eq!(request(&edge, "", "PUT", "/v1/acl/bootstrap", guess).0, 403);
    std::fs::remove_file(&reset_file).unwrap();

    let output = reset(&server, &data).unwrap();
    let token = output.lines().find_map(|line| line.strip_prefix("SecretID:")).unwrap().trim();
    assert!(!reset_file.exists());
    request_ok(&server, token, "DELETE", &format!("/v1/acl/token/{accessor}"), "");
    wait_for_token(&edge, token);
    assert_eq!(request_ok(&edge, token, "PUT", "/v1/kv/a", "1"), "true");
    assert_eq!(request(&server, &management, "GET", "/v1/kv/a", "").0, 403);
    let again = format!(r#"{{"BootstrapSecret": "{token}"}}"#);
    assert_eq!(request(&server, "", "PUT", "/v1/acl/bootstrap", &again).0, 403, "once");
}
