//! Known differences between etcd 3.5.30 and other versions of etcd, with their reasons.
//!
//! Remora follows 3.5.30, whose answers are recorded. A rule changes exactly one kind of answer of
//! another version into that of 3.5.30.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use remora_testkit::wire::Protocol;

use crate::script::{Script, Step};

/// One known difference.
pub struct Rule {
    pub id: &'static str,
    pub reason: &'static str,
    /// Versions of etcd that need this rule.
    versions: &'static [&'static str],
    /// Changes etcd's answer if necessary. Returns whether it did.
    apply: fn(Protocol, &Step, &mut Value) -> bool,
}

const RULES: &[Rule] = &[
    Rule {
        id: "failed-precondition-is-400",
        reason: "the gateway's status of FailedPrecondition became 400 in 3.5",
        versions: &["3.4"],
        apply: |_, _, answer| {
            let precondition = answer["refused"]["code"] == 9 && answer["refused"]["http"] == 412;
            if precondition {
                answer["refused"]["http"] = json!(400);
            }
            precondition
        },
    },
    Rule {
        id: "no-progress-without-watches",
        reason: "since 3.5.21, a stream without watches gets no progress response",
        versions: &["3.4"],
        apply: |_, _, answer| {
            let matches = answer["live"] == 0 && answer["progress"]["watch_id"] == "-1";
            if matches {
                answer["progress"] = json!("silence");
            }
            matches
        },
    },
    Rule {
        id: "no-lock-without-a-lease",
        reason: "since 3.5, a waiter whose lease has expired is refused the lock",
        versions: &["3.4"],
        apply: |protocol, step, answer| {
            let lock = answer["ok"].get("key").is_some();
            refuse_expired(protocol, step, answer, lock)
        },
    },
    Rule {
        id: "no-lead-without-a-lease",
        reason: "etcd makes a candidate leader although its lease has expired and its key is gone",
        versions: &["3.4", "3.5"],
        apply: |protocol, step, answer| {
            let leads = answer["ok"].get("leader").is_some();
            refuse_expired(protocol, step, answer, leads)
        },
    },
];

fn refuse_expired(protocol: Protocol, step: &Step, answer: &mut Value, held: bool) -> bool {
    let gone = held && matches!(step, Step::Turn { gone: true, .. });
    if gone {
        let mut refused = json!({ "code": 2, "message": "mutex: session is expired" });
        if protocol == Protocol::Json {
            refused["http"] = json!(500);
        }
        *answer = json!({ "refused": refused });
    }
    gone
}

/// The rules for one version of etcd, and how often each has applied.
pub struct Rules {
    rules: Vec<&'static Rule>,
    hits: BTreeMap<&'static str, usize>,
}

impl Rules {
    pub fn of(version: &str) -> Rules {
        let rules = RULES.iter().filter(|rule| rule.versions.contains(&version));
        Rules { rules: rules.collect(), hits: BTreeMap::new() }
    }

    /// Applies the rules to etcd's answers. Answers that follow those to the steps have no rules.
    pub fn apply(&mut self, script: &Script, answers: &mut [Value]) {
        for (step, answer) in script.steps.iter().zip(answers) {
            for rule in &self.rules {
                if (rule.apply)(script.protocol, step, answer) {
                    *self.hits.entry(rule.id).or_default() += 1;
                }
            }
        }
    }

    pub fn merge(&mut self, other: Rules) {
        for (id, hits) in other.hits {
            *self.hits.entry(id).or_default() += hits;
        }
    }

    pub fn unused(&self) -> Vec<&'static str> {
        let rules = self.rules.iter().map(|rule| rule.id);
        rules.filter(|id| !self.hits.contains_key(id)).collect()
    }

    pub fn print_hits(&self) {
        for rule in &self.rules {
            let hits = self.hits.get(rule.id).copied().unwrap_or(0);
            println!("{hits:6} hits of {}: {}", rule.id, rule.reason);
        }
    }
}
