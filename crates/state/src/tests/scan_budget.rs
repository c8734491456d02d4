//! The limit on the keys that one transaction examines.

use remora_access::Caller;
use remora_model::{ClusterTime, Feature, KeyRange, LeaseId, limits};

use super::{TestStore, put};
use crate::scan_budget::ScanBudget;
use crate::{
    Command, CommandRejected, Compare, ConsulTxnOp, DeleteRange, KeyOp, Outcome, Put, RangeQuery,
    Relation, SortBy, Target, Txn, TxnOp,
};

const KEYS: usize = 1000;
/// So many passes over `KEYS` keys exceed the limit.
const TOO_MANY: usize = limits::TXN_SCAN as usize / KEYS + 2 * limits::TXN_SCAN_PASSES as usize;

fn txn(success: Vec<TxnOp>) -> Txn {
    Txn { success, ..Txn::default() }
}

fn puts(count: usize, value: &str) -> Vec<TxnOp> {
    (0..count).map(|n| TxnOp::Put(put(&format!("k/{n}"), value))).collect()
}

fn write(store: &mut TestStore, ops: Vec<TxnOp>) -> Outcome {
    store.apply(ClusterTime(0), Command::EtcdTxn(txn(ops)))
}

fn filled(mut store: TestStore, count: usize, value: &str) -> TestStore {
    assert!(matches!(write(&mut store, puts(count, value)), Outcome::Txn { .. }));
    store
}

fn all() -> KeyRange {
    KeyRange::prefix(&"k/".into())
}

fn count() -> RangeQuery {
    RangeQuery { count_only: true, ..RangeQuery::new(all()) }
}

fn first(sort_by: SortBy) -> TxnOp {
    TxnOp::Range(RangeQuery { limit: 1, sort_by, ..RangeQuery::new(all()) })
}

fn compare(target: Target) -> TxnOp {
    let compare = vec![Compare { range: all(), relation: Relation::Any, target }];
    TxnOp::Txn(Txn { compare, ..Txn::default() })
}

fn is_refused(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(CommandRejected::ScanTooLarge(_)))
}

/// Checks that a few of the operation are run, and that `many` are refused without an effect.
fn assert_limited(store: &mut TestStore, op: &TxnOp, many: usize) {
    let few = vec![op.clone(); limits::TXN_SCAN_PASSES as usize];
    assert!(store.state.read_txn(&txn(few)).is_ok(), "{op:?}");
    let ops = vec![op.clone(); many];
    let read = store.state.read_txn(&txn(ops.clone()));
    assert!(matches!(read, Err(CommandRejected::ScanTooLarge(_))), "{op:?}");
    let ops = vec![TxnOp::Put(put("z", "1")), TxnOp::Txn(txn(ops))];
    assert!(is_refused(&write(store, ops)), "{op:?}");
    assert!(store.state.key(b"z").is_none());
}

#[test]
fn every_kind_of_scan_is_counted() {
    let mut store = filled(TestStore::founded(), KEYS, "v");
    let revision = store.state.revision();
    write(&mut store, puts(1, "w"));
    let past = TxnOp::Range(RangeQuery { revision, ..count() });
    let counted = TxnOp::Range(count());
    for op in [compare(Target::Version(0)), counted, first(SortBy::Key), past] {
        assert_limited(&mut store, &op, TOO_MANY);
    }
}

#[test]
fn compared_values_count_by_their_size() {
    let value = "v".repeat(KEYS * 1024);
    let mut store = filled(TestStore::founded(), 1, &value);
    // This key sorts first, so that the response stays below its own limit.
    write(&mut store, vec![TxnOp::Put(put("k/small", ""))]);
    assert_limited(&mut store, &first(SortBy::Value), TOO_MANY);
    let equal = txn(vec![compare(Target::Value(value.into())); TOO_MANY]);
    assert!(matches!(store.state.read_txn(&equal), Err(CommandRejected::ScanTooLarge(_))));
    assert!(store.state.read_txn(&txn(vec![TxnOp::Range(count()); TOO_MANY])).is_ok());
}

#[test]
fn keys_of_the_same_transaction_are_counted() {
    let mut store = filled(TestStore::founded(), 0, "");
    let ops = [puts(KEYS, "v"), vec![TxnOp::Range(count()); TOO_MANY]].concat();
    assert!(is_refused(&write(&mut store, ops)));
}

#[test]
fn a_read_of_the_past_counts_versions() {
    let mut store = filled(TestStore::founded(), 1, "v");
    let revision = store.state.revision();
    for _ in 1..KEYS {
        write(&mut store, puts(1, "v"));
    }
    let past = RangeQuery { revision, ..count() };
    assert_limited(&mut store, &TxnOp::Range(past.clone()), TOO_MANY);
    // The limit grows with the history, not only with the current keys.
    let passes = limits::TXN_SCAN as usize / KEYS + limits::TXN_SCAN_PASSES as usize;
    assert!(store.state.read_txn(&txn(vec![TxnOp::Range(past); passes])).is_ok());
}

/// The number of versions is estimated at first, but the limit is exact: servers must agree on it.
#[test]
fn reads_of_the_past_are_accepted_up_to_the_last_version() {
    let mut store = filled(TestStore::founded(), KEYS, "v");
    let revision = store.state.revision();
    for _ in 0..7 {
        write(&mut store, puts(1, "v"));
    }
    let key = store.state.keys.keys().next().unwrap().clone();
    let one = RangeQuery { revision, ..RangeQuery::new(KeyRange::one(key)) };
    let mut budget = ScanBudget::new(&store.state);
    (0..100).for_each(|_| budget.take_range(&store.state, &one).unwrap());
    let rest = (0..).take_while(|_| budget.take(b"k", 0).is_ok()).count() as u64;
    assert_eq!(budget.take(b"k", 0), Err(CommandRejected::ScanTooLarge(100 * 8 + rest)));
}

#[test]
fn the_limit_grows_with_the_keys() {
    let store = filled(TestStore::founded(), KEYS, "v");
    let mut budget = ScanBudget::new(&store.state);
    (0..limits::TXN_SCAN).for_each(|_| budget.take(b"k", 0).unwrap());
    (0..limits::TXN_SCAN_PASSES).for_each(|_| budget.take_range(&store.state, &count()).unwrap());
    assert!(
        (0..limits::TXN_SCAN_PASSES).any(|_| budget.take_range(&store.state, &count()).is_err())
    );
}

#[test]
fn repeated_deletions_are_not_limited() {
    let mut store = filled(TestStore::founded(), KEYS, "v");
    write(&mut store, vec![TxnOp::Delete(DeleteRange { range: all(), prev_kv: false }); TOO_MANY]);
    assert_eq!(store.state.key_count(), 0);
}

#[test]
fn entries_below_the_feature_level_apply_as_before() {
    let mut store = filled(TestStore::founded(), KEYS, "v");
    store.state.identity.level = Feature::ScanLimit.level() - 1;
    let ops = [vec![TxnOp::Range(count()); TOO_MANY], vec![TxnOp::Put(put("z", "1"))]].concat();
    write(&mut store, ops);
    assert!(store.state.key(b"z").is_some());
}

#[test]
fn get_tree_skips_keys_that_the_caller_may_not_read() {
    let mut store = filled(TestStore::closed(), KEYS, "v");
    let bob = Caller::User { name: "bob".into(), generation: None };
    let trees = vec![ConsulTxnOp::Key("k/".into(), KeyOp::GetTree); 2 * TOO_MANY];
    let outcome = store.apply(ClusterTime(0), Command::ConsulTxn(trees).by(bob));
    assert_eq!(outcome, Outcome::Sequence(Ok(Vec::new())));
}

#[test]
fn a_large_lease_is_authorized_by_one_key_for_each_permission() {
    for count in [100, 1000] {
        let mut store = TestStore::closed();
        let bob = Caller::User { name: "bob".into(), generation: None };
        let leased = |key: &str| Put { lease: LeaseId(8), ..put(key, "v") };
        write(&mut store, (0..count).map(|n| TxnOp::Put(leased(&format!("app/{n}")))).collect());
        for (key, deciding, is_permitted) in [("wo", 2, true), ("ro", 3, false)] {
            write(&mut store, vec![TxnOp::Put(leased(key))]);
            let state = &store.state;
            let authorizer = state.authorizer(&bob).unwrap();
            assert_eq!(state.deciding_keys(&authorizer, LeaseId(8)).len(), deciding);
            assert_eq!(state.permits(&bob, &Command::Put(leased("app/x"))).is_ok(), is_permitted);
        }
    }
}

/// A lease's keys are examined only for its first put, which must not admit other leases.
#[test]
fn every_lease_of_a_transaction_is_authorized() {
    let store = TestStore::closed();
    let bob = Caller::User { name: "bob".into(), generation: None };
    let permits = |leases: [i64; 3]| {
        let ops = leases.map(|id| TxnOp::Put(Put { lease: LeaseId(id), ..put("app/1", "v") }));
        store.state.permits(&bob, &Command::EtcdTxn(txn(ops.to_vec()))).is_ok()
    };
    assert!(permits([8, 8, 8]));
    assert!(!permits([8, 8, 9]));
}
