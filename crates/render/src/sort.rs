//! One stable sort for all types. Each instantiation of the standard one takes about 6 kB.

use std::cmp::Ordering;
use std::iter::from_fn;

/// Returns the items in order. Equal ones keep their order.
pub(super) fn sorted<T: Clone>(items: &[T], compare: impl Fn(&T, &T) -> Ordering) -> Vec<T> {
    let positions = sort_positions(items.len(), &|a, b| compare(&items[a], &items[b]));
    positions.iter().map(|at| items[*at].clone()).collect()
}

fn sort_positions(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions: Vec<usize> = (0..len).collect();
    positions.sort_by(|a, b| compare(*a, *b));
    positions
}

/// The same for an order that is not transitive, on which the standard sort panics.
pub(super) fn merge_sorted<T: Copy>(items: &[T], compare: &impl Fn(&T, &T) -> Ordering) -> Vec<T> {
    if items.len() < 2 {
        return items.to_vec();
    }
    let (left, right) = items.split_at(items.len() / 2);
    let mut right = merge_sorted(right, compare).into_iter().peekable();
    let mut merged = Vec::with_capacity(items.len());
    for item in merge_sorted(left, compare) {
        merged.extend(from_fn(|| right.next_if(|other| compare(other, &item).is_lt())));
        merged.push(item);
    }
    merged.extend(right);
    merged
}
