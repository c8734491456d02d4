//! DNS on port 53: lookups by the C library, and the error if the agent may not bind the port.

use std::fs;
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, eventually, paths, run, sandbox};

#[test]
#[ignore = "needs namespaces"]
fn the_bind_error_names_the_missing_capability() {
    if !sandbox::enter() {
        return;
    }
    // In the sandbox port 53 is privileged, whatever this machine's setting is.
    let dir = tempfile::tempdir().unwrap();
    let no_capabilities = ["--inh-caps=-all", "--bounding-set=-all"];
    let agent = [
        paths::program(),
        "agent",
        "--data-dir",
        dir.path().to_str().unwrap(),
        "--dns",
        "127.0.0.1:53",
    ];
    let error = run("setpriv", &[&no_capabilities[..], &agent].concat()).unwrap_err();
    assert!(error.contains("dns.listen: cannot listen on 127.0.0.1:53"), "{error}");
    assert!(error.contains("CAP_NET_BIND_SERVICE"), "{error}");
}

#[test]
#[ignore = "needs namespaces"]
fn the_c_library_resolves_services_and_forwarded_names() {
    if !sandbox::enter() {
        return;
    }
    // The C library looks up IPv4 addresses only on a host that has one besides 127.0.0.1.
    run("ip", &["address", "add", "192.0.2.1/32", "dev", "lo"]).unwrap();
    // The other names are served by a second agent with another domain.
    let others = Agent::start(AgentSpec::server("n2").with_dns("domains: [others.test]"));
    let register = |agent: &Agent, name: &str, address: &str| {
        let body = format!(
            "{{\"Node\": \"far\", \"Address\": \"{address}\", \
             \"Service\": {{\"Service\": \"{name}\", \"Port\": 80}}}}"
        );
        let answer = agent.client().put("/v1/catalog/register", body).unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
    };
    register(&others, "shop", "10.5.5.5");
    let forward = format!("forward: [\"{}:8600\"]", others.spec.loopback.0);
    let spec = AgentSpec::server("n1").with_dns(&forward);
    let at = format!("{}:53", spec.loopback.0);
    let agent = Agent::start(spec.with_args(&["--dns", &at]));
    register(&agent, "web", "10.4.4.4");
    // The `resolv.conf` of docs/guides/dns.md, with another address.
    let resolv = agent.path("resolv.conf");
    let text = format!("nameserver {}\nsearch service.remora\n", agent.spec.loopback.0);
    fs::write(&resolv, text).unwrap();
    let script = format!(
        "mount --bind {} /etc/resolv.conf && getent ahostsv4 web && \
         getent ahostsv4 web.service.consul && getent ahostsv4 shop.service.others.test && \
         getent hosts 10.4.4.4",
        resolv.display()
    );
    let found = eventually("names are found", Duration::from_secs(60), || {
        run("unshare", &["--mount", "sh", "-c", &script])
    });
    assert_eq!(found.matches("10.4.4.4").count(), 7, "{found}");
    assert_eq!(found.matches("10.5.5.5").count(), 3, "{found}");
    assert!(found.contains("far.node.dc1.remora"), "{found}");
}
