//! Tests of what a server makes of the answers.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::Instant;

use remora_access::Caller;
use remora_cluster::Cluster;
use remora_model::{NodeId, NodeName, Position, Role};
use remora_state::{Admission, Command, LEVEL};

use super::files::{self, Selection};
use super::scheduler::Results;
use super::{Audience, Question, traffic};
use crate::tests::solo;

const NOW: Position = Position { index: 10, revision: 10 };

/// Returns the server n1 with the edges n2 to n5.
fn cluster_with_edges() -> Cluster {
    let cluster = solo();
    for number in 2..=5 {
        cluster.overtake(Command::AddMember(Admission {
            name: NodeName::new(&format!("n{number}")).unwrap(),
            nonce: number,
            role: Role::Edge,
            peer_addr: ([127, 0, 0, 1], 1).into(),
            client_urls: Vec::new(),
            version: String::new(),
            level: LEVEL,
            token: None,
        }));
    }
    cluster
}

/// Returns the answers of n1, n2 and so on.
fn results(answers: &[Value]) -> Results {
    let encode = |answer: &Value| match answer {
        Value::Null => Bytes::new(),
        answer => answer.to_string().into(),
    };
    Results {
        question: Question::Traffic,
        begun: Instant::now(),
        reuse: Duration::ZERO,
        position: NOW,
        is_confirmed: true,
        answers: (1..).map(NodeId).zip(answers.iter().map(encode)).collect(),
    }
}

fn files_of(answers: &[Value], selection: Selection<'_>) -> Value {
    let (state, unreachable) = (solo().snapshot(), BTreeSet::new());
    let audience = Audience::new(&state, &Caller::Nobody, &unreachable).unwrap();
    json!(files::summarize(&audience, &results(answers), selection))
}

#[test]
fn a_file_is_judged_by_the_writes_that_it_has_seen() {
    let at = |index, revision| json!({ "index": index, "revision": revision });
    let failure = |position| json!({ "position": position, "cause": "broken" });
    for (live, failure, expected) in [
        (at(10, 10), Value::Null, "current"),
        (at(11, 12), Value::Null, "current"),
        (at(9, 10), Value::Null, "pending"),
        (at(10, 9), Value::Null, "pending"),
        (at(5, 5), failure(at(10, 10)), "failed"),
        (at(10, 10), failure(at(11, 11)), "failed"),
        (at(5, 5), failure(at(10, 9)), "pending"),
    ] {
        let file = json!({ "file": "/a", "live": live, "failure": failure });
        let found = files_of(&[json!([file])], Selection::default());
        assert_eq!(found["total"][expected], 1, "{file}: {found}");
    }
    let earlier =
        Selection { position: Some(Position { index: 9, revision: 9 }), ..Default::default() };
    let found = files_of(&[json!([{ "file": "/a", "live": at(9, 9) }])], earlier);
    assert_eq!(found["total"]["current"], 1, "{found}");
}

#[test]
fn a_key_selects_every_file_that_may_use_it() {
    let read = |name, scope| json!([{ "name": name, "scope": scope, "has_values": true }]);
    for (reads_at, reads, expected) in [
        (NOW, read("app/a", "key"), json!(true)),
        (NOW, read("app/", "prefix"), json!(true)),
        (NOW, read("app/", "part_of_prefix"), json!(false)),
        (Position { revision: 9, ..NOW }, read("db/a", "key"), json!(false)),
        (NOW, read("app/", "key"), Value::Null),
        (NOW, read("db/", "part_of_prefix"), Value::Null),
        (NOW, json!([]), Value::Null),
    ] {
        let answer = json!([{ "file": "/a", "reads_at": reads_at, "reads": reads }]);
        let found = files_of(&[answer], Selection { key: Some("app/a"), ..Default::default() });
        assert_eq!(found["files"][0]["uses_key"], expected, "{reads}");
    }
}

#[test]
fn every_agent_without_a_usable_answer_is_listed_with_its_cause() {
    let state = cluster_with_edges().snapshot();
    let unreachable = BTreeSet::from([NodeId(4)]);
    let audience = Audience::new(&state, &Caller::Nobody, &unreachable).unwrap();
    let answers = results(&[json!([]), Value::Null, json!("nonsense")]);
    let agents = traffic::summarize(&audience, &answers, None).agents;
    assert_eq!((agents.reported, agents.unreachable, agents.not_reported), (1, 1, 3));
    let lines =
        agents.missing.iter().map(|it| format!("{} {}: {}", it.node, it.state.as_str(), it.cause));
    assert_eq!(
        Vec::from_iter(lines),
        [
            "n4 unreachable: it sends no heartbeats",
            "n2 not reported: its answer exceeds a size limit",
            "n3 not reported: its answer is invalid",
            "n5 not reported: it has not answered in time",
        ]
    );
}

#[test]
fn an_agent_that_is_removed_during_a_wait_stays_missing() {
    let cluster = cluster_with_edges();
    cluster.overtake(Command::RaiseFeatureLevel(LEVEL));
    let before = cluster.snapshot().position();
    cluster.overtake(Command::RemoveFailedAgent { nodes: vec![NodeId(2)], term: 1 });
    let (state, unreachable) = (cluster.snapshot(), BTreeSet::new());
    let audience = Audience::new(&state, &Caller::Nobody, &unreachable).unwrap();
    for (position, expected) in [(before, 1), (state.position(), 0)] {
        let selection = Selection { position: Some(position), ..Default::default() };
        assert_eq!(
            files::summarize(&audience, &results(&[]), selection).agents.unreachable,
            expected
        );
    }
}

#[test]
fn quantiles_are_those_of_all_calls_and_hostile_counts_do_not_overflow() {
    let upstream = |service, requests: u64, errors: u64, micros| {
        let counts = json!({ "rate": 1e308, "requests": requests, "errors": errors,
                             "latencies": [[micros, requests]] });
        json!({ "service": service, "has_instance": true, "counts": counts })
    };
    let answer = json!([
        upstream("db", 98, 0, 1000),
        upstream("db", 2, 2, 900_000),
        upstream("huge", u64::MAX, u64::MAX, 1),
        upstream("huge", u64::MAX, u64::MAX, 1),
        upstream("idle", 0, 0, 1),
    ]);
    let (state, unreachable) = (solo().snapshot(), BTreeSet::new());
    let audience = Audience::new(&state, &Caller::Nobody, &unreachable).unwrap();
    let calls = traffic::summarize(&audience, &results(&[answer]), None).calls;
    let levels = calls.iter().map(|it| (it.callee.as_str(), it.stats.level.as_str(), it.hosts));
    assert_eq!(
        Vec::from_iter(levels),
        [("huge", "critical", 1), ("db", "warning", 1), ("idle", "passing", 1)]
    );
    let db = &calls[1].stats;
    assert_eq!((db.error_ratio, db.p50_ms, db.p99_ms), (0.02, Some(1.0), Some(900.0)));
    assert!(calls[0].stats.rate.is_finite());
}
