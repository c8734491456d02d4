//! One stable sort for all types. Each instantiation of the standard one takes about 6 kB.

use std::cmp::Ordering;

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
