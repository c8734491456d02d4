//! The nodes of a tree, and the writes that keep them balanced.

use std::cmp::Ordering;
use std::hint::black_box;
use std::ops::Range;
use std::sync::Arc;

use remora_model::Revision;

use super::heads::Heads;
use super::{Item, Subtree};

#[derive(Clone)]
pub(super) struct Node<T> {
    /// Of the keys of [`Node::items`].
    heads: Heads,
    pub(super) entries: Entries<T>,
}

pub(super) enum Entries<T> {
    Leaf(Vec<T>),
    Branch {
        children: Vec<Subtree<T>>,
        /// The first item of each child: always one that is still there, so that the tree keeps no
        /// removed value in memory. Few writes change it, so the copies of a branch share it.
        firsts: Arc<Vec<T>>,
    },
}

/// The result of an insertion below a node.
pub(super) struct Insertion<T> {
    pub(super) item: T,
    pub(super) replaced: Option<T>,
    /// True if the item is now the first below that node.
    is_first: bool,
}

/// A node is copied only to be changed, so the copy has room for another entry.
impl<T: Clone> Clone for Entries<T> {
    fn clone(&self) -> Entries<T> {
        fn with_room<E: Clone>(entries: &[E]) -> Vec<E> {
            let mut copy = Vec::with_capacity(entries.len() + 1);
            copy.extend_from_slice(entries);
            copy
        }
        match self {
            Entries::Leaf(items) => Entries::Leaf(with_room(items)),
            Entries::Branch { children, firsts } => {
                Entries::Branch { children: with_room(children), firsts: firsts.clone() }
            }
        }
    }
}

/// Inserts without the spare capacity that a vector would add.
fn insert_exact<E>(entries: &mut Vec<E>, at: usize, entry: E) {
    entries.reserve_exact(1);
    entries.insert(at, entry);
}

fn split_half<E>(entries: &mut Vec<E>) -> Vec<E> {
    let right = entries.split_off(entries.len() / 2);
    entries.shrink_to_fit();
    right
}

impl<T: Item> Node<T> {
    pub(super) fn leaf(items: Vec<T>) -> Node<T> {
        Node { heads: Heads::of(&items), entries: Entries::Leaf(items) }
    }

    pub(super) fn branch(children: Vec<Subtree<T>>) -> Node<T> {
        let firsts: Vec<T> = children.iter().map(|child| child.node.first().clone()).collect();
        let heads = Heads::of(&firsts);
        Node { heads, entries: Entries::Branch { children, firsts: Arc::new(firsts) } }
    }

    /// Returns the items that a search compares: one for each entry.
    pub(super) fn items(&self) -> &[T] {
        match &self.entries {
            Entries::Leaf(items) => items,
            Entries::Branch { firsts, .. } => firsts,
        }
    }

    pub(super) fn width(&self) -> usize {
        match &self.entries {
            Entries::Leaf(items) => items.len(),
            Entries::Branch { children, .. } => children.len(),
        }
    }

    pub(super) fn first(&self) -> &T {
        &self.items()[0]
    }

    /// Returns the number of entries for whose item `is_before` holds.
    pub(super) fn position(&self, key: Option<&[u8]>, is_before: impl Fn(&T) -> bool) -> usize {
        let ties = self.heads.ties(self.width(), key);
        if ties.is_empty() {
            ties.start
        } else {
            ties.start + self.items()[ties].partition_point(is_before)
        }
    }

    pub(super) fn newest(&self) -> Revision {
        let newest = match &self.entries {
            Entries::Leaf(items) => items.iter().map(Item::revision).max(),
            Entries::Branch { children, .. } => children.iter().map(|child| child.newest).max(),
        };
        newest.unwrap_or(Revision::MIN)
    }

    /// Loads what a copy of this node counts references to. Each atomic increment would wait for
    /// its cache miss alone, while the misses of plain loads overlap.
    fn prefetch(&self) {
        match &self.entries {
            Entries::Leaf(items) => items.iter().for_each(|item| _ = black_box(item.revision())),
            Entries::Branch { children, .. } => {
                children.iter().for_each(|child| _ = black_box(Arc::strong_count(&child.node)));
            }
        }
    }

    /// Follows a change that has replaced `removed` entries by those in `added`.
    fn reindex(&mut self, removed: usize, added: Range<usize>) {
        match &mut self.entries {
            Entries::Leaf(items) => self.heads.splice(items, removed, added),
            Entries::Branch { children, firsts } => {
                let new = children[added.clone()].iter().map(|child| child.node.first().clone());
                Arc::make_mut(firsts).splice(added.start..added.start + removed, new);
                self.heads.splice(firsts, removed, added);
            }
        }
    }

    /// See [`Tree::insert_with`](super::Tree::insert_with).
    fn insert(
        &mut self,
        key: Option<&[u8]>,
        order: &impl Fn(&T) -> Ordering,
        make: impl FnOnce(Option<&T>) -> T,
    ) -> Insertion<T> {
        let after = self.position(key, |known| order(known).is_le());
        let at = after.saturating_sub(1);
        match &mut self.entries {
            Entries::Leaf(items) if after > 0 && order(&items[at]).is_eq() => {
                let item = make(Some(&items[at]));
                let replaced = std::mem::replace(&mut items[at], item.clone());
                Insertion { item, replaced: Some(replaced), is_first: at == 0 }
            }
            Entries::Leaf(items) => {
                let item = make(None);
                insert_exact(items, after, item.clone());
                self.reindex(0, after..after + 1);
                Insertion { item, replaced: None, is_first: after == 0 }
            }
            Entries::Branch { children, .. } => {
                let below = children[at].insert(key, order, make);
                if let Some(right) = children[at].split_if_overfull() {
                    insert_exact(children, at + 1, right);
                    self.reindex(1, at..at + 2);
                } else if below.is_first {
                    self.reindex(1, at..at + 1);
                }
                Insertion { is_first: below.is_first && at == 0, ..below }
            }
        }
    }

    /// Returns whether the item was the first of this node.
    fn remove(&mut self, item: &T, order: &impl Fn(&T) -> Ordering) -> bool {
        let at = self.position(item.sort_key(), |known| order(known).is_le()) - 1;
        match &mut self.entries {
            Entries::Leaf(items) => {
                items.remove(at);
                self.reindex(1, at..at);
                at == 0
            }
            Entries::Branch { children, .. } => {
                let was_first = children[at].remove(item, order);
                if children[at].node.width() < T::MIN_WIDTH {
                    let left = at.saturating_sub(1);
                    let count = merge(children, left);
                    self.reindex(2, left..left + count);
                } else if was_first {
                    self.reindex(1, at..at + 1);
                }
                was_first && at == 0
            }
        }
    }
}

/// Merges a child with the next one, and splits the result evenly if it is too wide. Returns the
/// number of children that result.
fn merge<T: Item>(children: &mut Vec<Subtree<T>>, at: usize) -> usize {
    let mut take = || Arc::unwrap_or_clone(children.remove(at).node).entries;
    let mut merged = Subtree::of(match (take(), take()) {
        (Entries::Leaf(mut left), Entries::Leaf(right)) => {
            left.extend(right);
            Node::leaf(left)
        }
        (Entries::Branch { children: mut left, .. }, Entries::Branch { children: right, .. }) => {
            left.extend(right);
            Node::branch(left)
        }
        _ => unreachable!("all leaves are at the same depth"),
    });
    let right = merged.split_if_overfull();
    let count = 1 + usize::from(right.is_some());
    children.splice(at..at, [merged].into_iter().chain(right));
    count
}

impl<T: Item> Subtree<T> {
    pub(super) fn of(node: Node<T>) -> Subtree<T> {
        let (len, bytes) = match &node.entries {
            Entries::Leaf(items) => (items.len(), items.iter().map(Item::bytes).sum()),
            Entries::Branch { children, .. } => {
                children.iter().fold((0, 0), |sum, child| (sum.0 + child.len, sum.1 + child.bytes))
            }
        };
        Subtree { len, newest: node.newest(), bytes, node: Arc::new(node) }
    }

    /// Returns the node for a write, after copying it if it is shared.
    fn node_mut(&mut self) -> &mut Node<T> {
        if Arc::strong_count(&self.node) > 1 {
            self.node.prefetch();
        }
        Arc::make_mut(&mut self.node)
    }

    /// Like [`Node::insert`]. May leave this node one entry too wide, for its parent to split.
    pub(super) fn insert(
        &mut self,
        key: Option<&[u8]>,
        order: &impl Fn(&T) -> Ordering,
        make: impl FnOnce(Option<&T>) -> T,
    ) -> Insertion<T> {
        let insertion = self.node_mut().insert(key, order, make);
        let Insertion { item, replaced, .. } = &insertion;
        self.len += usize::from(replaced.is_none());
        self.bytes += item.bytes();
        self.bytes -= replaced.as_ref().map_or(0, Item::bytes);
        if item.revision() >= self.newest {
            self.newest = item.revision();
        } else if replaced.is_some() {
            self.newest = self.node.newest();
        }
        insertion
    }

    pub(super) fn split_if_overfull(&mut self) -> Option<Subtree<T>> {
        if self.node.width() <= T::MAX_WIDTH {
            return None;
        }
        let left = Arc::make_mut(&mut self.node);
        let right = Subtree::of(match &mut left.entries {
            Entries::Leaf(items) => Node::leaf(split_half(items)),
            Entries::Branch { children, firsts } => {
                split_half(Arc::make_mut(firsts));
                Node::branch(split_half(children))
            }
        });
        left.heads = Heads::of(left.items());
        self.newest = left.newest();
        self.len -= right.len;
        self.bytes -= right.bytes;
        Some(right)
    }

    /// Like [`Node::remove`], for an item that exists and isn't the only one. May leave this node one
    /// entry too narrow, for its parent to merge.
    pub(super) fn remove(&mut self, item: &T, order: &impl Fn(&T) -> Ordering) -> bool {
        let was_first = self.node_mut().remove(item, order);
        self.len -= 1;
        self.bytes -= item.bytes();
        if item.revision() == self.newest {
            self.newest = self.node.newest();
        }
        was_first
    }
}
