//! Applies commands on users and roles, and restores them from a backup.

use std::sync::Arc;

use remora_access::{AuthSwitch, User, UserChange, UserCommand, UserDecision, UserTable};

use super::change_set::ChangeSet;
use crate::State;
use crate::change::Change;
use crate::command::{CommandRejected, Outcome};

pub(super) fn change(
    change_set: &mut ChangeSet<'_>,
    command: &UserCommand,
) -> Result<Outcome, CommandRejected> {
    let UserDecision { changes, password } = change_set.state().accounts.decide(command)?;
    change_set.extend(changes.into_iter().map(Change::Account));
    change_set.extend(password.map(|(user, hash)| Change::Password(user, hash)));
    Ok(Outcome::Done)
}

/// Restores users and roles to those of the backup. Login tokens issued before the restore become
/// invalid, because the users' passwords may differ.
pub(super) fn restore(change_set: &mut ChangeSet<'_>, base: &State, backup: &State) {
    let (now, then): (&UserTable, &UserTable) = (&base.accounts, &backup.accounts);
    if now.are_untouched() && then.are_untouched() {
        return;
    }
    let revision = now.revision().max(then.revision()) + 1;
    for (name, _) in now.users().filter(|(name, _)| then.user(name).is_none()) {
        change_set.push(Change::Account(UserChange::User(name.clone(), None)));
    }
    for (name, _) in now.roles().filter(|(name, _)| then.role(name).is_none()) {
        change_set.push(Change::Account(UserChange::Role(name.clone(), None)));
    }
    for (name, role) in then.roles() {
        change_set.push(Change::Account(UserChange::Role(name.clone(), Some(role.clone()))));
    }
    for (name, user) in then.users() {
        let user = User { generation: revision, ..User::clone(user) };
        change_set.push(Change::Account(UserChange::User(name.clone(), Some(Arc::new(user)))));
    }
    change_set.replace_table(&base.passwords, &backup.passwords, Change::Password);
    let switch = AuthSwitch { enabled: then.enabled(), revision };
    change_set.push(Change::Account(UserChange::Switch(switch)));
}
