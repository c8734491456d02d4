//! Applies a [`Replacement`]. `crate::replacement` explains the rules, with an example.
//!
//! Each source has its own path:
//!
//! * A **backup** was staged in the state by earlier log entries. It is edited by the safeguards,
//!   and then replaces the current data.
//! * **etcd's data** is staged in the same way, and is merged into the current data.
//! * A **survivor** keeps its data, and becomes the only server.
//!
//! Like any command, a replacement is atomic. For example, if a backup exceeds a quota that the
//! operator has set, the command is rejected and the current data stays.

use super::change_set::ChangeSet;
use super::{close, import, restore, service_limit, sessions};
use crate::State;
use crate::apply_changes::edit;
use crate::change::Change;
use crate::command::{
    AccessAfterRestore, Command, CommandRejected, Outcome, Proposal, Replacement,
    ReplacementSource, Safeguards,
};
use crate::import_summary::ImportRejected;
use crate::replacement::locks;

pub(super) fn replace(
    change_set: &mut ChangeSet<'_>,
    replacement: &Replacement,
) -> Result<Outcome, CommandRejected> {
    let Replacement { source, lineage, safeguards } = replacement;
    let base = change_set.base();
    match *source {
        ReplacementSource::Backup(id) => {
            replace_by_staged(change_set, id, replacement, AccessAfterRestore::Backup)
        }
        ReplacementSource::BackupData(id) => {
            replace_by_staged(change_set, id, replacement, AccessAfterRestore::Current)
        }
        ReplacementSource::Etcd { id, force } => {
            import::import_etcd(change_set, id, *lineage, force, Some(safeguards))
        }
        ReplacementSource::Survivor(survivor) => {
            // The new history starts at `revision`, where a watch can still begin. A client resumes
            // at the revision after the last one that it saw, and must get a compaction error. So
            // the history starts one above the skipped range.
            let revision = safeguards.advance_revision(base.revision) + 1;
            let next = (safeguards.advance(base.index), revision);
            restore::recover_at(change_set, survivor, *lineage, next, safeguards.member_id_floor())
        }
    }
}

fn replace_by_staged(
    change_set: &mut ChangeSet<'_>,
    id: u128,
    replacement: &Replacement,
    access: AccessAfterRestore,
) -> Result<Outcome, CommandRejected> {
    let Replacement { lineage, safeguards, .. } = replacement;
    let backup = restore::read_staged(change_set.base(), id)?;
    let outcome = replace_by_backup(change_set, backup, *lineage, safeguards, access)?;
    change_set.state().check_restored_size()?;
    Ok(outcome)
}

fn replace_by_backup(
    change_set: &mut ChangeSet<'_>,
    backup: State,
    lineage: u64,
    safeguards: &Safeguards,
    access: AccessAfterRestore,
) -> Result<Outcome, CommandRejected> {
    let base = change_set.base();
    let is_own = backup.identity.cluster == base.identity.cluster;
    if !is_own && access == AccessAfterRestore::Current && is_of_copy(&backup, base) {
        let why = "the backup is of a copy of this cluster, so it would bring back revoked tokens and \
                   users: add --with-access to accept that, or use --keys-only";
        return Err(CommandRejected::Restore(why.to_owned()));
    }
    let access = if is_own { access } else { AccessAfterRestore::Backup };
    if access == AccessAfterRestore::Current && has_later_access(&backup, base) {
        let why = "the backup has changes of tokens or users that this cluster has lost in a \
                   recovery: add --with-access to restore them too, or use --keys-only";
        return Err(CommandRejected::Restore(why.to_owned()));
    }
    let backup = safeguards.prepare_backup(base, backup);
    let outcome = restore::apply_backup(change_set, &backup, lineage, access);
    if access == AccessAfterRestore::Backup {
        close::keep_closed(change_set, &safeguards.access)?;
        close::add_missing(change_set, &safeguards.access)?;
    }
    service_limit::remove_unwritable(change_set);
    Ok(outcome)
}

/// Returns whether another cluster has got credentials from this one, as a cluster does in which a
/// backup is repaired. IDs and salts are random, so unrelated clusters share none.
fn is_of_copy(backup: &State, base: &State) -> bool {
    let mut passwords = backup.passwords.iter();
    backup.acl.shares_ids_with(&base.acl)
        || passwords.any(|(user, hash)| base.passwords.get(user) == Some(hash))
}

/// Returns whether the cluster was recovered from a state before the backup's ACLs or users. Either
/// side may then have revocations that the other lacks, so only the operator can choose.
fn has_later_access(backup: &State, base: &State) -> bool {
    backup.acl.switch().index > base.acl.switch().index
        || backup.accounts.revision() > base.accounts.revision()
}

impl State {
    /// Fails if this result of a restore exceeds a quota that the operator has set. An automatic one
    /// must not reject data that another cluster of the same size has held.
    pub fn check_restored_size(&self) -> Result<(), CommandRejected> {
        let needed = self.live_size();
        match self.identity.settings.explicit_quota().filter(|quota| needed > *quota) {
            Some(quota) => {
                Err(CommandRejected::Restore(ImportRejected::Quota { needed, quota }.to_string()))
            }
            None => Ok(()),
        }
    }

    /// Returns the state that the restore of `backup` would lead to, whatever its size. The code of
    /// the restore itself computes it, so a preview cannot disagree with that.
    pub fn preview_restore(
        &self,
        backup: State,
        safeguards: &Safeguards,
        access: AccessAfterRestore,
    ) -> Result<State, CommandRejected> {
        self.require_level(backup.identity.level)?;
        let mut change_set = ChangeSet::new(self, self.applied, self.stamp);
        replace_by_backup(&mut change_set, backup, self.identity.lineage, safeguards, access)?;
        sessions::end_invalidated(&mut change_set);
        let mut restored = self.clone();
        restored.apply_changes(&change_set.finish());
        Ok(restored)
    }

    /// Returns the backup with the current locks and semaphores in place of its own. Its keys without a
    /// lease or a session are those of [`State::preview_restore`], at no cost for each key of the store.
    pub fn preview_key_restore(
        &self,
        backup: State,
        safeguards: &Safeguards,
    ) -> Result<State, CommandRejected> {
        self.require_level(backup.identity.level)?;
        Ok(safeguards.prepare_backup(self, backup))
    }

    /// Returns a backup of the state that the replacement would lead to. Below `Feature::Replace`,
    /// a [`Command::Restore`] of that backup stands in for the replacement.
    pub fn back_up_replaced(&self, replacement: Replacement) -> Result<Vec<u8>, CommandRejected> {
        // A lock may change its holder between now and the `Restore`, so the backup must not
        // contain the current locks. `Restore` itself keeps a lock only if its lease has no other
        // key. Any other held lock could get a second holder, so the restore is rejected.
        let held: Vec<_> = locks::queue_entries(self).collect();
        if self.sessions().any(|session| self.session_keys(session.def.id).next().is_some())
            || held.iter().any(|(_, row)| !restore::keeps_a_lock(self, row.lease))
        {
            let why = "some agents run an older release, which could give a held lock to a second \
                       client: upgrade them first, or stop the holders of locks";
            return Err(CommandRejected::Restore(why.to_owned()));
        }
        let command = Command::Replace(Box::new(replacement));
        let (outcome, changes) = self.apply(self.applied, &Proposal { stamp: self.stamp, command });
        if let Outcome::Refused(refusal) = outcome {
            return Err(refusal);
        }
        let mut replaced = self.clone();
        replaced.apply_changes(&changes);
        // Remove the current locks again, with the leases that have no other key.
        for (key, row) in held {
            edit(&mut replaced, &[Change::Key(key.clone(), None)]);
            if replaced.lease_keys(row.lease).next().is_none() {
                edit(&mut replaced, &[Change::Lease(row.lease, None)]);
            }
        }
        let mut backup = Vec::new();
        let written = replaced.back_up(&mut backup);
        written.map_err(|error| CommandRejected::Restore(error.to_string()))?;
        Ok(backup)
    }
}
