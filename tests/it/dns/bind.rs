//! The forwarder beside BIND's, both in front of an authoritative BIND.

use std::fmt::Write as _;
use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, Process, eventually, run, run_ok, sandbox};

const SOURCE: &str = "192.0.2.1";
const BIND: &str = "192.0.2.2";
const REMORA: &str = "127.0.0.53";
const LONG: &str = "orders-production-west.private.database";

const RESOLVE: &str = r#"#include <netdb.h>
#include <stdio.h>
int main(int argc, char **argv) {
    for (int i = 1; i < argc; i++) {
        struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *found;
        int count = getaddrinfo(argv[i], 0, &hints, &found);
        for (; count >= 0 && found; found = found->ai_next) count++;
        printf("%d ", count);
    }
}"#;

fn zone() -> String {
    let mut zone = format!(
        "$TTL 1000\n@ SOA ns admin 1 1d 1d 1w 500\n@ NS ns\nns A {SOURCE}\nhost A 10.0.0.1\n\
         host AAAA fd00::1\nzero 0 A 10.0.0.2\nalias 2000 CNAME host\ndangling CNAME missing\n\
         mail MX 1 host\n_a._tcp SRV 1 1 80 host\nold DNAME wild\n*.wild A 10.0.0.3\n\
         odd TYPE999 \\# 2 c00c\nweb HTTPS 1 host alpn=h2\nchain CNAME 0.{LONG}\n8.{LONG} A 10.0.0.4\n"
    );
    for n in 0..8 {
        writeln!(zone, "{n}.{LONG} CNAME {}.{LONG}\ntext TXT {n:0200}", n + 1).unwrap();
    }
    for (name, count) in [("fits", 28), ("many", 40)] {
        (0..count).for_each(|n| writeln!(zone, "{name} A 10.1.0.{n}").unwrap());
    }
    zone
}

fn start_bind(agent: &Agent, ip: &str, zone: &str) -> Process {
    run("ip", &["address", "add", ip, "dev", "lo"]).unwrap();
    let config = format!(
        "options {{ listen-on {{ {ip}; }}; listen-on-v6 {{ none; }}; pid-file none; \
         session-keyfile none; dnssec-validation no; minimal-responses yes; allow-query {{ any; }}; }};\n\
         controls {{}};\nzone shop.example {{ {zone} }};"
    );
    fs::write(agent.path(ip), config).unwrap();
    let mut command = Command::new("named");
    command.args(["-g", "-n1", "-c"]).arg(agent.path(ip)).current_dir(agent.path(""));
    let process = Process::spawn(command.stdout(Stdio::null()));
    eventually("BIND answers", Duration::from_secs(60), || {
        let answer = run("dig", &[&format!("@{ip}"), "ns.shop.example"])?;
        if answer.contains("NOERROR") { Ok(()) } else { Err(answer) }
    });
    process
}

/// Returns the status and the records of an answer, and its size.
fn query(server: &str, question: &str, transport: &str) -> (Vec<String>, u32) {
    let (name, kind) = question.split_once(' ').unwrap();
    let name = format!("{name}.shop.example");
    let text = run("dig", &[&format!("@{server}"), &name, kind, transport, "+ignore", "+nocookie"])
        .unwrap();
    let after = |label| text.split_once(label).unwrap().1.split([',', ';', '\n']).next().unwrap();
    if after("flags:").contains("tc") {
        return (vec!["truncated".to_owned()], 0);
    }
    let mut lines = vec![after("status: ").to_owned()];
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with(';')) {
        let mut words: Vec<_> = line.split_whitespace().collect();
        // Each cache counts down by itself.
        let ttl = words.remove(1).parse::<u32>().unwrap().next_multiple_of(500);
        lines.push(format!("{} {ttl}", words.join(" ").to_lowercase()));
    }
    lines.sort();
    (lines, after("rcvd: ").parse().unwrap())
}

#[test]
#[ignore = "needs namespaces, BIND, dig and musl-gcc"]
fn forwarded_answers_equal_binds_and_resolve_with_musl_and_glibc() {
    if !sandbox::enter() {
        return;
    }
    let spec = AgentSpec::server("n1").with_dns(&format!("forward: ['{SOURCE}:53']"));
    let agent = Agent::start(spec.with_args(&["--dns", &format!("{REMORA}:53")]));
    fs::write(agent.path("zone"), zone()).unwrap();
    let _source = start_bind(&agent, SOURCE, "type primary; file \"zone\";");
    let _bind = start_bind(
        &agent,
        BIND,
        &format!("type forward; forward only; forwarders {{ {SOURCE}; }};"),
    );
    let questions = "host A,HoSt AAAA,host MX,zero A,missing A,wild A,alias A,alias MX,alias CNAME,\
        dangling A,mail MX,_a._tcp SRV,a.old A,odd TYPE999,web HTTPS,chain A,text TXT,fits A,many A";
    for question in questions.split(',') {
        for transport in ["+noedns", "+edns", "+tcp"] {
            let [source, bind, ours] =
                [SOURCE, BIND, REMORA].map(|at| query(at, question, transport));
            assert_eq!(ours.0, bind.0, "{question} {transport}");
            assert!(ours.1 <= source.1, "{question} {transport}: {ours:?} {source:?}");
        }
    }
    fs::write(agent.path("resolve.c"), RESOLVE).unwrap();
    for compiler in ["gcc", "musl-gcc"] {
        let script = format!(
            "{compiler} resolve.c && echo nameserver {REMORA} > resolv.conf && unshare --mount bash -c \
             'mount --bind resolv.conf /etc/resolv.conf && ./a.out {{alias,chain,fits,missing}}.shop.example'"
        );
        assert_eq!(run_ok(&agent, &script), "2 1 28 -2 ", "{compiler}");
    }
}
