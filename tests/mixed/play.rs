//! Plays a script and compares each answer, and both APIs' views afterwards, with the model.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::harness::{Answer, Harness, encode};
use super::model::{Lease, Lock, Model, Session};
use super::script::{EtcdOp, KeptField, NthLatest, Put, PutKind, RevisionRef, Step, generate};
use super::views::{self, expect_equal};

mod txn;

/// The maximum time by which an expiry may be late.
const LATE: Duration = Duration::from_millis(700);
/// Expiries that are closer together than this may happen in any order.
const MIN_EXPIRY_GAP: Duration = Duration::from_millis(1500);
const UNKNOWN_SESSION: &str = "11111111-2222-3333-4444-555555555555";
const UNKNOWN_LEASE: i64 = 987_654_321;
/// The key that another client writes at the same time.
const CONCURRENT_KEY: &str = "beside";

/// Runs the steps of a script against the agents and the model.
pub struct Player<'a> {
    harness: &'a Harness,
    model: Model,
    began: Instant,
    /// All sessions and leases that were ever created, oldest first.
    sessions: Vec<String>,
    leases: Vec<i64>,
}

/// A [`PutKind`] with its revision or session id filled in.
#[derive(Debug, Clone)]
pub enum PutMode {
    Plain,
    Cas(i64),
    Acquire(String),
    Release(String),
}

/// The outcome of a put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutResult {
    Yes,
    No,
    NoSession,
}

type StepResult = Result<(), String>;

pub async fn play(harness: &Harness, seed: u64) -> StepResult {
    let (began, sessions, leases) = (Instant::now(), Vec::new(), Vec::new());
    let mut player = Player { harness, model: Model::new(), began, sessions, leases };
    for (number, step) in generate(seed).iter().enumerate() {
        let at = |why: String| format!("step {number}, {step:?}: {why}");
        player.settle().await;
        // Steps alternate between the agents, because a write through one must be visible at the
        // other at once.
        harness.ask_edge(number % 2 == 1);
        player.step(step).await.map_err(at)?;
        player.model.commit();
        harness.ask_edge(number % 2 == 0);
        views::compare(harness, &player.model).await.map_err(at)?;
        // Each step also compares one earlier revision, a different one each time.
        let model = &player.model;
        let past = 1 + (number as i64 * 7) % model.revision;
        views::etcd_keys(harness, model.revision, past, &model.past[&past]).await.map_err(at)?;
        if number % 20 == 0 {
            views::progress(harness, model.revision).await.map_err(at)?;
        }
    }
    views::watched(harness, &player.model).await?;
    let revision = player.model.revision;
    let compacted = harness.etcd("kv/compaction", &json!({"revision": revision})).await;
    expect_success(&compacted, true)?;
    expect_revision(&compacted, revision)
}

fn expect_response(answer: &Answer, status: u16, body: &str) -> StepResult {
    if (answer.status, answer.body.as_str()) == (status, body) {
        return Ok(());
    }
    Err(format!("{answer:?} instead of {status} {body:?}"))
}

/// Checks the revision in a response header, which is that of the request itself.
fn expect_revision(answer: &Answer, revision: i64) -> StepResult {
    expect_equal("the revision of the answer", &views::revision_of(&answer.json()), &revision)
}

fn expect_success(answer: &Answer, is_good: bool) -> StepResult {
    if (answer.status == 200) == is_good {
        return Ok(());
    }
    Err(format!("{answer:?}, which was to be {}", if is_good { "good" } else { "refused" }))
}

/// Applies a put of Consul's API to the model, from `/v1/kv` or from an operation of `/v1/txn`.
pub fn put(model: &mut Model, put: &Put, how: &PutMode) -> PutResult {
    let Put { key, value, flags } = *put;
    let holder = model.keys.get(key).and_then(|row| row.holder.clone());
    let lock = match how {
        PutMode::Plain => Lock::Keep,
        PutMode::Cas(at) if model.modified(key) != *at => return PutResult::No,
        PutMode::Cas(_) => Lock::Keep,
        PutMode::Acquire(_) if model.is_delayed(key) => return PutResult::No,
        PutMode::Acquire(session) if !model.sessions.contains_key(session) => {
            return PutResult::NoSession;
        }
        PutMode::Acquire(session) if holder.as_ref().is_some_and(|holder| holder != session) => {
            return PutResult::No;
        }
        PutMode::Acquire(session) => Lock::Take(session.clone()),
        PutMode::Release(session) if holder.as_ref() != Some(session) => return PutResult::No,
        PutMode::Release(_) => Lock::Free,
    };
    model.write(key, value, flags, lock);
    PutResult::Yes
}

impl Player<'_> {
    fn session(&self, back: NthLatest) -> String {
        self.sessions.iter().rev().nth(back).cloned().unwrap_or_else(|| UNKNOWN_SESSION.to_owned())
    }

    fn lease(&self, back: NthLatest) -> i64 {
        self.leases.iter().rev().nth(back).copied().unwrap_or(UNKNOWN_LEASE)
    }

    fn at(&self, key: &str, at: RevisionRef) -> i64 {
        match at {
            RevisionRef::Zero => 0,
            RevisionRef::Current => self.model.modified(key),
            RevisionRef::Another => self.model.revision / 2 + 1,
        }
    }

    fn put_mode(&self, key: &str, how: PutKind) -> PutMode {
        match how {
            PutKind::Plain => PutMode::Plain,
            PutKind::Cas(at) => PutMode::Cas(self.at(key, at)),
            PutKind::Acquire(back) => PutMode::Acquire(self.session(back)),
            PutKind::Release(back) => PutMode::Release(self.session(back)),
        }
    }

    /// Advances the clock until nothing is about to expire, and then the model to the same time.
    async fn settle(&mut self) {
        while self.model.has_expiry_near(self.began.elapsed(), LATE) {
            sleep(Duration::from_millis(100)).await;
        }
        self.model.advance_to(self.began.elapsed());
    }

    /// Returns when something with this TTL will expire. First waits until no other expiry is close
    /// to that time.
    async fn end_in(&mut self, seconds: u64) -> Duration {
        let lives = Duration::from_secs(seconds);
        while self.model.has_expiry_near(self.began.elapsed() + lives, MIN_EXPIRY_GAP) {
            sleep(Duration::from_millis(500)).await;
            self.settle().await;
        }
        self.began.elapsed() + lives
    }

    async fn step(&mut self, step: &Step) -> StepResult {
        match step {
            Step::Kv(put, how) => self.kv(put, *how).await,
            Step::KvDelete(key, at) => self.kv_delete(key, *at).await,
            Step::KvDeleteTree(prefix) => {
                let path = format!("/v1/kv/{prefix}?recurse");
                self.model.remove_tree(prefix);
                expect_response(&self.harness.request("DELETE", &path, "").await, 200, "true")
            }
            Step::Txn(ops) => self.txn(ops).await,
            Step::SessionCreate { ttl, delay, deletes, external } => {
                self.create(*ttl, *delay, *deletes, *external).await
            }
            Step::SessionRenew(back) => self.renew(&self.session(*back)).await,
            Step::SessionDestroy(back) => {
                let id = self.session(*back);
                self.model.end_session(&id);
                let path = format!("/v1/session/destroy/{id}");
                expect_response(&self.harness.request("PUT", &path, "").await, 200, "true")
            }
            Step::Etcd(op) => self.etcd(op).await,
            Step::EtcdTxn { key, at, yes, no } => self.etcd_txn(key, *at, yes, no).await,
            Step::Grant { ttl } => self.grant(*ttl).await,
            Step::KeepAlive(back) => self.keep_alive(self.lease(*back)).await,
            Step::Revoke(back) => {
                let id = self.lease(*back);
                let there = self.model.end_lease(id);
                self.write("lease/revoke", &json!({"ID": id.to_string()}), there).await.map(drop)
            }
            Step::SetCheck(passes) => {
                self.model.set_check(Some(*passes));
                let status = if *passes { "passing" } else { "critical" };
                let check = json!({"CheckID": "mark", "Name": "mark", "Status": status});
                let entry = json!({"Node": "ext", "Address": "10.0.0.9", "Check": check});
                let answer =
                    self.harness.request("PUT", "/v1/catalog/register", entry.to_string()).await;
                expect_response(&answer, 200, "true")
            }
            Step::RemoveNode => {
                self.model.set_check(None);
                let entry = json!({"Node": "ext"}).to_string();
                let answer = self.harness.request("PUT", "/v1/catalog/deregister", entry).await;
                expect_response(&answer, 200, "true")
            }
            Step::Wait(tenths) => {
                sleep(Duration::from_millis(tenths * 100)).await;
                self.settle().await;
                Ok(())
            }
        }
    }

    async fn kv(&mut self, op: &Put, how: PutKind) -> StepResult {
        let Put { key, value, flags } = *op;
        let mode = self.put_mode(key, how);
        let more = match &mode {
            PutMode::Plain => String::new(),
            PutMode::Cas(at) => format!("&cas={at}"),
            PutMode::Acquire(session) => format!("&acquire={session}"),
            PutMode::Release(session) => format!("&release={session}"),
        };
        let done = put(&mut self.model, op, &mode);
        let path = format!("/v1/kv/{key}?flags={flags}{more}");
        let answer = self.harness.request("PUT", &path, value).await;
        match (done, mode) {
            (PutResult::NoSession, PutMode::Acquire(id)) => {
                expect_response(&answer, 500, &format!("invalid session \"{id}\""))
            }
            (done, _) => {
                expect_response(&answer, 200, if done == PutResult::Yes { "true" } else { "false" })
            }
        }
    }

    async fn kv_delete(&mut self, key: &str, at: Option<RevisionRef>) -> StepResult {
        let at = at.map(|at| self.at(key, at));
        let is = self.model.modified(key);
        let held = at.is_none_or(|at| is == 0 || is == at);
        if held {
            self.model.remove(key);
        }
        let path = match at {
            Some(at) => format!("/v1/kv/{key}?cas={at}"),
            None => format!("/v1/kv/{key}"),
        };
        let answer = self.harness.request("DELETE", &path, "").await;
        expect_response(&answer, 200, if held { "true" } else { "false" })
    }

    async fn create(
        &mut self,
        ttl: Option<u64>,
        delay: u64,
        deletes: bool,
        external: bool,
    ) -> StepResult {
        let ends = match ttl {
            Some(ttl) => Some(self.end_in(2 * ttl).await),
            None => None,
        };
        let behavior = if deletes { "delete" } else { "release" };
        let mut body = json!({"LockDelay": format!("{delay}s"), "Behavior": behavior});
        if let Some(ttl) = ttl {
            body["TTL"] = json!(format!("{ttl}s"));
        }
        if external {
            (body["Node"], body["NodeChecks"]) = (json!("ext"), json!(["mark"]));
        }
        let answer = self.harness.request("PUT", "/v1/session/create", body.to_string()).await;
        let is_valid = !external || self.model.check_passes == Some(true);
        expect_success(&answer, is_valid)?;
        if is_valid {
            let id = answer.json()["ID"].as_str().unwrap().to_owned();
            let session = Session { external, deletes, delay, ttl, ends };
            self.model.sessions.insert(id.clone(), session);
            self.sessions.push(id);
        }
        Ok(())
    }

    async fn renew(&mut self, id: &str) -> StepResult {
        let lives = self.model.sessions.get(id).and_then(|session| session.ttl);
        let ends = match lives {
            Some(ttl) => Some(self.end_in(2 * ttl).await),
            None => None,
        };
        let answer = self.harness.request("PUT", &format!("/v1/session/renew/{id}"), "").await;
        // The session may have expired while `end_in` waited.
        let session = self.model.sessions.get_mut(id);
        expect_success(&answer, session.is_some())?;
        if let Some(session) = session {
            session.ends = ends;
        }
        Ok(())
    }

    async fn grant(&mut self, ttl: u64) -> StepResult {
        let ends = self.end_in(ttl).await;
        let grant = json!({"TTL": ttl.to_string()});
        let answer = self.write("lease/grant", &grant, true).await?;
        let id = answer.json()["ID"].as_str().unwrap().parse().unwrap();
        self.model.leases.insert(id, Lease { ttl, ends });
        self.leases.push(id);
        Ok(())
    }

    async fn keep_alive(&mut self, id: i64) -> StepResult {
        let lives = self.model.leases.get(&id).map(|lease| lease.ttl);
        let ends = match lives {
            Some(ttl) => self.end_in(ttl).await,
            None => Duration::ZERO,
        };
        let answer = self.harness.etcd("lease/keepalive", &json!({"ID": id.to_string()})).await;
        let response: Value = serde_json::from_str(answer.body.lines().next().unwrap()).unwrap();
        expect_equal(
            "the revision",
            &views::revision_of(&response["result"]),
            &self.model.revision,
        )?;
        let lease = self.model.leases.get_mut(&id);
        if response["result"]["TTL"].is_string() != lease.is_some() {
            return Err(format!("{answer:?}"));
        }
        if let Some(lease) = lease {
            lease.ends = ends;
        }
        Ok(())
    }

    /// Returns the name of the call, its body, and whether it must succeed.
    fn etcd_op(&self, op: &EtcdOp) -> (&'static str, Value, bool) {
        match op {
            EtcdOp::Put { key, value, lease, keeps } => {
                let mut body = json!({"key": encode(key)});
                if *keeps == KeptField::Value {
                    body["ignore_value"] = json!(true);
                } else {
                    body["value"] = json!(encode(value));
                }
                let lease = lease.map_or(0, |back| self.lease(back));
                if *keeps == KeptField::Lease {
                    body["ignore_lease"] = json!(true);
                } else {
                    body["lease"] = json!(lease.to_string());
                }
                let known = lease == 0
                    || *keeps == KeptField::Lease
                    || self.model.leases.contains_key(&lease);
                let there = *keeps == KeptField::Nothing || self.model.keys.contains_key(*key);
                ("put", body, known && there)
            }
            EtcdOp::Delete { key, tree } => {
                let mut body = json!({"key": encode(key)});
                if *tree {
                    let mut end = (*key).to_owned().into_bytes();
                    *end.last_mut().unwrap() += 1;
                    body["range_end"] = json!(encode(std::str::from_utf8(&end).unwrap()));
                }
                ("deleterange", body, true)
            }
        }
    }

    fn do_etcd_op(&mut self, op: &EtcdOp) {
        match op {
            EtcdOp::Put { key, value, lease, keeps } => {
                let lease = lease.map_or(0, |back| self.lease(back));
                let value = (*keeps != KeptField::Value).then_some(*value);
                let lease = (*keeps != KeptField::Lease).then_some(lease);
                self.model.etcd_put(key, value, lease);
            }
            EtcdOp::Delete { key, tree: false } => self.model.remove(key),
            EtcdOp::Delete { key, tree: true } => _ = self.model.remove_tree(key),
        }
    }

    async fn etcd(&mut self, op: &EtcdOp) -> StepResult {
        let (call, body, can) = self.etcd_op(op);
        if can {
            self.do_etcd_op(op);
        }
        self.write(&format!("kv/{call}"), &body, can).await.map(drop)
    }

    /// Sends a write to etcd's API that the model has already applied. Another client writes at the
    /// same time, so that the server batches both writes. Each response must still contain the
    /// revision of its own write.
    async fn write(&mut self, call: &str, body: &Value, can: bool) -> Result<Answer, String> {
        self.model.commit();
        let own = self.model.revision;
        let value = own.to_string();
        let beside = json!({"key": encode(CONCURRENT_KEY), "value": encode(&value)});
        let (answer, other) =
            tokio::join!(self.harness.etcd(call, body), self.harness.etcd("kv/put", &beside));
        self.model.etcd_put(CONCURRENT_KEY, Some(&value), Some(0));
        self.model.commit();
        expect_success(&answer, can)?;
        if can {
            expect_revision(&answer, own)?;
        }
        expect_revision(&other, own + 1)?;
        Ok(answer)
    }

    async fn etcd_txn(
        &mut self,
        key: &str,
        at: RevisionRef,
        yes: &[EtcdOp],
        no: &[EtcdOp],
    ) -> StepResult {
        let at = self.at(key, at);
        let holds = self.model.modified(key) == at;
        let requests = |ops: &[EtcdOp]| -> Vec<Value> {
            let request = |op: &EtcdOp| match self.etcd_op(op) {
                ("put", body, _) => json!({"request_put": body}),
                (_, body, _) => json!({"request_delete_range": body}),
            };
            ops.iter().map(request).collect()
        };
        let body = json!({
            "compare": [{"key": encode(key), "target": "MOD", "result": "EQUAL",
                "mod_revision": at.to_string()}],
            "success": requests(yes),
            "failure": requests(no),
        });
        let branch = if holds { yes } else { no };
        let can = branch.iter().all(|op| self.etcd_op(op).2);
        if can {
            branch.iter().for_each(|op| self.do_etcd_op(op));
        }
        let answer = self.write("kv/txn", &body, can).await?;
        match answer.json()["succeeded"].as_bool().unwrap_or_default() == holds || !can {
            true => Ok(()),
            false => Err(format!("{answer:?}")),
        }
    }
}
