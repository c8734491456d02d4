//! Commands that use TLS at a plain port, or plain HTTP at a TLS port.

use std::fs;

use remora_testkit::run_ok;

use crate::tls::TlsFixture;

/// Each way in which a command reaches the agent. `$at` is the flag with its address.
const COMMANDS: [&str; 29] = [
    "ready $at",
    "leave $at",
    "members $at",
    "status $at",
    "top $at",
    "servers $at",
    "join-token $at",
    "acl token list $at",
    "revoke other $at",
    "services $at",
    "checks $at",
    "lookup web $at",
    "upstreams $at",
    "watch service web $at",
    "register --file service.json $at",
    "deregister web $at",
    "maint $at",
    "reload $at",
    "monitor $at",
    "kv get a $at",
    "kv put a 1 $at",
    "kv watch a $at",
    "kv export $at",
    "lock a $at -- true",
    "elect a $at -- true",
    "snapshot save other.snap $at",
    "snapshot restore backup.snap $at",
    "render template $at",
    "kv ls $at",
];

#[test]
fn every_command_suggests_the_other_scheme() {
    let fixture = TlsFixture::new("mismatch", false);
    let agent = &fixture.agent;
    let ip = agent.spec.loopback.0;
    fs::write(agent.path("service.json"), r#"{"Name": "web"}"#).unwrap();
    fs::write(agent.path("template"), r#"{{ key("a") }}"#).unwrap();
    run_ok(agent, "remora snapshot save backup.snap");
    let mut failures = Vec::new();
    for (address, expected) in [
        (format!("https://{ip}:8500"), format!("TLS on this port: try http://{ip}:8500")),
        (format!("{ip}:8501"), format!("if the port uses TLS, try https://{ip}:8501")),
        (format!("{ip}:8300"), "`cluster.bind` is for agents only".to_owned()),
    ] {
        for command in COMMANDS {
            let command = command.replace("$at", &format!("--http-addr {address}"));
            let output =
                run_ok(agent, &format!("timeout 20 remora {command} 2>&1; echo \"exit $?\""));
            if !output.contains(&expected) || output.ends_with("exit 0\n") {
                failures.push(format!("{command}: {output}"));
            }
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join(""));
}
