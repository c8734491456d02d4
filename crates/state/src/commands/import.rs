//! Applies the import of etcd's data that was staged.

use remora_model::Feature;

use super::change_set::ChangeSet;
use crate::change::Change;
use crate::command::{CommandRejected, Outcome, Safeguards};
use crate::import::plan::{Plan, plan};
use crate::import_summary::ImportRejected;
use crate::rows::Identity;

pub(super) fn import_etcd(
    change_set: &mut ChangeSet<'_>,
    id: u128,
    lineage: u64,
    force: bool,
    safeguards: Option<&Safeguards>,
) -> Result<Outcome, CommandRejected> {
    let base = change_set.base();
    base.require_level(Feature::EtcdImport.level())?;
    let staging = base
        .staged_under(id)
        .ok_or_else(|| ImportRejected::Invalid("nothing was staged".into()))?;
    let source = staging.read(base).map_err(|error| ImportRejected::Invalid(error.to_string()))?;
    let Plan { summary, rows, rebase, .. } = plan(base, &source, id, force, safeguards)?;
    change_set.extend(rows);
    // The imported keys are no events of one revision. As after a restore, a new lineage makes
    // edges copy the state, and every watcher read again.
    if let Some(revision) = rebase {
        let skipping = safeguards.filter(|safeguards| safeguards.floor > 0);
        let index = skipping.map_or(base.index + 1, |safeguards| safeguards.advance(base.index));
        change_set.jump(index, revision);
        let identity = Identity { lineage, restored: revision, ..base.identity.clone() };
        change_set.push(Change::Identity(identity));
        change_set.push(Change::Rebased(revision));
    }
    change_set.push(Change::Staged(None));
    Ok(Outcome::Imported(Box::new(summary)))
}
