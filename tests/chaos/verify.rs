//! Checks at the end of a run: equal replicas, no lost write, a linearizable history.

use std::collections::BTreeMap;
use std::time::Duration;

use remora_testkit::eventually;
use remora_testkit::history::{Action, History, OpResult, Operation};

use super::clients::{PREFIX, modified};
use super::http_client::{Answer, decode};
use super::load::{Load, Shared};
use super::workload::Workload;

const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Maps each key to its value and revision.
type Content = BTreeMap<String, (String, u64)>;

/// Checks a finished run. The clients have stopped and all agents are healthy.
pub fn verify(workload: Workload, load: &Load, agents: &[String]) {
    let content = wait_for_convergence(load, agents);
    let shared = &load.shared;
    let mut history = shared.history.lock().unwrap();
    history.last = Some(to_rows(&content));
    add_revisions(&mut history, &content);
    let mut errors = history.check();
    errors.extend(workload.coverage_errors(&history));
    errors.extend(lost_writes(&history, &content));
    errors.extend(updated_twice(&history));
    errors.extend(by_key(&history).iter().flat_map(History::check));
    errors.extend(shared.errors.lock().unwrap().iter().cloned());
    errors.sort();
    errors.dedup();
    let first_errors = errors.iter().take(20).map(|why| format!("\n  {why}"));
    assert!(errors.is_empty(), "{} errors:{}", errors.len(), first_errors.collect::<String>());
}

/// Waits until stale reads return the same content from every agent, and returns that content.
fn wait_for_convergence(load: &Load, agents: &[String]) -> Content {
    eventually("all agents have the same keys", CONVERGENCE_TIMEOUT, || {
        let mut first: Option<(Option<u64>, Content)> = None;
        for agent in agents {
            let answer = load.run(stale_read(&load.shared, agent))?;
            let own = (answer.index, read(&answer)?);
            match &first {
                Some(first) if *first != own => {
                    return Err(describe_difference(&first.1, &own.1, agent));
                }
                _ => first = Some(own),
            }
        }
        Ok(first.ok_or("there are no agents")?.1)
    })
}

async fn stale_read(shared: &Shared, agent: &str) -> Result<Answer, String> {
    let path = format!("/v1/kv/{PREFIX}?recurse&stale");
    shared.http.get(agent, &path).await.map_err(|why| why.to_string())
}

fn read(answer: &Answer) -> Result<Content, String> {
    let rows = answer.ok_json()?;
    let rows = rows.as_array().ok_or("no rows")?;
    let row = |row: &serde_json::Value| {
        let key = row["Key"].as_str()?.to_owned();
        Some((key, (decode(&row["Value"])?, modified(row))))
    };
    rows.iter().map(row).collect::<Option<Content>>().ok_or("a row has no key or value".to_owned())
}

fn describe_difference(one: &Content, other: &Content, agent: &str) -> String {
    let odd = one.iter().find(|(key, row)| other.get(*key) != Some(row));
    format!("{agent} has {} keys instead of {}; {odd:?} is not there", other.len(), one.len())
}

fn to_rows(content: &Content) -> Vec<(String, String, u64)> {
    content.iter().map(|(key, (value, at))| (key.clone(), value.clone(), *at)).collect()
}

/// Adds revisions to writes through Consul's API, which does not return them. They come from reads
/// that returned the written value.
fn add_revisions(history: &mut History, content: &Content) {
    let seen = history.operations.iter().filter_map(|operation| match &operation.end {
        OpResult::Read(seen) => seen.value.clone(),
        _ => None,
    });
    let revisions: BTreeMap<String, u64> = seen.chain(content.values().cloned()).collect();
    for operation in &mut history.operations {
        if let (Action::Cas { value, .. } | Action::Put { value, .. }, OpResult::Wrote(at @ None)) =
            (&operation.action, &mut operation.end)
        {
            *at = revisions.get(value).copied();
        }
    }
}

/// Returns an error for each acknowledged key that is missing or has another value. Only keys that
/// are written once are checked.
fn lost_writes(history: &History, content: &Content) -> Vec<String> {
    let once = format!("{PREFIX}once/");
    let missing = |operation: &&Operation| {
        let Action::Put { key, value } = &operation.action else { return false };
        let acknowledged = matches!(operation.end, OpResult::Wrote(_));
        let found = content.get(key).map(|(found, _)| found);
        acknowledged && key.starts_with(&once) && found != Some(value)
    };
    history.operations.iter().filter(missing).map(|op| format!("lost: {op:?}")).collect()
}

/// Returns an error for each version of a key that more than one compare-and-set replaced.
fn updated_twice(history: &History) -> Vec<String> {
    let mut winners: BTreeMap<(&str, u64), &Operation> = BTreeMap::new();
    let mut errors = Vec::new();
    for operation in &history.operations {
        if let (Action::Cas { key, expected, .. }, OpResult::Wrote(_)) =
            (&operation.action, &operation.end)
            && let Some(other) = winners.insert((key, *expected), operation)
        {
            errors.push(format!("both replaced one version: {other:?} and {operation:?}"));
        }
    }
    errors
}

/// Splits Consul's operations into one history for each key. Consul's reads return the key's own
/// revision, which orders operations on that key only.
fn by_key(history: &History) -> Vec<History> {
    let mut keys: BTreeMap<&str, History> = BTreeMap::new();
    for operation in &history.operations {
        let Action::StaleGet { key } = &operation.action else { continue };
        if operation.client.starts_with("cas-") {
            let action = Action::Get { key: key.clone() };
            let read = Operation { action, ..operation.clone() };
            keys.entry(key).or_default().record(read);
        }
    }
    for operation in &history.operations {
        let writes = matches!(operation.action, Action::Cas { .. });
        if let Some(own) = keys.get_mut(operation.action.key()).filter(|_| writes) {
            own.record(operation.clone());
        }
    }
    keys.into_values().collect()
}
