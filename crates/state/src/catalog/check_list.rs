//! The checks of one node or instance.

use std::ops::Deref;
use std::sync::Arc;

use crate::rows::CheckRow;

/// Checks ordered by id. A clone is cheap.
#[derive(Clone, Default)]
pub enum CheckList {
    #[default]
    Empty,
    /// The usual case, which needs no allocation.
    One(Arc<CheckRow>),
    /// When many change together, the vector is copied once.
    Many(Arc<Vec<Arc<CheckRow>>>),
}

impl CheckList {
    pub fn get(&self, id: &str) -> Option<&Arc<CheckRow>> {
        self.position(id).ok().map(|at| &self[at])
    }

    /// Inserts, replaces or removes a check.
    pub fn put(&mut self, id: &str, row: Option<&Arc<CheckRow>>) {
        let replaced = self.position(id).map_or_else(|at| at..at, |at| at..at + 1);
        if let CheckList::Many(checks) = self {
            Arc::make_mut(checks).splice(replaced, row.cloned());
            return;
        }
        let (before, after) = (&self[..replaced.start], &self[replaced.end..]);
        let checks: Vec<_> = before.iter().chain(row).chain(after).cloned().collect();
        *self = match &checks[..] {
            [] => CheckList::Empty,
            [only] => CheckList::One(only.clone()),
            _ => CheckList::Many(Arc::new(checks)),
        };
    }

    fn position(&self, id: &str) -> Result<usize, usize> {
        self.binary_search_by(|check| check.def.id.as_ref().cmp(id))
    }
}

impl Deref for CheckList {
    type Target = [Arc<CheckRow>];

    fn deref(&self) -> &[Arc<CheckRow>] {
        match self {
            CheckList::Empty => &[],
            CheckList::One(check) => std::slice::from_ref(check),
            CheckList::Many(checks) => checks,
        }
    }
}

impl PartialEq for CheckList {
    fn eq(&self, other: &CheckList) -> bool {
        // Two versions of an unchanged list are one vector.
        std::ptr::eq(&**self, &**other) || **self == **other
    }
}
