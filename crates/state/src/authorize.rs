//! The permission that each command requires.

use std::collections::BTreeSet;

use remora_access::{
    AclCommand, AuthMethodCommand, Authorizer, Caller, Denied, Level, RequiredPermission, Resource,
    Scope, Visibility,
};
use remora_model::{KeyRange, LeaseId, SessionId};

use super::State;
use super::command::{Command, DeleteRange, KvCommand, Put};
use super::prepared_query::QueryDef;
use super::rows::Key;
use super::txn_etcd::{Txn, TxnOp};

/// Checking so many keys costs less than reading all of a caller's rules.
const FEW_KEYS: usize = 32;

/// The caller's rights on the first key of a part of [`Authorizer::split_keys`] hold for all of it.
fn may_read_start(rights: &Authorizer<'_>, part: &KeyRange) -> bool {
    rights.may(RequiredPermission::Read(&KeyRange::one(part.key.clone()))).is_ok()
}

impl State {
    fn access_scope(&self) -> Scope<'_> {
        Scope { accounts: &self.accounts, acl: &self.acl, now: self.stamp }
    }

    /// Returns true if callers must authenticate, because etcd's users, ACL tokens or both are
    /// enabled.
    pub fn requires_authentication(&self) -> bool {
        !self.access_scope().is_open()
    }

    /// Returns what the caller may do according to this state. While users are enabled, the caller
    /// must be a known user or present a token.
    pub fn authorizer<'a>(&'a self, caller: &'a Caller) -> Result<Authorizer<'a>, Denied> {
        Ok(self.access_scope().authorizer(caller)?.in_link(self.linked_datacenter()))
    }

    /// Returns what the caller may do, without requiring a known user: the catalog may be open to
    /// anonymous callers. Fails if the caller's credential is invalid.
    pub fn authorizer_or_anonymous<'a>(
        &'a self,
        caller: &'a Caller,
    ) -> Result<Authorizer<'a>, Denied> {
        Ok(self.access_scope().authorizer_or_anonymous(caller)?.in_link(self.linked_datacenter()))
    }

    /// Returns which parts of the catalog the caller may see, or `None` if `known` is still up to
    /// date. `known` must be that of the same datacenter.
    pub fn visibility(&self, caller: &Caller, known: &Visibility) -> Option<Visibility> {
        Some(self.access_scope().visibility(caller, known)?.in_link(self.linked_datacenter()))
    }

    /// Checks that the caller has one permission.
    pub fn authorize(&self, caller: &Caller, need: RequiredPermission<'_>) -> Result<(), Denied> {
        self.authorizer_or_anonymous(caller)?.may(need)
    }

    /// Returns whether the caller has `level` on anything among these resources.
    pub fn has_any_right(&self, caller: &Caller, resources: &[Resource], level: Level) -> bool {
        let Ok(authorizer) = self.authorizer_or_anonymous(caller) else { return false };
        resources.iter().any(|resource| authorizer.may_any(*resource, level))
    }

    /// Returns the parts of a range that the caller may read. The memory for a response is reserved by
    /// those alone, or a refusal would reveal the size of hidden keys.
    pub fn readable_parts(&self, caller: &Caller, range: &KeyRange) -> Vec<KeyRange> {
        let Ok(rights) = self.authorizer(caller) else { return Vec::new() };
        // A split visits all of the caller's rules.
        if rights.may(RequiredPermission::Read(range)).is_ok() {
            return vec![range.clone()];
        }
        let mut parts = rights.split_keys(range);
        parts.retain(|part| may_read_start(&rights, part));
        parts
    }

    /// Returns whether the caller's rules hide every key that the range could have. A response must
    /// then not depend on those keys, or it would let the caller spell out their names.
    pub fn hides_range(&self, caller: &Caller, range: &KeyRange) -> bool {
        let Ok(rights) = self.authorizer(caller) else { return true };
        let is_denied = |part: &KeyRange| !may_read_start(&rights, part);
        is_denied(range) && rights.split_keys(range).iter().all(is_denied)
    }

    /// Checks that the caller may have this command applied to this state.
    pub fn permits(&self, caller: &Caller, command: &Command) -> Result<(), Denied> {
        if !self.requires_authentication() {
            return Ok(());
        }
        let authorizer = &match command {
            // etcd's users and roles don't cover these. ACL tokens may still restrict them.
            Command::Catalog(_)
            | Command::QueryPut { .. }
            | Command::QueryDelete(_)
            | Command::EventFire(_) => self.authorizer_or_anonymous(caller)?,
            _ => match (self.authorizer(caller), command) {
                // Its operations are authorized one by one, and some may be open to anonymous callers.
                (Ok(_) | Err(Denied::Nobody), Command::ConsulTxn(_)) => return Ok(()),
                (authorizer, _) => authorizer?,
            },
        };
        match command {
            Command::Catalog(ops) => self.permits_catalog(authorizer, ops),
            Command::QueryPut { def, .. } => {
                permits_query(authorizer, def)?;
                self.query(def.id).map_or(Ok(()), |row| permits_query(authorizer, &row.def))
            }
            Command::QueryDelete(id) => {
                self.query(*id).map_or(Ok(()), |row| permits_query(authorizer, &row.def))
            }
            Command::EventFire(event) => {
                authorizer.check_rule(Resource::Event, &event.name, Level::Write)
            }
            Command::Put(put) => self.permits_put(authorizer, put, &mut BTreeSet::new()),
            Command::DeleteRange(delete) => permits_deletion(authorizer, delete),
            Command::EtcdTxn(txn) => self.permits_txn(authorizer, txn, &mut BTreeSet::new()),
            Command::Kv(
                KvCommand::Set { key, .. }
                | KvCommand::Delete { key, .. }
                | KvCommand::Acquire { key, .. }
                | KvCommand::Release { key, .. }
                | KvCommand::ReleaseAcquisition { key, .. },
            ) => authorizer.may(RequiredPermission::Write(&KeyRange::one(key.clone()))),
            Command::Kv(KvCommand::DeleteTree { prefix }) => {
                authorizer.may(RequiredPermission::Write(&KeyRange::prefix(prefix)))
            }
            Command::LeaseGrant { .. } => authorizer.may(RequiredPermission::User),
            Command::SessionCreate(def) => {
                authorizer.check_rule(Resource::Session, &def.node, Level::Write)
            }
            Command::SessionDestroy(id) => self.permits_session(authorizer, *id),
            Command::LeaseRevoke(id) => self.permits_revocation(authorizer, *id),
            // A command on behalf of a caller can't contain another one.
            Command::OnBehalfOf(_) => {
                authorizer.may(RequiredPermission::User).and(Err(Denied::Permission))
            }
            Command::Acl(command) => self.permits_acl(authorizer, command),
            Command::Autopilot { .. } => {
                authorizer.check_rule(Resource::Operator, "", Level::Write)
            }
            Command::BackupSaved(_) => authorizer.may(RequiredPermission::Backup),
            // Users and roles, history, and commands of operators.
            Command::Account(_)
            | Command::ConsulTxn(_)
            | Command::Compact(_)
            | Command::Settings(_)
            | Command::TokenPut(_)
            | Command::PolicyTokenPut { .. }
            | Command::Name(_)
            | Command::TokenRetire(_)
            | Command::RemoveMember(_)
            | Command::Stage { .. }
            | Command::StageKeys(_)
            | Command::Restore { .. }
            | Command::ImportEtcd { .. }
            | Command::Replace(_)
            | Command::Unstage(_)
            | Command::Bootstrap(_)
            | Command::Close(..)
            | Command::AddMember(_)
            | Command::UpdateMember { .. }
            | Command::LeaseExpire { .. }
            | Command::LeaseExpireGrant { .. }
            | Command::Link(_)
            | Command::SessionExpire { .. }
            | Command::LockDelayEnd { .. }
            | Command::MarkAgentFailed { .. }
            | Command::RemoveFailedAgent { .. }
            | Command::PruneHistory { .. }
            | Command::RaiseFeatureLevel(_)
            | Command::Recover { .. }
            | Command::Alarm { .. }
            | Command::CompactForQuota
            | Command::Datacenter(_)
            | Command::Rotation(_)
            | Command::Slot(..)
            | Command::Capacity(..)
            | Command::MajorityCapacity(_)
            | Command::Checkpoint => authorizer.may(RequiredPermission::Root),
        }
    }

    fn permits_revocation(&self, authorizer: &Authorizer<'_>, id: LeaseId) -> Result<(), Denied> {
        authorizer.may(RequiredPermission::User)?;
        self.permits_lease(authorizer, id, KeyRight::Write)
    }

    fn permits_acl(&self, authorizer: &Authorizer<'_>, command: &AclCommand) -> Result<(), Denied> {
        match command {
            // Anyone may bootstrap the ACL system with the first token, unless users are enabled.
            AclCommand::Bootstrap(_) if !self.accounts.enabled() => Ok(()),
            AclCommand::Bootstrap(_)
            | AclCommand::Reset(_)
            | AclCommand::Enable { .. }
            | AclCommand::AuthMethod(AuthMethodCommand::Login { .. })
            | AclCommand::ImportToken { method: Some(_), .. }
            | AclCommand::Disable => authorizer.may(RequiredPermission::Root),
            // A token that was created by a login may log itself out.
            AclCommand::AuthMethod(AuthMethodCommand::Logout(id)) => {
                let own = authorizer.token() == Some(*id);
                let made = self.acl.auth_methods().of_token(*id).is_some();
                if own && made { Ok(()) } else { Err(Denied::Permission) }
            }
            _ => authorizer.check_rule(Resource::Acl, "", Level::Write),
        }
    }

    /// `leases` has those that the request's earlier puts were checked for: each check examines all
    /// keys of the lease.
    fn permits_put(
        &self,
        authorizer: &Authorizer<'_>,
        put: &Put,
        leases: &mut BTreeSet<LeaseId>,
    ) -> Result<(), Denied> {
        let key = KeyRange::one(put.key.clone());
        authorizer.may(RequiredPermission::Write(&key))?;
        if put.prev_kv {
            authorizer.may(RequiredPermission::Read(&key))?;
        }
        // A caller who attaches a key to a lease can revoke the lease, and thereby delete its other
        // keys.
        if !put.lease.is_none() && !put.ignore_lease && leases.insert(put.lease) {
            self.permits_lease(authorizer, put.lease, KeyRight::Write)?;
        }
        Ok(())
    }

    /// Checks both branches, whichever is taken.
    fn permits_txn(
        &self,
        authorizer: &Authorizer<'_>,
        txn: &Txn,
        leases: &mut BTreeSet<LeaseId>,
    ) -> Result<(), Denied> {
        for compare in &txn.compare {
            authorizer.may(RequiredPermission::Read(&compare.range))?;
        }
        txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
            TxnOp::Range(query) => authorizer.may(RequiredPermission::Read(&query.range)),
            TxnOp::Put(put) => self.permits_put(authorizer, put, leases),
            TxnOp::Delete(delete) => permits_deletion(authorizer, delete),
            TxnOp::Txn(inner) => self.permits_txn(authorizer, inner, leases),
        })
    }

    /// Checks that the caller may run this read-only transaction.
    pub fn permits_reading(&self, caller: &Caller, txn: &Txn) -> Result<(), Denied> {
        self.permits_txn(&self.authorizer(caller)?, txn, &mut BTreeSet::new())
    }

    /// Checks that the caller may read, or write, every key attached to a lease.
    pub fn permits_lease(
        &self,
        authorizer: &Authorizer<'_>,
        id: LeaseId,
        right: KeyRight,
    ) -> Result<(), Denied> {
        let check = |key: &Key| {
            let key = KeyRange::one(key.clone());
            authorizer.may(match right {
                KeyRight::Read => RequiredPermission::Read(&key),
                KeyRight::Write => RequiredPermission::Write(&key),
            })
        };
        self.deciding_keys(authorizer, id).into_iter().try_for_each(check)
    }

    /// Returns keys of a lease whose permissions decide on all of its keys, in order. Each put with
    /// the lease checks them, so their number must not grow with the lease.
    pub(super) fn deciding_keys(&self, authorizer: &Authorizer<'_>, id: LeaseId) -> Vec<&Key> {
        let Some(keys) = self.lease_keys.get(&id) else { return Vec::new() };
        if keys.len() <= FEW_KEYS {
            return keys.iter().collect();
        }
        let parts = authorizer.split_keys(&KeyRange::prefix(&Key::new()));
        parts.iter().filter_map(|part| keys.range::<_, [u8]>(part.bounds()).next()).collect()
    }

    /// Checks that the caller may destroy or renew a session. A token needs write access to
    /// sessions of the session's node. A user needs write access to every key that the session
    /// holds. Succeeds if the session doesn't exist, so that its former owner learns that it has
    /// ended.
    pub fn permits_session(
        &self,
        authorizer: &Authorizer<'_>,
        id: SessionId,
    ) -> Result<(), Denied> {
        let Some(session) = self.session(id) else { return Ok(()) };
        authorizer.check_rule(Resource::Session, &session.def.node, Level::Write)?;
        if authorizer.uses_acl_rules() {
            return Ok(());
        }
        self.session_keys(id).try_for_each(|key| {
            authorizer.may(RequiredPermission::Write(&KeyRange::one(key.clone())))
        })
    }
}

/// Query rules match names. A query without a name belongs to a session and ends with it, and only
/// its creator knows its id.
fn permits_query(authorizer: &Authorizer<'_>, def: &QueryDef) -> Result<(), Denied> {
    if !def.is_named() && def.session.is_some() {
        return Ok(());
    }
    authorizer.check_rule(Resource::Query, &def.name, Level::Write)
}

/// The access that is required to the keys of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyRight {
    Read,
    Write,
}

fn permits_deletion(authorizer: &Authorizer<'_>, delete: &DeleteRange) -> Result<(), Denied> {
    authorizer.may(RequiredPermission::Write(&delete.range))?;
    if delete.prev_kv { authorizer.may(RequiredPermission::Read(&delete.range)) } else { Ok(()) }
}
