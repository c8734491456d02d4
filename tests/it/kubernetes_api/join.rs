//! Sidecars that join with the token of their service account.

use std::time::Duration;

use remora_testkit::{eventually, run_ok};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);
const LOGIN: &str = "kubernetes login --namespace shop --keys shop/web=web/";

struct Setup {
    _mock: Mock,
    key: EncodingKey,
    server: Agent,
}

impl Setup {
    fn new() -> Setup {
        let setup = Setup::without_keys();
        for command in [LOGIN, "kv put web/color blue", "kv put db/password secret"] {
            setup.remora(command);
        }
        setup
    }

    fn without_keys() -> Setup {
        let (mock, key) = (Mock::start(), signing_key());
        publish(&mock, &key);
        let setup = Setup { server: start_server(&mock, true), _mock: mock, key };
        setup.remora(LOGIN);
        setup
    }

    fn remora(&self, args: &str) -> String {
        run_ok(&self.server, &format!("REMORA_TOKEN={MANAGEMENT} remora {args}"))
    }

    /// Returns the JWT of the pod `p` with the account shop/web, after a replacement in its claims.
    fn jwt(&self, replacement: (&str, &str)) -> String {
        self.jwt_of(&[replacement])
    }

    fn jwt_of(&self, replacements: &[(&str, &str)]) -> String {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let pod = json!({ "namespace": "shop", "serviceaccount": { "name": "web" }, "pod": { "name": "p" } });
        let claims =
            json!({ "aud": ["remora-join"], "iat": now, "exp": now + 600, "kubernetes.io": pod });
        let text =
            replacements.iter().fold(claims.to_string(), |text, (from, to)| text.replace(from, to));
        let claims: Value = serde_json::from_str(&text).unwrap();
        jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, &self.key).unwrap()
    }

    /// Launches that pod's sidecar, after a replacement in its flags.
    fn sidecar(&self, jwt: &str, (from, to): (&str, &str)) -> Agent {
        let flags = format!(
            "--sidecar --node=p.shop --service=web:1 --login-method=remora-sidecars --login-jwt-file=jwt --login-root={}",
            tokens().edge.digest()
        );
        let spec = AgentSpec {
            before: r#"cd "$(dirname "$4")" && sed -i /token_file/d remora.yaml"#.to_owned(),
            args: flags.replace(from, to).split(' ').map(String::from).collect(),
            ..self.edge()
        };
        Agent::launch_on(spec, |dir| fs::write(dir.join("jwt"), jwt).unwrap())
    }

    fn edge(&self) -> AgentSpec {
        AgentSpec::edge("edge", vec![format!("{}:8300", self.server.spec.loopback.0)])
            .with("files: [{ key: web/color, file: color }]")
    }
}

const SAME: (&str, &str) = ("", "");

fn wait_for_color(agent: &Agent, expected: &str) {
    eventually(expected, TIMEOUT, || match fs::read_to_string(agent.path("color")) {
        Ok(color) if color == expected => Ok(()),
        _ => Err(agent.log()),
    });
}

#[test]
fn a_join_is_refused_unless_everything_matches() {
    let setup = Setup::new();
    let (root, other_root) = (tokens().edge.digest().to_string(), "0".repeat(64));
    for (claims, flags, expected) in [
        (("remora-join", "remora"), SAME, "audience"),
        (
            ("shop", "other"),
            ("shop", "other"),
            "no binding rule matches the service account other/web",
        ),
        (SAME, ("p.shop", "q.shop"), "is for the node p.shop, not for q.shop"),
        (("\"pod\"", "\"secret\""), SAME, "not bound to a pod"),
        (("\"exp\"", "\"other\""), SAME, "never expires"),
        (("\"iat\"", "\"iat\":1,\"other\""), SAME, "over 10 minutes ago"),
        (SAME, ("web:1", "db:1"), "to the service account shop/web"),
        (("remora-join", "remora"), ("remora-sidecars", "kubernetes"), "AllowJoin is not set"),
        (SAME, (&root, &other_root), "cluster.login.root is of another cluster"),
        (SAME, ("web:1", "web:8500 --http=127.0.0.1:8500"), "is the port of the service web"),
        (SAME, ("web:1", "web:8500/ --http=127.0.0.1:8500"), "is the port of the service web"),
        (SAME, ("--sidecar", "--role=relay"), "only an edge"),
        (SAME, ("--sidecar", "--data-dir=data"), "cannot be combined with a data_dir"),
    ] {
        setup.sidecar(&setup.jwt(claims), flags).wait_for_log(expected);
    }
    assert!(!setup.remora("members").contains("edge"));
    let login = json!({ "AuthMethod": "remora-sidecars", "BearerToken": setup.jwt(SAME) });
    let response = setup.server.client().post("/v1/acl/login", login.to_string()).unwrap();
    assert!(response.text().contains("creates no tokens"), "{}", response.text());
}

#[test]
fn a_sidecar_has_only_the_services_and_keys_of_its_account() {
    let setup = Setup::new();
    let mut sidecar = setup.sidecar("stale", SAME);
    sidecar.wait_for_log("error parsing token");
    fs::write(sidecar.path("jwt"), setup.jwt(SAME)).unwrap();
    sidecar.wait_ready();
    wait_for_color(&sidecar, "blue");
    let api = sidecar.client().with_token(MANAGEMENT);
    let register =
        |name| api.put("/v1/agent/service/register", json!({ "Name": name }).to_string());
    assert_eq!([register("web"), register("db")].map(|it| it.unwrap().status), [200, 403]);
    sidecar.kill();
    sidecar.spec.extra =
        "files: [{ key: db/password, file: password }, { key: web/color, file: color }]".into();
    sidecar.launch_again();
    sidecar.wait_for_log(r#"do not let it read the key "db/password""#);
    assert!(!sidecar.path("password").exists());
    setup.remora("kubernetes login");
    sidecar.wait_for_log(r#"do not let it read the key "web/color""#);
    sidecar.kill();
    sidecar.launch_again();
    sidecar.wait_for_log("no binding rule matches");
}

#[test]
fn sidecars_rejoin_a_reinstalled_cluster_once_it_is_restored() {
    let mut setup = Setup::new();
    let with_token = AgentSpec { before: r#"cd "$(dirname "$4")""#.to_owned(), ..setup.edge() };
    let sidecars = [
        setup.sidecar(&setup.jwt(SAME), SAME),
        Agent::launch(with_token.with_args(&["--sidecar"])),
    ];
    sidecars.iter().for_each(Agent::wait_ready);
    setup.remora("kubernetes login --namespace shop");
    setup.remora("snapshot save backup");
    // The sidecar gets keys that the backup's rules do not grant.
    setup.remora(LOGIN);
    setup.remora("kv put web/color red");
    wait_for_color(&sidecars[0], "red");
    setup.server.kill();
    fs::remove_dir_all(setup.server.path("data")).unwrap();
    setup.server.start_again();
    sidecars[0]
        .wait_for_log("there is no such auth method; in Kubernetes, `helm upgrade` creates it");
    sidecars[1].wait_for_log("for a restore");
    setup.remora("snapshot restore --if-empty backup");
    sidecars[0].wait_for_log("lacks the policy remora-sidecars_shop_web");
    setup.remora(LOGIN);
    setup.remora("kv put web/color green");
    for sidecar in &sidecars {
        wait_for_color(sidecar, "green");
        sidecar.wait_ready();
    }
    assert!(setup.remora("services web").contains("p.shop"));
}

#[test]
fn a_sidecar_that_reads_no_keys_waits_for_a_restore_only_if_the_cluster_had_keys() {
    for has_keys in [true, false] {
        let mut setup = Setup::without_keys();
        let flags = ("--service=web:1", "--service=client:1");
        let sidecar = setup.sidecar(&setup.jwt(("web", "client")), flags);
        eventually("the join", TIMEOUT, || match setup.remora("services") {
            services if services.contains("client") => Ok(()),
            _ => Err(sidecar.log()),
        });
        if has_keys {
            setup.remora("kv put any key");
            eventually("the revision", TIMEOUT, || {
                let status = sidecar.client().get("/status").unwrap().json();
                (status["revision"] == 2).then_some(()).ok_or(status.to_string())
            });
        }
        setup.server.kill();
        fs::remove_dir_all(setup.server.path("data")).unwrap();
        setup.server.start_again();
        setup.remora(LOGIN);
        if has_keys {
            sidecar.wait_for_log("it lacks data");
            setup.remora("kv put any key");
        }
        sidecar.wait_for_log("were reinstalled");
    }
}

#[test]
fn a_pod_does_not_take_the_node_of_a_host() {
    let setup = Setup::new();
    let host = AgentSpec { name: "p.shop".into(), extra: String::new(), ..setup.edge() };
    Agent::start(host).kill();
    let pod = setup.sidecar(&setup.jwt(SAME), SAME);
    pod.wait_for_log("give each agent its own");
    setup.remora("revoke p.shop --keep-token");
    pod.wait_for_log("revoke --undo p.shop");
    setup.remora("revoke --undo p.shop");
    pod.wait_ready();
}

#[test]
fn a_login_for_all_namespaces_keeps_the_keys_of_each_account() {
    let setup = Setup::new();
    setup.remora("kubernetes login --namespace '*' --keys shop/web=web/");
    wait_for_color(&setup.sidecar(&setup.jwt(SAME), SAME), "blue");
    let other = ("shop", "other");
    setup.sidecar(&setup.jwt(other), other).wait_for_log("do not let it read the key");
}

#[test]
fn with_separate_namespaces_a_pod_registers_only_in_its_own() {
    let setup = Setup::new();
    let register = |namespace: &str, account: &str, service: &str| {
        let jwt = setup.jwt_of(&[("shop", namespace), ("web", account)]);
        let flags = format!("--node=p.{namespace} --namespace={namespace} --service={service}:1");
        setup.sidecar(&jwt, ("--node=p.shop --service=web:1", &flags))
    };
    for admitted in ["--namespace=shop --namespace=default", "--namespace='*'"] {
        setup.remora(&format!("kubernetes login --separate-namespaces {admitted}"));
        for (namespace, account, service) in [
            ("shop", "web", "web--staging"),
            ("shop", "web", "web--default"),
            ("default", "web", "web--shop"),
            ("default", "web--shop", "web--shop"),
            ("shop", "web--a", "web--a--shop"),
        ] {
            let refusal = format!("to the service account {namespace}/{account}");
            register(namespace, account, service).wait_for_log(&refusal);
        }
        for (namespace, name) in [("shop", "web--shop"), ("default", "web")] {
            let mut sidecar = register(namespace, "web", "web");
            sidecar.wait_for_log("do not let it read the key");
            eventually(name, TIMEOUT, || {
                let api = setup.server.client().with_token(MANAGEMENT);
                let rows = api.get(&format!("/v1/catalog/service/{name}")).unwrap().text();
                if rows.contains(&format!("p.{namespace}")) { Ok(()) } else { Err(rows) }
            });
            sidecar.kill();
        }
    }
}

#[test]
fn a_service_with_pods_in_two_namespaces_is_a_warning() {
    let setup = Setup::new();
    setup.remora("kubernetes login --namespace=shop --namespace=staging");
    let problems = || {
        let api = setup.server.client().with_token(MANAGEMENT);
        api.get("/status/problems").unwrap().text()
    };
    let expect = |text: &str| {
        eventually(text, TIMEOUT, || {
            Some(problems()).filter(|it| !it.contains(text)).map_or(Ok(()), Err)
        });
    };
    let _shop = setup.sidecar(&setup.jwt(SAME), SAME);
    expect("no healthy instance");
    assert!(!problems().contains("namespaces"), "{}", problems());

    let _staging = setup.sidecar(&setup.jwt(("shop", "staging")), ("shop", "staging"));
    expect("has instances in the namespaces shop and staging");
}
