//! The differences between two versions of a tree.

use std::cmp::Ordering;
use std::sync::Arc;

use super::{Entries, Item, Subtree, Tree};

/// A part of a tree that wasn't compared yet.
enum Part<'a, T> {
    Subtree(&'a Subtree<T>),
    Item(&'a T),
}

/// The parts that remain of one tree, last first.
struct Rest<'a, T>(Vec<Part<'a, T>>);

impl<'a, T: Item> Rest<'a, T> {
    fn of(tree: &'a Tree<T>) -> Rest<'a, T> {
        Rest(tree.root.iter().map(Part::Subtree).collect())
    }

    /// Returns the first item of the next part, and its number of items if it is a subtree.
    fn peek(&self) -> Option<(&'a T, Option<usize>)> {
        Some(match self.0.last()? {
            Part::Subtree(subtree) => (subtree.node.first(), Some(subtree.len)),
            Part::Item(item) => (*item, None),
        })
    }

    /// Returns the next part if it is an item. Replaces it by its own parts otherwise.
    fn advance(&mut self) -> Option<&'a T> {
        match self.0.pop()? {
            Part::Item(item) => return Some(item),
            Part::Subtree(subtree) => match &subtree.node.entries {
                Entries::Leaf(items) => self.0.extend(items.iter().rev().map(Part::Item)),
                Entries::Branch { children, .. } => {
                    self.0.extend(children.iter().rev().map(Part::Subtree))
                }
            },
        }
        None
    }

    /// Skips the next part of both trees if they share it.
    fn skip_shared(&mut self, other: &mut Rest<'a, T>) -> bool {
        let is_shared = matches!(
            (self.0.last(), other.0.last()),
            (Some(Part::Subtree(own)), Some(Part::Subtree(theirs)))
                if Arc::ptr_eq(&own.node, &theirs.node)
        );
        if is_shared {
            self.0.pop();
            other.0.pop();
        }
        is_shared
    }
}

impl<T: Item + PartialEq> Tree<T> {
    /// Returns the items that were added or changed since `old`, and those of `old` that were
    /// removed, in order. Nodes that both trees share are skipped.
    pub fn differences<'a>(
        &'a self,
        old: &'a Tree<T>,
        order: impl Fn(&T, &T) -> Ordering,
    ) -> impl Iterator<Item = &'a T> {
        let (mut new, mut old) = (Rest::of(self), Rest::of(old));
        std::iter::from_fn(move || {
            loop {
                if new.skip_shared(&mut old) {
                    continue;
                }
                let found = match (new.peek(), old.peek()) {
                    (None, None) => return None,
                    (Some(_), None) => new.advance(),
                    (None, Some(_)) => old.advance(),
                    // Of two parts with the same first item, the larger may contain the other.
                    (Some((is, len)), Some((was, old_len))) => {
                        match order(is, was).then(old_len.cmp(&len)) {
                            Ordering::Less => new.advance(),
                            Ordering::Greater => old.advance(),
                            Ordering::Equal => {
                                let was = old.advance();
                                new.advance().filter(|is| Some(*is) != was)
                            }
                        }
                    }
                };
                if found.is_some() {
                    return found;
                }
            }
        })
    }
}
