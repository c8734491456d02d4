//! The content of an etcd store, and the checks that it must pass.
//!
//! It travels as the backup of a state without a cluster, so it is staged like any backup.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use remora_access::{
    AuthSwitch, BCRYPT_COST_MAX, Kind, PasswordHash, Permission, ROOT, Role, User, UserChange,
};
use remora_model::{KeyRange, LeaseId, Revision, limits};

use crate::State;
use crate::import_summary::printable;
use crate::rows::{Key, KeyRow, LeaseRow};
use crate::scope::SnapshotScope;

use InvalidEtcdData as E;

/// The highest revision that is accepted. It leaves room for all later writes.
const REVISION_MAX: Revision = Revision::MAX / 2;

/// An etcd store at one revision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EtcdData<K = Vec<EtcdKey>> {
    pub revision: Revision,
    /// Each key once.
    pub keys: K,
    pub leases: Vec<EtcdLease>,
    pub users: Vec<EtcdUser>,
    pub roles: Vec<EtcdRole>,
    pub auth_enabled: bool,
}

/// The current version of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdKey {
    pub key: Key,
    pub value: Bytes,
    pub create: Revision,
    pub modified: Revision,
    pub version: i64,
    pub lease: LeaseId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EtcdLease {
    pub id: LeaseId,
    /// The granted TTL, in seconds.
    pub ttl: i64,
}

#[derive(Clone, PartialEq, Eq)]
pub struct EtcdUser {
    pub name: String,
    /// Without a bcrypt hash, the user authenticates by certificate only, as in etcd.
    pub password_hash: Option<String>,
    pub roles: Vec<String>,
}

impl std::fmt::Debug for EtcdUser {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "EtcdUser({:?}, {:?})", self.name, self.roles)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdRole {
    pub name: String,
    pub permissions: Vec<Permission>,
}

/// Why etcd's data can't be imported into any cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEtcdData {
    #[error("etcd's data is damaged: {0}")]
    Damaged(String),
    #[error("{what} is {actual}, and Remora's limit is {max}: change that in etcd first")]
    OverLimit { what: String, actual: usize, max: usize },
    #[error("this is a backup of Remora, not etcd's data: use `remora snapshot restore`")]
    Backup,
    #[error("etcd's data cannot be converted: {0}")]
    Io(String),
}

#[cfg(test)]
impl EtcdData {
    pub fn into_backup(self) -> Result<Vec<u8>, InvalidEtcdData> {
        let EtcdData { revision, keys, leases, users, roles, auth_enabled } = self;
        let (keys, mut backup) = (keys.into_iter().map(Ok), Vec::new());
        EtcdData { revision, keys, leases, users, roles, auth_enabled }
            .write_backup(&mut backup)?;
        Ok(backup)
    }
}

impl<K: ExactSizeIterator<Item = io::Result<EtcdKey>>> EtcdData<K> {
    /// Validates the data and writes the body for `PUT /admin/import/etcd`. Holds one key at a time.
    pub fn write_backup(self, out: &mut dyn io::Write) -> Result<(), InvalidEtcdData> {
        let (source, keys) = self.into_state();
        validate(&source)?;
        let mut rows = keys.map(|entry| {
            let EtcdKey { key, value, create, modified, version, lease } = entry?;
            let row = KeyRow { value, create, modified, version, lease, flags: 0, lock: None };
            validate_key(&source, &key, &row).map_err(io::Error::other)?;
            Ok((key, row))
        });
        let written = source.back_up_with_keys(&[], &mut rows, out);
        written.map_err(|error| error.downcast().unwrap_or_else(|error| E::Io(error.to_string())))
    }

    /// Returns a state with everything but the keys, and those.
    fn into_state(self) -> (State, K) {
        let mut state = State::new(SnapshotScope::Server);
        state.revision = self.revision.max(1);
        for EtcdLease { id, ttl } in self.leases {
            let ttl = Duration::from_secs(u64::try_from(ttl).unwrap_or(0));
            state.leases.insert(id, LeaseRow { id, ttl: ttl.max(limits::LEASE_TTL_MIN), index: 0 });
        }
        for EtcdRole { name, permissions } in self.roles {
            let role = Role { permissions: normalize(permissions) };
            state.accounts.apply_change(&UserChange::Role(name.into(), Some(Arc::new(role))));
        }
        for EtcdUser { name, password_hash, roles } in self.users {
            let name: Arc<str> = name.into();
            let hash = password_hash.map(|hash| PasswordHash(hash.into()));
            let hash = hash.filter(|hash| hash.bcrypt_cost().is_some());
            // A role that etcd doesn't have grants nothing there, but could exist in the cluster.
            let exists = |role: &String| role == ROOT || state.accounts.role(role).is_some();
            let roles = roles.into_iter().filter(exists).map(Arc::from).collect();
            let user = User { roles, generation: 0, no_password: hash.is_none() };
            state.accounts.apply_change(&UserChange::User(name.clone(), Some(Arc::new(user))));
            state.passwords.extend(hash.map(|hash| (name, hash)));
        }
        let switch = AuthSwitch { enabled: self.auth_enabled, revision: 1 };
        state.accounts.apply_change(&UserChange::Switch(switch));
        (state, self.keys)
    }
}

/// Returns the same access as a [`Role`] stores it: sorted, with one permission for each range.
/// etcd also stores duplicates, empty ranges, and ranges that start at the empty key.
fn normalize(permissions: Vec<Permission>) -> Vec<Permission> {
    let mut kinds = BTreeMap::new();
    for Permission { kind, mut range } in permissions {
        if range.key.is_empty() && !range.end.is_empty() {
            range.key = Bytes::from_static(b"\0");
        }
        if range.key.is_empty() || range.is_empty() {
            continue;
        }
        let known = kinds.entry((range.key, range.end)).or_insert(kind);
        if *known != kind {
            *known = Kind::ReadWrite;
        }
    }
    let permission = |((key, end), kind)| Permission { kind, range: KeyRange { key, end } };
    kinds.into_iter().map(permission).collect()
}

/// Checks etcd's data. Servers repeat this, because they can't know who has encoded it.
pub(super) fn validate(source: &State) -> Result<(), InvalidEtcdData> {
    if source.is_bootstrapped() {
        return Err(E::Backup);
    }
    if !(1..=REVISION_MAX).contains(&source.revision) {
        return Err(E::Damaged(format!("its revision is {}", source.revision)));
    }
    for (id, lease) in &source.leases {
        if id.is_none() || *id != lease.id || lease.ttl > limits::LEASE_TTL_MAX {
            return Err(E::Damaged(format!("lease {:x} has an invalid id or TTL", id.0)));
        }
    }
    source.keys.iter().try_for_each(|(key, row)| validate_key(source, key, row))?;
    validate_accounts(source)
}

fn validate_key(source: &State, key: &Key, row: &KeyRow) -> Result<(), InvalidEtcdData> {
    let damaged = |why: &str| Err(E::Damaged(format!("the key \"{}\" {why}", printable(key))));
    if key.is_empty() {
        return damaged("is empty");
    }
    at_most(key.len(), limits::KEY, "the length of the key", key)?;
    at_most(row.value.len(), limits::CONFIGURABLE_MAX, "the size of the value of", key)?;
    let is_ordered = (1..=row.modified).contains(&row.create) && row.modified <= source.revision;
    if !is_ordered || !(1..=REVISION_MAX).contains(&row.version) {
        return damaged("has impossible revisions");
    }
    if !row.lease.is_none() && source.lease(row.lease).is_none() {
        return damaged(&format!("has the lease {:x}, which does not exist", row.lease.0));
    }
    Ok(())
}

fn validate_accounts(source: &State) -> Result<(), InvalidEtcdData> {
    let accounts = &source.accounts;
    for (name, user) in accounts.users() {
        let cost = source.password(name).and_then(PasswordHash::bcrypt_cost).unwrap_or(0);
        let name = name.as_bytes();
        at_most(name.len(), limits::ACCOUNT_NAME, "the length of the user name", name)?;
        at_most(user.roles.len(), limits::ROLES_PER_USER, "the number of roles of", name)?;
        at_most(cost.into(), BCRYPT_COST_MAX.into(), "the bcrypt cost of the password of", name)?;
    }
    for (name, role) in accounts.roles() {
        let name = name.as_bytes();
        at_most(name.len(), limits::ACCOUNT_NAME, "the length of the role name", name)?;
        at_most(role.permissions.len(), limits::PERMISSIONS, "the number of permissions of", name)?;
    }
    if accounts.enabled() && !accounts.user(ROOT).is_some_and(|root| root.roles.contains(ROOT)) {
        let why = "authentication is enabled, but there is no user root with the role root";
        return Err(E::Damaged(why.to_owned()));
    }
    Ok(())
}

fn at_most(actual: usize, max: usize, what: &str, name: &[u8]) -> Result<(), InvalidEtcdData> {
    if actual <= max {
        return Ok(());
    }
    Err(E::OverLimit { what: format!("{what} \"{}\"", printable(name)), actual, max })
}
