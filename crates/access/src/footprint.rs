//! The memory of rows, with their entries in tables and indexes.
//!
//! Servers accept or refuse commands by these numbers. So they are constants, not `size_of`, and a
//! change needs a feature level. `crates/state/tests/footprint.rs` compares them with the heap.

use std::sync::Arc;

use imbl::OrdMap;

use super::acl::{AclChange, AclPolicy, AclRole, AclToken, Links};
use super::auth_methods::{AuthMethod, AuthMethodChange, BindingRule};
use super::table_diff::put_row;
use super::users::{Role, User, UserChange};

/// A string in a list or a map, beside its bytes.
pub const STRING: usize = 48;
/// A row with its name, beside its other strings and its lists.
const ROW: usize = 1024;

pub trait Footprint {
    /// Returns the estimated memory in bytes.
    fn footprint(&self) -> usize;
}

/// The sum of the footprints of some rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally(usize);

impl Tally {
    pub fn bytes(self) -> u64 {
        self.0 as u64
    }

    /// Counts a row that is added, changed or removed.
    pub fn replace<T: Footprint>(&mut self, old: Option<&T>, new: Option<&T>) {
        self.0 += new.map_or(0, T::footprint);
        self.0 -= old.map_or(0, T::footprint);
    }

    /// Like [`put_row`], and counts the row.
    pub fn put<K: Ord + Clone, V: Footprint + Clone>(
        &mut self,
        table: &mut OrdMap<K, V>,
        key: &K,
        row: Option<&V>,
    ) -> Option<V> {
        let old = put_row(table, key, row);
        self.replace(old.as_ref(), row);
        old
    }
}

impl<T: Footprint> Footprint for Arc<T> {
    fn footprint(&self) -> usize {
        T::footprint(self)
    }
}

impl<T: Footprint> Footprint for Option<T> {
    fn footprint(&self) -> usize {
        self.as_ref().map_or(0, T::footprint)
    }
}

impl<T: Footprint> Footprint for Vec<T> {
    fn footprint(&self) -> usize {
        self.iter().map(T::footprint).sum()
    }
}

impl Footprint for String {
    fn footprint(&self) -> usize {
        STRING + self.len()
    }
}

impl Footprint for Links {
    fn footprint(&self) -> usize {
        let services = self.services.iter().map(|it| it.name.len() + it.datacenters.footprint());
        let nodes = self.nodes.iter().map(|it| it.name.len() + it.datacenter.len());
        let identities: usize = services.chain(nodes).map(|len| 2 * STRING + len).sum();
        16 * self.policies.len() + identities
    }
}

impl Footprint for AclPolicy {
    fn footprint(&self) -> usize {
        // The parsed rules are kept beside their text.
        3 * ROW + 4 * self.text.len() + self.description.len() + self.datacenters.footprint()
    }
}

impl Footprint for AclRole {
    fn footprint(&self) -> usize {
        ROW + self.description.len() + self.links.footprint()
    }
}

impl Footprint for AclToken {
    fn footprint(&self) -> usize {
        ROW + self.description.len() + self.links.footprint() + 16 * self.roles.len()
    }
}

impl Footprint for AuthMethod {
    fn footprint(&self) -> usize {
        ROW + self.display_name.len() + self.description.len() + self.config.len()
    }
}

impl Footprint for BindingRule {
    fn footprint(&self) -> usize {
        ROW + self.description.len() + self.selector.len() + self.bind_name.len()
    }
}

impl Footprint for User {
    fn footprint(&self) -> usize {
        ROW + self.roles.iter().map(|role| STRING + role.len()).sum::<usize>()
    }
}

impl Footprint for Role {
    fn footprint(&self) -> usize {
        let ranges = self.permissions.iter().map(|permission| &permission.range);
        ROW + ranges.map(|range| 4 * STRING + range.key.len() + range.end.len()).sum::<usize>()
    }
}

impl Footprint for AclChange {
    fn footprint(&self) -> usize {
        match self {
            AclChange::Policy(_, row) => row.footprint(),
            AclChange::Role(_, row) => row.footprint(),
            AclChange::Token(_, row) => row.footprint(),
            AclChange::AuthMethod(AuthMethodChange::Method(_, row)) => row.footprint(),
            AclChange::AuthMethod(AuthMethodChange::Rule(_, row)) => row.footprint(),
            // A token's footprint includes these names.
            AclChange::AuthMethod(AuthMethodChange::Token(..)) | AclChange::TokenName(..) => 0,
            AclChange::Switch(_) | AclChange::KeyListPolicy(_) | AclChange::LastImport(_) => 0,
        }
    }
}

impl Footprint for UserChange {
    fn footprint(&self) -> usize {
        match self {
            UserChange::User(_, row) => row.footprint(),
            UserChange::Role(_, row) => row.footprint(),
            UserChange::Switch(_) => 0,
        }
    }
}
