//! Clients keep running while Remora takes over the address of an etcd with TLS and auth.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, run_ok};

use super::{
    CLIENT_TLS, ETCD_TLS, assert_fails, read_keys, spawn, start_etcd, wait_for, write_certificates,
};

/// Writes numbered keys, and logs the number and the time of each acknowledged write.
const WRITER: &str = r#"n=0
until test -e stop; do
    n=$((n + 1))
    "$@" put app/w/$n $n > /dev/null 2>&1 && echo $n $(date +%s%3N)
done
touch stopped"#;

#[test]
#[ignore = "needs etcd"]
fn writers_watchers_and_lock_holders_continue_across_the_switch() {
    let mut agent = Agent::start(AgentSpec::server("one"));
    let ip = agent.spec.loopback.0;
    write_certificates(&agent);
    let public = format!("https://{ip}:2379");
    let private = format!("https://{ip}:12379");
    let etcd = start_etcd(&agent, &public, ETCD_TLS);
    // The common name of the certificate is the user.
    let app = format!("etcdctl --endpoints {public} {CLIENT_TLS} --dial-timeout 60s");
    let setup = format!(
        "set -e; {app} user add root:rpw; {app} user grant-role root root
         {app} user add app --no-password; {app} role add app; {app} user grant-role app app
         {app} role grant-permission app readwrite --prefix app/
         {app} user add reader:pw; {app} role add reader; {app} user grant-role reader reader
         {app} role grant-permission reader read app/w/1
         {app} put secret s; {app} auth enable"
    );
    run_ok(&agent, &setup);

    let _watcher = spawn(&agent, &format!("{app} watch --prefix app/w/ --rev 1"), "events");
    let holder = spawn(&agent, &format!("{app} lock --ttl 60 app/held"), "held");
    fs::write(agent.path("writer.sh"), WRITER).unwrap();
    let _writer = spawn(&agent, &format!("sh writer.sh {app} --command-timeout 1s"), "writes");
    let crashed = spawn(&agent, &format!("{app} lock --ttl 15 app/crashed"), "crashed");
    wait_for(&agent, "grep app/held held && grep app/crashed crashed && grep app/w/ events");

    // Moving etcd to another port stops all writes. One holder ends without releasing its lock.
    drop(etcd);
    drop(crashed);
    let _etcd = start_etcd(&agent, &private, ETCD_TLS);
    let import = format!("remora import etcd --from {private}");
    let variables = "ETCDCTL_CACERT=ca.pem ETCDCTL_CERT=app.pem ETCDCTL_KEY=app.key";
    let report = run_ok(&agent, &format!("{variables} ETCDCTL_USER=root:rpw {import}"));
    assert!(report.contains("no differences"), "{report}");
    agent.kill();
    let [cert, key, ca] = ["server.pem", "server.key", "ca.pem"].map(|name| agent.path(name));
    agent.spec.http = format!(
        "listen: [\"{ip}:8500\", {public:?}], \
         tls: {{ cert: {cert:?}, key: {key:?}, client_ca: {ca:?} }}"
    );
    agent.start_again();
    let before = read_writes(&agent).len();
    wait_for(&agent, &format!("test $(wc -l < writes) -gt {}", before + 2));
    wait_for(&agent, "touch stop && test -e stopped");

    let writes = read_writes(&agent);
    let pause = writes.windows(2).map(|pair| pair[1].1.saturating_sub(pair[0].1)).max().unwrap();
    println!("the writer paused for {pause:?}");
    let stored = run_ok(&agent, &format!("{app} get --prefix app/w/ --keys-only"));
    let stored = written_keys(&stored);
    assert!(writes.iter().all(|(key, _)| stored.contains(key.as_str())), "{writes:?} {stored:?}");

    let last = &writes.last().unwrap().0;
    wait_for(&agent, &format!("grep -e '^{last}$' -e compacted events"));
    let events = fs::read_to_string(agent.path("events")).unwrap();
    assert!(events.contains("compacted") || written_keys(&events) == stored, "{events}");

    // The lock has its holder, who can still release it.
    let _waiter = spawn(&agent, &format!("{app} lock app/held"), "waited");
    wait_for(&agent, &format!("{app} get --prefix app/held --keys-only | grep -c . | grep 2"));
    assert_eq!(fs::read_to_string(agent.path("waited")).unwrap(), "");
    run_ok(&agent, &format!("kill -INT {}", holder.id()));
    wait_for(&agent, "grep app/held waited");

    let reader = format!("{app} --user reader:pw");
    run_ok(&agent, &format!("{reader} get app/w/1"));
    for denied in ["put app/w/1 x", "get app/w/2", "user list"] {
        assert_fails(&agent, &format!("{reader} {denied}"), "permission denied");
    }
    assert_fails(&agent, &format!("{app} get secret"), "permission denied");
    assert_fails(&agent, &format!("{app} --user app:any get app/w/1"), "password");
    let anonymous = format!("etcdctl --endpoints {ip}:8500 --dial-timeout 60s");
    assert_fails(&agent, &format!("{anonymous} get secret"), "user name is empty");
    assert!(read_keys(&agent, &format!("{anonymous} --user root:rpw")).is_array());

    for (flags, expected) in [
        ("--cert app.pem --key app.key", "unknown authority"),
        ("--cacert ca.pem", "--cert"),
        ("--insecure-skip-tls-verify --cert app.pem --key app.key", "the role root"),
        (&format!("{CLIENT_TLS} --user root --password wrong"), "check --user"),
    ] {
        assert_fails(&agent, &format!("{import} {flags}"), expected);
    }

    // The lock of the holder that ended expires with its lease.
    run_ok(&agent, &format!("timeout 60 {app} lock app/crashed true"));
}

/// Returns the key and the time of each acknowledged write.
fn read_writes(agent: &Agent) -> Vec<(String, Duration)> {
    let log = fs::read_to_string(agent.path("writes")).unwrap();
    let parse = |line: &str| {
        let (number, millis) = line.split_once(' ')?;
        Some((format!("app/w/{number}"), Duration::from_millis(millis.parse().ok()?)))
    };
    log.lines().filter_map(parse).collect()
}

fn written_keys(output: &str) -> BTreeSet<&str> {
    output.lines().filter(|line| line.starts_with("app/w/")).collect()
}
