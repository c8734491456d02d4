//! Differential tests: run the same random scripts against Remora and a real etcd, and compare the
//! responses.
//!
//! `AGAINST_SEED=n` runs a single script, `AGAINST_SCRIPTS=n` this many, starting at
//! `AGAINST_FIRST`. Each pair of servers stops after `AGAINST_MOST` differences. `AGAINST_ETCD` is
//! the path of another etcd, which `tests/against/run` sets.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test may fail")]

mod ctl;
mod etcd;
mod extremes;
mod generate;
// Included as a file: a dependency on its crate would recompile this suite for any change there.
#[path = "../../crates/model/src/limits.rs"]
#[allow(dead_code, reason = "this suite uses only some of the limits")]
mod limits;
mod normalize;
mod play;
mod rules;
mod script;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;

use remora_etcd_proto as proto;
use remora_testkit::wire::Server;
use remora_testkit::{Agent, AgentSpec};

use etcd::Etcd;
use play::play;
use rules::Rules;
use script::{Script, Step};

/// Number of scripts in every test run.
const SCRIPTS: u64 = 300;
/// Number of pairs of servers that run concurrently. They spend most of the time waiting.
const PAIRS: usize = 5;
/// Time limit for shrinking a failing script.
const SHRINK_TIME: Duration = Duration::from_secs(30);
/// A script that takes longer is reported.
const SLOW: Duration = Duration::from_secs(3);

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

/// An etcd and an agent that run one script after another.
struct Pair {
    etcd: Etcd,
    agent: Agent,
    version: String,
}

/// Returns a server that keeps its data in memory. These tests don't check what survives a crash,
/// and a disk may be slow.
fn in_memory() -> AgentSpec {
    AgentSpec { in_memory: true, ..AgentSpec::server("server") }
}

impl Pair {
    fn start() -> Pair {
        let (etcd, version) = (Etcd::start(), etcd::version());
        Pair { etcd, agent: Agent::start(in_memory()), version }
    }

    /// Returns the first difference, if there is one: the answer's number, etcd's answer and
    /// Remora's.
    async fn differ(&self, script: &Script, rules: &mut Rules) -> Option<(usize, Value, Value)> {
        let etcd = Server::at(&self.etcd.authority());
        let remora = Server::at(&self.agent.spec.loopback.http());
        let (mut theirs, ours) = tokio::join!(play(&etcd, script), play(&remora, script));
        rules.apply(script, &mut theirs);
        let differ = |n: &usize| theirs.get(*n) != ours.get(*n);
        let first = (0..theirs.len().max(ours.len())).find(differ)?;
        let at = |answers: &[Value]| answers.get(first).cloned().unwrap_or_default();
        Some((first, at(&theirs), at(&ours)))
    }

    /// Removes the steps that the difference doesn't depend on.
    async fn shrink(&self, script: Script) -> Script {
        let mut small = script;
        let begun = Instant::now();
        let mut at = small.steps.len();
        while at > 0 && begun.elapsed() < SHRINK_TIME {
            at -= 1;
            // Without this step, the following ones would expect the wrong caller to be next in the
            // queue.
            if matches!(small.steps[at], Step::Queue { .. }) {
                continue;
            }
            let mut smaller = small.clone();
            smaller.steps.remove(at);
            if self.differ(&smaller, &mut Rules::of(&self.version)).await.is_some() {
                small = smaller;
            }
        }
        small
    }

    async fn failure_report(&self, script: &Script, first: (usize, Value, Value)) -> String {
        let small = self.shrink(script.clone()).await;
        let again = self.differ(&small, &mut Rules::of(&self.version)).await;
        let small = again.map(|again| format_difference(&small, &again)).unwrap_or_default();
        format!("{}made smaller, {small}", format_difference(script, &first))
    }
}

fn format_difference(script: &Script, (n, theirs, ours): &(usize, Value, Value)) -> String {
    format!("{script}at {n}\n  etcd    {theirs}\n  Remora  {ours}\n")
}

/// Runs scripts on one pair of servers. Returns the differences, and the rules with their counts.
async fn work(next: &AtomicU64, end: u64, most: usize) -> (Vec<String>, Rules) {
    let mut pair = Pair::start();
    let (mut complaints, mut rules) = (Vec::new(), Rules::of(&pair.version));
    loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= end || complaints.len() >= most {
            return (complaints, rules);
        }
        let script = generate::script(seed);
        let begun = Instant::now();
        let differ = pair.differ(&script, &mut rules).await;
        if begun.elapsed() > SLOW {
            println!("seed {seed} takes {:.1} s", begun.elapsed().as_secs_f64());
        }
        if let Some(difference) = differ {
            let crashed = pair.etcd.has_ended();
            complaints.push(match &crashed {
                Some(log) => {
                    format!("{}etcd is gone: {log}", format_difference(&script, &difference))
                }
                None => pair.failure_report(&script, difference).await,
            });
            if crashed.is_some() || pair.etcd.has_ended().is_some() {
                pair = Pair::start();
            }
        }
    }
}

#[test]
#[ignore = "needs etcd"]
fn etcd_and_remora_answer_random_scripts_alike() {
    let begun = Instant::now();
    let alone = setting("AGAINST_SEED");
    let count = setting("AGAINST_SCRIPTS").unwrap_or(SCRIPTS);
    let most = setting("AGAINST_MOST").unwrap_or(3).try_into().unwrap();
    let begin = setting("AGAINST_FIRST").unwrap_or(0);
    let (first, end) = alone.map_or((begin, begin + count), |seed| (seed, seed + 1));
    let next = AtomicU64::new(first);
    let pairs = if alone.is_some() { 1 } else { PAIRS };
    let found: Vec<(Vec<String>, Rules)> = std::thread::scope(|scope| {
        let work = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(work(&next, end, most))
        };
        let threads: Vec<_> = (0..pairs).map(|_| scope.spawn(work)).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let mut rules = Rules::of(&etcd::version());
    let mut complaints = Vec::new();
    for (differences, used) in found {
        complaints.extend(differences);
        rules.merge(used);
    }
    println!("{} scripts, {:.1} s", end - first, begun.elapsed().as_secs_f64());
    rules.print_hits();
    assert!(complaints.is_empty(), "\n{}", complaints.join("\n"));
    let unused = rules.unused();
    assert!(alone.is_some() || unused.is_empty(), "unused rules: {unused:?}");
}
