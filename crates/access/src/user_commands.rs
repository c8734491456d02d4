//! Decides changes of users and roles, with etcd's error texts.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use remora_model::{KeyRange, limits};

use super::users::{AuthSwitch, Permission, ROOT, Role, User, UserChange, UserTable};

/// A change of users and roles.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserCommand {
    Enable,
    Disable,
    UserAdd {
        name: Arc<str>,
        /// None: the user has no password, and authenticates by certificate only.
        hash: Option<PasswordHash>,
    },
    UserDelete(Arc<str>),
    ChangePassword {
        name: Arc<str>,
        hash: PasswordHash,
    },
    GrantRole {
        user: Arc<str>,
        role: Arc<str>,
    },
    RevokeRole {
        user: Arc<str>,
        role: Arc<str>,
    },
    RoleAdd(Arc<str>),
    RoleDelete(Arc<str>),
    GrantPermission {
        role: Arc<str>,
        permission: Permission,
    },
    RevokePermission {
        role: Arc<str>,
        range: KeyRange,
    },
}

/// The hash that a password is verified against. It never leaves servers, and no log line shows it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash(pub Arc<str>);

/// The highest bcrypt cost that is verified: about a second of one core. etcd's default is 10, and
/// each step doubles the time.
pub const BCRYPT_COST_MAX: u8 = 14;

impl PasswordHash {
    /// Returns the cost if this is a bcrypt hash, as the users that were imported from etcd have.
    pub fn bcrypt_cost(&self) -> Option<u8> {
        let (_variant, rest) = self.0.strip_prefix("$2")?.split_once('$')?;
        rest.split_once('$')?.0.parse().ok()
    }
}

impl std::fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PasswordHash(redacted)")
    }
}

/// The changes of a command, and the password hash that it stores or deletes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UserDecision {
    pub changes: Vec<UserChange>,
    pub password: Option<(Arc<str>, Option<PasswordHash>)>,
}

/// Why a change of users or roles is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum UserError {
    #[error("there is no user root")]
    NoRoot,
    #[error("the user root does not have the role root")]
    RootLacksRole,
    #[error("a user needs a name")]
    UserEmpty,
    #[error("there is a user of that name already")]
    UserExists,
    #[error("there is no such user")]
    NoUser,
    #[error("a role needs a name")]
    RoleEmpty,
    #[error("there is a role of that name already")]
    RoleExists,
    #[error("there is no such role")]
    NoRole,
    #[error("the user does not have that role")]
    RoleNotGranted,
    #[error("the role does not have that permission")]
    PermissionNotGranted,
    #[error("the change would take permissions from root, or its key range is empty")]
    Invalid,
    #[error("the limit of {0} entries is reached")]
    TooMany(usize),
    #[error("a name of {len} bytes is too long: at most {max}")]
    NameTooLong { len: usize, max: usize },
}

use UserError as E;

impl UserTable {
    /// Computes the changes of a command without applying them. The command must already be
    /// authorized.
    pub fn decide(&self, command: &UserCommand) -> Result<UserDecision, UserError> {
        let next = self.revision() + 1;
        let (mut changes, password) = match command {
            UserCommand::Enable => return self.enable(),
            UserCommand::Disable if !self.enabled() => return Ok(UserDecision::default()),
            UserCommand::Disable => {
                let switch = AuthSwitch { enabled: false, revision: next };
                let changes = vec![UserChange::Switch(switch)];
                return Ok(UserDecision { changes, password: None });
            }
            UserCommand::UserAdd { name, hash } => {
                let user =
                    User { generation: next, no_password: hash.is_none(), ..User::default() };
                let password = hash.clone().map(|hash| (name.clone(), Some(hash)));
                (vec![self.add_user(name, user)?], password)
            }
            UserCommand::UserDelete(name) => {
                if self.enabled() && **name == *ROOT {
                    return Err(E::Invalid);
                }
                self.user(name).ok_or(E::NoUser)?;
                (vec![UserChange::User(name.clone(), None)], Some((name.clone(), None)))
            }
            UserCommand::ChangePassword { name, hash } => {
                let mut user = User::clone(self.user(name).ok_or(E::NoUser)?);
                user.generation = next;
                let password = (!user.no_password).then(|| (name.clone(), Some(hash.clone())));
                (vec![changed(name, user)], password)
            }
            UserCommand::GrantRole { user, role } => match self.grant_role(user, role)? {
                Some(change) => (vec![change], None),
                None => return Ok(UserDecision::default()),
            },
            UserCommand::RevokeRole { user, role } => (vec![self.revoke_role(user, role)?], None),
            UserCommand::RoleAdd(name) => (vec![self.add_role(name)?], None),
            UserCommand::RoleDelete(name) => (self.delete_role(name)?, None),
            UserCommand::GrantPermission { role, permission } => {
                (vec![self.grant_permission(role, permission)?], None)
            }
            UserCommand::RevokePermission { role, range } => {
                (vec![self.revoke_permission(role, range)?], None)
            }
        };
        changes.push(UserChange::Switch(AuthSwitch { revision: next, ..self.switch }));
        Ok(UserDecision { changes, password })
    }

    /// Enables authentication. The revision stays the same, as in etcd.
    fn enable(&self) -> Result<UserDecision, UserError> {
        if self.enabled() {
            return Ok(UserDecision::default());
        }
        let root = self.user(ROOT).ok_or(E::NoRoot)?;
        if !root.is_root() {
            return Err(E::RootLacksRole);
        }
        let switch = AuthSwitch { enabled: true, ..self.switch };
        Ok(UserDecision { changes: vec![UserChange::Switch(switch)], password: None })
    }

    fn add_user(&self, name: &Arc<str>, user: User) -> Result<UserChange, UserError> {
        check_name(name, E::UserEmpty)?;
        if self.user(name).is_some() {
            return Err(E::UserExists);
        }
        check_count(self.users.len(), limits::USERS)?;
        Ok(changed(name, user))
    }

    /// Grants a role. None: the user has it already. The role root need not exist.
    fn grant_role(
        &self,
        name: &Arc<str>,
        role: &Arc<str>,
    ) -> Result<Option<UserChange>, UserError> {
        let user = self.user(name).ok_or(E::NoUser)?;
        if **role != *ROOT && self.role(role).is_none() {
            return Err(E::NoRole);
        }
        if user.roles.contains(role) {
            return Ok(None);
        }
        let mut user = User::clone(user);
        check_count(user.roles.len(), limits::ROLES_PER_USER)?;
        user.roles.insert(role.clone());
        Ok(Some(changed(name, user)))
    }

    fn revoke_role(&self, name: &Arc<str>, role: &str) -> Result<UserChange, UserError> {
        if self.enabled() && (name.as_ref(), role) == (ROOT, ROOT) {
            return Err(E::Invalid);
        }
        let mut user = User::clone(self.user(name).ok_or(E::NoUser)?);
        if !user.roles.remove(role) {
            return Err(E::RoleNotGranted);
        }
        Ok(changed(name, user))
    }

    fn add_role(&self, name: &Arc<str>) -> Result<UserChange, UserError> {
        check_name(name, E::RoleEmpty)?;
        if self.role(name).is_some() {
            return Err(E::RoleExists);
        }
        check_count(self.roles.len(), limits::ROLES)?;
        Ok(UserChange::Role(name.clone(), Some(Arc::default())))
    }

    /// Deletes a role, and removes it from all users.
    fn delete_role(&self, name: &Arc<str>) -> Result<Vec<UserChange>, UserError> {
        if self.enabled() && **name == *ROOT {
            return Err(E::Invalid);
        }
        self.role(name).ok_or(E::NoRole)?;
        let holders = self.users().filter(|(_, user)| user.roles.contains(name));
        let without = holders.map(|(holder, user)| {
            let mut user = User::clone(user);
            user.roles.remove(name);
            changed(holder, user)
        });
        Ok(without.chain([UserChange::Role(name.clone(), None)]).collect())
    }

    /// Adds a permission. It replaces a permission of another kind for the same range.
    fn grant_permission(
        &self,
        name: &Arc<str>,
        permission: &Permission,
    ) -> Result<UserChange, UserError> {
        if permission.range.key.is_empty() || permission.range.is_empty() {
            return Err(E::Invalid);
        }
        let mut role = Role::clone(self.role(name).ok_or(E::NoRole)?);
        let place = |range: &KeyRange| (range.key.clone(), range.end.clone());
        let wanted = place(&permission.range);
        match role.permissions.binary_search_by_key(&wanted, |known| place(&known.range)) {
            Ok(at) => role.permissions.splice(at..=at, [permission.clone()]).for_each(drop),
            Err(at) => {
                check_count(role.permissions.len(), limits::PERMISSIONS)?;
                role.permissions.insert(at, permission.clone());
            }
        }
        Ok(UserChange::Role(name.clone(), Some(Arc::new(role))))
    }

    fn revoke_permission(
        &self,
        name: &Arc<str>,
        range: &KeyRange,
    ) -> Result<UserChange, UserError> {
        let mut role = Role::clone(self.role(name).ok_or(E::NoRole)?);
        let before = role.permissions.len();
        role.permissions.retain(|permission| permission.range != *range);
        if role.permissions.len() == before {
            return Err(E::PermissionNotGranted);
        }
        Ok(UserChange::Role(name.clone(), Some(Arc::new(role))))
    }
}

fn changed(name: &Arc<str>, user: User) -> UserChange {
    UserChange::User(name.clone(), Some(Arc::new(user)))
}

fn check_name(name: &str, empty: UserError) -> Result<(), UserError> {
    match name.len() {
        0 => Err(empty),
        len if len > limits::ACCOUNT_NAME => Err(E::NameTooLong { len, max: limits::ACCOUNT_NAME }),
        _ => Ok(()),
    }
}

fn check_count(known: usize, max: usize) -> Result<(), UserError> {
    if known < max { Ok(()) } else { Err(E::TooMany(max)) }
}
