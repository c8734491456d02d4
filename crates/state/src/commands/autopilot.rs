//! Applies autopilot settings.

use remora_model::Index;

use super::change_set::ChangeSet;
use crate::autopilot::{Autopilot, AutopilotRow};
use crate::change::Change;
use crate::command::Outcome;

/// Stores the settings, unless `cas` is given and another index changed them last. Storing the same
/// settings again changes nothing.
pub(super) fn set(
    change_set: &mut ChangeSet<'_>,
    settings: &Autopilot,
    cas: Option<Index>,
) -> Outcome {
    let modified = change_set.index();
    let known = change_set.state().autopilot();
    if cas.is_some_and(|cas| cas != known.modified) {
        return Outcome::Kv(false);
    }
    if known.settings != *settings || known.modified == 0 {
        change_set.push(Change::Autopilot(AutopilotRow { settings: settings.clone(), modified }));
    }
    Outcome::Kv(true)
}
