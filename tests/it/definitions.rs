//! Consul's service definition files: a directory of them in the config, and `remora register -f`.

use std::fs;
use std::process::Command;

use remora_testkit::{Agent, AgentSpec, paths, run};

#[test]
fn consuls_files_are_registered_from_a_directory_and_by_hand() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    write("consul.hcl", "datacenter = \"dc1\"\nserver = true\n");
    write("agent.json", r#"{"ports":{"dns":53}}"#);
    let mesh = r#"{"service":{"name":"shop","connect":{"sidecar_service":{"proxy":
        {"upstreams":[{"destination_name":"db","local_bind_port":9191}]}}}}}"#;
    let shop = write("shop.json", mesh);
    write("db.json", r#"{"services":[{"name":"db","port":5432},{"name":"cache","port":6379}]}"#);
    write("db-check.hcl", "check {\n  name = \"up\"\n  service_id = \"db\"\n  ttl = \"60s\"\n}\n");
    let service_dir = format!("service_dir: {}", dir.path().display());
    let agent = Agent::start(AgentSpec::server("defined").with(&service_dir));
    let get_json = |path: &str| agent.client().get(path).unwrap().json();
    let services = get_json("/v1/agent/services");
    assert_eq!((&services["db"]["Port"], &services["cache"]["Port"]), (&5432.into(), &6379.into()));
    assert_eq!(get_json("/v1/agent/checks")["up"]["ServiceID"], "db");

    let web = write("web.hcl", "service {\n  name = \"web\"\n  port = 80\n}\n");
    let addr = agent.spec.loopback.http();
    let register =
        |file: &str| run(paths::program(), &["register", "--http-addr", &addr, "-f", file]);
    assert!(register(&web).unwrap().contains("registered web"));
    assert_eq!(get_json("/v1/agent/services")["web"]["Port"], 80);

    let entry = r#"`upstreams: [{ service: "db", listen: "127.0.0.1:9191" }]`"#;
    agent.wait_for_log(entry);
    let config =
        write("remora.conf", &format!("cluster: {{ join: \"localhost:1\" }}\n{service_dir}"));
    for args in [&["register", "--http-addr", &addr, "-f", &shop][..], &["check-config", &config]] {
        let output = Command::new(paths::program()).args(args).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains(entry), "{output:?}");
    }

    let wrong = write("wrong.hcl", "service {\n  name = \"web\"\n  prot = 80\n}\n");
    let error = register(&wrong).unwrap_err();
    assert!(error.contains("wrong.hcl:3: service.prot: unknown key"), "{error}");
}
