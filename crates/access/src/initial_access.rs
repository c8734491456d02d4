//! The access control that a server's config asks for, as commands on the ACL and user tables.
//!
//! Each part is applied only to tables that never had it, so an operator's later changes stay.

use serde::{Deserialize, Serialize};

use remora_model::{AclId, Digest};

use super::acl::{ANONYMOUS, Acl, AclPolicy, AclToken, DefaultPolicy, MANAGEMENT};
use super::acl_commands::{AclCommand, AclTokenPut, EncryptedSecret, PolicyPut, SecretId};
use super::rule::{Level, Resource};
use super::user_commands::{PasswordHash, UserCommand};
use super::users::{ROOT, UserTable};

/// The policy that `acl.anonymous_lookups` links to the anonymous token.
pub(crate) const LOOKUPS: AclId = AclId(0x6c0f_1d52_8b7e_4a39_9c64_2e85_d3a7_b101);
const LOOKUPS_NAME: &str = "remora-anonymous-lookups";
const LOOKUPS_RULES: &str =
    "service_prefix \"\" { policy = \"read\" }\nnode_prefix \"\" { policy = \"read\" }\n";

/// The first credentials of a cluster. It contains no secret in clear text.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct InitialAccess {
    pub acl: Option<InitialAcl>,
    /// The password of etcd's user root.
    pub root_password: Option<PasswordHash>,
}

/// The first ACL settings of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitialAcl {
    pub default: DefaultPolicy,
    /// The management token, with its secret encrypted.
    pub token: AclTokenPut,
    /// True if callers without a token may read services and nodes.
    pub anonymous_lookups: bool,
}

/// A difference between a server's config and the cluster, whose state applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AccessMismatch {
    #[error("acl.enabled is true, but ACLs are disabled: `remora acl enable` enables them")]
    AclDisabled,
    #[error(
        "acl.default_policy is not in effect, because the cluster has the other one: `remora acl \
         enable --default-policy POLICY` changes that"
    )]
    DefaultPolicy,
    #[error(
        "acl.management_token_file has no management token of this cluster: put a valid one there and \
         restart, as this server's `install` does after `remora acl rotate`"
    )]
    ManagementToken,
    #[error(
        "acl.anonymous_lookups is true, but the anonymous token may not read services and nodes"
    )]
    LookupsDenied,
    #[error(
        "acl.anonymous_lookups is false, but the anonymous token has the policy {LOOKUPS_NAME}"
    )]
    LookupsAllowed,
    #[error(
        "etcd.root_password_file is set, but etcd's authentication is disabled: `etcdctl auth \
         enable` enables it"
    )]
    UsersDisabled,
    #[error(
        "etcd.root_password_file does not have root's password: set it with `etcdctl user passwd \
         root`, or change the file and restart"
    )]
    RootPassword,
}

impl InitialAccess {
    /// Returns whether a part still has to be applied to these tables.
    pub fn is_pending(&self, acl: &Acl, users: &UserTable) -> bool {
        !self.acl_commands(acl).is_empty() || !self.user_commands(users).is_empty()
    }

    /// Returns the commands that add what the ACL tables never had.
    pub fn acl_commands(&self, acl: &Acl) -> Vec<AclCommand> {
        let Some(initial) = &self.acl else { return Vec::new() };
        let mut commands = Vec::new();
        let is_first = acl.switch().bootstrapped == 0;
        if is_first {
            commands.push(initial.enable(initial.default));
            commands.extend(put_management_token(acl, initial.token.clone()));
        }
        let is_enabled = is_first || acl.enabled();
        if initial.anonymous_lookups && is_enabled && is_anonymous_untouched(acl) {
            commands.extend(allow_lookups(acl));
        }
        commands
    }

    /// Returns the commands that create root and enable authentication, unless the table has a user
    /// or a role of that name.
    pub fn user_commands(&self, users: &UserTable) -> Vec<UserCommand> {
        let is_first = users.user(ROOT).is_none() && users.role(ROOT).is_none();
        match &self.root_password {
            Some(hash) if is_first => put_root(users, Some(hash)),
            _ => Vec::new(),
        }
    }

    /// Returns the commands that keep restored ACL tables closed, and their operator in control.
    /// `before` and `secret_of` are the tables and the secrets before the restore.
    pub fn acl_commands_after_restore(
        &self,
        before: &Acl,
        secret_of: impl Fn(AclId) -> Option<EncryptedSecret>,
        restored: &Acl,
    ) -> Vec<AclCommand> {
        let Some(initial) = &self.acl else { return Vec::new() };
        let Some(enabled) = [before, restored].into_iter().find(|acl| acl.enabled()) else {
            return Vec::new();
        };
        let mut commands = vec![initial.enable(enabled.switch().default)];
        // A token that the operator has deleted must not return. Its replacements stay instead.
        let kept: Vec<&AclToken> = match initial.configured_token(before) {
            Some(token) => vec![token],
            None => before.tokens().map(|token| &**token).filter(|it| is_management(it)).collect(),
        };
        let puts = kept.into_iter().filter_map(|token| {
            let sealed = secret_of(token.accessor)?;
            Some(AclTokenPut {
                description: token.description.clone(),
                created: token.created,
                ..AclTokenPut::new(
                    token.accessor,
                    Some(SecretId::Sealed { digest: token.digest, sealed }),
                )
            })
        });
        commands.extend(puts.flat_map(|put| put_management_token(restored, put)));
        if initial.anonymous_lookups && has_lookups(before) && !has_lookups(restored) {
            commands.extend(allow_lookups(restored));
        }
        commands
    }

    /// Returns the commands that keep authentication enabled after a restore, and root's `password`
    /// as it was `before`.
    pub fn user_commands_after_restore(
        &self,
        before: &UserTable,
        password: Option<&PasswordHash>,
        restored: &UserTable,
    ) -> Vec<UserCommand> {
        let is_enabled = before.enabled() || restored.enabled();
        if self.root_password.is_some() && is_enabled && before.user(ROOT).is_some() {
            put_root(restored, password)
        } else {
            Vec::new()
        }
    }

    /// Returns how the tables differ from this config. `is_root_password`: root's stored hash is
    /// that of the configured password.
    pub fn mismatches(
        &self,
        acl: &Acl,
        users: &UserTable,
        is_root_password: bool,
    ) -> Vec<AccessMismatch> {
        let mut all = self.acl.as_ref().map(|initial| initial.mismatches(acl)).unwrap_or_default();
        if self.root_password.is_some() && !users.enabled() {
            all.push(AccessMismatch::UsersDisabled);
        }
        if self.root_password.is_some() && !is_root_password {
            all.push(AccessMismatch::RootPassword);
        }
        all
    }
}

impl InitialAcl {
    fn enable(&self, default: DefaultPolicy) -> AclCommand {
        AclCommand::Enable { default, created: self.token.created }
    }

    /// Returns the management token that has the configured secret.
    fn configured_token<'a>(&self, acl: &'a Acl) -> Option<&'a AclToken> {
        let accessor = acl.digests.get(&digest(&self.token)?)?;
        acl.token(*accessor).map(|token| &**token).filter(|token| is_management(token))
    }

    fn mismatches(&self, acl: &Acl) -> Vec<AccessMismatch> {
        if !acl.enabled() {
            return vec![AccessMismatch::AclDisabled];
        }
        let anonymous = acl.effective_rules(None, false);
        let reads = |resource| anonymous.allows(resource, b"", Level::Read);
        let may_look_up = reads(Resource::Service) && reads(Resource::Node);
        let all = [
            (acl.switch().default != self.default, AccessMismatch::DefaultPolicy),
            (self.configured_token(acl).is_none(), AccessMismatch::ManagementToken),
            (self.anonymous_lookups && !may_look_up, AccessMismatch::LookupsDenied),
            (!self.anonymous_lookups && has_lookups(acl), AccessMismatch::LookupsAllowed),
        ];
        all.into_iter().filter_map(|(differs, mismatch)| differs.then_some(mismatch)).collect()
    }
}

fn digest(put: &AclTokenPut) -> Option<Digest> {
    match put.secret {
        Some(SecretId::Sealed { digest, .. }) => Some(digest),
        Some(SecretId::Open(_)) | None => None,
    }
}

fn is_management(token: &AclToken) -> bool {
    token.ttl.is_none() && token.links.policies.contains(&MANAGEMENT)
}

/// Creates a management token in place of any token with its accessor or its secret. This also ends
/// the bootstrap.
fn put_management_token(acl: &Acl, put: AclTokenPut) -> Vec<AclCommand> {
    let same_secret = digest(&put).and_then(|digest| acl.digests.get(&digest).copied());
    let replaced = same_secret.into_iter().chain([put.accessor]).map(AclCommand::TokenDelete);
    replaced.chain([AclCommand::Reset(put)]).collect()
}

/// A link survives the deletion of its policy, so that counts as a change too.
fn is_anonymous_untouched(acl: &Acl) -> bool {
    let anonymous = acl.token(ANONYMOUS);
    anonymous.is_none_or(|token| token.create == token.modified && token.links.policies.is_empty())
}

fn lookup_policy(acl: &Acl) -> Option<&AclPolicy> {
    acl.policy(LOOKUPS).or_else(|| acl.policy_named(LOOKUPS_NAME)).map(|policy| &**policy)
}

fn has_lookups(acl: &Acl) -> bool {
    let both = lookup_policy(acl).zip(acl.token(ANONYMOUS));
    both.is_some_and(|(policy, anonymous)| anonymous.links.policies.contains(&policy.id))
}

/// Adds the lookup policy to what the anonymous token has.
fn allow_lookups(acl: &Acl) -> Vec<AclCommand> {
    let mut put = AclTokenPut::new(ANONYMOUS, None);
    put.description = "Anonymous Token".to_owned();
    if let Some(anonymous) = acl.token(ANONYMOUS) {
        put.description.clone_from(&anonymous.description);
        put.links = anonymous.links.clone();
        put.roles.clone_from(&anonymous.roles);
        // A token cannot be written with links to what has been deleted.
        put.links.policies.retain(|id| acl.policy(*id).is_some());
        put.roles.retain(|id| acl.role(*id).is_some());
    }
    let existing = lookup_policy(acl).map(|policy| policy.id);
    put.links.policies.push(existing.unwrap_or(LOOKUPS));
    let policy = AclCommand::PolicyPut(PolicyPut::made(LOOKUPS, LOOKUPS_NAME, LOOKUPS_RULES));
    let created = existing.is_none().then_some(policy);
    created.into_iter().chain([AclCommand::TokenPut(put)]).collect()
}

/// Creates the user root, in place of an existing one, and enables authentication.
fn put_root(users: &UserTable, hash: Option<&PasswordHash>) -> Vec<UserCommand> {
    let mut commands = Vec::new();
    if users.user(ROOT).is_some() {
        commands.extend([UserCommand::Disable, UserCommand::UserDelete(ROOT.into())]);
    }
    if users.role(ROOT).is_none() {
        commands.push(UserCommand::RoleAdd(ROOT.into()));
    }
    commands.extend([
        UserCommand::UserAdd { name: ROOT.into(), hash: hash.cloned() },
        UserCommand::GrantRole { user: ROOT.into(), role: ROOT.into() },
        UserCommand::Enable,
    ]);
    commands
}
