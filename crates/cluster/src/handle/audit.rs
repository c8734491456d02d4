//! Adds callers and commands to the audit log. Every API authenticates and proposes through the
//! cluster, so no route has to record them itself.

use remora_access::Caller;
use remora_http::AuditEntry;
use remora_model::KeyRange;
use remora_state::{CatalogOp, Command, ConsulTxnOp, KeyOp, KvCommand, Txn, TxnOp};
use remora_telemetry::Redactor;

use super::Cluster;
use super::audit_targets::{catalog_target, targets};
use crate::membership::login::caller_of_secret;

impl Cluster {
    /// Sets the caller in a request's line in the audit log.
    pub(super) fn audit_caller(&self, entry: &AuditEntry, caller: &Caller) {
        match caller {
            Caller::User { name, .. } => entry.set_caller(Some(name.clone()), None),
            Caller::Host(_) => entry.set_caller(Some("(control socket)".into()), None),
            other => entry.set_caller(None, self.accessor(other)),
        }
    }

    /// Sets the owner of a token as the caller, if that is known without asking a server.
    pub fn audit_token(&self, entry: &AuditEntry, token: &str) {
        let caller = self.token_cache.caller(token);
        self.audit_caller(entry, &caller.unwrap_or_else(|| caller_of_secret(token)));
    }

    /// Returns a redactor that knows the secrets of the cluster's ACL tokens. Until the agent has
    /// synced, any UUID may be one.
    pub fn redactor(&self) -> Redactor {
        let cluster = self.clone();
        Redactor::new(move |uuid| {
            !cluster.is_synced() || cluster.accessor(&caller_of_secret(uuid)).is_some()
        })
    }

    fn accessor(&self, caller: &Caller) -> Option<String> {
        let Caller::TokenHash(digest) = caller else { return None };
        let state = self.snapshot();
        state.acl().held(digest, state.stamp()).map(|token| token.accessor.to_string())
    }

    /// Records in the current request's line that a command is proposed, and what it concerns.
    pub(crate) fn audit_command(&self, command: &Command) {
        AuditEntry::record(|entry| {
            entry.set_proposed();
            targets(command).into_iter().for_each(|target| entry.add_target(target));
        });
        AuditEntry::record(|entry| match command {
            Command::Put(put) => {
                entry.add_key(&put.key);
                entry.add_lease(put.lease);
            }
            Command::DeleteRange(deletion) => entry.add_range(&deletion.range),
            Command::EtcdTxn(txn) => entry.add_etcd_txn(txn),
            Command::Kv(KvCommand::DeleteTree { prefix }) => {
                entry.add_range(&KeyRange::prefix(prefix));
            }
            Command::Kv(
                KvCommand::Set { key, .. }
                | KvCommand::Delete { key, .. }
                | KvCommand::Acquire { key, .. }
                | KvCommand::Release { key, .. }
                | KvCommand::ReleaseAcquisition { key, .. },
            ) => entry.add_key(key),
            Command::ConsulTxn(ops) => ops.iter().for_each(|op| entry.add_consul_op(op)),
            Command::LeaseGrant { id, .. } => entry.add_lease(*id),
            Command::LeaseRevoke(id) => {
                entry.add_lease(*id);
                self.snapshot().lease_keys(*id).for_each(|key| entry.add_attached_key(key));
            }
            Command::SessionDestroy(id) => {
                self.snapshot().session_keys(*id).for_each(|key| entry.add_attached_key(key));
            }
            _ => {}
        });
    }
}

/// Adds the subjects of the state's operations to a line of the audit log.
pub trait AuditOps {
    /// Adds the rows that a request has its agent change.
    fn add_catalog_ops(&self, ops: &[CatalogOp]);

    /// Adds the keys of a transaction's conditions and of both its branches.
    fn add_etcd_txn(&self, txn: &Txn);

    /// Adds the key of an operation of Consul's transactions, if it has one.
    fn add_consul_op(&self, op: &ConsulTxnOp);
}

impl AuditOps for AuditEntry {
    fn add_catalog_ops(&self, ops: &[CatalogOp]) {
        ops.iter().for_each(|op| self.add_target(catalog_target(op)));
    }

    fn add_etcd_txn(&self, txn: &Txn) {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                TxnOp::Range(query) => self.add_range(&query.range),
                TxnOp::Delete(deletion) => self.add_range(&deletion.range),
                TxnOp::Put(put) => {
                    self.add_key(&put.key);
                    self.add_lease(put.lease);
                }
                TxnOp::Txn(inner) => self.add_etcd_txn(inner),
            }
        }
        txn.compare.iter().for_each(|compare| self.add_range(&compare.range));
    }

    fn add_consul_op(&self, op: &ConsulTxnOp) {
        match op {
            ConsulTxnOp::Key(prefix, KeyOp::GetTree | KeyOp::DeleteTree) => {
                self.add_range(&KeyRange::prefix(prefix));
            }
            ConsulTxnOp::Key(key, _) => self.add_key(key),
            ConsulTxnOp::Node(..) | ConsulTxnOp::Instance(..) | ConsulTxnOp::Check(..) => {}
        }
    }
}
