//! A sorted set for indexes with an entry for each agent. imbl's sets are up to half empty.

use remora_model::Revision;

use super::{Item, Tree};

#[derive(Clone)]
pub struct TreeSet<T>(Tree<Element<T>>);

#[derive(Clone)]
struct Element<T>(T);

impl<T: Clone> Item for Element<T> {
    fn revision(&self) -> Revision {
        0
    }
}

impl<T> Default for TreeSet<T> {
    fn default() -> TreeSet<T> {
        TreeSet(Tree::default())
    }
}

impl<T: Clone + Ord> TreeSet<T> {
    pub fn insert(&mut self, element: T) {
        self.0.insert(Element(element), |known, new| known.0.cmp(&new.0));
    }

    pub fn remove(&mut self, element: &T) {
        self.0.remove(None, |known| known.0.cmp(element));
    }

    #[cfg(test)]
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.iter_from(|_| false)
    }

    /// Returns the elements after those for which `is_before` holds. It must hold for a prefix of them.
    pub fn iter_from(&self, is_before: impl Fn(&T) -> bool) -> impl Iterator<Item = &T> {
        let first = self.0.rank(None, |known| is_before(&known.0));
        self.0.range(first..self.0.len()).map(|element| &element.0)
    }
}
