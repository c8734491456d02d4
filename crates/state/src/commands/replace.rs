//! Applies a [`Replacement`].

use super::change_set::ChangeSet;
use super::{close, import, restore};
use crate::command::{CommandRejected, Outcome};
use crate::import::summary::ImportRejected;
use crate::replacement::{Replacement, ReplacementSource};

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
            let (needed, quota) = (change_set.state().live_size(), base.identity.settings.quota);
            if needed > quota {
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
