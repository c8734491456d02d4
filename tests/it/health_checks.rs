//! Every kind of health check, with an agent itself as the checked app.

use std::fs;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use remora_testkit::{Agent, AgentSpec, Process, eventually, run, run_ok};

use crate::tls::TlsFixture;

const TIMEOUT: Duration = Duration::from_secs(60);

fn register(agent: &Agent, check: &str) -> Result<String, String> {
    let url = format!("http://{}/v1/agent/check/register", agent.spec.loopback.http());
    run("curl", &["-sS", "--fail-with-body", "-X", "PUT", "-d", check, &url])
}

/// Waits until the check has that status. Returns its output.
fn wait_for_status(agent: &Agent, id: &str, status: &str) -> String {
    let url = format!("http://{}/v1/agent/checks", agent.spec.loopback.http());
    let mut output = String::new();
    eventually(&format!("{id} is {status}"), TIMEOUT, || {
        let checks: Value = serde_json::from_str(&run("curl", &["-sS", &url])?).unwrap();
        let check = &checks[id];
        output = check["Output"].as_str().unwrap_or_default().to_owned();
        if check["Status"] == status { Ok(()) } else { Err(check.to_string()) }
    });
    output
}

#[test]
#[ignore = "needs curl"]
fn every_kind_of_check_reports_the_apps_health() {
    let fixture = TlsFixture::new("probed", false);
    let agent = &fixture.agent;
    let ip = agent.spec.loopback.0;
    let (http, https) = (format!("{ip}:8500"), format!("{ip}:8501"));
    let each = |id: &str, more: &str| {
        let check = format!(r#"{{"ID":"{id}","Name":"{id}","Interval":"1s",{more}}}"#);
        register(agent, &check).unwrap();
    };
    each("http", &format!(r#""HTTP":"http://{http}/v1/status/leader""#));
    each("missing", &format!(r#""HTTP":"http://{http}/nowhere""#));
    each("https", &format!(r#""HTTP":"https://{https}/v1/status/leader","TLSSkipVerify":true"#));
    each("stranger", &format!(r#""HTTP":"https://{https}/v1/status/leader""#));
    let named = r#""TLSSkipVerify":true,"TLSServerName":"localhost""#;
    each("named", &format!(r#""HTTP":"https://{https}/v1/status/leader",{named}"#));
    each("tcp", &format!(r#""TCP":"{http}""#));
    each("tls", &format!(r#""TCP":"{https}","TCPUseTLS":true,"TLSSkipVerify":true"#));
    each("udp", &format!(r#""UDP":"{ip}:8600""#));
    each("nobody", &format!(r#""UDP":"{ip}:9""#));
    each("grpc", &format!(r#""GRPC":"{http}""#));
    each("grpcs", &format!(r#""GRPC":"{https}","GRPCUseTLS":true,"TLSSkipVerify":true"#));
    each("service", &format!(r#""GRPC":"{http}/no.such.Service""#));
    each("ping", &format!(r#""H2PING":"{http}","H2PingUseTLS":false"#));
    each("pings", &format!(r#""H2PING":"{https}","TLSSkipVerify":true"#));
    for id in ["http", "https", "named", "tcp", "tls", "udp", "grpc", "grpcs", "ping", "pings"] {
        let output = wait_for_status(agent, id, "passing");
        assert!(!output.is_empty(), "{id}");
    }
    for (id, why) in [
        ("missing", "404 Not Found"),
        ("stranger", "certificate"),
        ("nobody", "connection refused"),
        ("service", "rpc error: code = NotFound"),
    ] {
        // A check is critical before its first run, too, so the output is compared as well.
        eventually(id, TIMEOUT, || {
            let output = wait_for_status(agent, id, "critical");
            if output.contains(why) { Ok(()) } else { Err(output) }
        });
    }
}

#[test]
#[ignore = "needs curl"]
fn exec_checks_run_only_if_the_config_allows_them() {
    let spec = AgentSpec::server("closed");
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mark = dir.path().join("mark");
    let check = format!("exec: [test, -e, {}], interval: 1s", mark.display());
    let services =
        format!("services:\n  - {{ name: web, port: 80, checks: [{{ id: marked, {check} }}] }}");
    let agent = Agent::start(spec.with(&services));
    wait_for_status(&agent, "marked", "warning");
    fs::write(&mark, "").unwrap();
    wait_for_status(&agent, "marked", "passing");
    let script_check = r#"{"ID":"x","Name":"x","Args":["true"],"Interval":"1s"}"#;
    let refused = register(&agent, script_check).unwrap_err();
    assert!(refused.contains("Scripts are disabled on this agent"), "{refused}");
    let open = Agent::start(AgentSpec::server("open").with("exec_checks: true"));
    register(&open, script_check).unwrap();
    wait_for_status(&open, "x", "passing");
}

#[test]
#[ignore = "needs curl, Node.js and OpenSSL"]
fn checks_present_their_own_current_certificate_to_an_app_with_only_http2() {
    let agent = Agent::start(AgentSpec::server("one"));
    let ip = agent.spec.loopback.0;
    let script = format!(
        r#"set -e; new() {{ openssl req -x509 -newkey ed25519 -nodes -subj /CN=$1 -keyout $1.key -out $1.pem $2; }}
        new ca; new probe; new app '-CA ca.pem -CAkey ca.key -addext subjectAltName=IP:{ip} -addext basicConstraints=CA:FALSE'
        echo "check_tls: [{{ service: Web, ca: $PWD/ca.pem, cert: $PWD/probe.pem, key: $PWD/probe.key }},
          {{ check: taken, ca: $PWD/ca.pem, cert: $PWD/app.pem, key: $PWD/app.key }}]" >> remora.yaml
        remora reload"#
    );
    run_ok(&agent, &script);
    let app = format!(
        "const [ca, cert, key] = ['ca.pem', 'app.pem', 'app.key'].map(file => fs.readFileSync(file));
         http2.createSecureServer({{ ca, cert, key, requestCert: true, rejectUnauthorized: false }},
           (request, response) => response.end('from ' + request.socket.getPeerCertificate().subject?.CN)
         ).listen(9443, '{ip}')"
    );
    let _app = Process::spawn(Command::new("node").args(["-e", &app]).current_dir(agent.path("")));
    let expect = |id: &str, status: &str, text: &str| {
        eventually(text, TIMEOUT, || {
            let output = wait_for_status(&agent, id, status);
            if output.contains(text) { Ok(()) } else { Err(output) }
        });
    };
    for (service, id, skip_verify, status, output) in [
        ("web", "verified", false, "passing", "from probe"),
        ("web", "unverified", true, "passing", "from probe"),
        ("other", "stranger", false, "critical", "certificate"),
        ("other", "taken", true, "passing", "from undefined"),
    ] {
        let body = serde_json::json!({ "Name": service, "ID": id, "Check": {
            "CheckID": id, "HTTP": format!("https://{ip}:9443/"), "Interval": "1s", "TLSSkipVerify": skip_verify,
        } });
        agent.client().put("/v1/agent/service/register", body.to_string()).unwrap();
        expect(id, status, output);
    }
    run_ok(&agent, "cp app.pem probe.pem");
    agent.wait_for_log("the last good TLS files stay in use");
    eventually("the warning", TIMEOUT, || {
        let status = run_ok(&agent, "remora status");
        if status.contains("the last good files") { Ok(()) } else { Err(status) }
    });
    expect("verified", "passing", "from probe");
    run_ok(&agent, "cp app.key probe.key");
    expect("verified", "passing", "from app");
    agent
        .client()
        .put("/v1/agent/service/register", r#"{"Name": "other", "ID": "unverified"}"#)
        .unwrap();
    expect("unverified", "passing", "from undefined");
}
