//! Applies a [`Replacement`].

use super::change_set::ChangeSet;
use super::{close, import, restore};
use crate::State;
use crate::apply_changes::edit;
use crate::change::Change;
use crate::command::{Command, CommandRejected, Outcome, Proposal, Replacement, ReplacementSource};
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
            let backup = safeguards.prepare_backup(base, restore::read_staged(base, id)?);
            let outcome = restore::apply_backup(change_set, &backup, *lineage);
            close::keep_closed(change_set, &safeguards.access)?;
            close::add_missing(change_set, &safeguards.access)?;
            // An automatic quota must not refuse the data that another cluster of this size had.
            let needed = change_set.state().live_size();
            if let Some(quota) = base.identity.settings.explicit_quota().filter(|it| needed > *it) {
                let why = ImportRejected::Quota { needed, quota };
                return Err(CommandRejected::Restore(why.to_string()));
            }
            Ok(outcome)
        }
        ReplacementSource::Etcd { id, force } => {
            import::import_etcd(change_set, id, *lineage, force, Some(safeguards))
        }
        ReplacementSource::Survivor(survivor) => {
            // A watch that resumes right after the last known revision must not start at this one.
            let revision = safeguards.skip_revisions(base.revision) + 1;
            let next = (safeguards.skip(base.index), revision);
            restore::recover_at(change_set, survivor, *lineage, next, safeguards.member_id_floor())
        }
    }
}

impl State {
    /// Returns a backup of the state that the replacement would lead to. Below `Feature::Replace`,
    /// a [`Command::Restore`] of that backup stands in for the replacement.
    pub fn back_up_replaced(&self, replacement: Replacement) -> Result<Vec<u8>, CommandRejected> {
        // Locks may change hands before that command is applied, so the result must not contain
        // them. The command keeps only those whose lease has no other key.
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
