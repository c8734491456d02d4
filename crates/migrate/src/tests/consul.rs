//! Whole configs of Consul agents.

use super::{Output, directory, migrate};

pub(super) fn agent(hcl: &str) -> Output {
    migrate(&directory(&[("consul.hcl", hcl)]), &["consul.hcl"])
}

fn assert_lines(output: &Output, expected: &[&str]) {
    for line in expected {
        assert!(output.lines.iter().any(|it| it == line), "{line}\n{}", output.yaml);
    }
}

#[test]
fn a_directory_is_merged_as_consul_merges_it() {
    let base = r#"
        datacenter = "old"
        client_addr = "0.0.0.0"
        retry_join = ["10.0.0.1:8301", "provider=aws secret_access_key=hunter2"]
        encrypt = "hunter2"
        node_meta { Rack = "r1" }
        acl { enabled = true tokens { initial_management = "hunter2" } }
        tls { defaults { ca_file = "/ca" cert_file = "/cert" key_file = "/key" verify_incoming = true } }
    "#;
    let server = r#"{
        "datacenter": "eu", "server": true, "bootstrap_expect": 5, "bind_addr": "10.0.0.2",
        "retry_join": ["fd00::3", "s4.example"], "node_meta": {"row": "7"},
        "acl": {"default_policy": "deny"}, "ports": {"http": -1, "https": 8501}
    }"#;
    let dir = directory(&[
        ("d/a.hcl", base),
        ("d/b.json", server),
        ("d/consul.env", "A=b"),
        ("d/old/c.hcl", "server = false"),
    ]);
    let output = migrate(&dir, &["d"]);
    assert_lines(
        &output,
        &[
            "datacenter: eu",
            "role: server",
            r#"bind: "10.0.0.2:8300""#,
            r#"join: ["10.0.0.1:8300", "[fd00::3]:8300", "s4.example:8300"]"#,
            "expect: 5",
            "voters: 5",
            "Rack: r1",
            r#"row: "7""#,
            "default_policy: deny",
            r#"listen: ["https://0.0.0.0:8501"]"#,
            "tls: { cert: /cert, client_ca: /ca, key: /key }",
            r#"block: ["/v1/acl/bootstrap"]"#,
        ],
    );
    for key in ["d/consul.env", "d/old", "datacenter", "encrypt", "retry_join"] {
        assert!(output.noted.iter().any(|noted| noted == key), "{key}\n{}", output.yaml);
    }
    assert!(!output.yaml.contains("hunter2"), "{}", output.yaml);
}

#[test]
fn only_a_server_that_bootstrapped_alone_has_no_server_to_join() {
    for (hcl, role, joins) in [
        ("datacenter = \"a\"", "edge", true),
        ("bootstrap_expect = 1", "edge", true),
        ("bootstrap = true server = false", "edge", true),
        ("retry_join = [\"provider=gce\"]", "edge", true),
        ("server = true read_replica = true", "edge", true),
        ("server = true", "server", true),
        ("server = true bootstrap_expect = 3", "server", true),
        ("server = true bootstrap_expect = 1 retry_join = [\"a\"]", "server", false),
        ("server = true bootstrap = true", "server", false),
    ] {
        let output = agent(hcl);
        assert_lines(&output, &[&format!("role: {role}")]);
        assert_eq!(!output.config.cluster.join.is_empty(), joins, "{hcl}");
    }
}

#[test]
fn the_result_is_never_more_open() {
    let https = "ports { http = -1 https = 1 } cert_file = \"/c\" key_file = \"/k\"";
    let public = "client_addr = \"0.0.0.0\"";
    let loopback = r#"listen: ["127.0.0.1:8500"]"#;
    let mutual = "tls: { cert: /c, client_ca: /a, key: /k }";
    for (base, hcl, expected) in [
        ("", "server = false", loopback),
        ("", "server = false", "ui: false"),
        ("", "acl_datacenter = \"a\" acl_default_policy = \"deny\"", "default_policy: deny"),
        ("", "acl { enabled = \"yes\" default_policy = \"Deny\" }", "default_policy: deny"),
        ("", "server = true bind_addr = \"{{ GetPrivateIP }}\"", r#"bind: "127.0.0.1:8300""#),
        ("", "client_addr = \"{{ GetPrivateIP | exclude 0.0.0.0 }}\"", loopback),
        ("", "addresses { http = \"unix:///s\" } unix_sockets { mode = \"0600\" }", "listen: []"),
        (public, "addresses { http = \"127.0.0.1\" }", loopback),
        (public, "http_config { allow_write_http_from = [\"127.0.0.0/8\"] }", loopback),
        (public, "http_config { block_endpoints = [\"/v1/kv\"] }", loopback),
        (public, "http_config { block_endpoints = [\"/v1\"] }", r#"block: ["/v1/"]"#),
        (https, "verify_incoming_https = true ca_file = \"/a\"", mutual),
        (https, "tls { https { verify_incoming = true } defaults { ca_file = \"/a\" } }", mutual),
        (https, "verify_incoming = true ca_path = \"/a\"", "listen: []"),
    ] {
        assert_lines(&agent(&format!("{base}\n{hcl}")), &[expected]);
    }
    assert!(!agent("enable_local_script_checks = true").config.exec_checks);
}

#[test]
fn values_that_the_agent_rejects_are_reported() {
    for (hcl, key) in [
        ("node_name = \"a b\"", "node_name"),
        ("node_id = \"7\"", "node_id"),
        ("recursors = [\"dns.example\"]", "recursors"),
        ("limits { kv_max_value_size = 999999999 }", "limits.kv_max_value_size"),
        ("ports { http = 70000 }", "ports.http"),
        ("session_ttl_min = \"48h\"", "session_ttl_min"),
        ("server = true bootstrap_expect = 100", "bootstrap_expect"),
    ] {
        assert!(agent(hcl).noted.iter().any(|noted| noted == key), "{hcl}");
    }
}

#[test]
fn a_service_is_translated_with_all_its_checks_or_reported() {
    let output = agent(
        r#"
        service {
          name = "web" port = 80 token = "hunter2" namespace = "default"
          check {
            http = "https://me:hunter2@localhost/?a=b&token=hunter2" interval = "5s"
            header { Authorization = ["hunter2"] }
          }
          connect { sidecar_service { proxy {
            upstreams = [{ destination_name = "db" local_bind_port = 9191 }]
          } } }
        }
        services { name = "script" check { args = ["/bin/true"] interval = "5s" } }
        services { name = "proxy" kind = "connect-proxy" }
        services { name = "docker" }
        checks = [
          { name = "beat" service_id = "web" ttl = "90s" },
          { name = "disk" ttl = "1m" },
          { name = "d" service_id = "docker" docker_container_id = "c" interval = "5s" },
        ]"#,
    );
    let [web] = &output.config.services[..] else { panic!("{}", output.yaml) };
    assert_eq!((&*web.def.name, web.def.port, web.checks.len()), ("web", 80, 2));
    for expected in [
        r#"`upstreams: [{ service: "db", listen: "127.0.0.1:9191" }]`"#,
        "https://REDACTED@localhost/?a=b&token=REDACTED",
        "service.token: ",
        "service.namespace: ",
        "services.kind: ",
        "\"script\" is left out",
        "\"docker\" is left out",
        "checks:\n  - name: disk",
    ] {
        assert!(output.yaml.contains(expected), "{expected}\n{}", output.yaml);
    }
    assert!(!output.yaml.contains("hunter2"), "{}", output.yaml);
}

#[test]
fn credentials_in_a_script_check_are_not_printed() {
    let output = agent(
        r#"enable_local_script_checks = true
        service { name = "db" check { interval = "5s" args = [
          "c", "--password", "hunter2", "--token=hunter2", "c -H 'Authorization: Bearer hunter2'"
        ] } }"#,
    );
    assert_eq!(output.config.services.len(), 1);
    assert!(!output.yaml.contains("hunter2"), "{}", output.yaml);
}

#[test]
fn an_agent_and_its_templates_become_one_config() {
    let template = "template { contents = \"a\" destination = \"/tmp/a\" }";
    let dir = directory(&[("agent.hcl", "node_name = \"a\""), ("template.hcl", template)]);
    let output = migrate(&dir, &["agent.hcl", "template.hcl"]);
    assert_lines(&output, &["role: edge", "destination: /tmp/a"]);
}

#[test]
fn only_checks_whose_id_a_later_one_has_are_renamed() {
    let output = agent(
        r#"services { name = "a" check { id = "up" ttl = "1m" } }
        services { name = "b" check { id = "up" ttl = "1m" } }
        services { name = "c" check { id = "up-2" ttl = "1m" } }
        services { name = "d" check { ttl = "1m" } }
        services { name = "left-out" check { id = "up" args = ["/bin/true"] interval = "5s" } }
        checks = [{ name = "service:d" ttl = "1m" }]"#,
    );
    let ids: Vec<&str> =
        output.config.services.iter().map(|service| &*service.checks[0].id).collect();
    assert_eq!(ids, ["up-3", "up", "up-2", "service:d-2"], "{}", output.yaml);
    assert_eq!(output.notes.iter().filter(|note| note.contains("renamed")).count(), 2);
}

#[test]
fn a_service_with_two_checks_of_one_id_is_not_left_out() {
    let output = agent(
        r#"services { name = "a" checks = [{ id = "up" ttl = "1m" }, { id = "up" ttl = "2m" }] }"#,
    );
    let ids: Vec<&str> = output.config.services[0].checks.iter().map(|check| &*check.id).collect();
    assert_eq!(ids, ["up-2", "up"]);
    assert!(
        output.notes.iter().any(|note| note.contains("its app must report")),
        "{:?}",
        output.notes
    );
}
