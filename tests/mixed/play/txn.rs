//! The model of `/v1/txn`: operations are applied in order, and atomically.

use serde_json::{Value, json};

use super::{Player, PutMode, PutResult, StepResult, expect_response, put};
use crate::harness::encode;
use crate::model::{Key, Model};
use crate::script::Op;

/// The results of the operations, or the indexes of those that fail.
type TxnResult = Result<Vec<Value>, Vec<usize>>;

/// An operation with its revision and session id filled in.
struct ResolvedOp<'a> {
    op: &'a Op,
    mode: PutMode,
    at: i64,
    session: String,
}

fn kv_result(key: &str, row: &Key, with_value: bool) -> Value {
    let value = match row.value.as_str() {
        value if with_value && !value.is_empty() => json!(encode(value)),
        _ => Value::Null,
    };
    let mut json = json!({"LockIndex": row.locks, "Key": key, "Flags": row.flags, "Value": value,
        "CreateIndex": row.create, "ModifyIndex": row.modified});
    if let Some(holder) = &row.holder {
        json["Session"] = json!(holder);
    }
    json!({"KV": json})
}

/// Returns the current row of a key, as an operation's result.
fn now(model: &Model, key: &str, with_value: bool) -> Vec<Value> {
    model.keys.get(key).map(|row| kv_result(key, row, with_value)).into_iter().collect()
}

fn apply_op(model: &mut Model, resolved: &ResolvedOp<'_>) -> Result<Vec<Value>, ()> {
    let check = |holds: bool| if holds { Ok(()) } else { Err(()) };
    match resolved.op {
        Op::Put(what, _) => {
            check(put(model, what, &resolved.mode) == PutResult::Yes)?;
            Ok(now(model, what.key, false))
        }
        Op::Get(key) => {
            check(model.keys.contains_key(*key))?;
            Ok(now(model, key, true))
        }
        Op::GetOrEmpty(key) if !model.keys.contains_key(*key) => {
            Ok(vec![json!({"KV": {"LockIndex": 0, "Key": key, "Flags": 0, "Value": null,
                "CreateIndex": 0, "ModifyIndex": 0}})])
        }
        Op::GetOrEmpty(key) => Ok(now(model, key, true)),
        Op::GetTree(prefix) => {
            let tree = model.keys.iter().filter(|(key, _)| key.starts_with(prefix));
            Ok(tree.map(|(key, row)| kv_result(key, row, true)).collect())
        }
        Op::Delete(key) => {
            model.remove(key);
            Ok(Vec::new())
        }
        Op::DeleteCas(key, _) => {
            let is = model.modified(key);
            check(is == 0 || is == resolved.at)?;
            model.remove(key);
            Ok(Vec::new())
        }
        Op::DeleteTree(prefix) => {
            model.remove_tree(prefix);
            Ok(Vec::new())
        }
        Op::CheckIndex(key, _) => {
            let is = model.modified(key);
            check(is != 0 && is == resolved.at)?;
            Ok(now(model, key, false))
        }
        Op::CheckSession(key, _) => {
            let row = model.keys.get(*key).ok_or(())?;
            check(row.holder.as_ref() == Some(&resolved.session))?;
            Ok(now(model, key, false))
        }
        Op::CheckAbsent(key) => check(!model.keys.contains_key(*key)).map(|()| Vec::new()),
        Op::SetCheck(passes) => {
            check(model.check_passes.is_some())?;
            model.set_check(Some(*passes));
            Ok(vec![json!("a check")])
        }
        Op::RemoveNode => {
            model.set_check(None);
            Ok(Vec::new())
        }
    }
}

/// Applies all operations to the model or none, and returns the expected response. If a lock delay
/// blocks a key that the transaction wants to acquire, no operation is tried.
fn predict(model: &mut Model, ops: &[ResolvedOp<'_>]) -> TxnResult {
    let delayed = |resolved: &ResolvedOp<'_>| match (resolved.op, &resolved.mode) {
        (Op::Put(put, _), PutMode::Acquire(_)) => model.is_delayed(put.key),
        _ => false,
    };
    let early: Vec<usize> = (0..ops.len()).filter(|at| delayed(&ops[*at])).collect();
    if !early.is_empty() {
        return Err(early);
    }
    let before = model.clone();
    let (mut all, mut failed) = (Vec::new(), Vec::new());
    for (at, resolved) in ops.iter().enumerate() {
        match apply_op(model, resolved) {
            Ok(rows) => all.extend(rows),
            Err(()) => failed.push(at),
        }
    }
    if failed.is_empty() {
        return Ok(all);
    }
    *model = before;
    Err(failed)
}

fn request(resolved: &ResolvedOp<'_>) -> Value {
    let key = |verb: &str, key: &str| json!({"KV": {"Verb": verb, "Key": key}});
    let mut json = match resolved.op {
        Op::Put(put, _) => {
            let verb = match resolved.mode {
                PutMode::Plain => "set",
                PutMode::Cas(_) => "cas",
                PutMode::Acquire(_) => "lock",
                PutMode::Release(_) => "unlock",
            };
            let mut json = key(verb, put.key);
            json["KV"]["Value"] = json!(encode(put.value));
            json["KV"]["Flags"] = json!(put.flags);
            json
        }
        Op::Get(of) => key("get", of),
        Op::GetOrEmpty(of) => key("get-or-empty", of),
        Op::GetTree(of) => key("get-tree", of),
        Op::Delete(of) => key("delete", of),
        Op::DeleteCas(of, _) => key("delete-cas", of),
        Op::DeleteTree(of) => key("delete-tree", of),
        Op::CheckIndex(of, _) => key("check-index", of),
        Op::CheckSession(of, _) => key("check-session", of),
        Op::CheckAbsent(of) => key("check-not-exists", of),
        Op::SetCheck(passes) => {
            let status = if *passes { "passing" } else { "critical" };
            return json!({"Check": {"Verb": "set", "Check": {"Node": "ext", "CheckID": "mark",
                "Name": "mark", "Status": status}}});
        }
        Op::RemoveNode => return json!({"Node": {"Verb": "delete", "Node": {"Node": "ext"}}}),
    };
    json["KV"]["Index"] = json!(resolved.at);
    json["KV"]["Session"] = json!(resolved.session);
    json
}

impl Player<'_> {
    fn resolve<'b>(&self, op: &'b Op) -> ResolvedOp<'b> {
        let (mut mode, mut at, mut session) = (PutMode::Plain, 0, String::new());
        match op {
            Op::Put(put, how) => {
                mode = self.put_mode(put.key, *how);
                match &mode {
                    PutMode::Plain => {}
                    PutMode::Cas(index) => at = *index,
                    PutMode::Acquire(id) | PutMode::Release(id) => session.clone_from(id),
                }
            }
            Op::DeleteCas(key, index) | Op::CheckIndex(key, index) => at = self.at(key, *index),
            Op::CheckSession(_, back) => session = self.session(*back),
            _ => {}
        }
        ResolvedOp { op, mode, at, session }
    }

    pub(super) async fn txn(&mut self, ops: &[Op]) -> StepResult {
        let ops: Vec<ResolvedOp<'_>> = ops.iter().map(|op| self.resolve(op)).collect();
        let body: Value = ops.iter().map(request).collect();
        let expected = predict(&mut self.model, &ops);
        let answer = self.harness.request("PUT", "/v1/txn", body.to_string()).await;
        let json = answer.json();
        let actual: TxnResult = match answer.status {
            200 => Ok(json["Results"].as_array().unwrap().iter().map(comparable).collect()),
            409 => {
                let places = json["Errors"].as_array().unwrap().iter();
                Err(places.map(|error| error["OpIndex"].as_u64().unwrap() as usize).collect())
            }
            _ => return expect_response(&answer, 200, "an answer"),
        };
        match actual == expected {
            true => Ok(()),
            false => Err(format!("actual   {actual:?}\n  expected {expected:?}\n  of {body}")),
        }
    }
}

/// Replaces a check by a placeholder: of the catalog, only its presence is compared.
fn comparable(result: &Value) -> Value {
    if result["Check"].is_object() { json!("a check") } else { result.clone() }
}
