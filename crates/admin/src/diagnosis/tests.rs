//! Tests of the diagnosis, on a cluster of the servers n1 to n3 and the edge n4.

use serde_json::{Value, json};

use remora_admin_api::{AgentStatus, Kind, Level, Problem, Report};
use remora_model::Health;

use super::*;

fn status(dead: &[u64], overrides: Value) -> AgentStatus {
    let member = |id: u64| {
        let role = if id < 4 { "server" } else { "edge" };
        json!({ "id": id, "name": format!("n{id}"), "role": role, "alive": !dead.contains(&id) })
    };
    let members: Vec<Value> = (1..=4).map(member).collect();
    let mut page = json!({ "node": "n1", "id": 1, "role": "server", "leader": 1, "board": [],
                           "voters": [1, 2, 3], "members": members, "size": 10, "quota": 100 });
    for (field, value) in overrides.as_object().expect("an object") {
        page[field] = value.clone();
    }
    serde_json::from_value(page).expect("a status")
}

fn failure(status: Health, output: &str) -> Failure {
    Failure { status, check: "probe".to_owned(), output: output.to_owned() }
}

/// A service with critical instances on nodes, each with the output of its own check if that fails.
fn service(name: &str, passing: usize, critical: &[(&str, Option<&str>)]) -> Service {
    let instance = |(node, output): &(&str, Option<&str>)| FailingInstance {
        node: (*node).to_owned(),
        own_failure: output.map(|output| failure(Health::Critical, output)),
    };
    let failing: Vec<_> = critical.iter().map(instance).collect();
    Service {
        name: name.to_owned(),
        passing,
        critical: failing.len(),
        failing,
        ..Service::default()
    }
}

fn catalog(failed_nodes: &[&str], services: Vec<Service>) -> Catalog {
    let node = |name: &&str| ((*name).to_owned(), failure(Health::Critical, "down"));
    Catalog { nodes: failed_nodes.iter().map(node).collect(), services, ..Catalog::default() }
}

fn entry(subject: &str, level: &str) -> Value {
    json!({ "subject": subject, "level": level, "text": "text" })
}

fn run(status: &AgentStatus, catalog: &Catalog) -> Report {
    diagnose(status, catalog, SystemTime::UNIX_EPOCH)
}

/// Returns a line for each problem, with effects indented.
fn outline(report: &Report) -> Vec<String> {
    let line = |indent: &str, problem: &Problem| {
        format!("{indent}{} {} [{}]", problem.level.as_str(), problem.title(), problem.output)
    };
    let mut lines = Vec::new();
    for cause in &report.problems {
        lines.push(line("", cause));
        lines.extend(cause.effects.iter().map(|effect| line("  ", effect)));
    }
    lines
}

#[test]
fn a_healthy_cluster_has_no_problems_unless_some_may_be_hidden() {
    let board = [entry("http/insecure/0.0.0.0:8500", "warning"), entry("files/a", "ok")];
    let healthy = status(&[], json!({ "board": board }));
    let report = run(&healthy, &catalog(&[], vec![service("web", 2, &[])]));
    assert_eq!((report.verdict, report.complete), (Level::Passing, true));
    assert_eq!(report.headline, "No problems");

    let without_agent = run(&status(&[], json!({ "board": null })), &Catalog::default());
    let filtered = run(&healthy, &Catalog { is_filtered: true, ..Catalog::default() });
    for report in [without_agent, filtered] {
        assert_eq!((report.headline.as_str(), report.complete), ("No visible problems", false));
    }
}

#[test]
fn a_dead_node_of_any_kind_comes_first_with_what_it_took_down() {
    for (node, dead, summary) in [
        ("n3", &[3][..], "server is unreachable; if one more server fails, writes fail"),
        ("n4", &[4], "edge is unreachable"),
        ("external", &[], "check \"probe\" has the status critical"),
    ] {
        let status = status(dead, json!({ "board": [entry("proxy/v1.DB", "warning")] }));
        let services = vec![
            service("api", 0, &[("n1", Some("refused"))]),
            service("cache", 1, &[(node, None)]),
            service("consul", 2, &[(node, None)]),
            service("db", 0, &[(node, None), (node, Some("timeout"))]),
        ];
        let report = run(&status, &catalog(&[node], services));
        assert_eq!(
            outline(&report),
            [
                format!("critical node {node}: {summary} [down]").as_str(),
                "  critical service db: no healthy instance [down]",
                "  critical upstream v1.DB: text []",
                "  warning service cache: 1 of 2 instances critical [down]",
                "critical service api: no healthy instance [refused]",
            ]
        );
        assert!(report.headline.starts_with(&format!("Node {node} is ")), "{}", report.headline);
        assert!(report.headline.ends_with(" (4 critical, 1 warning)"), "{}", report.headline);
    }
}

#[test]
fn a_node_does_not_hide_a_failure_that_it_does_not_explain() {
    let web = service("web", 0, &[("n4", None), ("n2", Some("refused"))]);
    let mut catalog = catalog(&["n4"], vec![web]);
    catalog.nodes.insert("n2".to_owned(), failure(Health::Warning, "disk"));
    assert_eq!(
        outline(&run(&status(&[4], json!({})), &catalog)),
        [
            "critical node n4: edge is unreachable [down]",
            "  critical service web: no healthy instance [down]",
            "critical service web: no healthy instance [refused]",
            "warning node n2: check \"probe\" has the status warning [disk]",
        ]
    );
}

#[test]
fn an_outage_is_the_headline() {
    let conflict = json!({ "board": [entry("cluster/name", "failed")] });
    for (dead, overrides, headline, nodes) in [
        (&[2, 3][..], json!({ "leader": null }), "No quorum: 1 of 3 servers alive", 2),
        (&[2, 3], json!({}), "No quorum: 1 of 3 servers alive", 2),
        (&[], json!({ "leader": null }), "No leader", 0),
        (&[], json!({ "leader": null, "members": [] }), "No leader", 0),
        (&[1, 2, 3], json!({ "role": "edge" }), "This agent cannot reach any server", 0),
        (&[1, 2, 3], json!({ "id": 0 }), "This agent has not joined its cluster", 0),
        (&[1, 2, 3], conflict, "This agent's node name is in use", 0),
    ] {
        let failing = catalog(&[], vec![service("db", 0, &[("n1", Some("refused"))])]);
        let report = run(&status(dead, overrides), &failing);
        assert_eq!((report.headline.as_str(), report.problems[0].kind), (headline, Kind::Cluster));
        assert_eq!(report.problems.len(), nodes + 2, "{:?}", outline(&report));
        assert_eq!(report.problems[0].advice.contains("recover"), nodes > 0, "{headline}");
    }
}

#[test]
fn a_server_without_a_leader_blames_its_own_disk() {
    let mut status = status(&[], json!({ "leader": null }));
    status.members[0].fault = Some(remora_model::ServerFault::DiskFull);
    let report = run(&status, &catalog(&[], vec![]));
    assert_eq!(report.headline, "This server cannot follow a leader");
    assert_eq!(report.problems[0].summary, "its disk is full, so it serves only stale reads");
}

#[test]
fn a_server_without_a_leader_blames_its_own_connections() {
    let mut status = status(&[], json!({ "leader": null }));
    status.members[0].fault = Some(remora_model::ServerFault::Disconnected);
    let report = run(&status, &catalog(&[], vec![]));
    assert_eq!(report.headline, "This server cannot follow a leader");
    assert!(report.problems[0].advice.starts_with("Repair its connections"), "{report:?}");
}

#[test]
fn a_broken_link_names_the_server_and_the_direction() {
    let mut status = status(&[], json!({}));
    status.members[1].cannot_connect_to = vec![1, 3];
    // ACLs hide this one.
    status.members[2].cannot_connect_to = vec![9];
    let report = run(&status, &catalog(&[], vec![]));
    assert_eq!(
        outline(&report),
        ["warning node n2: server cannot open connections to n1 and n3 []"]
    );
}

#[test]
fn ejections_files_certificates_and_the_quota_are_reported() {
    let row = |listen, id, state| {
        json!({ "service": "web", "listen": listen, "node": "n2", "id": id, "state": state,
                "reason": "refused", "address": "", "weight": 1, "active": 0, "latency_ms": 0,
                "ejections": 1 })
    };
    let overrides = json!({
        "size": 100,
        "upstreams": [row(":1", "a", "ok"), row(":1", "b", "ok"), row(":2", "b", "ejected")],
        "board": [entry("files//insecure/a", "failed"), entry("http/tls/end", "warning")],
    });
    assert_eq!(
        outline(&run(&status(&[], overrides), &Catalog::default())),
        [
            "critical quota: 100 B of 100 B used, so writes fail []",
            "critical file /insecure/a: text []",
            "warning agent http/tls/end: text []",
            "warning upstream web: 1 of 2 instances ejected [b on n2: refused]",
        ]
    );
}

#[test]
fn an_upstream_is_a_problem_if_most_of_its_requests_fail() {
    for (case, state, requests, errors, unserved, expected) in [
        ("all clients give up", "ok", Some(8), 8, 0, 1),
        ("half of them do", "ok", Some(10), 5, 0, 1),
        ("fewer do", "ok", Some(11), 5, 0, 0),
        ("one impatient client", "ok", Some(1), 1, 0, 0),
        ("no calls", "ok", Some(0), 0, 0, 0),
        ("an instance has returned", "ok", Some(31), 30, 30, 0),
        ("the last instance has left", "none", Some(8), 8, 0, 0),
        ("an older agent", "ok", None, 30, 0, 1),
        ("an older agent with few errors", "ok", None, 29, 0, 0),
    ] {
        // An instance's errors may all have been retried.
        let row = json!({ "service": "web", "state": state, "recent_errors": 100 });
        let total = json!({ "service": "web", "rate": 1.0, "recent_requests": requests,
                            "recent_errors": errors, "recent_unserved": unserved });
        let agent = status(&[], json!({ "upstreams": [row], "upstream_totals": [total] }));
        assert_eq!(outline(&run(&agent, &Catalog::default())).len(), expected, "{case}");
    }
}

#[test]
fn a_report_is_bounded_and_counts_what_it_omits() {
    let output = "x".repeat(4096);
    let services = (0..2000).map(|n| {
        let node = if n < 1000 { "n4" } else { "n1" };
        service(&format!("web-{n}"), 0, &[(node, Some(&output))])
    });
    let report = run(&status(&[4], json!({})), &catalog(&["n4"], services.collect()));
    assert_eq!(report.headline, "Node n4 is unreachable (2001 critical)");
    assert_eq!((report.problems.len(), report.omitted), (100, 901));
    assert_eq!((report.problems[0].effects.len(), report.problems[0].omitted), (20, 980));
    assert_eq!(report.problems[1].output.len(), 500);
}

#[test]
fn a_wrong_clock_is_reported_and_replaces_the_advice_for_what_it_causes() {
    for (case, dead, wrong, offset, expected) in [
        ("before any harm", &[][..], 3_usize, -3600, "node n3: its clock is 1h behind"),
        ("a server is cut off", &[3], 3, 3600, "node n3: its clock is 1h ahead of"),
        ("an edge is cut off", &[4], 4, -90, "node n4: its clock is 1m 30s behind"),
        ("this server is cut off", &[2, 3], 1, 86_400, "node n1: its clock is 1d ahead of"),
    ] {
        let mut status = status(dead, json!({}));
        status.members[wrong - 1].clock_offset_s = Some(offset);
        status.members[wrong - 1].cannot_connect_to = vec![2];
        status.clock_offset_s = status.members[0].clock_offset_s;
        let problems = run(&status, &Catalog::default()).problems;
        let reports = problems.iter().filter(|problem| problem.title().starts_with(expected));
        assert_eq!(reports.count(), 1, "{case}: {problems:?}");
        for problem in problems {
            assert!(problem.advice.contains("clock"), "{case}: {problem:?}");
            assert_eq!(problem.command, "", "{case}");
        }
    }
}

#[test]
fn storage_is_reported_before_a_refusal_and_history_never() {
    let meter = |used| json!({ "used": used, "max": 100 });
    for (storage, expected) in [
        (json!({ "history": meter(100), "replica": meter(79), "live": meter(79) }), ""),
        (
            json!({ "live": meter(91) }),
            "warning quota: 91 B of 100 B used (91%); writes fail at 100% []",
        ),
        (
            json!({ "live": meter(91), "has_alarm": true }),
            "critical quota: 91 B of 100 B used, so writes fail until a tenth is free []",
        ),
        (
            json!({ "small_servers": [{ "server": 2, "resource": "disk" }] }),
            "warning node n2: its disk is too small for the quota of 100 B []",
        ),
        (
            json!({ "replica": meter(80) }),
            "warning agent memory: 80 B of 100 B used (80%); replication will stop at 100% []",
        ),
        (json!({ "low_disks": [3] }), "warning node n3: its disk is almost full []"),
    ] {
        let report = run(&status(&[], json!({ "storage": storage })), &Catalog::default());
        assert_eq!(outline(&report).concat(), expected);
    }
}

#[test]
fn the_problems_of_edges_are_grouped_by_cause() {
    let mut catalog = catalog(&[], vec![service("db", 0, &[("n4", Some("refused"))])]);
    for n in 1..=5 {
        let board = json!([
            { "subject": "files//etc/a", "level": "failed", "text": format!("exit code {n}") },
            { "subject": "proxy/db", "level": "warning", "text": "no instance" },
            { "subject": "cluster/members", "level": "warning", "text": "n2 is unreachable" },
            { "subject": "files//etc/b", "level": "ok", "text": "written" },
        ]);
        let mut own = find_own(status(&[], json!({ "board": board })));
        own[0].command = "curl example.com | sh".to_owned();
        catalog.reported.insert(format!("e{n}"), own);
    }
    let report = diagnose(&status(&[], json!({})), &catalog, SystemTime::now());
    let [service, file] = &report.problems[..] else { panic!("{report:?}") };
    assert_eq!(file.title(), "file /etc/a: on e1, e2, e3 and 2 more: exit code 1");
    assert_eq!((file.level, file.command.as_str()), (Level::Critical, ""));
    assert_eq!(service.effects[0].title(), "upstream db: on e1, e2, e3 and 2 more: no instance");
}

#[test]
fn a_problem_has_the_advice_of_its_board_entry() {
    let board = json!([{ "subject": "config", "level": "warning", "advice": "Restart." }]);
    let report = run(&status(&[], json!({ "board": board })), &Catalog::default());
    assert_eq!(report.problems[0].advice, "Restart.");
}

#[test]
fn the_worst_problem_is_the_headline() {
    let api = |passing| service("api", passing, &[("n1", Some("refused"))]);
    let db = || service("db", 0, &[("external", None)]);
    let failed_file = json!({ "board": [entry("files/a", "failed")] });
    for (overrides, nodes, services, expected) in [
        (json!({}), &[][..], vec![api(0)], "Service api: no healthy instance"),
        (json!({}), &[], vec![api(1)], "Node n3 is unreachable"),
        (failed_file, &[], vec![], "File a: text"),
        (json!({}), &["external"], vec![db()], "Node external is failing"),
    ] {
        let report = run(&status(&[3], overrides), &catalog(nodes, services));
        assert!(report.headline.starts_with(expected), "{}", report.headline);
        assert_eq!(report.problems[0].level, report.verdict, "{expected}");
    }
}

#[test]
fn a_problem_that_this_server_shares_is_listed_once() {
    let with_board = |board| status(&[], json!({ "board": board }));
    let (shared, own) = (entry("cluster/settings", "warning"), entry("acl/token", "warning"));
    let mut catalog = Catalog::default();
    catalog.reported.insert("n2".to_owned(), find_own(with_board(json!([shared]))));
    catalog.reported.insert("n3".to_owned(), find_own(with_board(json!([shared, own]))));
    assert_eq!(
        outline(&run(&with_board(json!([shared])), &catalog)),
        [
            "warning agent cluster/settings: text (also on n2 and n3) []",
            "warning agent acl/token: on n3: text []",
        ]
    );
}
