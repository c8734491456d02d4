//! Consul's transactions: random ones, compared with the model.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use remora_access::{Caller, Denied};
use remora_model::{ClusterTime, Folded, LeaseId, Revision, SessionId, Source, limits};

use super::commands::{self, PREFIXES};
use super::model::Model;
use super::{TestStore, key_row, put};
use crate::{
    CatalogOp, CheckKey, CheckPut, CheckRow, Command, CommandRejected, ConsulTxnOp, ConsulTxnRow,
    InstanceKey, InstanceRow, Key, KeyOp, KeyPut, KeyRow, Lock, NodeRow, OpError, OpFailure,
    Outcome, RowOp,
};

pub fn sequence() -> impl Strategy<Value = Vec<ConsulTxnOp>> {
    let op = prop_oneof![8 => key_op(), 3 => catalog_op()];
    proptest::collection::vec(op, 1..6)
}

fn key_op() -> impl Strategy<Value = ConsulTxnOp> {
    let at = || prop_oneof![2 => Just(0i64), 3 => 1..30i64];
    let session = || commands::session_id();
    let key_put =
        || (commands::value(), 0..2u64).prop_map(|(value, flags)| KeyPut { value, flags });
    let op = prop_oneof![
        2 => Just(KeyOp::Get),
        1 => Just(KeyOp::GetOrEmpty),
        1 => Just(KeyOp::GetTree),
        5 => key_put().prop_map(KeyOp::Set),
        2 => (key_put(), at()).prop_map(|(put, at)| KeyOp::Cas(put, at)),
        4 => (key_put(), session()).prop_map(|(put, id)| KeyOp::Lock(put, id)),
        2 => (key_put(), session()).prop_map(|(put, id)| KeyOp::Unlock(put, id)),
        3 => Just(KeyOp::Delete),
        1 => at().prop_map(KeyOp::DeleteCas),
        1 => at().prop_map(KeyOp::CheckIndex),
        1 => proptest::option::of(session()).prop_map(KeyOp::CheckSession),
        1 => Just(KeyOp::CheckAbsent),
    ];
    let tree = proptest::sample::select(&PREFIXES[1..]);
    prop_oneof![
        12 => (commands::key(), op).prop_map(|(key, op)| ConsulTxnOp::Key(key, op)),
        1 => tree.prop_map(|prefix| ConsulTxnOp::Key(prefix.into(), KeyOp::DeleteTree)),
    ]
}

/// Generates an operation on the catalog, either conditional on an index or unconditional.
fn catalog_op() -> impl Strategy<Value = ConsulTxnOp> {
    (commands::catalog_op(), 0..4usize, 0..40u64).prop_map(|(op, how, at)| match op {
        CatalogOp::PutNode(mut def) => {
            def.agent = None;
            ConsulTxnOp::Node(Folded::new(&def.name), row_op(how, at, def))
        }
        CatalogOp::PutInstance { node, def, .. } => {
            let key = InstanceKey::new(&node, &def.id);
            ConsulTxnOp::Instance(key, row_op(how, at, def))
        }
        CatalogOp::PutCheck { node, def, status, output, .. } => {
            let key = CheckKey::new(&node, &def.id);
            ConsulTxnOp::Check(key, row_op(how, at, CheckPut { def, status, output }))
        }
        CatalogOp::Report { node, check, .. } => {
            ConsulTxnOp::Check(CheckKey { node, id: check }, RowOp::Get)
        }
        CatalogOp::RemoveNode(node) => ConsulTxnOp::Node(node, RowOp::Delete),
        CatalogOp::RemoveInstance { node, id } => {
            ConsulTxnOp::Instance(InstanceKey { node, id }, RowOp::Delete)
        }
        CatalogOp::RemoveCheck { node, id } => {
            let op = if how == 0 { RowOp::DeleteCas(at) } else { RowOp::Delete };
            ConsulTxnOp::Check(CheckKey { node, id }, op)
        }
    })
}

fn row_op<T>(how: usize, at: u64, def: T) -> RowOp<T> {
    match how {
        0 => RowOp::Cas(def, at / 10),
        _ => RowOp::Set(def),
    }
}

/// Runs the operations on a copy of the model, then copies one event for each key.
pub fn decide(model: &mut Model, ops: &[ConsulTxnOp]) -> Outcome {
    let before = model.clone();
    let delayed = |op: &ConsulTxnOp| match op {
        ConsulTxnOp::Key(key, KeyOp::Lock(..)) => before.delays.has(key),
        _ => false,
    };
    let early = ops.iter().enumerate().filter(|(_, op)| delayed(op));
    let early: Vec<OpFailure> =
        early.map(|(op, _)| OpFailure { op, early: true, why: OpError::Delayed }).collect();
    if !early.is_empty() {
        return Outcome::Sequence(Err(early));
    }
    let (mut shown, mut failures) = (Vec::new(), Vec::new());
    for (op, what) in ops.iter().enumerate() {
        match step(model, what) {
            Ok(rows) => shown.extend(rows),
            Err(why) => failures.push(OpFailure { op, early: false, why }),
        }
    }
    if !failures.is_empty() {
        *model = before;
        return Outcome::Sequence(Err(failures));
    }
    let steps = std::mem::replace(&mut model.keys, before.keys.clone());
    let at = before.revision as u64 + 1;
    let written = steps.writes_since(before.revision as u64);
    let mut keys: Vec<Key> = written.iter().map(|(key, _)| key.clone()).collect();
    keys.sort();
    keys.dedup();
    for key in keys {
        let went = written.iter().any(|(of, write)| *of == key && write.is_none());
        if went && before.keys.has(&key) {
            model.keys.remove(at, &key);
        }
        if let Some(found) = steps.get(&key) {
            model.keys.put(at, &key, found.value);
        }
    }
    Outcome::Sequence(Ok(shown))
}

fn step(model: &mut Model, op: &ConsulTxnOp) -> Result<Vec<ConsulTxnRow>, OpError> {
    let index = model.index;
    let stale = |is: Option<u64>, wanted: u64| match is.unwrap_or(0) == wanted {
        true => Ok(()),
        false => Err(OpError::Stale),
    };
    let change = match op {
        ConsulTxnOp::Key(key, op) => return key_step(model, key, op),
        ConsulTxnOp::Node(name, op) => {
            let is = model.nodes.get(name).map(|found| found.modified);
            match op {
                RowOp::Get => is.map(|_| None).ok_or(OpError::Missing)?,
                RowOp::Set(def) => Some(CatalogOp::PutNode(def.clone())),
                RowOp::Cas(def, at) => {
                    stale(is, *at)?;
                    Some(CatalogOp::PutNode(def.clone()))
                }
                RowOp::Delete => Some(CatalogOp::RemoveNode(name.clone())),
                RowOp::DeleteCas(at) if is == Some(*at) => {
                    Some(CatalogOp::RemoveNode(name.clone()))
                }
                RowOp::DeleteCas(_) => return Err(OpError::Stale),
            }
        }
        ConsulTxnOp::Instance(key, op) => {
            let is = model.instances.get(key).map(|found| found.modified);
            let (node, id, source) = (key.node.clone(), key.id.clone(), Source::Catalog);
            let gone = CatalogOp::RemoveInstance { node: node.clone(), id };
            match op {
                RowOp::Get => is.map(|_| None).ok_or(OpError::Missing)?,
                RowOp::Set(def) => Some(CatalogOp::PutInstance { node, def: def.clone(), source }),
                RowOp::Cas(def, at) => {
                    stale(is, *at)?;
                    Some(CatalogOp::PutInstance { node, def: def.clone(), source })
                }
                RowOp::Delete => Some(gone),
                RowOp::DeleteCas(at) if is == Some(*at) => Some(gone),
                RowOp::DeleteCas(_) => return Err(OpError::Stale),
            }
        }
        ConsulTxnOp::Check(key, op) => {
            let is = model.checks.get(key).map(|found| found.modified);
            let (node, id, source) = (key.node.clone(), key.id.clone(), Source::Catalog);
            let gone = CatalogOp::RemoveCheck { node: node.clone(), id };
            let puts = |put: &CheckPut| {
                let CheckPut { def, status, output } = put.clone();
                CatalogOp::PutCheck { node, def, status, output, source }
            };
            match op {
                RowOp::Get => is.map(|_| None).ok_or(OpError::Missing)?,
                RowOp::Set(put) => Some(puts(put)),
                RowOp::Cas(put, at) => {
                    stale(is, *at)?;
                    Some(puts(put))
                }
                RowOp::Delete => Some(gone),
                RowOp::DeleteCas(at) if is == Some(*at) => Some(gone),
                RowOp::DeleteCas(_) => return Err(OpError::Stale),
            }
        }
    };
    if let Some(change) = change {
        model.apply_op(&change).map_err(OpError::Refused)?;
        model.end_unbound_sessions();
    }
    assert_eq!(model.index, index);
    Ok(result_row(model, op).into_iter().collect())
}

fn result_row(model: &Model, op: &ConsulTxnOp) -> Option<ConsulTxnRow> {
    Some(match op {
        ConsulTxnOp::Key(..) => return None,
        ConsulTxnOp::Node(name, _) => {
            let found = model.nodes.get(name)?;
            let (create, modified) = (found.create, found.modified);
            ConsulTxnRow::Node(Arc::new(NodeRow { def: found.value, create, modified }))
        }
        ConsulTxnOp::Instance(key, _) => {
            let found = model.instances.get(key)?;
            let ((def, source), node) = (found.value, key.node.clone());
            let (create, modified) = (found.create, found.modified);
            ConsulTxnRow::Instance(Arc::new(InstanceRow {
                node,
                def: def.into(),
                source,
                create,
                modified,
            }))
        }
        ConsulTxnOp::Check(key, _) => {
            let found = model.checks.get(key)?;
            let super::model::Check { def, status, output, source } = found.value;
            let (node, create, modified) = (key.node.clone(), found.create, found.modified);
            let row = CheckRow {
                node,
                def: def.into(),
                status,
                output: output.into(),
                source,
                create,
                modified,
            };
            ConsulTxnRow::Check(Arc::new(row))
        }
    })
}

fn key_step(model: &mut Model, key: &Key, op: &KeyOp) -> Result<Vec<ConsulTxnRow>, OpError> {
    let found = model.keys.get(key);
    let is = found.as_ref().map_or(0, |found| found.modified as Revision);
    let holder = found.as_ref().and_then(|found| found.value.lock.clone()?.holder);
    let full = |(key, found)| ConsulTxnRow::Key(key, Arc::new(key_row(found)));
    match op {
        KeyOp::Get if found.is_none() => return Err(OpError::Missing),
        KeyOp::GetOrEmpty if found.is_none() => {
            let (value, lock, lease) = (Bytes::new(), None, LeaseId(0));
            let row = KeyRow { value, create: 0, modified: 0, version: 0, lease, flags: 0, lock };
            return Ok(vec![ConsulTxnRow::Key(key.clone(), Arc::new(row))]);
        }
        KeyOp::Get | KeyOp::GetOrEmpty => {
            return Ok(found.map(|found| full((key.clone(), found))).into_iter().collect());
        }
        KeyOp::GetTree => {
            let all = model.keys.all().into_iter();
            return Ok(all.filter(|(of, _)| of.starts_with(key)).map(full).collect());
        }
        KeyOp::CheckAbsent => return if is == 0 { Ok(vec![]) } else { Err(OpError::Exists) },
        KeyOp::CheckIndex(_) | KeyOp::CheckSession(_) if is == 0 => return Err(OpError::Missing),
        KeyOp::CheckIndex(at) if is != *at => return Err(OpError::StaleAt(is)),
        KeyOp::CheckSession(id) if holder != *id => return Err(OpError::HeldBy(holder)),
        KeyOp::CheckIndex(_) | KeyOp::CheckSession(_) => {}
        KeyOp::Set(put) => model.write(key, &put.value, put.flags, lock_of(model, key)),
        KeyOp::Cas(_, at) if is != *at => return Err(OpError::Stale),
        KeyOp::Cas(put, _) => model.write(key, &put.value, put.flags, lock_of(model, key)),
        KeyOp::Lock(put, id) => match model.acquire(key, &put.value, put.flags, *id) {
            Ok(true) => {}
            Ok(false) if model.delays.has(key) => return Err(OpError::Delayed),
            Ok(false) => return Err(OpError::Held),
            Err(_) => return Err(OpError::NoSession(*id)),
        },
        KeyOp::Unlock(put, id) => {
            if !model.release(key, &put.value, put.flags, *id) {
                return Err(OpError::NotHeld);
            }
        }
        KeyOp::Delete => drop(model.delete(|of| of == key)),
        KeyOp::DeleteTree => drop(model.delete(|of| of.starts_with(key))),
        KeyOp::DeleteCas(at) if is != 0 && is != *at => return Err(OpError::Stale),
        KeyOp::DeleteCas(_) => drop(model.delete(|of| of == key)),
    }
    let shown = model.keys.get(key).map(|found| {
        let row = KeyRow { value: Bytes::new(), ..key_row(found) };
        ConsulTxnRow::Key(key.clone(), Arc::new(row))
    });
    Ok(shown.into_iter().collect())
}

fn lock_of(model: &Model, key: &Key) -> Option<Lock> {
    model.keys.get(key).and_then(|found| found.value.lock)
}

fn set(key: &'static str, value: &'static str) -> ConsulTxnOp {
    ConsulTxnOp::Key(key.into(), KeyOp::Set(KeyPut { value: value.into(), flags: 0 }))
}

fn delete(key: &'static str) -> ConsulTxnOp {
    ConsulTxnOp::Key(key.into(), KeyOp::Delete)
}

#[test]
fn a_transaction_makes_one_event_of_each_key() {
    let mut store = TestStore::founded();
    for key in ["again", "gone", "new"] {
        store.apply(ClusterTime(0), Command::Put(put(key, "0")));
    }
    let revision = store.state.revision();
    let ops = vec![
        set("again", "1"),
        set("again", "2"),
        delete("new"),
        set("new", "1"),
        delete("gone"),
        set("never", "1"),
        delete("never"),
    ];
    let outcome = store.apply(ClusterTime(0), Command::ConsulTxn(ops));
    assert!(matches!(outcome, Outcome::Sequence(Ok(_))), "{outcome:?}");
    assert_eq!(store.state.revision(), revision + 1);
    let mut events: Vec<(Bytes, Option<(Revision, i64)>)> = Vec::new();
    for event in store.entries.last().unwrap().key_events() {
        events.push((event.key, event.row.map(|row| (row.create, row.version))));
    }
    events.sort();
    let expected = [("again", Some((2, 2))), ("gone", None), ("new", Some((revision + 1, 1)))];
    assert_eq!(events, expected.map(|(key, row)| (Bytes::from(key), row)));
}

#[test]
fn a_failed_transaction_reports_all_errors_and_changes_nothing() {
    let mut store = TestStore::founded();
    let (index, revision) = (store.state.index(), store.state.revision());
    let get = |key: &'static str| ConsulTxnOp::Key(key.into(), KeyOp::Get);
    let ops = vec![set("a", "1"), get("b"), get("a"), get("c")];
    let failed = |op| OpFailure { op, early: false, why: OpError::Missing };
    let outcome = store.apply(ClusterTime(0), Command::ConsulTxn(ops));
    assert_eq!(outcome, Outcome::Sequence(Err(vec![failed(1), failed(3)])));
    assert_eq!((store.state.index(), store.state.revision()), (index, revision));
}

#[test]
fn each_operation_is_authorized_separately() {
    let mut store = TestStore::closed();
    for key in ["app/1", "secret"] {
        store.apply(ClusterTime(0), Command::Put(put(key, "0")));
    }
    let bob = || Caller::User { name: "bob".into(), generation: None };
    let get = |key: &'static str, op: KeyOp| ConsulTxnOp::Key(key.into(), op);
    let denied = |op, why| OpFailure { op, early: true, why: OpError::Denied(why) };
    let no = |op| denied(op, Denied::Permission);
    let mut ask = |caller: Caller, ops: Vec<ConsulTxnOp>| {
        store.apply(ClusterTime(0), Command::ConsulTxn(ops).by(caller))
    };
    let ops = vec![set("app/1", "1"), set("secret", "1"), get("secret", KeyOp::CheckAbsent)];
    assert_eq!(ask(bob(), ops), Outcome::Sequence(Err(vec![no(1), no(2)])));
    assert_eq!(
        ask(Caller::Nobody, vec![set("app/1", "1")]),
        Outcome::Sequence(Err(vec![denied(0, Denied::Nobody)]))
    );
    let refused = Outcome::Refused(CommandRejected::Denied(Denied::Token));
    assert_eq!(ask(Caller::InvalidToken, vec![set("app/1", "1")]), refused);
    // Keys that the caller may not read are omitted, whether they exist or not.
    let ops = vec![get("secret", KeyOp::Get), get("nothing", KeyOp::Get), get("", KeyOp::GetTree)];
    let Outcome::Sequence(Ok(shown)) = ask(bob(), ops) else { panic!("denied") };
    let [ConsulTxnRow::Key(key, _)] = &shown[..] else { panic!("{shown:?}") };
    assert_eq!(key, "app/1");
}

#[test]
fn sessions_ended_by_an_operation_are_gone_for_the_next() {
    let mut store = super::sessions::with_node();
    let def = super::sessions::session(1, "n1", &["serfHealth"]);
    store.apply(ClusterTime(0), Command::SessionCreate(def));
    let lock = |id| {
        let put = KeyPut { value: "v".into(), flags: 0 };
        ConsulTxnOp::Key("k".into(), KeyOp::Lock(put, SessionId(id)))
    };
    let key = CheckKey::new(&Folded::new("n1"), "serfHealth");
    let gone = ConsulTxnOp::Check(key, RowOp::Delete);
    let outcome =
        store.apply(ClusterTime(0), Command::ConsulTxn(vec![lock(1), gone.clone(), lock(1)]));
    let why = OpError::NoSession(SessionId(1));
    assert_eq!(outcome, Outcome::Sequence(Err(vec![OpFailure { op: 2, early: false, why }])));
    let revision = store.state.revision();
    assert!(matches!(
        store.apply(ClusterTime(0), Command::ConsulTxn(vec![lock(1), gone])),
        Outcome::Sequence(Ok(_))
    ));
    let row = store.state.key(b"k").unwrap();
    assert_eq!((row.holder(), row.lock_index(), row.version), (None, 1, 1));
    assert_eq!((store.state.revision(), store.state.sessions().count()), (revision + 1, 0));
}

#[test]
fn the_response_size_is_bounded() {
    let mut store = TestStore::founded();
    store.apply(ClusterTime(0), Command::Put(put("app/1", &"v".repeat(1024 * 1024))));
    let get = |key: &'static str, op: KeyOp| ConsulTxnOp::Key(key.into(), op);
    let many = |times| vec![get("app/", KeyOp::GetTree); times];
    let most = (limits::TXN_RESPONSE / (1024 * 1024)) as usize - 1;
    let fits = [vec![set("a", "1")], many(most)].concat();
    let outcome = store.apply(ClusterTime(0), Command::ConsulTxn(fits));
    assert!(matches!(outcome, Outcome::Sequence(Ok(shown)) if shown.len() == most + 1));
    // The operations after the one that exceeds the limit aren't run.
    let index = store.state.index();
    let ops = [vec![set("a", "2")], many(2 * most)].concat();
    let why = OpError::Refused(CommandRejected::AnswerTooLarge(limits::TXN_RESPONSE));
    let refused = Err(vec![OpFailure { op: most + 1, early: false, why }]);
    assert_eq!(store.state.dry_run(&Caller::Nobody, &ops), refused);
    assert_eq!(store.apply(ClusterTime(0), Command::ConsulTxn(ops)), Outcome::Sequence(refused));
    assert_eq!(store.state.index(), index);
    let ops = vec![get("app/1", KeyOp::Get); 2 * most];
    assert!(store.state.dry_run(&Caller::Nobody, &ops).is_err(), "key by key");
}

#[test]
fn a_transaction_writes_no_key_that_is_too_long() {
    let mut store = TestStore::founded();
    let key = |len| Key::from("k".repeat(len));
    let put = || KeyPut { value: "v".into(), flags: 0 };
    let write = |len, op| Command::ConsulTxn(vec![ConsulTxnOp::Key(key(len), op)]);
    let (len, max) = (limits::KEY + 1, limits::KEY);
    for op in [KeyOp::Set(put()), KeyOp::Cas(put(), 0), KeyOp::Lock(put(), SessionId(1))] {
        let why = OpError::Refused(CommandRejected::KeyTooLong { len, max });
        let refused = Outcome::Sequence(Err(vec![OpFailure { op: 0, early: true, why }]));
        assert_eq!(store.apply(ClusterTime(0), write(len, op)), refused);
    }
    let done = store.apply(ClusterTime(0), write(max, KeyOp::Set(put())));
    assert!(matches!(done, Outcome::Sequence(Ok(_))), "{done:?}");
}
