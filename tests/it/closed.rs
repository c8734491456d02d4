//! Servers whose config closes the cluster, with credentials in files as Kubernetes mounts them.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};

use tempfile::TempDir;

use remora_testkit::{Agent, AgentSpec, dig, fails, run_ok};

const TOKEN: &str = "0b1d6f1e-52c7-4a0e-9d53-7c1f3a9e8b24";
const AS_ROOT: &str = "export REMORA_USER=root REMORA_PASSWORD='two words';";

/// A mounted Secret: links to files that everybody may read, and that end with a line break.
struct Secrets(TempDir);

impl Secrets {
    fn mount() -> Secrets {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("..data")).unwrap();
        for (name, value) in [("token", TOKEN), ("password", "two words")] {
            let file = dir.path().join("..data").join(name);
            fs::write(&file, format!("{value}\n")).unwrap();
            fs::set_permissions(&file, Permissions::from_mode(0o444)).unwrap();
            symlink(format!("..data/{name}"), dir.path().join(name)).unwrap();
        }
        Secrets(dir)
    }

    fn acl(&self) -> String {
        let file = self.0.path().join("token");
        format!(
            "acl: {{ enabled: true, anonymous_lookups: true, management_token_file: {file:?} }}"
        )
    }

    fn etcd(&self) -> String {
        format!("etcd: {{ root_password_file: {:?} }}", self.0.path().join("password"))
    }
}

fn server() -> AgentSpec {
    AgentSpec { in_memory: true, ..AgentSpec::server("server") }
}

#[track_caller]
fn assert_closed(agent: &Agent) {
    for path in ["/v1/acl/bootstrap", "/v1/kv/a"] {
        let answer = agent.client().put(path, "").unwrap();
        assert!([401, 403].contains(&answer.status), "{path}: {}", answer.text());
    }
    assert_eq!(fails(agent, "remora join-token --role server").0, Some(1));
}

#[test]
#[ignore = "needs dig and etcdctl"]
fn a_new_cluster_allows_only_lookups_without_credentials() {
    let secrets = Secrets::mount();
    let spec = server().with(&secrets.acl()).with(&secrets.etcd());
    let server = Agent::start(spec.with("services: [{ name: web, port: 80 }]"));
    assert_closed(&server);
    assert_eq!(
        server.client().get("/v1/catalog/service/web").unwrap().json()[0]["ServicePort"],
        80
    );
    assert_eq!(dig(server.spec.loopback.0, "web.service.consul", "A").len(), 1);
    run_ok(&server, &format!("REMORA_TOKEN={TOKEN} remora join-token --role server"));
    let etcdctl = "etcdctl --endpoints $REMORA_HTTP_ADDR --dial-timeout 60s --command-timeout 60s \
                   --user 'root:two words'";
    run_ok(&server, &format!("{etcdctl} put a 1 && {etcdctl} user add bob:b"));
    assert!(!server.log().contains(TOKEN) && !server.log().contains("two words"));
}

#[test]
fn an_open_cluster_closes_and_its_backup_does_not_open_it_again() {
    let secrets = Secrets::mount();
    let as_manager = format!("export REMORA_TOKEN={TOKEN};");
    for (config, login) in [(secrets.acl(), as_manager.as_str()), (secrets.etcd(), AS_ROOT)] {
        let mut server = Agent::start(server());
        // The credentials do no harm while the cluster is open.
        run_ok(
            &server,
            &format!("{login} remora kv put a saved && remora snapshot save open.snap"),
        );
        server.stop();
        server.spec = server.spec.clone().with(&config);
        server.start_again();
        assert_closed(&server);
        run_ok(
            &server,
            &format!("{login} remora kv put a new && remora snapshot restore open.snap"),
        );
        assert_closed(&server);
        assert_eq!(run_ok(&server, &format!("{login} remora kv get a")).trim(), "saved");
    }
}

#[test]
fn a_restart_reports_changed_credentials_and_does_not_undo_them() {
    let secrets = Secrets::mount();
    let mut server = Agent::start(server().with(&secrets.acl()).with(&secrets.etcd()));
    let manager = server.client().with_token(TOKEN);
    let body = r#"{"Policies": [{"Name": "global-management"}]}"#;
    let next = manager.put("/v1/acl/token", body).unwrap().json();
    let next = server.client().with_token(next["SecretID"].as_str().unwrap());
    let first = manager.get("/v1/acl/token/self").unwrap().json();
    let path = format!("/v1/acl/token/{}", first["AccessorID"].as_str().unwrap());
    assert_eq!(next.delete(&path).unwrap().status, 200);
    let changed = next.post("/v3/auth/user/changepw", r#"{"name": "root", "password": "new"}"#);
    assert_eq!(changed.unwrap().status, 200);
    server.stop();
    fs::remove_file(server.path("log")).unwrap();
    server.start_again();
    server.wait_for_log("acl.management_token_file has no management token");
    server.wait_for_log("etcd.root_password_file does not have root's password");
    assert!(next.get("/status").unwrap().text().contains("acl.management_token_file"));
    assert_eq!(manager.get("/v1/acl/tokens").unwrap().status, 403);
    let (_, error) = fails(&server, &format!("{AS_ROOT} remora kv get a"));
    assert!(error.contains("password is wrong"), "{error}");
}
