//! Applies the access control of a server's config. All of it is one log entry, together with the
//! bootstrap or the restore that it follows, so no reader sees the cluster open in between.
//!
//! The config's credentials apply only where the cluster has never had them. An operator's later
//! changes are reported, not undone.

use remora_access::{AclCommand, InitialAccess, ROOT, UserCommand};

use super::change_set::ChangeSet;
use super::{acl, auth, members, restore};
use crate::command::{CloseOn, CommandRejected, Outcome};

pub(super) fn close(
    change_set: &mut ChangeSet<'_>,
    on: &CloseOn,
    access: &InitialAccess,
) -> Result<Outcome, CommandRejected> {
    let outcome = match on {
        CloseOn::Bootstrap(founding) => members::bootstrap(change_set, founding)?,
        CloseOn::Start => Outcome::Done,
        CloseOn::Restore { id, lineage } => {
            let outcome = restore::restore(change_set, *id, *lineage)?;
            keep_closed(change_set, access)?;
            outcome
        }
    };
    add_missing(change_set, access)?;
    Ok(outcome)
}

/// Applies the parts that the cluster never had.
pub(super) fn add_missing(
    change_set: &mut ChangeSet<'_>,
    access: &InitialAccess,
) -> Result<(), CommandRejected> {
    let state = change_set.state();
    let acl_commands = access.acl_commands(&state.acl);
    let user_commands = access.user_commands(&state.accounts);
    apply(change_set, &acl_commands, &user_commands)
}

/// Puts back the credentials that a restore has replaced.
pub(super) fn keep_closed(
    change_set: &mut ChangeSet<'_>,
    access: &InitialAccess,
) -> Result<(), CommandRejected> {
    let before = change_set.base();
    let restored = change_set.state();
    let secret_of = |accessor| before.secret(accessor).cloned();
    let acl_commands = access.acl_commands_after_restore(&before.acl, secret_of, &restored.acl);
    let password = before.password(ROOT);
    let user_commands =
        access.user_commands_after_restore(&before.accounts, password, &restored.accounts);
    apply(change_set, &acl_commands, &user_commands)
}

fn apply(
    change_set: &mut ChangeSet<'_>,
    acl_commands: &[AclCommand],
    user_commands: &[UserCommand],
) -> Result<(), CommandRejected> {
    for command in acl_commands {
        acl::change(change_set, command)?;
    }
    for command in user_commands {
        auth::change(change_set, command)?;
    }
    Ok(())
}
