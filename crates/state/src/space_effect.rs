//! Classifies commands by what they do to the size of the state. A full state and a full disk both
//! decide by it.

use remora_access::{AclCommand, AuthMethodCommand, UserCommand};

use crate::command::{CatalogOp, Command, KvCommand};
use crate::names::NameCommand;
use crate::txn_consul::{ConsulTxnOp, RowOp};
use crate::txn_etcd::{Txn, TxnOp};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpaceEffect {
    /// It only deletes, or lets history shrink. It is accepted even by a disk that is full.
    Frees,
    /// It adds little, or has a limit of its own. A full state accepts it.
    Bounded,
    /// Callers can fill the state with it.
    Grows,
}

impl Command {
    pub fn space_effect(&self) -> SpaceEffect {
        let only_deletes = match self {
            Command::OnBehalfOf(inner) => return inner.command.space_effect(),
            Command::DeleteRange(_)
            | Command::Kv(KvCommand::Delete { .. } | KvCommand::DeleteTree { .. })
            | Command::Compact(_)
            | Command::CompactForQuota
            | Command::PruneHistory { .. }
            | Command::LeaseRevoke(_)
            | Command::SessionDestroy(_)
            | Command::QueryDelete(_)
            | Command::Unstage(_)
            | Command::Settings(_)
            | Command::Datacenter(_)
            | Command::BackupSaved(_)
            | Command::MajorityCapacity(_)
            | Command::Capacity(..) => true,
            Command::Put(_)
            | Command::Kv(_)
            | Command::LeaseGrant { .. }
            | Command::SessionCreate(_)
            | Command::QueryPut { .. } => false,
            Command::EtcdTxn(_) => !grows(self),
            Command::ConsulTxn(ops) => !ops.iter().any(puts_row),
            Command::Catalog(ops)
            | Command::Name(
                NameCommand::Write { ops, .. } | NameCommand::FencedWrite { ops, .. },
            ) => ops.iter().all(is_removal),
            Command::Link(update) => update.ops.iter().all(is_removal),
            Command::Account(command) => {
                matches!(command, UserCommand::UserDelete(_) | UserCommand::RoleDelete(_))
            }
            // An operator needs these to get the right to delete.
            Command::Acl(
                AclCommand::Enable { .. } | AclCommand::Bootstrap(_) | AclCommand::Reset(_),
            ) => {
                return SpaceEffect::Bounded;
            }
            Command::Acl(command) => is_acl_deletion(command),
            // A full disk can keep heartbeats from being acknowledged, so it must not favour expiries.
            Command::LeaseExpire { .. }
            | Command::LeaseExpireGrant { .. }
            | Command::SessionExpire { .. }
            | Command::LockDelayEnd { .. }
            | Command::MarkAgentFailed { .. }
            | Command::RemoveFailedAgent { .. } => return SpaceEffect::Bounded,
            Command::Bootstrap(_)
            | Command::Close(..)
            | Command::AddMember(_)
            | Command::UpdateMember { .. }
            | Command::Rotation(_)
            | Command::Slot(..)
            | Command::RemoveMember(_)
            | Command::Name(_)
            | Command::RaiseFeatureLevel(_)
            | Command::TokenPut(_)
            | Command::PolicyTokenPut(..)
            | Command::TokenRetire(_)
            | Command::Stage { .. }
            | Command::StageKeys(_)
            | Command::Restore { .. }
            | Command::ImportEtcd { .. }
            | Command::Replace(_)
            | Command::Recover { .. }
            | Command::Checkpoint
            | Command::Alarm { .. }
            | Command::EventFire(_)
            | Command::Autopilot { .. } => return SpaceEffect::Bounded,
        };
        if only_deletes { SpaceEffect::Frees } else { SpaceEffect::Grows }
    }
}

fn is_removal(op: &CatalogOp) -> bool {
    matches!(
        op,
        CatalogOp::RemoveNode(_) | CatalogOp::RemoveInstance { .. } | CatalogOp::RemoveCheck { .. }
    )
}

fn puts_row(op: &ConsulTxnOp) -> bool {
    match op {
        ConsulTxnOp::Key(..) => op.grows() || op.releases(),
        ConsulTxnOp::Node(_, op) => matches!(op, RowOp::Set(_) | RowOp::Cas(..)),
        ConsulTxnOp::Instance(_, op) => matches!(op, RowOp::Set(_) | RowOp::Cas(..)),
        ConsulTxnOp::Check(_, op) => matches!(op, RowOp::Set(_) | RowOp::Cas(..)),
    }
}

fn is_acl_deletion(command: &AclCommand) -> bool {
    use AuthMethodCommand::{Delete, Logout, RuleDelete};
    matches!(
        command,
        AclCommand::PolicyDelete(_)
            | AclCommand::RoleDelete(_)
            | AclCommand::TokenDelete(_)
            | AclCommand::WithdrawToken(_)
            | AclCommand::Expire
            | AclCommand::AuthMethod(Delete(_) | RuleDelete(_) | Logout(_))
    )
}

/// Returns true if the command may need more space.
pub(crate) fn grows(command: &Command) -> bool {
    match command {
        Command::Put(_)
        | Command::LeaseGrant { .. }
        | Command::SessionCreate(_)
        | Command::Kv(KvCommand::Set { .. } | KvCommand::Acquire { .. }) => true,
        Command::EtcdTxn(txn) => puts(txn),
        Command::ConsulTxn(ops) => ops.iter().any(ConsulTxnOp::grows),
        _ => false,
    }
}

/// Returns true if any branch contains a put.
fn puts(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        TxnOp::Put(_) => true,
        TxnOp::Txn(txn) => puts(txn),
        TxnOp::Range(_) | TxnOp::Delete(_) => false,
    })
}
