//! Sends the data of etcd's snapshot to a server, which applies all of it or nothing.

use std::fs::File;
use std::io::{self, BufWriter};

use anyhow::{Result, anyhow};

use remora_access::{Kind, Permission};
use remora_admin_api::ImportParams;
use remora_client::{Client, Error};
use remora_etcd_proto::authpb::permission::Type;
use remora_etcd_proto::{KeyValue, authpb};
use remora_model::{KeyRange, LeaseId};
use remora_state::{EtcdData, EtcdKey, EtcdLease, EtcdRole, EtcdUser, ImportSummary};
use remora_text::printable;
use remora_text::units::Unit;

use super::snapshot::{Lease, Role, Snapshot, User};
use super::spool_file;
use crate::Console;

/// Maximum number of conflicts that an error lists.
const MAX_CONFLICTS: usize = 10;

pub(super) async fn upload(
    api: &Client,
    snapshot: Snapshot,
    params: ImportParams,
    console: &dyn Console,
) -> Result<ImportSummary> {
    let body = encode(snapshot)?;
    let verb = if params.dry_run { "checking" } else { "importing" };
    let progress = console.progress(verb, Unit::Bytes, Some(body.metadata()?.len()));
    api.import_etcd(body, params, progress).await.map_err(list_conflicts)
}

/// Returns the body for `PUT /admin/import/etcd`.
pub fn encode(mut snapshot: Snapshot) -> Result<File> {
    let mut body = BufWriter::new(spool_file()?);
    snapshot.take_data().write_backup(&mut body)?;
    Ok(body.into_inner()?)
}

fn list_conflicts(error: Error) -> anyhow::Error {
    let Error::Conflicts(summary) = &error else { return error.into() };
    let mut lines = vec![error.to_string()];
    for conflict in summary.conflicts.iter().take(MAX_CONFLICTS) {
        lines
            .push(printable(&format!("  {} {} {}", conflict.kind, conflict.name, conflict.reason)));
    }
    anyhow!(lines.join("\n"))
}

impl Snapshot {
    fn take_data(&mut self) -> EtcdData<impl ExactSizeIterator<Item = io::Result<EtcdKey>>> {
        let key = |entry: KeyValue| EtcdKey {
            key: entry.key,
            value: entry.value,
            create: entry.create_revision,
            modified: entry.mod_revision,
            version: entry.version,
            lease: LeaseId(entry.lease),
        };
        let lease = |Lease { id, ttl }| EtcdLease { id: LeaseId(id), ttl };
        let user = |User { name, password_hash, roles, options }| {
            // etcd can store a hash for such a user, and still refuses its password.
            let has_password = !options.is_some_and(|options| options.no_password);
            EtcdUser { name, password_hash: has_password.then_some(password_hash), roles }
        };
        let role = |Role { name, permissions }| EtcdRole {
            name,
            permissions: permissions.into_iter().filter_map(convert_permission).collect(),
        };
        EtcdData {
            revision: self.revision,
            leases: self.leases.drain(..).map(lease).collect(),
            users: self.users.drain(..).map(user).collect(),
            roles: self.roles.drain(..).map(role).collect(),
            keys: self.entries().map(move |entry| entry.map(key).map_err(io::Error::other)),
            auth_enabled: self.auth_enabled,
        }
    }
}

/// Returns `None` for an unknown type, which grants nothing in etcd.
pub(super) fn convert_permission(permission: authpb::Permission) -> Option<Permission> {
    let kind = match Type::try_from(permission.perm_type).ok()? {
        Type::Read => Kind::Read,
        Type::Write => Kind::Write,
        Type::Readwrite => Kind::ReadWrite,
    };
    Some(Permission { kind, range: KeyRange { key: permission.key, end: permission.range_end } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_grants_nothing_in_etcd_grants_nothing_here() {
        let options = Some(authpb::UserAddOptions { no_password: true });
        let user = User { password_hash: "hash".to_owned(), options, ..User::default() };
        let permission = authpb::Permission { perm_type: 3, key: "a".into(), ..Default::default() };
        let role = Role { permissions: vec![permission], ..Role::default() };
        let mut snapshot = crate::etcd::snapshot::tests::sample();
        (snapshot.users, snapshot.roles) = (vec![user], vec![role]);
        let data = snapshot.take_data();
        assert_eq!(data.users[0].password_hash, None);
        assert_eq!(data.roles[0].permissions, []);
    }
}
