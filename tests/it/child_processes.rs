//! Programs that the agent starts: their environment, and the reaping of orphans.

use std::fs;
use std::path::Path;
use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, eventually, tokens};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the config of a service whose check is a shell script.
fn script(check: &str) -> String {
    let check = format!("{{ exec: [sh, -c, {check:?}], interval: 100ms, timeout: 20s }}");
    format!("services: [{{ name: web, checks: [{check}] }}]")
}

#[test]
fn a_program_inherits_the_agents_environment_without_its_secrets() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let output = dir.path().join("said");
    let rendered = dir.path().join("rendered");
    let check = format!(
        "{{ env; echo open files $(ulimit -Sn); grep Sig /proc/self/status; }} > {output}.new; \
         mv {output}.new {output}",
        output = output.display()
    );
    let source = "{{ env('PLAIN') }} {{ env('REMORA_JOIN_TOKEN', 'unset') }} \
                  {{ env('CONSUL_HTTP_TOKEN', 'unset') }} {{ env('REMORA_PASSWORD', 'unset') }}";
    let templates =
        format!("templates: [{{ contents: {source:?}, destination: {} }}]", rendered.display());
    let mut spec = AgentSpec::server("programs").with(&script(&check)).with(&templates);
    spec.before = format!(
        "ulimit -Sn 512; export PLAIN=here REMORA_TOKEN=s1 CONSUL_HTTP_TOKEN=s2 \
         REMORA_PASSWORD=s3 ETCDCTL_USER=root:s4 ETCDCTL_PASSWORD=s5 ETCDCTL_CACERT=ca \
         REMORA_JOIN_TOKEN={}",
        tokens().server.as_str()
    );
    let _agent = Agent::start(spec);
    let output = eventually("the check has run", TIMEOUT, || {
        fs::read_to_string(&output).map_err(|error| error.to_string())
    });
    assert!(output.contains("PLAIN=here\n") && output.contains("open files 512\n"), "{output}");
    assert!(!output.contains("TOKEN") && !output.contains("REMORA_PASSWORD"), "{output}");
    assert!(!output.contains("ETCDCTL_USER") && !output.contains("ETCDCTL_PASSWORD"), "{output}");
    assert!(output.contains("ETCDCTL_CACERT=ca\n"), "{output}");
    // The test process may have inherited ignored signals: a shell's background jobs ignore some.
    // Only signals that are ignored or blocked in addition count.
    let own = fs::read_to_string("/proc/self/status").unwrap();
    for signals in ["SigBlk:\t", "SigIgn:\t"] {
        let mask = |status: &str| {
            let mask = status.split_once(signals).and_then(|(_, mask)| mask.lines().next());
            u64::from_str_radix(mask.unwrap(), 16).unwrap()
        };
        // The C library uses real-time signals itself, which begin at bit 31.
        assert_eq!(mask(&output) & !mask(&own) & 0x7fff_ffff, 0, "{signals}{:x}", mask(&output));
    }
    assert_eq!(fs::read_to_string(rendered).unwrap(), "here unset unset unset");
}

/// The shell starts processes and then executes the agent, which inherits them. In a container the
/// kernel gives all orphans to the first process in the same way.
#[test]
fn orphans_are_reaped_and_checks_keep_their_exit_status() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let [orphans, runs] = ["orphans", "runs"].map(|name| dir.path().join(name));
    let mut spec =
        AgentSpec::server("reaps").with(&script(&format!("echo >> {}; exit 1", runs.display())));
    spec.before =
        format!("for i in $(seq 30); do sleep 0.$i & echo $! >> {}; done", orphans.display());
    let agent = Agent::start(spec);
    let orphans = fs::read_to_string(orphans).unwrap();
    assert_eq!(orphans.lines().count(), 30);
    eventually("all orphans are reaped", TIMEOUT, || {
        let left: Vec<&str> =
            orphans.lines().filter(|pid| Path::new("/proc").join(pid).exists()).collect();
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
    eventually("the check has run often", TIMEOUT, || {
        let runs = fs::read_to_string(&runs).unwrap_or_default().lines().count();
        if runs > 20 { Ok(()) } else { Err(format!("{runs} times")) }
    });
    let log = agent.log();
    assert_eq!(log.matches("the check is now").count(), 1, "it warns from the start on: {log}");
}
