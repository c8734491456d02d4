//! Users, roles and their permissions, as etcd has them.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use remora_model::KeyRange;

use super::footprint::Tally;
use super::range_coverage;
use super::table_diff::{changes, puts};

/// The user, and the role, that may do everything.
pub const ROOT: &str = "root";

/// The type of access that a permission grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Read,
    Write,
    ReadWrite,
}

impl Kind {
    fn reads(self) -> bool {
        matches!(self, Kind::Read | Kind::ReadWrite)
    }

    fn writes(self) -> bool {
        matches!(self, Kind::Write | Kind::ReadWrite)
    }
}

/// Access to a range of keys, granted to a role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permission {
    pub kind: Kind,
    pub range: KeyRange,
}

/// An etcd role. Its permissions are sorted by key, then by range end.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Role {
    pub permissions: Vec<Permission>,
}

/// An etcd user. The password hash is stored separately.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct User {
    pub roles: BTreeSet<Arc<str>>,
    /// The revision of the user table at which its password was last set. A token of another
    /// generation is invalid.
    pub generation: u64,
    /// The user authenticates by certificate only.
    pub no_password: bool,
}

impl User {
    pub(super) fn is_root(&self) -> bool {
        self.roles.contains(ROOT)
    }
}

/// The cluster-wide settings of etcd's authentication, and the revision of the last change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthSwitch {
    pub enabled: bool,
    /// Counts the changes of users and roles, from 1.
    pub revision: u64,
}

/// A row put (`Some`) or deleted (`None`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserChange {
    Switch(AuthSwitch),
    User(Arc<str>, Option<Arc<User>>),
    Role(Arc<str>, Option<Arc<Role>>),
}

/// All users and roles. A clone shares its data with the original.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserTable {
    pub(super) switch: AuthSwitch,
    pub(super) users: OrdMap<Arc<str>, Arc<User>>,
    pub(super) roles: OrdMap<Arc<str>, Arc<Role>>,
    /// Derived: the memory of users and roles.
    tally: Tally,
}

impl Default for UserTable {
    fn default() -> UserTable {
        let switch = AuthSwitch { enabled: false, revision: 1 };
        UserTable { switch, users: OrdMap::new(), roles: OrdMap::new(), tally: Tally::default() }
    }
}

impl UserTable {
    /// Returns the estimated memory of users and roles, in bytes.
    pub fn footprint(&self) -> u64 {
        self.tally.bytes()
    }

    /// Returns whether users are enabled. If not, they restrict nothing.
    pub fn enabled(&self) -> bool {
        self.switch.enabled
    }

    pub fn revision(&self) -> u64 {
        self.switch.revision
    }

    pub fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(name)
    }

    pub fn role(&self, name: &str) -> Option<&Arc<Role>> {
        self.roles.get(name)
    }

    /// Returns the users, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<User>)> {
        self.users.iter()
    }

    /// Returns the roles, sorted by name.
    pub fn roles(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<Role>)> {
        self.roles.iter()
    }

    /// Returns whether nothing was ever changed.
    pub fn are_untouched(&self) -> bool {
        *self == UserTable::default()
    }

    /// Returns all rows as changes, which rebuild this value when they are applied in order.
    pub fn rows(&self) -> impl Iterator<Item = UserChange> {
        std::iter::once(UserChange::Switch(self.switch))
            .chain(puts(&self.users, UserChange::User))
            .chain(puts(&self.roles, UserChange::Role))
    }

    /// Returns the changes that turn an older version of the table into this one.
    pub fn changes_since<'a>(&'a self, old: &'a UserTable) -> impl Iterator<Item = UserChange> {
        let switch = (self.switch != old.switch).then_some(UserChange::Switch(self.switch));
        let users = changes(&old.users, &self.users, UserChange::User);
        let roles = changes(&old.roles, &self.roles, UserChange::Role);
        switch.into_iter().chain(users).chain(roles)
    }

    /// Applies a change. Nothing else modifies the table.
    pub fn apply_change(&mut self, change: &UserChange) {
        match change {
            UserChange::Switch(switch) => self.switch = *switch,
            UserChange::User(name, user) => {
                _ = self.tally.put(&mut self.users, name, user.as_ref())
            }
            UserChange::Role(name, role) => {
                _ = self.tally.put(&mut self.roles, name, role.as_ref())
            }
        }
    }

    fn permissions<'a>(&'a self, user: &'a User) -> impl Iterator<Item = &'a Permission> + Clone {
        let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
        roles.flat_map(|role| role.permissions.iter())
    }

    /// Returns the keys at which the user's permissions can change, in no order.
    pub(super) fn key_edges<'a>(&'a self, user: &'a User) -> impl Iterator<Item = Vec<u8>> {
        self.permissions(user).flat_map(|Permission { range, .. }| {
            let end = range_coverage::end(range).map(|end| end.into_owned());
            end.into_iter().chain([range.key.to_vec()])
        })
    }

    pub(super) fn has_any_key(&self, user: &User, to_write: bool) -> bool {
        self.permissions(user).any(|permission| !to_write || permission.kind.writes())
    }

    pub(super) fn reads(&self, user: &User, range: &KeyRange) -> bool {
        let granted = self.permissions(user).filter(|permission| permission.kind.reads());
        range_coverage::covers(granted.map(|permission| &permission.range), range)
    }

    pub(super) fn writes(&self, user: &User, range: &KeyRange) -> bool {
        let granted = self.permissions(user).filter(|permission| permission.kind.writes());
        range_coverage::covers(granted.map(|permission| &permission.range), range)
    }
}
