//! A persistent B-tree that knows the size and the newest revision of each subtree.
//!
//! With these two numbers, counting the keys of a range and finding its last change don't visit the
//! range. imbl's maps offer neither, and allocate their nodes at full size.
//!
//! The tree has no key type. Callers pass the order with each call, so an item can be a single
//! pointer, and several tables can share it. An item's *rank* is its position in that order.
//!
//! So a version is stored once for both the keys and the history. Small tables use imbl's maps.
//!
//! If the items have an [`Item::sort_key`], a search can pass the wanted key as well. It then calls the
//! order only for the items that the node's [`Heads`] cannot tell from that key.

mod differences;
mod heads;
mod map;
mod node;
mod row_index;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use remora_model::Revision;

use node::{Entries, Insertion, Node};

pub use map::TreeMap;
pub use row_index::{Field, PrimaryKey, RowIndex};

/// An item of a [`Tree`]. Clones must be cheap.
pub trait Item: Clone {
    /// The maximum number of items or children in a node. A write to a shared tree copies one node per
    /// level, at the cost of a reference count per entry. Narrower nodes would take more memory.
    const MAX_WIDTH: usize = if cfg!(test) { 8 } else { 16 };
    /// A node other than the root is merged with a neighbor below this width.
    const MIN_WIDTH: usize = Self::MAX_WIDTH / 4;

    /// Returns the revision that wrote the item, or the index for a row of the catalog.
    fn revision(&self) -> Revision;

    /// Returns what the item adds to [`Tree::bytes`].
    fn bytes(&self) -> usize {
        0
    }

    /// Returns the bytes by which the items are sorted first. Either all items have them, or none.
    fn sort_key(&self) -> Option<&[u8]> {
        None
    }
}

/// A sorted sequence. A clone is O(1), and shares all nodes until one side changes them.
#[derive(Clone)]
pub struct Tree<T> {
    root: Option<Subtree<T>>,
}

/// A node that isn't empty, with its summary.
#[derive(Clone)]
struct Subtree<T> {
    len: usize,
    newest: Revision,
    bytes: usize,
    node: Arc<Node<T>>,
}

impl<T> Default for Tree<T> {
    fn default() -> Tree<T> {
        Tree { root: None }
    }
}

impl<T: Item> Tree<T> {
    pub fn len(&self) -> usize {
        self.root.as_ref().map_or(0, |root| root.len)
    }

    /// Returns true if both trees have the same root node, or none.
    pub fn ptr_eq(&self, other: &Tree<T>) -> bool {
        let root = |tree: &Tree<T>| tree.root.as_ref().map(|root| Arc::as_ptr(&root.node));
        root(self) == root(other)
    }

    /// Returns the item for which `order` is `Equal`. `order` compares an item with the wanted one.
    pub fn get(&self, key: Option<&[u8]>, order: impl Fn(&T) -> Ordering) -> Option<&T> {
        self.last_where(key, |item| order(item).is_le()).filter(|item| order(item).is_eq())
    }

    /// Returns the last item for which `is_before` holds. It must hold for a prefix of the items.
    pub fn last_where(&self, key: Option<&[u8]>, is_before: impl Fn(&T) -> bool) -> Option<&T> {
        let mut node = &self.root.as_ref()?.node;
        loop {
            let at = node.position(key, &is_before).checked_sub(1)?;
            match &node.entries {
                Entries::Leaf(items) => return items.get(at),
                Entries::Branch { children, .. } => node = &children[at].node,
            }
        }
    }

    /// Returns the number of items for which `is_before` holds. It must hold for a prefix of them.
    pub fn rank(&self, key: Option<&[u8]>, is_before: impl Fn(&T) -> bool) -> usize {
        let Some(Subtree { node, .. }) = &self.root else { return 0 };
        let (mut node, mut rank) = (node, 0);
        loop {
            match (&node.entries, node.position(key, &is_before)) {
                (Entries::Branch { children, .. }, after @ 1..) => {
                    rank += children[..after - 1].iter().map(|child| child.len).sum::<usize>();
                    node = &children[after - 1].node;
                }
                (_, position) => return rank + position,
            }
        }
    }

    pub fn iter(&self) -> Iter<'_, T> {
        self.range(0..self.len())
    }

    /// Returns the items with these ranks, in order.
    pub fn range(&self, ranks: Range<usize>) -> Iter<'_, T> {
        let ranks = ranks.start..ranks.end.min(self.len());
        Iter { root: self.root.as_ref(), ranks, front: (0, &[]), back: (0, &[]) }
    }

    /// Returns the newest revision among the items with these ranks.
    pub fn newest(&self, ranks: Range<usize>) -> Option<Revision> {
        self.root.as_ref()?.newest_in(ranks)
    }

    /// Returns the sum of [`Item::bytes`] over the items with these ranks.
    pub fn bytes(&self, ranks: Range<usize>) -> usize {
        self.root.as_ref().map_or(0, |root| root.bytes_in(ranks))
    }

    /// Returns the items with these ranks that are newer than `revision`, in order. Subtrees without
    /// such an item are skipped.
    pub fn newer_than(
        &self,
        mut ranks: Range<usize>,
        revision: Revision,
    ) -> impl Iterator<Item = &T> {
        std::iter::from_fn(move || {
            let (rank, item) = self.root.as_ref()?.first_newer(ranks.clone(), revision)?;
            ranks.start = rank + 1;
            Some(item)
        })
    }

    /// Inserts an item, and returns the one that it replaces. `order` compares an item of the tree
    /// with the new one.
    pub fn insert(&mut self, item: T, order: impl Fn(&T, &T) -> Ordering) -> Option<T> {
        self.insert_with(item.sort_key(), |known| order(known, &item), |_| item.clone()).1
    }

    /// Like [`Tree::get`] followed by [`Tree::insert`], in one search. `make` gets the item for which
    /// `order` is `Equal`, and must return one that is `Equal` too and has `key` as its sort key.
    /// Returns the new item and the old one.
    pub fn insert_with(
        &mut self,
        key: Option<&[u8]>,
        order: impl Fn(&T) -> Ordering,
        make: impl FnOnce(Option<&T>) -> T,
    ) -> (T, Option<T>) {
        let Some(root) = &mut self.root else {
            let item = make(None);
            self.root = Some(Subtree::of(Node::leaf(vec![item.clone()])));
            return (item, None);
        };
        let Insertion { item, replaced, .. } = root.insert(key, &order, make);
        if let Some(right) = root.split_if_overfull() {
            *root = Subtree::of(Node::branch(vec![root.clone(), right]));
        }
        (item, replaced)
    }

    /// Removes the item for which `order` is `Equal`, and returns it.
    pub fn remove(&mut self, key: Option<&[u8]>, order: impl Fn(&T) -> Ordering) -> Option<T> {
        // A write would copy shared nodes even if the item is absent.
        let found = self.get(key, &order)?.clone();
        let root = self.root.as_mut().filter(|root| root.len > 1);
        let Some(root) = root else {
            self.root = None;
            return Some(found);
        };
        root.remove(&found, &order);
        if let Entries::Branch { children, .. } = &root.node.entries
            && let [only] = children.as_slice()
        {
            *root = only.clone();
        }
        Some(found)
    }
}

/// Returns the children that overlap `ranks`, each with its first rank and its part of `ranks`.
fn overlapping<T>(
    children: &[Subtree<T>],
    ranks: Range<usize>,
) -> impl Iterator<Item = (usize, &Subtree<T>, Range<usize>)> {
    let with_offsets = children.iter().scan(0, |next, child| {
        let offset = std::mem::replace(next, *next + child.len);
        Some((offset, child))
    });
    with_offsets.filter_map(move |(offset, child)| {
        let own = ranks.start.saturating_sub(offset)..ranks.end.saturating_sub(offset);
        (own.start < own.end.min(child.len)).then_some((offset, child, own))
    })
}

impl<T: Item> Subtree<T> {
    fn newest_in(&self, ranks: Range<usize>) -> Option<Revision> {
        if ranks.start == 0 && ranks.end >= self.len {
            return Some(self.newest);
        }
        match &self.node.entries {
            Entries::Leaf(items) => {
                items.iter().take(ranks.end).skip(ranks.start).map(Item::revision).max()
            }
            Entries::Branch { children, .. } => overlapping(children, ranks)
                .filter_map(|(_, child, own)| child.newest_in(own))
                .max(),
        }
    }

    fn bytes_in(&self, ranks: Range<usize>) -> usize {
        if ranks.start == 0 && ranks.end >= self.len {
            return self.bytes;
        }
        match &self.node.entries {
            Entries::Leaf(items) => {
                items.iter().take(ranks.end).skip(ranks.start).map(Item::bytes).sum()
            }
            Entries::Branch { children, .. } => {
                overlapping(children, ranks).map(|(_, child, own)| child.bytes_in(own)).sum()
            }
        }
    }

    fn first_newer(&self, ranks: Range<usize>, revision: Revision) -> Option<(usize, &T)> {
        if self.newest <= revision {
            return None;
        }
        match &self.node.entries {
            Entries::Leaf(items) => {
                let mut items = items.iter().enumerate().take(ranks.end).skip(ranks.start);
                items.find(|(_, item)| item.revision() > revision)
            }
            Entries::Branch { children, .. } => {
                overlapping(children, ranks).find_map(|(offset, child, own)| {
                    child.first_newer(own, revision).map(|(rank, item)| (offset + rank, item))
                })
            }
        }
    }

    /// Returns the leaf that holds a rank, with the rank of its first item.
    fn leaf(&self, rank: usize) -> Option<Leaf<'_, T>> {
        let (mut subtree, mut first) = (self, 0);
        loop {
            match &subtree.node.entries {
                Entries::Leaf(items) => return Some((first, items)),
                Entries::Branch { children, .. } => {
                    subtree = children.iter().find(|child| {
                        let is_here = rank < first + child.len;
                        first += if is_here { 0 } else { child.len };
                        is_here
                    })?;
                }
            }
        }
    }
}

/// The rank of a leaf's first item, and its items.
type Leaf<'a, T> = (usize, &'a [T]);

/// An iterator over a range of ranks. `count` and `nth` skip items without visiting them.
#[derive(Clone)]
pub struct Iter<'a, T> {
    root: Option<&'a Subtree<T>>,
    ranks: Range<usize>,
    front: Leaf<'a, T>,
    back: Leaf<'a, T>,
}

/// Returns the item with a rank. Descends from the root only if `leaf` doesn't hold it.
fn item_at<'a, T: Item>(
    root: Option<&'a Subtree<T>>,
    leaf: &mut Leaf<'a, T>,
    rank: usize,
) -> Option<&'a T> {
    if !(leaf.0..leaf.0 + leaf.1.len()).contains(&rank) {
        *leaf = root?.leaf(rank)?;
    }
    leaf.1.get(rank - leaf.0)
}

impl<'a, T: Item> Iterator for Iter<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        item_at(self.root, &mut self.front, self.ranks.next()?)
    }

    fn nth(&mut self, skipped: usize) -> Option<&'a T> {
        item_at(self.root, &mut self.front, self.ranks.nth(skipped)?)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }

    fn count(self) -> usize {
        self.ranks.len()
    }
}

impl<'a, T: Item> DoubleEndedIterator for Iter<'a, T> {
    fn next_back(&mut self) -> Option<&'a T> {
        item_at(self.root, &mut self.back, self.ranks.next_back()?)
    }
}

impl<T: Item> ExactSizeIterator for Iter<'_, T> {}

impl<T: Item + PartialEq> PartialEq for Tree<T> {
    fn eq(&self, other: &Tree<T>) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Item + Eq> Eq for Tree<T> {}

impl<T: Item + fmt::Debug> fmt::Debug for Tree<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
