//! Differences bring an edge's keys to what a full copy would have, and have only what changed.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use remora_model::{AclId, KeyRange, LeaseId, NodeId, Role, limits};

use super::views::{agent, apply, first_state, policy};
use crate::{Change, Identity, KeyDiff, KeyRow, NotHeld, SnapshotScope, State};

const EDGE: NodeId = NodeId(7);
const POLICY: AclId = AclId(9);
const READ_ALL: &str = r#"key_prefix "" { policy = "read" }"#;

/// A server, and an edge that follows some of its ranges.
struct Pair {
    server: State,
    edge: State,
    asked: BTreeSet<KeyRange>,
}

impl Pair {
    fn new(prefixes: &[&'static str]) -> Pair {
        let mut server = State::new(SnapshotScope::Server);
        apply(&mut server, vec![policy(POLICY, READ_ALL)]);
        apply(&mut server, agent(EDGE, "e1", Role::Edge, &[POLICY]).into());
        let edge = first_state(&server, EDGE);
        Pair { server, edge, asked: prefixes.iter().map(|text| prefix(text)).collect() }
    }

    fn put(&mut self, keys: impl IntoIterator<Item = String>, value: &Bytes) {
        let modified = self.server.revision() + 1;
        let row = Arc::new(KeyRow {
            value: value.clone(),
            create: modified,
            modified,
            version: 1,
            lease: LeaseId::NONE,
            flags: 0,
            lock: None,
        });
        let rows = keys.into_iter().map(|key| Change::Key(key.into(), Some(row.clone())));
        apply(&mut self.server, rows.collect());
    }

    fn set(&mut self, key: &str) {
        self.put([key.to_owned()], &"v".into());
    }

    fn delete(&mut self, key: &str) {
        apply(&mut self.server, vec![Change::Key(key.to_owned().into(), None)]);
    }

    fn diff(&self) -> KeyDiff {
        let known = self.edge.known_keys(&self.asked).unwrap();
        let known = postcard::from_bytes(&postcard::to_vec(&known).unwrap()).unwrap();
        self.server.key_diff(EDGE, &known)
    }

    /// Applies a difference, and compares the result with a full copy. Returns the rows sent.
    fn sync(&mut self) -> usize {
        let diff = self.diff();
        self.edge.apply_key_diff(&diff);
        assert!(self.edge.held_keys() == Some(self.server.readable_keys(EDGE, &self.asked)));
        assert!(self.diff().is_empty(), "the poll would not wait");
        diff.rows.len()
    }
}

fn prefix(text: &str) -> KeyRange {
    KeyRange::prefix(&Bytes::copy_from_slice(text.as_bytes()))
}

#[test]
fn a_difference_has_only_the_changed_keys_however_many_are_held() {
    type Case = (&'static str, fn(&mut Pair), usize);
    let cases: [Case; 8] = [
        ("a write", |pair| pair.set("big/1"), 1),
        ("a deletion", |pair| pair.delete("big/2"), 1),
        ("a write in another range", |pair| pair.set("small/1"), 1),
        ("a write elsewhere", |pair| pair.set("other/1"), 0),
        ("another policy", |pair| apply(&mut pair.server, vec![policy(AclId(10), "")]), 0),
        ("one more range", |pair| assert!(pair.asked.insert(prefix("other/"))), 1),
        ("one range less", |pair| assert!(pair.asked.remove(&prefix("small/"))), 0),
        ("no permission", |pair| apply(&mut pair.server, vec![policy(POLICY, "")]), 0),
    ];
    for count in [100, 1000] {
        let mut pair = Pair::new(&["big/", "small/"]);
        pair.put((0..count).map(|n| format!("big/{n}")), &"v".into());
        assert_eq!(pair.sync(), count);
        for (name, change, rows) in cases {
            change(&mut pair);
            assert_eq!(pair.sync(), rows, "{name}, with {count} keys");
        }
        assert_eq!(pair.edge.key_count(), 0);
    }
}

#[test]
fn a_range_is_dropped_while_it_is_too_large() {
    let mut pair = Pair::new(&["a/", "b/"]);
    let half = Bytes::from(vec![0; usize::try_from(limits::HELD_KEYS / 2).unwrap()]);
    pair.put(["a/1".to_owned()], &half);
    pair.set("b/1");
    assert_eq!(pair.sync(), 2);
    pair.put(["b/2".to_owned()], &half);
    assert_eq!(pair.sync(), 0);
    assert!(matches!(pair.edge.holds_range(&prefix("b/")), Err(NotHeld::TooLarge(_))));
    pair.delete("a/1");
    assert_eq!(pair.sync(), 3);
}

#[test]
fn a_damaged_key_is_replaced_once_the_checksum_is_verified() {
    let mut pair = Pair::new(&["a"]);
    pair.set("a");
    pair.sync();
    let verify = |pair: &Pair| {
        let mut known = pair.edge.known_keys(&pair.asked).unwrap();
        known.checksum = pair.edge.held_keys().map(|keys| keys.checksum());
        pair.server.key_diff(EDGE, &known)
    };
    assert!(verify(&pair).is_empty());
    pair.edge.corrupt(b"a");
    let repair = verify(&pair);
    pair.edge.apply_key_diff(&repair);
    assert_eq!(pair.edge.key(b"a"), pair.server.key(b"a"));
    // A range that keeps changing is repaired too.
    pair.edge.corrupt(b"a");
    pair.set("ab");
    pair.edge.apply_key_diff(&verify(&pair));
    assert_eq!(pair.edge.key(b"a"), pair.server.key(b"a"));
}

#[test]
fn another_lineage_replaces_all_keys() {
    let mut pair = Pair::new(&["a"]);
    let survivor = pair.server.clone();
    pair.set("a/lost");
    pair.sync();
    pair.server = survivor;
    let identity = Identity { lineage: 2, ..pair.server.identity().clone() };
    apply(&mut pair.server, vec![Change::Identity(identity)]);
    pair.sync();
    assert_eq!(pair.edge.key_count(), 0);
}

#[test]
fn a_difference_is_ignored_after_a_snapshot_has_dropped_its_base() {
    let mut pair = Pair::new(&["a"]);
    pair.set("a/1");
    pair.sync();
    pair.set("a/2");
    let late = pair.diff();
    pair.edge = first_state(&pair.server, EDGE);
    assert!(pair.edge.apply_key_diff(&late).is_empty());
    assert_eq!(pair.sync(), 2);
}

#[test]
fn keys_from_before_a_restore_are_ignored_after_it() {
    let mut pair = Pair::new(&["a"]);
    pair.set("a/1");
    let late = pair.diff();
    pair.set("a/2");
    pair.server.identity.restored = pair.server.revision();
    pair.edge = first_state(&pair.server, EDGE);
    assert!(pair.edge.apply_key_diff(&late).is_empty());
    assert_eq!(pair.sync(), 2);
}

#[derive(Debug, Clone)]
enum Step {
    Set(String),
    Delete(String),
    Ask(BTreeSet<KeyRange>),
    Deny(String),
    ForgetDeletions,
    Reconnect,
    /// A response of the protocol without differences.
    Copy,
    Sync,
}

fn step() -> impl Strategy<Value = Step> {
    let name = || "[ab]{1,3}";
    let range = prop_oneof![
        "[ab]{0,2}".prop_map(|text| prefix(&text)),
        name().prop_map(|text| KeyRange::one(text.into())),
    ];
    prop_oneof![
        6 => name().prop_map(Step::Set),
        3 => name().prop_map(Step::Delete),
        3 => btree_set(range, 0..5).prop_map(Step::Ask),
        1 => name().prop_map(Step::Deny),
        1 => Just(Step::ForgetDeletions),
        1 => Just(Step::Reconnect),
        1 => Just(Step::Copy),
        5 => Just(Step::Sync),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn differences_lead_to_the_keys_of_a_full_copy(steps in vec(step(), 0..60)) {
        let mut pair = Pair::new(&["a"]);
        for step in steps {
            match step {
                Step::Set(key) => pair.set(&key),
                Step::Delete(key) => pair.delete(&key),
                Step::Ask(ranges) => pair.asked = ranges,
                Step::Deny(name) => {
                    let rules = format!("{READ_ALL}\nkey_prefix {name:?} {{ policy = \"deny\" }}");
                    apply(&mut pair.server, vec![policy(POLICY, &rules)]);
                }
                Step::ForgetDeletions => {
                    let floor = Change::Floor(pair.server.revision());
                    apply(&mut pair.server, vec![floor]);
                }
                Step::Reconnect => {
                    let keys = pair.edge.held_keys_as_diff().unwrap();
                    pair.edge = first_state(&pair.server, EDGE);
                    pair.edge.apply_key_diff(&keys);
                }
                Step::Copy => {
                    pair.edge.apply_key_diff(&pair.server.readable_keys(EDGE, &pair.asked).into());
                }
                Step::Sync => {
                    pair.sync();
                }
            }
        }
        pair.sync();
    }
}
