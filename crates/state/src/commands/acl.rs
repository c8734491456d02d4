//! Changes the state's ACLs: by commands, by a restore, and by giving them a clock.

use std::sync::Arc;

use remora_access::{
    AclChange, AclCommand, AclDecision, AclError, AclSwitch, AclToken, AuthMethodChange, WallClock,
    When,
};
use remora_model::{Index, limits};

use super::change_set::ChangeSet;
use super::service_limit;
use crate::State;
use crate::change::Change;
use crate::command::{CommandRejected, Outcome};

/// The record of a token that an importer may create again, unless it is revoked meanwhile.
const WITHDRAWN: Index = 0;

impl State {
    /// Returns this state with the clock by which its tokens expire.
    pub fn with_wall_clock(mut self, wall_clock: WallClock) -> State {
        self.acl.set_wall_clock(wall_clock);
        self
    }
}

pub(super) fn change(
    change_set: &mut ChangeSet<'_>,
    command: &AclCommand,
) -> Result<Outcome, CommandRejected> {
    let when = When {
        index: change_set.index(),
        stamp: change_set.stamp(),
        level: change_set.base().identity.level,
    };
    let AclDecision { changes, secrets, row } = change_set.state().acl.decide(command, when)?;
    record_import(change_set, command)?;
    change_set.extend(changes.into_iter().map(Change::Acl));
    change_set.extend(secrets.into_iter().map(|(id, secret)| Change::Secret(id, secret)));
    if matches!(
        command,
        AclCommand::PolicyPut(_) | AclCommand::PolicyDelete(_) | AclCommand::Enable { .. }
    ) {
        service_limit::remove_unwritable(change_set);
    }
    Ok(row.map_or(Outcome::Done, Outcome::Acl))
}

/// An importer that has lost a response cannot tell a token that never arrived from one that was
/// revoked since. With this record, it can repeat any creation.
fn record_import(change_set: &mut ChangeSet<'_>, command: &AclCommand) -> Result<(), AclError> {
    let base = change_set.base();
    match command {
        AclCommand::ImportToken { token, since, .. } => {
            if base.imported_tokens.get(&token.accessor) > Some(since) {
                return Err(AclError::Revoked);
            }
            change_set.push(Change::ImportedToken(token.accessor, Some(change_set.index())));
            trim_imports(change_set);
        }
        AclCommand::WithdrawToken(id) if base.acl.token(*id).is_some() => {
            change_set.push(Change::ImportedToken(*id, Some(WITHDRAWN)));
            trim_imports(change_set);
        }
        AclCommand::TokenDelete(id) if base.imported_tokens.get(id) == Some(&WITHDRAWN) => {
            change_set.push(Change::ImportedToken(*id, Some(change_set.index())));
        }
        _ => {}
    }
    Ok(())
}

/// Keeps as many records as one round of an importer can create. It has saved those of earlier ones.
fn trim_imports(change_set: &mut ChangeSet<'_>) {
    // A change adds at most one record. This bound spares most imports a copy of the state.
    let max_records = change_set.base().imported_tokens.len() + change_set.rows().len();
    if max_records <= limits::IMPORTED_TOKENS {
        return;
    }
    let records = &change_set.state().imported_tokens;
    if records.len() > limits::IMPORTED_TOKENS {
        let mut oldest: Vec<_> = records.iter().map(|(id, index)| (*index, *id)).collect();
        oldest.sort_unstable();
        oldest.truncate(oldest.len() - limits::ACL_TOKENS);
        change_set.extend(oldest.into_iter().map(|(_, id)| Change::ImportedToken(id, None)));
    }
}

/// Restores tokens, policies and roles to those of the backup: tokens deleted since then return,
/// and tokens created since then are removed. Tokens that expire keep the time they had left when
/// the backup was made.
pub(super) fn restore(change_set: &mut ChangeSet<'_>, base: &State, backup: &State) {
    let (now, then) = (&base.acl, &backup.acl);
    if now.is_untouched() && then.is_untouched() {
        return;
    }
    let (index, stamp) = (change_set.index(), change_set.stamp());
    // The current records stay: a token that the restore removes may have been revoked before.
    if !backup.imported_tokens.is_empty() {
        for (id, index) in &backup.imported_tokens {
            let latest = base.imported_tokens.get(id).max(Some(index));
            change_set.push(Change::ImportedToken(*id, latest.copied()));
        }
        trim_imports(change_set);
    }
    let with_new_expiry = |token: &AclToken| {
        let ends = token.ends.map(|ends| stamp.plus(ends.since(backup.stamp)));
        Arc::new(AclToken { ends, ..token.clone() })
    };
    for policy in now.policies().filter(|policy| then.policy(policy.id).is_none()) {
        change_set.push(Change::Acl(AclChange::Policy(policy.id, None)));
    }
    for role in now.roles().filter(|role| then.role(role.id).is_none()) {
        change_set.push(Change::Acl(AclChange::Role(role.id, None)));
    }
    for token in now.tokens().filter(|token| then.token(token.accessor).is_none()) {
        change_set.push(Change::Acl(AclChange::Token(token.accessor, None)));
    }
    let (methods, kept) = (now.auth_methods(), then.auth_methods());
    let methods_gone = methods.methods().filter(|method| kept.method(&method.name).is_none());
    let methods_gone = methods_gone.map(|gone| AuthMethodChange::Method(gone.name.clone(), None));
    let rules_gone = methods.rules().filter(|rule| kept.rule(rule.id).is_none());
    let rules_gone = rules_gone.map(|gone| AuthMethodChange::Rule(gone.id, None));
    change_set.extend(methods_gone.chain(rules_gone).map(AclChange::AuthMethod).map(Change::Acl));
    for gone in then.changes_since(now) {
        if matches!(
            gone,
            AclChange::TokenName(_, None)
                | AclChange::KeyListPolicy(false)
                | AclChange::LastImport(None)
        ) {
            change_set.push(Change::Acl(gone));
        }
    }
    for row in then.rows() {
        let row = match row {
            AclChange::Switch(switch) => AclChange::Switch(AclSwitch { index, ..switch }),
            AclChange::Token(id, Some(token)) => {
                AclChange::Token(id, Some(with_new_expiry(&token)))
            }
            row => row,
        };
        change_set.push(Change::Acl(row));
    }
    change_set.replace_table(&base.secrets, &backup.secrets, Change::Secret);
}
