//! Ranges and comparisons read only the keys that their result needs, and agree with a full scan.

use std::cell::Cell;
use std::cmp::Ordering;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use remora_model::{ClusterTime, KeyRange, Revision, limits};

use super::{TestStore, put, state_with_keys, views};
use crate::{
    Change, Command, Compare, DeleteRange, Key, KeyRow, RangeQuery, RangeResult, Relation, SortBy,
    Target, Txn, TxnOp,
};

type Rows = Vec<(Key, Arc<KeyRow>)>;

fn store_with(count: usize) -> TestStore {
    let state = state_with_keys((0..count).map(|n| format!("k/{n}")));
    TestStore { state, entries: Vec::new() }
}

fn write(store: &mut TestStore, key: &str, value: Option<&str>) {
    let range = KeyRange::one(key.to_owned().into());
    let command = match value {
        Some(value) => TxnOp::Put(put(key, value)),
        None => TxnOp::Delete(DeleteRange { range, prev_kv: false }),
    };
    store.apply(ClusterTime(0), Command::EtcdTxn(Txn { success: vec![command], ..Txn::default() }));
}

#[test]
fn a_range_reads_as_many_keys_in_a_store_of_ten_times_the_size() {
    for count in [100, 1000] {
        let mut store = store_with(count);
        let revision = store.state.revision();
        write(&mut store, "k/7", Some("new"));
        write(&mut store, "k/8", None);
        write(&mut store, "k/new", Some("new"));
        let all = || RangeQuery::new(KeyRange::prefix(&"k/".into()));
        let last = || RangeQuery { limit: 1, descending: true, ..all() };
        for (query, expected) in [
            (RangeQuery { count_only: true, ..all() }, 0),
            (RangeQuery { count_only: true, sort_by: SortBy::Value, ..all() }, 0),
            (RangeQuery { limit: 10, ..all() }, 11),
            (last(), 2),
            (RangeQuery { sort_by: SortBy::Modified, ..last() }, 1),
            (RangeQuery { min_modified: revision + 1, ..all() }, 2),
            (RangeQuery { min_create: revision + 1, sort_by: SortBy::Create, ..all() }, 2),
            (RangeQuery { revision, count_only: true, ..all() }, 3),
            (RangeQuery { revision, limit: 10, ..all() }, 3 + 11),
        ] {
            let visited = Cell::new(0);
            store.state.range_visiting(&query, &|| visited.set(visited.get() + 1)).unwrap();
            assert_eq!(visited.get(), expected, "{count} keys: {query:?}");
        }
    }
}

/// A scan of the range by each of these comparisons would exceed the transaction's limit.
#[test]
fn comparisons_for_existence_and_for_changes_scan_no_old_keys() {
    const KEYS: usize = 1000;
    let state = store_with(KEYS).state;
    for (relation, target) in [
        (Relation::Less, Target::Modified(state.revision() + 1)),
        (Relation::Less, Target::Create(state.revision() + 1)),
        (Relation::Greater, Target::Version(0)),
        (Relation::NotEqual, Target::Create(0)),
    ] {
        let compare = Compare { range: KeyRange::prefix(&"k/".into()), relation, target };
        let compare = vec![compare; 2 * limits::TXN_SCAN as usize / KEYS];
        assert!(state.read_txn(&Txn { compare, ..Txn::default() }).unwrap().succeeded);
    }
}

/// Evaluates a query on all rows of its range.
fn naive_range(query: &RangeQuery, mut rows: Rows) -> RangeResult {
    let count = rows.len() as u64;
    let within = |value, min, max| value >= min && (max == 0 || value <= max);
    rows.retain(|(_, row)| {
        !query.count_only
            && within(row.modified, query.min_modified, query.max_modified)
            && within(row.create, query.min_create, query.max_create)
    });
    rows.sort_by(|a, b| {
        let order = match query.sort_by {
            SortBy::Key => a.0.cmp(&b.0),
            SortBy::Version => a.1.version.cmp(&b.1.version),
            SortBy::Create => a.1.create.cmp(&b.1.create),
            SortBy::Modified => a.1.modified.cmp(&b.1.modified),
            SortBy::Value => a.1.value.cmp(&b.1.value),
        };
        if query.descending { order.reverse() } else { order }
    });
    let limit = usize::try_from(query.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let more = rows.len() > limit;
    rows.truncate(limit);
    RangeResult { rows, more, count }
}

fn revision() -> impl Strategy<Value = Revision> {
    prop_oneof![5 => Just(0), 1 => -1..30_i64]
}

fn query() -> impl Strategy<Value = RangeQuery> {
    use SortBy::{Create, Modified, Value, Version};
    let sort_by = select(vec![SortBy::Key, SortBy::Key, Version, Create, Modified, Value]);
    let bounds = [revision(), revision(), revision(), revision()];
    ("[ab]?", -1..4_i64, sort_by, any::<bool>(), prop::bool::weighted(0.2), bounds).prop_map(
        |(prefix, limit, sort_by, descending, count_only, bounds)| {
            let [min_modified, max_modified, min_create, max_create] = bounds;
            RangeQuery {
                range: KeyRange::prefix(&prefix.into()),
                limit,
                revision: 0,
                sort_by,
                descending,
                count_only,
                min_modified,
                max_modified,
                min_create,
                max_create,
            }
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: RngSeed::Fixed(1),
        ..Default::default()
    })]

    #[test]
    fn ranges_and_comparisons_agree_with_a_full_scan(
        writes in vec(("[ab]{1,3}", prop::option::weighted(0.7, "[xy]")), 0..40),
        floor in 0..20_i64,
        queries in vec(query(), 20),
    ) {
        let mut store = TestStore::founded();
        let mut past = vec![store.state.clone()];
        for (key, value) in &writes {
            write(&mut store, key, value.as_deref());
            past.push(store.state.clone());
        }
        let mut state = store.state;
        let floor = Change::Floor(floor.min(state.revision()));
        views::apply(&mut state, vec![floor]);
        past.push(state.clone());
        for query in queries {
            for then in &past {
                let rows = then.keys_in(&query.range).map(|(key, row)| (key.clone(), row.clone()));
                let query = RangeQuery { revision: then.revision(), ..query.clone() };
                prop_assert_eq!(state.range(&query), Ok(naive_range(&query, rows.collect())));
            }
            let bound = query.min_create;
            let mut created: Vec<Revision> =
                state.keys_in(&query.range).map(|(_, row)| row.create).collect();
            // A range without keys is compared like one absent key.
            created.resize(created.len().max(1), 0);
            for (relation, order) in
                [(Relation::Less, Ordering::Less), (Relation::Greater, Ordering::Greater)]
            {
                let range = query.range.clone();
                let compare = vec![Compare { range, relation, target: Target::Create(bound) }];
                let done = state.read_txn(&Txn { compare, ..Txn::default() }).unwrap();
                prop_assert_eq!(done.succeeded, created.iter().all(|at| at.cmp(&bound) == order));
            }
        }
    }
}
