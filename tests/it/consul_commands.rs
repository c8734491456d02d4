//! The command lines of Consul's users, and what the commands report.

use std::time::Duration;

use remora_testkit::{Agent, AgentSpec, eventually, fails, run_ok};

const DEADLINE: Duration = Duration::from_secs(60);

#[test]
fn kv_takes_consuls_flags_and_counts_what_it_deletes() {
    let server = Agent::start(AgentSpec::server("kv"));
    let kv = |arguments: &str| run_ok(&server, &format!("remora kv {arguments}"));
    kv("put -flags=42 app/a -recurse");
    kv("put -base64 app/b/c eA==");
    kv("put -cas -modify-index=0 app/d/");
    assert_eq!(kv("get -recurse app"), "app/a:-recurse\napp/b/c:x\napp/d/:\n");
    assert_eq!(kv("get -keys app/"), "app/a\napp/b/\napp/d/\n");
    assert_eq!(kv("get -keys -separator= app/b"), "app/b/c\n");
    assert_eq!(kv("list"), "app/\n");
    assert_eq!(kv("get -base64 app/b/c"), "eA==\n");
    let details = kv("get -detailed app/a");
    assert!(details.contains("Flags            42\n"), "{details}");
    assert_eq!(fails(&server, "remora kv put -cas -modify-index=0 app/a x").0, Some(1));
    assert_eq!(fails(&server, "remora kv put app/a").0, Some(2));

    let revision = details.lines().find_map(|line| line.strip_prefix("ModifyIndex")).unwrap();
    assert_eq!(fails(&server, "remora kv delete -cas -modify-index=999 app/a").0, Some(1));
    let delete = format!("delete -cas -modify-index {revision} app/a");
    assert_eq!(kv(&delete), "deleted app/a\n");
    for again in [&delete, "delete app/a"] {
        assert_eq!(kv(again), "deleted 0 keys: there is no key \"app/a\"\n");
    }
    kv("export > saved");
    assert_eq!(kv("delete -recurse app/"), "deleted 2 keys with the prefix \"app/\"\n");
    assert_eq!(kv("import @saved"), "imported 2 keys\n");
    assert_eq!(run_ok(&server, "remora lock -n=2 job printf %s -token=x"), "-token=x");
}

#[test]
fn services_are_registered_by_flags_and_commands_report_their_effect() {
    let server = Agent::start(AgentSpec::server("flags"));
    let remora = |arguments: &str| run_ok(&server, &format!("remora {arguments}"));
    // A released build appends its commit.
    let version = remora("version");
    assert!(version.starts_with(remora("--version").trim_end()), "{version}");
    let register = "services register -name=web -id='web 1' -port 80 -address=192.0.2.1 \
                    -tag=a -tag=b -meta=zone=x=y -check-ttl=1d";
    assert_eq!(
        remora(register),
        "registered web 1 with 1 check; remove it with `remora deregister 'web 1'`\n"
    );
    assert!(remora(register).starts_with("registered web 1 again"));
    let listed: String = remora("services web --json").split_whitespace().collect();
    for field in [r#""Port":80"#, "192.0.2.1", r#"["a","b"]"#, r#""zone":"x=y""#] {
        assert!(listed.contains(field), "{field}: {listed}");
    }
    for wrong in ["--port 80", "--name a file", "--name a --check-interval 1s", ""] {
        assert_eq!(fails(&server, &format!("remora register {wrong}")).0, Some(2), "{wrong}");
    }
    assert_eq!(remora("services deregister -id='web 1'"), "deregistered web 1 and its 1 check\n");
    let (code, why) = fails(&server, "remora deregister 'web 1'");
    assert!(code == Some(1) && why.contains("no instance \"web 1\""), "{why}");

    run_ok(&server, "echo 'name: db' > db.yaml; remora services register db.yaml");
    assert_eq!(remora("services deregister db.yaml"), "deregistered db\n");
    assert!(fails(&server, "remora force-leave flags").1.contains("is alive"));
    assert!(fails(&server, "remora force-leave nope").1.contains("`remora members`"));
    assert!(fails(&server, "remora members -status=alive").1.contains("STATUS column"));
    assert!(fails(&server, "remora lock --ttl 500000000000s l -- true").1.contains("more than"));
    remora("register --name cache");
    assert_eq!(remora("drain"), "drained 1 instance: it was sent to all agents\n");
    assert_eq!(
        remora("leave"),
        "the agent is shutting down, and takes 1 instance out of service\n"
    );
}

#[test]
fn commands_about_another_node_report_what_happened() {
    let server = Agent::start(AgentSpec::server("hub"));
    let spec = AgentSpec::edge("rim", vec![server.spec.loopback.peer()]);
    let mut edge = Agent::start(spec.with("services: [{name: db, port: 1}]"));
    run_ok(&edge, "remora register --name web; remora register --name api");
    for name in ["db", "web", "api"] {
        let list = format!("remora services {name} 2>&1 || true");
        eventually("the instance", DEADLINE, || {
            let listed = run_ok(&server, &list);
            if listed.contains("rim") { Ok(()) } else { Err(listed) }
        });
    }
    assert!(fails(&server, "remora deregister db").1.contains("in the config of rim"));
    assert!(fails(&server, "remora maint -enable -service db").1.contains("on the node rim"));
    assert!(fails(&server, "remora deregister web").1.contains("add --any-node"));
    let report = run_ok(&server, "remora deregister web --any-node");
    assert_eq!(report, "deregistered web on the node rim\n");
    let twice = "remora register --name job --check-ttl 1m; remora register --name job";
    assert!(run_ok(&server, twice).contains("again with 1 check (1 kept from before)"));
    assert!(run_ok(&edge, "remora deregister db").contains("returns at the next reload"));

    let address = edge.spec.loopback.http();
    let why = fails(&edge, &format!("remora servers -http-addr={address} -token=SECRET")).1;
    assert!(why.contains("`remora servers --http-addr ") && !why.contains("SECRET"), "{why}");

    edge.kill();
    let report = eventually("the removal", DEADLINE, || {
        let report = run_ok(&server, "remora force-leave rim 2>&1 || true");
        if report.contains("is alive") { Err(report) } else { Ok(report) }
    });
    assert!(report.contains("`remora force-leave --prune rim"), "{report}");
}
