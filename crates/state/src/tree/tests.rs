use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use proptest::prelude::*;

use super::*;

thread_local! {
    static VISITS: Cell<usize> = const { Cell::new(0) };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Row(u32, Revision);

impl Item for Row {
    fn revision(&self) -> Revision {
        VISITS.set(VISITS.get() + 1);
        self.1
    }

    fn bytes(&self) -> usize {
        usize::try_from(self.1).unwrap()
    }

    fn sort_key(&self) -> Option<&[u8]> {
        hint(self.0)
    }
}

/// Sorted keys with long and short prefixes, keys that are prefixes of others, and trailing zeros.
static KEYS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let parts: [&[u8]; 7] = [b"", b"\0", b"\0\0", b"a", b"abcdefghi", &[b'b'; 300], b"\xff"];
    let mut keys = BTreeSet::from([Vec::new()]);
    for _ in 0..4 {
        keys = keys.iter().flat_map(|key| parts.map(|part| [key, part].concat())).collect();
    }
    keys.into_iter().step_by(2).take(400).collect()
});

/// Numbers beyond the keys share the last one, like the versions of a key.
fn hint(number: u32) -> Option<&'static [u8]> {
    KEYS.get(number as usize).or(KEYS.last()).map(Vec::as_slice)
}

fn put(tree: &mut Tree<Row>, row: Row) -> Option<Row> {
    let mut offered = None;
    let make = |old: Option<&Row>| {
        offered = old.copied();
        row
    };
    let (inserted, replaced) = tree.insert_with(row.sort_key(), |known| known.0.cmp(&row.0), make);
    assert_eq!((inserted, offered), (row, replaced));
    replaced
}

/// Checks the summaries and widths below a subtree, and returns its depth.
fn check(subtree: &Subtree<Row>, min_width: usize) -> usize {
    let node = &subtree.node;
    let Subtree { len, newest, bytes, .. } = Subtree::of(Node::clone(node));
    assert_eq!((subtree.len, subtree.newest, subtree.bytes), (len, newest, bytes));
    assert!((min_width..=Row::MAX_WIDTH).contains(&node.width()), "width {}", node.width());
    let Entries::Branch { children, firsts } = &node.entries else { return 1 };
    assert!(firsts.iter().eq(children.iter().map(|child| child.node.first())));
    let depths: Vec<usize> = children.iter().map(|child| check(child, Row::MIN_WIDTH)).collect();
    assert!(depths.len() > 1 && depths.iter().all(|depth| *depth == depths[0]), "{depths:?}");
    depths[0] + 1
}

fn compare(tree: &Tree<Row>, model: &BTreeMap<u32, Row>, (from, to): (u32, u32), since: Revision) {
    tree.root.iter().for_each(|root| _ = check(root, 1));
    assert!(tree.iter().eq(model.values()));
    assert_eq!(tree.get(hint(from), |row| row.0.cmp(&from)), model.get(&from));
    assert_eq!(
        tree.last_where(hint(from), |row| row.0 < from),
        model.range(..from).last().map(|(_, row)| row)
    );
    let ranks = tree.rank(hint(from), |row| row.0 < from)..tree.rank(None, |row| row.0 < to);
    let rows: Vec<&Row> = model.values().filter(|row| (from..to).contains(&row.0)).collect();
    assert_eq!(tree.range(ranks.clone()).count(), rows.len());
    assert_eq!(tree.range(ranks.clone()).collect::<Vec<_>>(), rows);
    assert!(tree.range(ranks.clone()).rev().eq(rows.iter().rev().copied()));
    assert_eq!(tree.range(ranks.clone()).nth(9), rows.get(9).copied());
    assert_eq!(tree.newest(ranks.clone()), rows.iter().map(|row| row.1).max());
    assert_eq!(tree.bytes(ranks.clone()), rows.iter().map(|row| row.bytes()).sum::<usize>());
    assert!(tree.newer_than(ranks, since).eq(rows.into_iter().filter(|row| row.1 > since)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn a_tree_and_its_clones_match_a_sorted_map(
        steps in proptest::collection::vec((0..400u32, 0..400u32, 0..50i64, 0..5u8), 0..900)
    ) {
        let (mut tree, mut model) = (Tree::default(), BTreeMap::new());
        let mut clones = Vec::new();
        for (step, (key, end, revision, kind)) in steps.iter().copied().enumerate() {
            if kind == 0 {
                prop_assert_eq!(tree.remove(hint(key), |row: &Row| row.0.cmp(&key)), model.remove(&key));
            } else {
                let row = Row(key, revision);
                prop_assert_eq!(put(&mut tree, row), model.insert(key, row));
            }
            if step % 16 == 0 {
                compare(&tree, &model, (key, end), revision);
                if let Some((old, was)) = clones.get(end as usize % 8 + clones.len().max(8) - 8) {
                    let was: &BTreeMap<u32, Row> = was;
                    let keys = tree.differences(old, |left, right| left.0.cmp(&right.0));
                    let differing = (0..400).filter(|key| model.get(key) != was.get(key));
                    prop_assert!(keys.map(|row| row.0).eq(differing));
                }
                clones.push((tree.clone(), model.clone()));
            }
        }
        for (step, (key, end, revision, _)) in steps.iter().copied().enumerate() {
            prop_assert_eq!(tree.remove(hint(key), |row| row.0.cmp(&key)), model.remove(&key));
            if step % 16 == 0 {
                compare(&tree, &model, (end, key), revision);
            }
        }
        prop_assert_eq!(tree.len(), 0);
        for (tree, model) in &clones {
            compare(tree, model, (100, 300), 25);
        }
    }
}

#[test]
fn the_changes_of_a_range_are_found_without_visiting_it() {
    let mut tree = Tree::default();
    (0..20_000).for_each(|key| _ = put(&mut tree, Row(key, 1)));
    let old = tree.clone();
    put(&mut tree, Row(12_345, 2));
    VISITS.set(0);
    assert_eq!(tree.newest(3..19_997), Some(2));
    assert_eq!(tree.newer_than(3..19_997, 1).collect::<Vec<_>>(), [&Row(12_345, 2)]);
    assert!(VISITS.get() <= 4 * Row::MAX_WIDTH, "{} items were visited", VISITS.get());
    let comparisons = Cell::new(0);
    let order = |left: &Row, right: &Row| {
        comparisons.set(comparisons.get() + 1);
        left.0.cmp(&right.0)
    };
    assert_eq!(tree.differences(&old, order).collect::<Vec<_>>(), [&Row(12_345, 2)]);
    assert!(comparisons.get() <= 4 * Row::MAX_WIDTH, "{comparisons:?}");
}

#[test]
fn a_search_by_key_compares_few_items() {
    let keys =
        crate::tests::state_with_keys((0..2000).map(|n| format!("/registry/pods/{n:04}"))).keys;
    let mut tree = Tree::default();
    keys.entries().for_each(|entry| _ = tree.insert(entry.clone(), |a, b| a.key.cmp(&b.key)));
    let comparisons = Cell::new(0);
    for (rank, key) in keys.keys().enumerate() {
        let is_before = |entry: &Arc<crate::KeyVersion>| {
            comparisons.set(comparisons.get() + 1);
            entry.key < key
        };
        assert_eq!(tree.rank(Some(key), is_before), rank);
    }
    assert!(comparisons.get() <= 2 * keys.len(), "{comparisons:?}");
}
