//! An entry that breaks an invariant panics at once.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use remora_model::{ClusterTime, LeaseId};

use super::{TestStore, put};
use crate::{Change, Changes, Command, KeyRow, Put};

#[test]
fn an_inconsistent_entry_is_caught_where_it_is_applied() {
    let mut store = TestStore::founded();
    let lease = LeaseId(1);
    store.apply(ClusterTime(1), Command::LeaseGrant { id: lease, ttl: Duration::from_secs(9) });
    store.apply(ClusterTime(1), Command::Put(Put { lease, ..put("k", "") }));
    let blank = store.state.blank(store.state.applied());
    let revision = blank.revision + 1;
    let valid = KeyRow { modified: revision, ..KeyRow::clone(store.state.key(b"k").unwrap()) };
    let write = |row| Changes {
        revision,
        rows: vec![Change::Key("k".into(), Some(Arc::new(row)))],
        ..blank.clone()
    };
    for (case, changes, is_valid) in [
        ("valid", write(valid.clone()), true),
        ("index", Changes { index: blank.index - 1, ..blank.clone() }, false),
        ("revision", Changes { revision: blank.revision - 1, ..blank.clone() }, false),
        ("created later", write(KeyRow { create: revision + 1, ..valid.clone() }), false),
        ("unknown lease", write(KeyRow { lease: LeaseId(2), ..valid.clone() }), false),
        ("orphan", Changes { rows: vec![Change::Lease(lease, None)], ..blank.clone() }, false),
    ] {
        let applied =
            catch_unwind(AssertUnwindSafe(|| store.state.clone().apply_changes(&changes)));
        assert_eq!(applied.is_ok(), is_valid || !cfg!(debug_assertions), "{case}");
    }
}
